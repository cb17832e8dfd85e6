//! Sends commands to the Raft leader and retries until the outcome is known, like the daemon's
//! `control::propose`. Also delivers calls between nodes; requests and replies can both be lost.

use super::call::{Call, CallAnswer};
use super::requests::{After, Failure, Proposal, Stage, Ticket};
use crate::clock::MS;
use crate::data::SnapshotJob;
use crate::event::Event;
use crate::meta::MetaInput;
use crate::node::index;
use crate::world::World;
use core::time::Duration;
use engine::IsrAnswer;
use metadata::{Command, Done, Outcome, ProposeError, generation};
use policy::attachment::{self, decided, decided_since};
use types::{Epoch, NodeId, ReplicaId, SnapshotId};

const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(1500);
const RETRY_BACKOFF: Duration = Duration::from_millis(50);
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);

impl World {
    /// Proposes `command` to the leader, retrying for at most `within`.
    pub(crate) fn propose(&mut self, n: usize, command: Command, within: Duration, after: After) {
        let now = self.local(n);
        let Some(control) = self.control(n) else { return };
        let id = control.requests.number();
        let proposal = Proposal {
            command,
            deadline: now.after(within),
            attempt_until: now,
            attempt: 0,
            hops: 0,
            stage: Stage::Sent,
            after,
        };
        control.requests.proposals.insert(id, proposal);
        self.attempt(n, id, None);
    }

    /// Waits until all earlier commits are applied on node `n` (`Proposer::catch_up`).
    pub(crate) fn catch_up(&mut self, n: usize, within: Duration, after: After) {
        // No snapshot has this id, so the command changes nothing.
        let nothing = Command::AbortSnapshot { snapshot: SnapshotId::default() };
        self.propose(n, nothing, within, after);
    }

    pub(crate) fn epoch_of(&mut self, n: usize, replica: ReplicaId) -> Option<Epoch> {
        self.state(n)?.replica(replica).map(|(volume, _)| volume.epoch)
    }

    /// Reports a replica failure to Raft (`control::isr::report`).
    pub(crate) fn report(&mut self, n: usize, failure: Failure) {
        let Failure { replica, reason, rolled_back, .. } = failure.clone();
        self.propose(
            n,
            policy::attachment::failure(replica, reason, rolled_back),
            REPORT_TIMEOUT,
            After::Report(failure),
        );
    }

    fn attempt(&mut self, n: usize, id: u64, hint: Option<NodeId>) {
        let now = self.local(n);
        let here = self.nodes[n].id;
        let mut members = self.all_ids();
        members.retain(|id| *id != here);
        let random = self.net.rng().pick(&members);
        let run = self.nodes[n].run;
        let leader = self.nodes[n].leader(self.now);
        let Some(process) = &mut self.nodes[n].process else { return };
        let suspended = process.meta.status().suspended;
        let control = &mut process.control;
        let number = control.requests.number();
        let Some(proposal) = control.requests.proposals.get_mut(&id) else { return };
        if hint.is_none() {
            proposal.attempt_until = proposal.deadline.min(now.after(ATTEMPT_TIMEOUT));
            proposal.hops = 0;
        }
        proposal.attempt = number;
        if suspended.is_some() {
            proposal.stage = Stage::Backoff { until: now.after(RETRY_BACKOFF) };
            return;
        }
        proposal.stage = Stage::Sent;
        let command = proposal.command.clone();
        let to = hint.or(leader).or(random).unwrap_or(here);
        if to == here {
            self.propose_here(n, None, number, command);
        } else {
            let call = Call::Propose { from: (n, run, number), command: Box::new(command) };
            if self.net.rng().one_in(15) {
                // The connection broke after sending, and the caller retried at once, so the call
                // arrives twice.
                let delay = self.net.rng().below(6_000) * MS;
                let to = index(to);
                let call = Box::new(call.clone());
                self.after(delay, Event::LateCall { from: n, to, call });
            }
            self.send_call(n, index(to), call);
        }
    }

    fn propose_here(
        &mut self,
        n: usize,
        for_node: Option<(usize, u64)>,
        number: u64,
        command: Command,
    ) {
        let floor = self.checks.metadata.acknowledged(&self.nodes[n].raft);
        // The log entry includes a timestamp, which is always 0 in the simulator.
        let bytes = metadata::encode(&(0_u64, &command)).unwrap_or_default();
        let Some(control) = self.control(n) else { return };
        let ticket = control.requests.number();
        control.requests.tickets.insert(ticket, Ticket::Command { for_node, number, floor, bytes });
        self.meta_input(n, MetaInput::Propose(ticket, command));
    }

    /// Called when the metadata thread of node `n` has the outcome of a command.
    pub(crate) fn proposed(
        &mut self,
        n: usize,
        ticket: u64,
        result: Result<(u64, Outcome), ProposeError>,
    ) {
        let Some(control) = self.control(n) else { return };
        let Some(Ticket::Command { for_node, number, floor, bytes }) =
            control.requests.tickets.remove(&ticket)
        else {
            return;
        };
        if let Ok((at, _)) = &result
            && let Some(text) =
                self.checks.metadata.command_done(*at, floor, &bytes, &self.nodes[n].raft)
        {
            return self.violation(text);
        }
        let answer = match result {
            Ok((at, outcome)) => CallAnswer::Done(at, outcome),
            Err(ProposeError::NotLeader { leader }) => CallAnswer::NotLeader(leader),
            Err(_) => CallAnswer::Failed,
        };
        match for_node {
            None => self.answered(n, number, answer),
            Some((to, run)) => {
                self.send_call(n, to, Call::Answer { run, number, answer: Box::new(answer) });
            }
        }
    }

    /// Sends a call from node `n`.
    pub(crate) fn send_call(&mut self, n: usize, to: usize, call: Call) {
        if to >= self.nodes.len() || to == n {
            return;
        }
        let call = Box::new(call);
        match self.net.message(self.now, n, to) {
            Some(at) if !self.net.rng().one_in(40) => self.post(at, Event::Call { to, call }),
            // TCP retransmits lost segments while the connection lives, so the call can arrive
            // after the caller has retried elsewhere.
            _ if self.net.rng().chance(40) => {
                let delay = self.net.rng().below(6_000) * MS;
                self.after(delay, Event::LateCall { from: n, to, call });
            }
            _ => {}
        }
    }

    /// Delivers a call from node `n` to node `at`, which may be `n` itself.
    pub(crate) fn call_node(&mut self, n: usize, at: NodeId, call: Call) {
        if index(at) == n {
            self.call(n, call);
        } else {
            self.send_call(n, index(at), call);
        }
    }

    /// Handles a call that arrives at node `n`.
    pub(crate) fn call(&mut self, n: usize, call: Call) {
        let here = self.nodes[n].id;
        match call {
            Call::Heartbeat { info, grace_period } => {
                self.heartbeat_received(n, *info, grace_period)
            }
            Call::TakeSnapshot { volume, snapshot, coordinator } => {
                self.take_snapshot(n, SnapshotJob { volume, snapshot, coordinator })
            }
            Call::AwaitBarrier { from, snapshot, barrier } => {
                self.await_barrier(n, from, snapshot, barrier)
            }
            Call::LeaveBarrier { snapshot, passed } => self.leave_barrier(n, snapshot, passed),
            Call::RebuildOffline { volume } => self.offline_rebuild(n, volume),
            Call::Revert { volume } => self.revert(n, volume),
            Call::Rejoin(request) => self.admit(n, *request),
            Call::Admitted { run, number, state } => {
                if self.is_run(n, run) {
                    self.admitted(n, number, state);
                }
            }
            Call::Yield { volume } => self.yield_requested(n, volume),
            Call::Propose { from: (from, run, number), command } => {
                let leader = match &self.nodes[n].process {
                    Some(_) => self.nodes[n].leader(self.now),
                    // A host without a daemon refuses the connection at once.
                    None if self.nodes[n].powered => None,
                    None => return,
                };
                if leader == Some(here) {
                    self.propose_here(n, Some((from, run)), number, *command);
                } else {
                    let answer = Box::new(CallAnswer::NotLeader(leader));
                    self.send_call(n, from, Call::Answer { run, number, answer });
                }
            }
            Call::Answer { run, number, answer } => {
                if self.is_run(n, run) {
                    self.answered(n, number, *answer);
                }
            }
        }
    }

    /// Handles the reply to an attempt of node `n`.
    fn answered(&mut self, n: usize, number: u64, answer: CallAnswer) {
        let now = self.local(n);
        let Some(process) = &mut self.nodes[n].process else { return };
        let applied = process.meta.state().applied;
        let found =
            process.control.requests.proposals.iter_mut().find(|(_, p)| p.attempt == number);
        let Some((id, proposal)) = found else { return };
        let id = *id;
        if !matches!(proposal.stage, Stage::Sent) {
            return;
        }
        match answer {
            CallAnswer::Done(at, outcome) if generation::of(at) >= generation::of(applied) => {
                let complete = matches!(proposal.after, After::Isr { .. })
                    && attachment::answer(&outcome).is_some();
                proposal.stage = Stage::Applying { index: at, outcome };
                if complete {
                    self.conclude(n, id);
                } else if applied >= at {
                    self.proposals_applied(n, applied);
                }
            }
            CallAnswer::NotLeader(Some(leader))
                if proposal.hops < 3 && now < proposal.attempt_until =>
            {
                proposal.hops += 1;
                self.attempt(n, id, Some(leader));
            }
            CallAnswer::Done(..) | CallAnswer::NotLeader(_) | CallAnswer::Failed => {
                proposal.stage = Stage::Backoff { until: now.after(RETRY_BACKOFF) };
            }
        }
    }

    /// Completes the proposals whose index node `n` has now applied.
    pub(crate) fn proposals_applied(&mut self, n: usize, applied: u64) {
        let Some(control) = self.control(n) else { return };
        let ready =
            |p: &Proposal| matches!(&p.stage, Stage::Applying { index, .. } if *index <= applied);
        let ids: Vec<u64> = control
            .requests
            .proposals
            .iter()
            .filter(|(_, p)| ready(p))
            .map(|(id, _)| *id)
            .collect();
        for id in ids {
            self.conclude(n, id);
        }
        self.reads_applied(n, applied);
    }

    fn conclude(&mut self, n: usize, id: u64) {
        let Some(proposal) =
            self.control(n).and_then(|control| control.requests.proposals.remove(&id))
        else {
            return;
        };
        if let Stage::Applying { outcome, .. } = proposal.stage {
            self.concluded(n, proposal.after, Some(outcome));
        }
    }

    pub(crate) fn proposal_timers(&mut self, n: usize) {
        let now = self.local(n);
        let Some(control) = self.control(n) else { return };
        let mut over = Vec::new();
        let mut again = Vec::new();
        for (id, proposal) in &mut control.requests.proposals {
            match &proposal.stage {
                _ if now >= proposal.deadline => over.push(*id),
                Stage::Backoff { until } if *until <= now => again.push(*id),
                Stage::Sent if now >= proposal.attempt_until => {
                    proposal.stage = Stage::Backoff { until: now.after(RETRY_BACKOFF) };
                }
                _ => {}
            }
        }
        for id in again {
            self.attempt(n, id, None);
        }
        // This includes commands that were committed but not applied here in time.
        self.end_without_answer(n, &over);
    }

    fn end_without_answer(&mut self, n: usize, ids: &[u64]) {
        for id in ids {
            if let Some(proposal) = self.control(n).and_then(|c| c.requests.proposals.remove(id)) {
                self.concluded(n, proposal.after, None);
            }
        }
    }

    /// Completes ISR proposals that the applied state has already decided
    /// (`control::isr::changed`).
    pub(crate) fn isrs_changed(&mut self, n: usize) {
        let Some(state) = self.state(n) else { return };
        let Some(control) = self.control(n) else { return };
        let is_changed = |proposal: &Proposal| match proposal.after {
            After::Isr { volume, epoch, asked, .. } => {
                decided_since(&state, volume, epoch, asked).is_some()
            }
            _ => false,
        };
        let changed: Vec<_> = control
            .requests
            .proposals
            .iter()
            .filter(|(_, p)| is_changed(p))
            .map(|(id, _)| *id)
            .collect();
        self.end_without_answer(n, &changed);
    }

    /// Drops the leader's proposals when the node is no longer the leader.
    pub(crate) fn drop_steps(&mut self, n: usize) {
        if let Some(control) = self.control(n) {
            control
                .requests
                .proposals
                .retain(|_, p| !matches!(p.after, After::Step(_) | After::Admit(_)));
        }
    }

    /// Continues after a command. `outcome` is `None` if it is unknown.
    fn concluded(&mut self, n: usize, after: After, outcome: Option<Outcome>) {
        match after {
            After::Nothing => {}
            After::CaughtUp { volume } => self.caught_up(n, volume, outcome.is_some()),
            After::Begin { volume } => self.begun(n, volume, outcome),
            After::Activate { volume, isr } => self.activated(n, volume, isr, outcome),
            After::Release { volume } => self.released(n, volume, &outcome),
            After::Reverted { volume } => self.end_revert(n, volume),
            After::Isr { volume, epoch, asked, ticket } => {
                let answer = match outcome.as_ref().map(attachment::answer) {
                    Some(Some(answer)) => answer,
                    Some(None) => match self.state(n) {
                        Some(state) => decided(&state, volume, epoch),
                        None => return,
                    },
                    None => self
                        .state(n)
                        .and_then(|state| decided_since(&state, volume, epoch, asked))
                        .unwrap_or(IsrAnswer::Unavailable),
                };
                if answer == IsrAnswer::Unavailable {
                    self.nodes[n].record_unanswered(self.now);
                }
                self.note(|| format!("node {} epoch {epoch}: {answer:?}", n + 1));
                self.engine_command(n, volume, engine::Input::IsrAnswer { ticket, answer });
            }
            After::Admit((to, run, number)) => {
                if let Some(state) = self.state(n).filter(|_| is_done(&outcome)) {
                    let state = Box::new(metadata::State::clone(&state));
                    self.send_call(n, to, Call::Admitted { run, number, state });
                }
            }
            After::Step(key) => self.step_concluded(n, key, &outcome),
            After::Pool(replica) => self.pool_reported(n, replica, &outcome),
            After::Snapshot { volume, snapshot } => {
                self.snapshot_created(n, volume, snapshot, &outcome);
            }
            After::Question(at, task) => self.pool_answered(at, task, &outcome),
            After::Report(failure) | After::ReportAgain(failure) if outcome.is_none() => {
                self.catch_up(n, REPORT_TIMEOUT, After::ReportAgain(failure));
            }
            After::Report(_) => {}
            After::ReportAgain(failure) => {
                if self.epoch_of(n, failure.replica) == failure.epoch {
                    self.report(n, failure);
                }
            }
        }
    }
}

/// Whether a command succeeded.
pub(crate) fn is_done(outcome: &Option<Outcome>) -> bool {
    matches!(
        outcome,
        Some(Ok(Done::Ok
            | Done::Isr { .. }
            | Done::Epoch { .. }
            | Done::Size { .. }
            | Done::Volume { .. }
            | Done::Deleting { .. }))
    )
}
