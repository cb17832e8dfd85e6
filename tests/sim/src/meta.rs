//! The metadata thread of a node. It mirrors `replicator/src/meta` and runs the same Raft driver.
//! The log survives a restart of the daemon; the applied state may not.

mod disk;
mod state;

pub use disk::{Logged, RaftDisk, SimApplied, SimLog};
pub use state::{Meta, MetaInput};

use crate::clock::US;
use crate::event::Event;
use crate::node::Death;
use crate::world::World;
use metadata::{Input, Output, State, generation};
use std::sync::Arc;

impl World {
    /// The applied state of node `n`, if its daemon runs.
    #[must_use]
    pub fn state(&self, n: usize) -> Option<Arc<State>> {
        self.nodes[n].process.as_ref().map(|process| Arc::clone(process.meta.state()))
    }

    /// Queues an input for the metadata thread of node `n`, which processes its inputs in batches.
    pub(crate) fn meta_input(&mut self, n: usize, input: MetaInput) {
        let delay = self.rng.between(20, 400) * US;
        let node = &mut self.nodes[n];
        let run = node.run;
        let Some(process) = &mut node.process else { return };
        process.meta.inbox.push(input);
        self.checks.bounds.meta_queue(process.meta.inbox.len());
        if !std::mem::replace(&mut process.meta.scheduled, true) {
            self.after(delay, Event::Meta { node: n, run });
        }
    }

    /// One round of the metadata thread: all inputs, one flush, then the answers.
    pub(crate) fn meta_work(&mut self, n: usize) {
        let run = self.nodes[n].run;
        let ticks = 10 + self.rng.below(10) as usize;
        let Some(process) = &mut self.nodes[n].process else { return };
        let meta = &mut process.meta;
        meta.scheduled = false;
        let mut out = Vec::new();
        let before = meta.driver.state().applied;
        meta.driver.set_election_ticks(ticks);
        let mut result = Ok(());
        for input in std::mem::take(&mut meta.inbox) {
            let input = match input {
                MetaInput::Step(input) => input,
                MetaInput::Propose(ticket, command) => Input::Propose { ticket, command },
                MetaInput::Read(ticket) => Input::ReadIndex { ticket },
                MetaInput::Change(ticket, change) => Input::ChangeMembership { ticket, change },
            };
            result = result.and_then(|()| meta.driver.step(input, &mut out));
        }
        let result = result.and_then(|()| meta.driver.flush(&mut out));
        if let Err(error) = result {
            // The error is fatal: the daemon exits without sending any output of this flush.
            self.note(|| format!("node {} metadata failed: {error}", n + 1));
            self.kill(n, Death::Kill);
            self.restart_later(n);
            return;
        }
        let status = meta.driver.status();
        let state = Arc::clone(meta.driver.state());
        if !meta.versions.contains(state.version) {
            return self.violation(format!(
                "metadata: node {} runs at a version that it does not support",
                n + 1
            ));
        }
        if status.suspended.is_some() || generation::of(before) != generation::of(state.applied) {
            self.nodes[n].record_outside_raft(self.now);
        }
        let log = self.nodes[n].raft.clone();
        let found = self.checks.metadata.flushed(
            n,
            &status,
            out.iter().any(|output| matches!(output, Output::Send { .. })),
            before,
            &state,
            &log,
        );
        self.checks.bounds.log(log.len());
        if let Some(text) = found {
            return self.violation(text);
        }
        if before != state.applied {
            self.check_committed(&state);
        }
        self.published(n);
        for output in out {
            if self.nodes[n].run != run || !self.survives(n) {
                return;
            }
            match output {
                Output::Send { to, message } => self.send_raft(n, to, message),
                Output::Proposed { ticket, result } => self.proposed(n, ticket, result),
                Output::Read { ticket, result } => self.read_done(n, ticket, result),
                Output::Changed { ticket, result } => self.changed(n, ticket, &result),
                Output::Event(event) => {
                    self.trace.line(self.now, || format!("node {} applied: {event:?}", n + 1));
                }
            }
        }
    }
}
