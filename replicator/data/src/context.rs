//! The state that all parts of the data thread share: the ring, the current time, the work queue,
//! the alarm, the table of store sessions and the channel to the control plane.

use crate::alarm::Alarm;
use crate::command::DataEvent;
use engine::LinkId;
use hostio::Ring;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use store::SessionId;
use tokio::sync::mpsc::UnboundedSender;
use types::{BlockResult, Instant, IoId, VolumeId};
use wire::{Hello, Request};

/// Delay before the next `accept` after one failed, usually for lack of file descriptors.
pub(crate) const ACCEPT_BACKOFF: Duration = Duration::from_millis(200);

/// An input for a state machine. Inputs are queued and processed in order, so that a state machine
/// is never re-entered.
pub(crate) enum Work {
    Store(store::Input),
    Engine(VolumeId, engine::Input),
    /// The result of a block request, for the front-end that submitted it.
    Frontend(IoId, BlockResult),
}

/// Where the replies of a session with the local store go.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SessionClient {
    /// An engine or sealer on another node, behind this connection.
    Remote(u32),
    Engine {
        volume: VolumeId,
        link: LinkId,
    },
    Sealer(u64),
}

pub(crate) struct Context {
    now: Instant,
    ring: Ring,
    work: VecDeque<Work>,
    alarm: Alarm,
    sessions: BTreeMap<SessionId, SessionClient>,
    last_session: u64,
    events: UnboundedSender<DataEvent>,
}

impl Context {
    pub(crate) fn new(ring: Ring, events: UnboundedSender<DataEvent>) -> Self {
        Self {
            now: hostio::clock::boottime(),
            ring,
            work: VecDeque::new(),
            alarm: Alarm::default(),
            sessions: BTreeMap::new(),
            last_session: 0,
            events,
        }
    }

    /// The time of the last [`Self::update_clock`].
    pub(crate) fn now(&self) -> Instant {
        self.now
    }

    pub(crate) fn update_clock(&mut self) {
        self.now = hostio::clock::boottime();
    }

    pub(crate) fn ring(&mut self) -> &mut Ring {
        &mut self.ring
    }

    /// Borrows both at once: a front-end submits to the ring and queues requests in one call.
    pub(crate) fn ring_and_work(&mut self) -> (&mut Ring, &mut VecDeque<Work>) {
        (&mut self.ring, &mut self.work)
    }

    pub(crate) fn alarm(&mut self) -> &mut Alarm {
        &mut self.alarm
    }

    pub(crate) fn queue(&mut self, work: Work) {
        self.work.push_back(work);
    }

    pub(crate) fn next_work(&mut self) -> Option<Work> {
        self.work.pop_front()
    }

    pub(crate) fn has_work(&self) -> bool {
        !self.work.is_empty()
    }

    /// Sends an event to the control plane.
    pub(crate) fn report(&self, event: DataEvent) {
        // The receiver is gone only while the daemon shuts down.
        let _ = self.events.send(event);
    }

    /// Opens a session with the local store, whose replies go to `client`.
    pub(crate) fn open_session(&mut self, client: SessionClient, hello: Hello) -> SessionId {
        self.last_session += 1;
        let session = SessionId(self.last_session);
        self.sessions.insert(session, client);
        self.queue(Work::Store(store::Input::Open { session, hello }));
        session
    }

    /// Queues a request for the local store.
    pub(crate) fn request(&mut self, session: SessionId, seq: u64, request: Request) {
        self.queue(Work::Store(store::Input::Request { session, seq, request }));
    }

    /// Closes a session from the client's side and notifies the store.
    pub(crate) fn close_session(&mut self, session: SessionId) {
        if self.forget_session(session).is_some() {
            self.queue(Work::Store(store::Input::Disconnected { session }));
        }
    }

    pub(crate) fn session_client(&self, session: SessionId) -> Option<SessionClient> {
        self.sessions.get(&session).copied()
    }

    /// Removes a session without notifying the store, which has closed it itself.
    pub(crate) fn forget_session(&mut self, session: SessionId) -> Option<SessionClient> {
        self.sessions.remove(&session)
    }
}
