//! Connects the Raft driver with the handles: their requests become its inputs, and its outputs
//! become their answers.

use super::handle::{MetaHandle, Request};
use core::time::Duration;
use metadata::{
    AppliedStore, ChangeError, Driver, DriverError, Input, LogStore, Outcome, Output, ProposeError,
    RaftStatus, State,
};
use runtime::Instant;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use tokio::sync::{oneshot, watch};
use types::NodeId;

/// Queue length for requests. Further requests are rejected as busy.
const QUEUE: usize = 4096;

type Proposal = oneshot::Sender<Result<(u64, Outcome), ProposeError>>;

/// A caller that is waiting for a response.
enum Waiter {
    Proposal(Proposal),
    Read(oneshot::Sender<Result<u64, ProposeError>>),
    Change(oneshot::Sender<Result<u64, ChangeError>>),
}

/// In each round, the host passes some requests to [`Self::take`], calls [`Self::flush`], and passes
/// each output to [`Self::deliver`]. Any [`DriverError`] is fatal.
pub struct Member<L: LogStore, A: AppliedStore> {
    /// Dropped first, so that its files are released before the handles see the end.
    driver: Driver<L, A>,
    requests: Receiver<Request>,
    state: watch::Sender<Arc<State>>,
    applied: watch::Sender<u64>,
    status: watch::Sender<RaftStatus>,
    waiters: BTreeMap<u64, Waiter>,
    last_ticket: u64,
    out: Vec<Output>,
    failure: watch::Sender<Option<Arc<str>>>,
}

impl<L: LogStore, A: AppliedStore> Member<L, A> {
    /// Applies all entries that are known to be committed. The cached state may be old, and the
    /// pools' identities are checked against it (R11). `writing_since` tells when the write to the
    /// log that is in progress began.
    pub fn new(
        mut driver: Driver<L, A>,
        writing_since: watch::Receiver<Option<Instant>>,
    ) -> Result<(Self, MetaHandle), DriverError> {
        let mut out = Vec::new();
        driver.flush(&mut out)?;
        let (sender, requests) = sync_channel(QUEUE);
        let member = Self {
            requests,
            state: watch::Sender::new(Arc::clone(driver.state())),
            applied: watch::Sender::new(driver.state().applied),
            status: watch::Sender::new(driver.status()),
            waiters: BTreeMap::new(),
            last_ticket: 0,
            out,
            failure: watch::Sender::new(None),
            driver,
        };
        let handle = MetaHandle {
            requests: sender,
            state: member.state.subscribe(),
            applied: member.applied.subscribe(),
            status: member.status.subscribe(),
            failure: member.failure.subscribe(),
            writing_since,
        };
        Ok((member, handle))
    }

    pub fn driver(&self) -> &Driver<L, A> {
        &self.driver
    }

    pub fn driver_mut(&mut self) -> &mut Driver<L, A> {
        &mut self.driver
    }

    /// The next request of a handle, if one is waiting.
    pub fn next_request(&self) -> Option<Request> {
        self.requests.try_recv().ok()
    }

    /// Blocks for at most `timeout`. Returns [`Request::Stop`] once the last handle is dropped.
    pub fn wait_for_request(&self, timeout: Duration) -> Option<Request> {
        match self.requests.recv_timeout(timeout) {
            Ok(request) => Some(request),
            Err(RecvTimeoutError::Timeout) => None,
            Err(RecvTimeoutError::Disconnected) => Some(Request::Stop),
        }
    }

    /// Passes a request to the driver, and returns the ticket that its answer will have, if any.
    /// [`Request::Stop`] is meant for the host, and has no effect here.
    pub fn take(&mut self, request: Request) -> Result<Option<u64>, DriverError> {
        let ticket = self.last_ticket + 1;
        let (input, waiter) = match request {
            Request::Message(bytes) => (Input::Message(bytes), None),
            Request::Propose(command, sender) => {
                (Input::Propose { ticket, command: *command }, Some(Waiter::Proposal(sender)))
            }
            Request::ReadIndex(sender) => (Input::ReadIndex { ticket }, Some(Waiter::Read(sender))),
            Request::Change(change, sender) => {
                (Input::ChangeMembership { ticket, change }, Some(Waiter::Change(sender)))
            }
            Request::Step(input) => (input, None),
            Request::Stop => return Ok(None),
        };
        self.driver.step(input, &mut self.out)?;
        let Some(waiter) = waiter else { return Ok(None) };
        self.last_ticket = ticket;
        self.waiters.insert(ticket, waiter);
        Ok(Some(ticket))
    }

    /// Syncs the log once for all requests so far, publishes the state, and returns their outputs.
    pub fn flush(&mut self) -> Result<Vec<Output>, DriverError> {
        self.driver.flush(&mut self.out)?;
        self.publish();
        Ok(core::mem::take(&mut self.out))
    }

    /// Publishes the state. This must happen before any outcome in it is delivered.
    fn publish(&self) {
        let state = self.driver.state();
        let applied = state.applied;
        if !Arc::ptr_eq(&self.state.borrow(), state) {
            self.state.send_replace(Arc::clone(state));
            self.applied.send_replace(applied);
        }
        let status = self.driver.status();
        self.status.send_if_modified(|shown| {
            let differs = *shown != status;
            if differs {
                if (shown.leader, shown.role) != (status.leader, status.role) {
                    tracing::info!(
                        node = %status.node, term = status.term, role = %status.role,
                        leader = status.leader.map_or(0, |leader| leader.0), "Raft role changed"
                    );
                }
                *shown = status;
            }
            differs
        });
    }

    /// Answers the caller that waits for `output`. A message for another member is returned, for
    /// the host to send.
    pub fn deliver(&mut self, output: Output) -> Option<(NodeId, Vec<u8>)> {
        // A waiter that went away (timed out) needs no answer.
        match output {
            Output::Send { to, message } => return Some((to, message)),
            Output::Proposed { ticket, result } => {
                if let Some(Waiter::Proposal(sender)) = self.waiters.remove(&ticket) {
                    let _ = sender.send(result);
                }
            }
            Output::Read { ticket, result } => {
                if let Some(Waiter::Read(sender)) = self.waiters.remove(&ticket) {
                    let _ = sender.send(result);
                }
            }
            Output::Changed { ticket, result } => {
                if let Some(Waiter::Change(sender)) = self.waiters.remove(&ticket) {
                    let _ = sender.send(result);
                }
            }
            Output::Event(event) => tracing::info!(
                kind = ?event.kind, index = event.index,
                volume = event.volume.map(|v| v.to_string()), node = event.node.map(|n| n.0),
                epoch = event.epoch.map(|e| e.0), "{}", event.message
            ),
        }
        None
    }

    /// Tells the handles why this member has failed.
    pub fn fail(self, reason: &str) {
        // Dropping the driver could be slow, and the process is about to exit.
        core::mem::forget(self.driver);
        self.failure.send_replace(Some(reason.into()));
    }
}
