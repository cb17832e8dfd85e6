//! The state that all parts of the data thread share: the ring, the current time, the work queue,
//! the alarm, the table of store sessions and the channel to the control plane.

use crate::alarm::Alarm;
use crate::command::DataEvent;
use crate::directory::Directory;
use engine::LinkId;
use flow::Submission;
use hostio::Ring;
use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;
use store::SessionId;
use tokio::sync::mpsc::UnboundedSender;
use types::{BlockResult, Epoch, Instant, IoId, VolumeId};
use wire::{Hello, Request};

/// Delay before the next `accept` after one failed, usually for lack of file descriptors.
pub(crate) const ACCEPT_BACKOFF: Duration = Duration::from_millis(200);

/// A node counts as interactive for this long after a commit or a small read.
const INTERACTIVE_TIMEOUT: Duration = Duration::from_secs(2);

/// An input for a state machine. Inputs are queued and processed in order, so that a state machine
/// is never re-entered.
pub(crate) enum Work {
    Store(store::Input),
    /// A request for the local store, which waits for its turn first. Its link is the session.
    Request(Submission),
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

/// The volume and the epoch of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Attachment {
    volume: VolumeId,
    epoch: Epoch,
}

impl Attachment {
    pub(crate) const fn of(hello: &Hello) -> Self {
        Self { volume: hello.volume, epoch: hello.epoch }
    }
}

struct Session {
    client: SessionClient,
    attachment: Attachment,
}

/// The thread knows the type of its ring. Its parts get a reference to a `Context<dyn Ring>`, so that they
/// need not be generic.
pub(crate) struct Context<R: ?Sized = dyn Ring> {
    now: Instant,
    work: VecDeque<Work>,
    alarm: Alarm,
    sessions: BTreeMap<SessionId, Session>,
    last_session: u64,
    interactive_until: Instant,
    events: UnboundedSender<DataEvent>,
    /// Where this thread listens.
    address: SocketAddr,
    directory: Directory,
    ring: R,
}

impl<R: Ring> Context<R> {
    pub(crate) fn new(
        ring: R,
        events: UnboundedSender<DataEvent>,
        address: SocketAddr,
        directory: Directory,
    ) -> Self {
        Self {
            now: ring.now(),
            ring,
            work: VecDeque::new(),
            alarm: Alarm::default(),
            sessions: BTreeMap::new(),
            last_session: 0,
            interactive_until: Instant(0),
            events,
            address,
            directory,
        }
    }
}

impl<R: Ring + ?Sized> Context<R> {
    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// The address of the other thread of this node that serves the pool of `hello`, if any.
    pub(crate) fn sibling(&self, hello: &Hello) -> Option<SocketAddr> {
        self.directory.address_of(hello.pool).filter(|address| *address != self.address)
    }

    pub(crate) fn sessions(&self) -> Vec<SessionId> {
        self.sessions.keys().copied().collect()
    }

    /// The time of the last [`Self::update_clock`].
    pub(crate) fn now(&self) -> Instant {
        self.now
    }

    pub(crate) fn update_clock(&mut self) {
        self.now = self.ring.now();
    }

    /// Whether an application has recently waited for small I/O through this node.
    pub(crate) fn is_interactive(&self) -> bool {
        self.now < self.interactive_until
    }

    /// Takes note of a reply from the local store or from a peer.
    pub(crate) fn note_answer(&mut self, answered: Option<&flow::Answered>) {
        if answered.is_some_and(flow::Answered::is_interactive) {
            self.interactive_until = self.now.after(INTERACTIVE_TIMEOUT);
        }
    }

    pub(crate) fn ring(&mut self) -> &mut R {
        &mut self.ring
    }

    /// Borrows both at once: a front-end submits to the ring and queues requests in one call.
    pub(crate) fn ring_and_work(&mut self) -> (&mut R, &mut VecDeque<Work>) {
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
        self.sessions.insert(session, Session { client, attachment: Attachment::of(&hello) });
        self.queue(Work::Store(store::Input::Open { session, hello }));
        session
    }

    /// Queues a request for the local store.
    pub(crate) fn request(
        &mut self,
        session: SessionId,
        seq: u64,
        request: Request,
        background: bool,
    ) {
        if self.sessions.contains_key(&session) {
            self.queue(Work::Request(Submission { link: session.0, seq, request, background }));
        }
    }

    /// Closes a session from the client's side and notifies the store.
    pub(crate) fn close_session(&mut self, session: SessionId) {
        if self.sessions.remove(&session).is_some() {
            self.queue(Work::Store(store::Input::Disconnected { session }));
        }
    }

    pub(crate) fn session_client(&self, session: SessionId) -> Option<SessionClient> {
        self.sessions.get(&session).map(|session| session.client)
    }

    pub(crate) fn session_attachment(&self, session: SessionId) -> Option<Attachment> {
        self.sessions.get(&session).map(|session| session.attachment)
    }

    /// Removes a session without notifying the store, which has closed it itself. Its queued requests
    /// are dropped: they would never be answered, and so would occupy the pool's window for ever.
    pub(crate) fn forget_session(&mut self, session: SessionId) -> Option<SessionClient> {
        self.work
            .retain(|work| !matches!(work, Work::Request(request) if request.link == session.0));
        self.sessions.remove(&session).map(|session| session.client)
    }
}
