//! The duties of the Raft leader beyond Raft itself. Mirrors the daemon's `control::leader`.

use super::call::Call;
use super::propose::is_done;
use super::requests::{After, ReadFor, Ticket};
use super::state::{Leadership, PendingSnapshot};
use super::steps::{Ended, Steps};
use crate::counters::Counter;
use crate::meta::MetaInput;
use crate::plan::Trigger;
use crate::world::World;
use core::time::Duration;
use metadata::{ChangeError, Command, Outcome, ProposeError};
use policy::fence::{Action, Candidate, fence_instance};
use policy::leader::{HeartbeatTable, Key, Step, register};
use policy::rebalance::Rebalancer;
use policy::{replace, snapshot};
use std::collections::BTreeMap;
use types::{Epoch, VolumeId};
use wire::{Hello, Role, SealInfo, WireError};

const COMMAND_TIMEOUT: Duration = Duration::from_secs(3);
const READ_TIMEOUT: Duration = Duration::from_secs(1);

impl World {
    /// Starts or ends this node's leader duties according to its Raft status.
    pub(crate) fn follow_leadership(&mut self, n: usize) {
        let now = self.local(n);
        let here = self.nodes[n].id;
        let replace_after = self.operator.replace_after;
        let rebalancer = Rebalancer::new(self.rebalancing(), now, 0);
        let Some(process) = &mut self.nodes[n].process else { return };
        let status = process.meta.status();
        let leads = status.leader == Some(here);
        let control = &mut process.control;
        control.quorum.observe(status.leader.is_some(), now);
        let over = control.leading.as_ref().is_some_and(|l| !leads || l.term != status.term);
        if over {
            control.leading = None;
            self.drop_steps(n);
        }
        let Some(control) = self.control(n) else { return };
        if leads && control.leading.is_none() {
            control.leading = Some(Leadership {
                term: status.term,
                heartbeats: HeartbeatTable::new(now)
                    .with_monitor(control.quorum.monitor(&types::Timeouts::DEFAULT, now))
                    .with_rebalancer(rebalancer)
                    .replacing_after(replace_after)
                    .finalizing_after(Some(core::time::Duration::from_secs(2))),
                current: false,
                steps: Steps::new(),
                reads: Vec::new(),
                seals: BTreeMap::new(),
                own: Vec::new(),
                groups: Vec::new(),
            });
            self.counters.count(Counter::FormerLeaders, self.is_former_member(n).into());
            self.trigger(Trigger::Elected);
            self.note(|| format!("node {} leads term {}", n + 1, status.term));
        }
    }

    /// Registers a snapshot that the leader `n` is taking. Returns false if `n` is not the leader.
    pub(crate) fn begin_snapshot(&mut self, n: usize, own: PendingSnapshot) -> bool {
        let Some(leading) = self.leading(n) else { return false };
        leading.heartbeats.begin_snapshot(own.snapshot);
        leading.own.push(own);
        true
    }

    pub(super) fn leading(&mut self, n: usize) -> Option<&mut Leadership> {
        self.control(n)?.leading.as_mut()
    }

    /// One round of the leader, if this node leads.
    pub(crate) fn lead(&mut self, n: usize) {
        let now = self.local(n);
        let here = self.nodes[n].id;
        let Some(process) = &mut self.nodes[n].process else { return };
        let Some(leading) = &mut process.control.leading else { return };
        let overdue: Vec<ReadFor> =
            leading.reads.iter().filter(|(_, until, _)| *until <= now).map(|(w, ..)| *w).collect();
        leading.reads.retain(|(_, until, _)| *until > now);
        let asks = leading.reads.iter().any(|(what, ..)| *what == ReadFor::Current);
        let current = leading.current;
        for what in overdue {
            self.read_failed(n, what);
        }
        if !current {
            if !asks {
                self.ask_read(n, ReadFor::Current);
            }
            return;
        }
        let Some(process) = &mut self.nodes[n].process else { return };
        let state = std::sync::Arc::clone(process.meta.state());
        let Some(leading) = &mut process.control.leading else { return };
        let heartbeats = &mut leading.heartbeats;
        let own = &mut leading.own;
        own.retain(|own| {
            own.until > now || {
                heartbeats.end_snapshot(own.snapshot);
                false
            }
        });
        let mut due = Vec::new();
        for (key, step) in leading.heartbeats.steps(&state, here, now) {
            if leading.steps.begin(key, now) {
                due.push((key, step));
            }
        }
        for (key, step) in due {
            self.take_step(n, key, step, &state);
        }
    }

    fn take_step(&mut self, n: usize, key: Key, step: Step, state: &metadata::State) {
        self.note(|| format!("leader {}: {step:?}", n + 1));
        match step {
            Step::Register(info) => self.step_command(n, key, register(state, info)),
            Step::Finalize(version) => {
                self.counters.count(Counter::Finalizations, 1);
                self.checks.metadata.finalizing();
                self.step_command(n, key, Command::FinalizeUpgrade { version });
            }
            Step::Abort(command) => self.step_command(n, key, command),
            Step::Down(node) => self.ask_read(n, ReadFor::Down(node)),
            Step::Replace(action) => self.ask_read(n, ReadFor::Replace(action)),
            Step::Fencing(Action::Fence { volume, expected_epoch, .. }) => {
                self.step_command(n, key, Command::Fence { volume, expected_epoch });
            }
            Step::Fencing(Action::Seal { volume, epoch, candidates }) => {
                self.seal_one(n, volume, epoch, candidates);
            }
            Step::Snapshot(snapshot::Action::Revert { volume, node }) => {
                self.call_node(n, node, Call::Revert { volume });
                // The volume's record shows whether it has started.
                self.end_step(n, key, Ended::Refused);
            }
            Step::Snapshot(action) => match action.command() {
                Some(command) => self.step_command(n, key, command),
                None => self.end_step(n, key, Ended::Done),
            },
            Step::Membership(change) => {
                let Some(control) = self.control(n) else { return };
                let ticket = control.requests.number();
                control.requests.tickets.insert(ticket, Ticket::Membership);
                self.meta_input(n, MetaInput::Change(ticket, change));
            }
        }
    }

    fn step_command(&mut self, n: usize, key: Key, command: Command) {
        self.propose(n, command, COMMAND_TIMEOUT, After::Step(key));
    }

    fn end_step(&mut self, n: usize, key: Key, ended: Ended) {
        let now = self.local(n);
        if let Some(leading) = self.leading(n) {
            leading.steps.end(key, ended, now);
        }
    }

    pub(crate) fn step_concluded(&mut self, n: usize, key: Key, outcome: &Option<Outcome>) {
        let ended = match outcome {
            done if is_done(done) => Ended::Done,
            Some(_) => Ended::Refused,
            None => Ended::Again,
        };
        self.end_step(n, key, ended);
    }

    /// Called when a membership change has finished.
    pub(crate) fn changed(&mut self, n: usize, ticket: u64, result: &Result<u64, ChangeError>) {
        let now = self.local(n);
        let Some(control) = self.control(n) else { return };
        match control.requests.tickets.remove(&ticket) {
            Some(Ticket::Membership) => {
                if let (Err(ChangeError::NotCaughtUp { node, .. }), Some(leading)) =
                    (result, self.leading(n))
                {
                    leading.heartbeats.lags(*node, now);
                }
                if matches!(result, Err(ChangeError::IsLeader(_))) {
                    self.transfer_leadership(n);
                }
                let ended = if result.is_ok() { Ended::Done } else { Ended::Again };
                self.end_step(n, Key::Membership, ended);
            }
            Some(Ticket::Operator) => self.operator_change_done(result.is_ok()),
            _ => {}
        }
    }

    // ---- reads -------------------------------------------------------------------------------

    /// Starts a linearizable read on node `n`, if it believes that it is the leader (R6).
    pub(crate) fn get(&mut self, n: usize) {
        if self.leading(n).is_some() {
            self.ask_read(n, ReadFor::Get);
        }
    }

    fn ask_read(&mut self, n: usize, what: ReadFor) {
        let now = self.local(n);
        let floor = self.checks.metadata.acknowledged(&self.nodes[n].raft);
        let Some(control) = self.control(n) else { return };
        let ticket = control.requests.number();
        control.requests.tickets.insert(ticket, Ticket::Read { what, floor });
        if let Some(leading) = &mut control.leading {
            leading.reads.push((what, now.after(READ_TIMEOUT), None));
        }
        self.meta_input(n, MetaInput::Read(ticket));
    }

    /// The metadata thread answers a read.
    pub(crate) fn read_done(&mut self, n: usize, ticket: u64, result: Result<u64, ProposeError>) {
        let Some(process) = &mut self.nodes[n].process else { return };
        let applied = process.meta.state().applied;
        let Some(Ticket::Read { what, floor }) = process.control.requests.tickets.remove(&ticket)
        else {
            return;
        };
        match result {
            Ok(index) => {
                if index < floor {
                    return self.violation(format!(
                        "metadata: a read index of node {} is {index}, but {floor} had been acknowledged before",
                        n + 1
                    ));
                }
                if let Some(leading) = &mut process.control.leading {
                    for (of, _, at) in &mut leading.reads {
                        if *of == what {
                            *at = Some(index);
                        }
                    }
                }
                self.reads_applied(n, applied);
            }
            Err(_) => {
                if let Some(leading) = &mut process.control.leading {
                    leading.reads.retain(|(of, ..)| *of != what);
                }
                self.read_failed(n, what);
            }
        }
    }

    fn read_failed(&mut self, n: usize, what: ReadFor) {
        match what {
            ReadFor::Current | ReadFor::Get => {}
            ReadFor::Down(node) => self.end_step(n, Key::Down(node), Ended::Again),
            ReadFor::Replace(action) => self.end_step(n, Key::of(&action), Ended::Again),
        }
    }

    pub(crate) fn reads_applied(&mut self, n: usize, applied: u64) {
        let now = self.local(n);
        let Some(leading) = self.leading(n) else { return };
        let ready = |at: &Option<u64>| at.is_some_and(|at| at <= applied);
        let done: Vec<ReadFor> =
            leading.reads.iter().filter(|(.., at)| ready(at)).map(|(what, ..)| *what).collect();
        leading.reads.retain(|(.., at)| !ready(at));
        for what in done {
            match what {
                ReadFor::Current => {
                    if let Some(leading) = self.leading(n) {
                        leading.current = true;
                    }
                }
                ReadFor::Get => {}
                ReadFor::Down(node) => {
                    // A heartbeat may have arrived meanwhile.
                    let silent = self.leading(n).is_some_and(|l| l.heartbeats.is_silent(node, now));
                    if silent {
                        self.step_command(n, Key::Down(node), Command::NodeDown { node });
                    } else {
                        self.end_step(n, Key::Down(node), Ended::Again);
                    }
                }
                ReadFor::Replace(action) => self.replace_replica(n, action),
            }
        }
    }

    /// Adds or removes a replica, if that is still necessary (R27).
    fn replace_replica(&mut self, n: usize, action: replace::Action) {
        let now = self.local(n);
        let Some(state) = self.state(n) else { return };
        let due = self.leading(n).is_some_and(|l| l.heartbeats.confirms(&state, action, now));
        let key = Key::of(&action);
        if !due {
            return self.end_step(n, key, Ended::Again);
        }
        if let replace::Action::RebuildOffline { volume, node, .. } = action {
            self.call_node(n, node, Call::RebuildOffline { volume });
            // The volume's record shows whether it has started.
            return self.end_step(n, key, Ended::Refused);
        }
        if let replace::Action::Move { from, to, .. } = action {
            let within = state.replica(from).is_some_and(|(_, from)| from.node == to.node);
            self.counters.count(
                if within { Counter::MovesWithinNodes } else { Counter::MovesBetweenNodes },
                1,
            );
        }
        match action.command(|at| self.additional_replica(&state, at)) {
            Some(command) => self.step_command(n, key, command),
            None => self.end_step(n, key, Ended::Done),
        }
    }

    // ---- seals -------------------------------------------------------------------------------

    fn seal_one(&mut self, n: usize, volume: VolumeId, epoch: Epoch, candidates: Vec<Candidate>) {
        for candidate in candidates {
            let hello = Hello {
                cluster: self.cluster,
                to: candidate.node,
                pool: candidate.pool,
                volume,
                replica: candidate.replica,
                incarnation: candidate.incarnation,
                sealed: candidate.sealed,
                epoch,
                instance: fence_instance(volume, epoch),
                process: self.nodes[n].identity(),
                role: Role::Sealer,
            };
            let id = self.start_seal(n, hello, candidate.address);
            if let Some(leading) = self.leading(n) {
                leading.seals.insert(id, (volume, epoch, candidate.replica));
            }
        }
        self.drain_work(n);
    }

    /// Called when the data thread of node `n` has finished a seal.
    pub(crate) fn sealed(&mut self, n: usize, id: u64, result: &Result<SealInfo, WireError>) {
        let Some(leading) = self.leading(n) else { return };
        let Some((volume, epoch, replica)) = leading.seals.remove(&id) else { return };
        if result.is_ok() {
            // The first one is enough; the others are not waited for.
            leading.seals.retain(|_, (of, ..)| *of != volume);
            let command = Command::FenceSealed { volume, epoch, replica };
            self.step_command(n, Key::Volume(volume), command);
        } else if !leading.seals.values().any(|(of, ..)| *of == volume) {
            self.end_step(n, Key::Volume(volume), Ended::Again);
        }
    }

    /// Allocates a ticket for a membership change that the operator requests.
    pub(crate) fn operator_ticket(&mut self, n: usize) -> Option<u64> {
        let control = self.control(n)?;
        let ticket = control.requests.number();
        control.requests.tickets.insert(ticket, Ticket::Operator);
        Some(ticket)
    }
}
