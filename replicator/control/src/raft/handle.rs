//! The asynchronous interface of the metadata thread.

use super::events::EventStream;
use core::time::Duration;
use metadata::{Change, ChangeError, Command, Input, Outcome, ProposeError, RaftStatus, State};
use runtime::Instant;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, TrySendError};
use tokio::sync::{oneshot, watch};
use types::NodeId;

/// A proposal, read or change without an outcome ends with [`ProposeError::Timeout`] after this.
pub const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The shortest time after which the other voters may replace a silent leader.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// A request to the metadata thread.
pub enum Request {
    Message(Vec<u8>),
    Propose(Box<Command>, oneshot::Sender<Result<(u64, Outcome), ProposeError>>),
    ReadIndex(oneshot::Sender<Result<u64, ProposeError>>),
    Change(Change, oneshot::Sender<Result<u64, ChangeError>>),
    /// An input that has no answer.
    Step(Input),
    Stop,
}

/// Cheap to clone; the thread ends when [`Self::shutdown`] is called or the last one is dropped.
#[derive(Clone)]
pub struct MetaHandle {
    pub(super) requests: SyncSender<Request>,
    pub(super) state: watch::Receiver<Arc<State>>,
    pub(super) applied: watch::Receiver<u64>,
    pub(super) status: watch::Receiver<RaftStatus>,
    pub(super) failure: watch::Receiver<Option<Arc<str>>>,
    /// When the write to the log that is in progress began.
    pub(super) writing_since: watch::Receiver<Option<Instant>>,
}

impl MetaHandle {
    /// Proposes a command and waits until it is applied here.
    ///
    /// # Errors
    /// After `NotLeader` and `Busy` nothing was proposed. After `Dropped`, `Timeout` and `Shutdown` the
    /// outcome is unknown, and the same command may be proposed again.
    pub async fn propose(&self, command: Command) -> Result<(u64, Outcome), ProposeError> {
        let (sender, receiver) = oneshot::channel();
        self.send(Request::Propose(Box::new(command), sender))?;
        answer(receiver).await?
    }

    /// Returns an index such that a state applied up to it contains everything committed before
    /// this call (R6). Leader only; follow it with [`Self::wait_applied`].
    pub async fn read_index(&self) -> Result<u64, ProposeError> {
        let (sender, receiver) = oneshot::channel();
        self.send(Request::ReadIndex(sender))?;
        answer(receiver).await?
    }

    /// Waits until `index` is applied here.
    ///
    /// # Errors
    /// [`ProposeError::Shutdown`] if it never will be.
    pub async fn wait_applied(&self, index: u64) -> Result<(), ProposeError> {
        let mut applied = self.applied.clone();
        match applied.wait_for(|at| *at >= index).await {
            Ok(_) => Ok(()),
            Err(_) => Err(ProposeError::Shutdown),
        }
    }

    /// The latest applied state. This is cheap: the state is not copied.
    #[must_use]
    pub fn state(&self) -> Arc<State> {
        Arc::clone(&self.state.borrow())
    }

    /// Watches the applied index.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<u64> {
        self.applied.clone()
    }

    /// Streams the retained events whose Raft index is above `after`, then new events.
    #[must_use]
    pub fn events(&self, after: u64) -> EventStream {
        EventStream::new(self.state.clone(), after)
    }

    /// Delivers a Raft message from another member. It is dropped if the queue is full; Raft
    /// resends it.
    pub fn receive(&self, from: NodeId, message: Vec<u8>) {
        if let Err(error) = self.send(Request::Message(message)) {
            tracing::debug!(%from, %error, "Raft message dropped");
        }
    }

    /// Reports that a message to `node` could not be sent.
    pub fn unreachable(&self, node: NodeId) {
        // If the queue is full, Raft detects the problem on its own.
        let _ = self.send(Request::Step(Input::Unreachable(node)));
    }

    /// Returns once [`Input::ExpectIndex`] has taken effect, unless the queue is full.
    pub async fn expect_index(&self, applied: u64) {
        let _ = self.send(Request::Step(Input::ExpectIndex(applied)));
        // Requests are handled in order, and any answer comes after the new status.
        let _ = self.read_index().await;
    }

    /// Suspends this node if its log lacks entries of the catalog at `position`, and returns once
    /// that has taken effect, unless the queue is full.
    pub async fn expect(&self, position: &metadata::Position) {
        if !self.state().position().includes(position) {
            let _ = self.send(Request::Step(Input::ExpectHistory(position.clone())));
            self.expect_index(position.applied).await;
        }
    }

    /// See [`Input::ObserveTerm`]. The report is dropped if the queue is full.
    pub fn observe_term(&self, term: u64) {
        let _ = self.send(Request::Step(Input::ObserveTerm(term)));
    }

    /// Whether this node takes no part in Raft. Its state is then no basis for any decision.
    #[must_use]
    pub fn is_suspended(&self) -> bool {
        self.status.borrow().suspended.is_some()
    }

    /// Durably replaces the log with `state`; see [`Input::Reset`].
    ///
    /// # Errors
    /// After `Busy` the log is unchanged. After `Timeout` and `Shutdown` it may have been replaced.
    pub async fn reset(&self, state: State) -> Result<(), ProposeError> {
        let mut status = self.watch_status();
        let index = state.applied;
        self.send(Request::Step(Input::Reset(Box::new(state))))?;
        let done = status.wait_for(|status| status.suspended.is_none() && status.applied >= index);
        let done =
            runtime::timeout(PROPOSE_TIMEOUT, done).await.map_err(|_| ProposeError::Timeout)?;
        done.map(drop).map_err(|_| ProposeError::Shutdown)
    }

    /// The leader, as far as this node can tell. While the log's disk has stalled, the status is not
    /// updated, and the leader in it may have been replaced.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        let timeout = self.state.borrow().pace().scale(ELECTION_TIMEOUT);
        let stalled = self.writing_since.borrow().is_some_and(|at| at.elapsed() >= timeout);
        self.status.borrow().leader.filter(|_| !stalled)
    }

    /// Completes when this node knows another leader than it does now.
    pub async fn next_leader(&self) {
        let mut status = self.watch_status();
        let known = status.borrow().leader;
        if status.wait_for(|now| now.leader.is_some() && now.leader != known).await.is_err() {
            core::future::pending::<()>().await;
        }
    }

    /// This node's view of Raft.
    #[must_use]
    pub fn raft_status(&self) -> RaftStatus {
        self.status.borrow().clone()
    }

    /// Watches this node's view of Raft, including the leader.
    #[must_use]
    pub fn watch_status(&self) -> watch::Receiver<RaftStatus> {
        self.status.clone()
    }

    /// Changes the Raft membership by one node. Returns the index at which the change takes effect.
    ///
    /// # Errors
    /// `InProgress` and `NotCaughtUp` can be retried.
    pub async fn change_membership(&self, change: Change) -> Result<u64, ChangeError> {
        let (sender, receiver) = oneshot::channel();
        self.send(Request::Change(change, sender))?;
        answer(receiver).await?
    }

    /// If this node is the leader, starts a transfer to the voter `to`. [`Self::watch_status`]
    /// shows the result.
    pub fn transfer_leadership(&self, to: NodeId) -> Result<(), ProposeError> {
        self.send(Request::Step(Input::TransferLeadership(to)))
    }

    /// Completes when the thread has ended, with the reason if it failed. The process must then
    /// exit, because it can no longer take part in Raft.
    pub async fn stopped(&self) -> Option<Arc<str>> {
        let mut failure = self.failure.clone();
        // The sender is dropped only when the thread ends.
        while failure.changed().await.is_ok() {}
        failure.borrow().clone()
    }

    /// Ends the thread and waits for it. Everything acknowledged is durable anyway.
    pub async fn shutdown(&self) {
        let mut requests = self.send(Request::Stop);
        while requests == Err(ProposeError::Busy) {
            tokio::task::yield_now().await;
            requests = self.send(Request::Stop);
        }
        self.stopped().await;
    }

    fn send(&self, request: Request) -> Result<(), ProposeError> {
        self.requests.try_send(request).map_err(|error| match error {
            TrySendError::Full(_) => ProposeError::Busy,
            TrySendError::Disconnected(_) => ProposeError::Shutdown,
        })
    }
}

async fn answer<T>(receiver: oneshot::Receiver<T>) -> Result<T, ProposeError> {
    match runtime::timeout(PROPOSE_TIMEOUT, receiver).await {
        Ok(Ok(answer)) => Ok(answer),
        Ok(Err(_)) => Err(ProposeError::Shutdown),
        Err(_) => Err(ProposeError::Timeout),
    }
}
