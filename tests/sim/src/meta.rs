//! The metadata thread of a node. It runs the daemon's [`control::raft::Member`], and shows its
//! requests and answers to the checkers. The log survives a restart of the daemon; the applied
//! state may not.

mod disk;
mod state;

pub use disk::{Logged, RaftDisk, SimApplied, SimLog};
pub use state::Meta;

use crate::clock::{Time, US};
use crate::counters::Counter;
use crate::event::Event;
use crate::node::{Death, Servers};
use crate::plan::Trigger;
use crate::world::World;
use control::raft::Request;
use core::time::Duration;
use metadata::{
    Command, DriverError, Input, NewReplica, Output, Role, State, Suspension, generation,
};
use policy::authorization::{Denial, denial};
use state::Expected;
use std::sync::Arc;
use tokio::sync::oneshot;
use types::{Epoch, VolumeId};

impl World {
    /// The applied state of node `n`, if its daemon runs.
    #[must_use]
    pub fn state(&self, n: usize) -> Option<Arc<State>> {
        self.nodes[n].process.as_ref().map(|process| Arc::clone(process.meta.state()))
    }

    /// Why the daemon of node `n` takes no part in Raft, if it runs and does not.
    pub(crate) fn suspension(&self, n: usize) -> Option<Suspension> {
        self.nodes[n].process.as_ref().and_then(|_| self.nodes[n].raft.suspension())
    }

    fn meta_mut(&mut self, n: usize) -> Option<&mut Meta> {
        self.nodes[n].process.as_mut().map(|process| &mut process.meta)
    }

    /// Queues what the control plane of node `n` has sent through its handles.
    pub(crate) fn take_meta_requests(&mut self, n: usize) {
        while let Some(request) = self.meta_mut(n).and_then(|meta| meta.member.next_request()) {
            self.meta_input(n, request);
        }
    }

    /// Proposes a command for which the API has no call, directly to a leader.
    pub(crate) fn submit_command(&mut self, command: Command) {
        let Some(n) = self.leader() else { return };
        self.note(|| format!("operator at node {}: {command:?}", n + 1));
        self.meta_input(n, Request::Propose(Box::new(command), oneshot::channel().0));
    }

    /// The time between the Raft ticks of node `n`, whose daemon runs.
    pub(crate) fn tick_interval(&self, n: usize) -> Time {
        let process = self.nodes[n].process.as_ref();
        process.map_or(0, |process| process.meta.member.driver().tick_interval().as_nanos() as Time)
    }

    /// Ticks the driver. A node that believes that it leads also gets a linearizable read now and
    /// then (R6).
    pub(crate) fn raft_tick(&mut self, n: usize) {
        self.meta_input(n, Request::Step(Input::Tick));
        if self.rng.one_in(9)
            && self.meta_mut(n).is_some_and(|meta| meta.status().role == Role::Leader)
        {
            self.meta_input(n, Request::ReadIndex(oneshot::channel().0));
        }
    }

    pub(crate) fn receive_raft(&mut self, n: usize, message: Vec<u8>) {
        let process = self.nodes[n].process.as_ref();
        if process.is_some_and(|process| !matches!(process.servers, Servers::Starting)) {
            self.meta_input(n, Request::Message(message));
        }
    }

    /// Tells the handles of node `n` that its thread is waiting for the log's disk.
    pub(crate) fn log_stalls(&self, n: usize) {
        let Some(process) = &self.nodes[n].process else { return };
        let now = process.executor.enter(self.local(n), self.now, runtime::Instant::now);
        process.meta.writing_since.send_modify(|since| *since = since.or(Some(now)));
    }

    /// Queues an input for the metadata thread of node `n`, which processes its inputs in batches.
    fn meta_input(&mut self, n: usize, request: Request) {
        let delay = self.rng.between(20, 400) * US;
        let node = &mut self.nodes[n];
        let run = node.run;
        let Some(process) = &mut node.process else { return };
        process.meta.inbox.push(request);
        self.checks.bounds.meta_queue(process.meta.inbox.len());
        if !std::mem::replace(&mut process.meta.scheduled, true) {
            self.after(delay, Event::Meta { node: n, run });
        }
    }

    /// One round of the metadata thread: all inputs, one flush, then the answers.
    pub(crate) fn meta_work(&mut self, n: usize) {
        let run = self.nodes[n].run;
        let outputs = match self.step_member(n) {
            Ok(outputs) => outputs,
            Err(error) => {
                // The error is fatal: the daemon exits without sending any output of this flush.
                self.note(|| format!("node {} metadata failed: {error}", n + 1));
                self.kill(n, Death::Kill);
                return self.restart_later(n);
            }
        };
        self.check_flush(n, &outputs);
        for output in outputs {
            if self.nodes[n].run != run || !self.survives(n) {
                break;
            }
            self.check_answer(n, &output);
            if let Some((to, message)) =
                self.meta_mut(n).and_then(|meta| meta.member.deliver(output))
            {
                self.send_raft(n, to, message);
            }
        }
        self.note_log(n);
    }

    fn step_member(&mut self, n: usize) -> Result<Vec<Output>, DriverError> {
        let ticks = 10 + self.rng.below(10) as usize;
        let floor = self.checks.metadata.acknowledged(&self.nodes[n].raft);
        let requests =
            self.meta_mut(n).map(|meta| std::mem::take(&mut meta.inbox)).unwrap_or_default();
        for request in &requests {
            match request {
                Request::Propose(command, _) => self.observe_proposal(n, command),
                Request::Step(Input::Reset(state)) => self.observe_reset(n, state),
                _ => {}
            }
        }
        let unix_ms = crate::executor::unix_time(self.now).as_millis() as u64;
        let Some(meta) = self.meta_mut(n) else { return Ok(Vec::new()) };
        meta.scheduled = false;
        meta.writing_since.send_if_modified(|since| since.take().is_some());
        meta.member.driver_mut().set_election_ticks(ticks);
        meta.member.driver_mut().set_time(unix_ms);
        for request in requests {
            let mut expected = Expected { floor, bytes: Vec::new(), is_superseded: false };
            if let Request::Propose(command, _) = &request {
                expected.bytes = metadata::encode(&(unix_ms, command)).unwrap_or_default();
                expected.is_superseded = is_superseded(meta.state(), command);
            }
            if let Some(ticket) = meta.member.take(request)? {
                meta.expected.insert(ticket, expected);
            }
        }
        meta.member.flush()
    }

    fn observe_proposal(&mut self, n: usize, command: &Command) {
        self.note(|| format!("node {} proposes {command:?}", n + 1));
        if changed_isr(command).is_some() {
            // They are rare, and most dangerous once another engine has the volume (R1).
            self.repeat_later(n, command, Duration::from_secs(60));
        } else if self.rng.one_in(15) {
            self.repeat_later(n, command, Duration::from_secs(6));
        }
        match command {
            Command::FinalizeUpgrade { .. } => {
                self.counters
                    .count(Counter::Finalizations, (!self.checks.metadata.finalized).into());
                self.checks.metadata.finalizing();
            }
            Command::AddReplica { replica, .. } => self.observe_seed(replica),
            Command::MoveReplica { from, to, .. } => {
                self.observe_seed(to);
                let source = self.state(n).and_then(|state| Some(state.replica(*from)?.1.node));
                if source == Some(to.node) {
                    self.counters.count(Counter::MovesWithinNodes, 1);
                } else {
                    self.counters.count(Counter::MovesBetweenNodes, 1);
                }
            }
            Command::SetFailureTimeout { .. } => self.counters.count(Counter::TimeoutChanges, 1),
            Command::CommitGroup { .. } => self.group_step(),
            _ => {}
        }
    }

    /// Lets a forwarded proposal reach node `n` a second time, as a delayed attempt does after its
    /// caller has retried on a new connection.
    fn repeat_later(&mut self, n: usize, command: &Command, within: Duration) {
        let Some(state) = self.state(n) else { return };
        if matches!(
            denial(&state, self.nodes[n].id, command),
            Some(Denial::LeaderOnly | Denial::Administrative)
        ) {
            return;
        }
        let sent_in = generation::of(self.nodes[n].raft.term());
        let request = Request::Propose(Box::new(command.clone()), oneshot::channel().0);
        let delay = Duration::from_millis(self.rng.below(within.as_millis() as u64));
        self.spawn_on(n, async move { runtime::sleep(delay).await }, move |world, ()| {
            // The server refuses calls from another generation.
            if generation::of(world.nodes[n].raft.term()) == sent_in {
                world.meta_input(n, request);
            }
        });
    }

    fn observe_seed(&mut self, replica: &NewReplica) {
        if replica.seed.is_some() {
            self.operator.add_seeded(replica.replica);
            self.counters.count(Counter::Seeds, 1);
        }
    }

    fn check_flush(&mut self, n: usize, outputs: &[Output]) {
        let Some(meta) = self.meta_mut(n) else { return };
        let status = meta.status();
        let state = Arc::clone(meta.state());
        let before = std::mem::replace(&mut meta.checked, state.applied);
        if !meta.versions.contains(state.version) {
            return self.violation(format!(
                "metadata: node {} runs at a version that it does not support",
                n + 1
            ));
        }
        if status.role == Role::Leader && meta.led != status.term {
            meta.led = status.term;
            let is_superseded = generation::of(status.term) < self.checks.recovery.generation();
            self.counters.count(Counter::FormerLeaders, is_superseded.into());
            self.trigger(Trigger::Elected);
        }
        if status.suspended.is_some() || generation::of(before) != generation::of(state.applied) {
            self.nodes[n].record_outside_raft(self.now);
        }
        let log = &self.nodes[n].raft;
        let sends = outputs.iter().any(|output| matches!(output, Output::Send { .. }));
        self.checks.bounds.log(log.len());
        if let Some(text) = self.checks.metadata.flushed(n, &status, sends, before, &state, log) {
            return self.violation(text);
        }
        if before != state.applied {
            self.check_committed(&state);
        }
    }

    fn check_answer(&mut self, n: usize, output: &Output) {
        let (Output::Proposed { ticket, .. }
        | Output::Read { ticket, .. }
        | Output::Changed { ticket, .. }) = output
        else {
            return;
        };
        let expected = self.meta_mut(n).and_then(|meta| meta.expected.remove(ticket));
        let Some(Expected { floor, bytes, is_superseded }) = expected else { return };
        match output {
            Output::Proposed { result: Ok((index, Ok(_))), .. } if is_superseded => self.violation(
                format!("metadata: the command at {index} changes an ISR for a superseded epoch"),
            ),
            Output::Proposed { result: Ok((index, _)), .. } => {
                let log = &self.nodes[n].raft;
                if let Some(text) = self.checks.metadata.command_done(*index, floor, &bytes, log) {
                    self.violation(text);
                }
            }
            Output::Read { result: Ok(index), .. } if *index < floor => self.violation(format!(
                "metadata: a read index of node {} is {index}, but {floor} had been acknowledged before",
                n + 1
            )),
            _ => {}
        }
    }
}

/// The volume whose ISR an engine changes with `command`, and that engine's epoch.
fn changed_isr(command: &Command) -> Option<(VolumeId, Epoch)> {
    match command {
        Command::ShrinkIsr { volume, epoch, .. } | Command::GrowIsr { volume, epoch, .. } => {
            Some((*volume, *epoch))
        }
        _ => None,
    }
}

/// Whether `command` changes an ISR for an epoch that `state` has left behind.
fn is_superseded(state: &State, command: &Command) -> bool {
    let Some((volume, epoch)) = changed_isr(command) else { return false };
    state.volumes.get(&volume).is_some_and(|record| record.epoch > epoch)
}
