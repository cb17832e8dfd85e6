//! The data port and all data connections.
//!
//! An inbound connection carries one session of another node's engine or sealer with the local
//! store. An outbound connection carries one link of a local engine or sealer to another node.

mod access;
mod conn;
mod peers;
mod refusals;
mod tls;

pub(crate) use access::Access;
pub(crate) use conn::{Event, MAX_OUTSTANDING, Purpose};

use crate::command::DataEvent;
use crate::context::{ACCEPT_BACKOFF, Context, SessionClient, Work};
use crate::grants::Verdict;
use crate::owner::{LISTENER, OwnerNumbers};
use conn::Conn;
use core::fmt::Display;
use flow::{Class, Submission};
use hostio::tcp_info::TcpInfo;
use hostio::{Completion, Fd, Op, Token};
use peers::Peers;
use refusals::{Refusal, Refusals};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::time::Duration;
use tracing::{info, warn};
use types::{Instant, NodeId, VolumeId};
use wire::{Frame, Hello, Reply, Request, WireError};

const MAX_INBOUND_CONNECTIONS: usize = 1024;
/// How long an inbound connection may take to send its [`Hello`], and a closing connection to send
/// its last frames.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);

/// The result of a remote seal, which the caller must pass on to the sealer.
#[must_use]
pub(crate) struct SealOutcome {
    pub(crate) sealer: u64,
    /// `None` if the connection closed without a reply.
    pub(crate) reply: Option<Reply>,
}

/// An inbound connection that waits for a verdict.
struct Held {
    /// The sequence number of its seal request, once that has arrived. A client sends no other request
    /// before its seal is answered.
    seal: Option<u64>,
}

/// How a connection is closed.
#[derive(Clone, Copy)]
enum Closing {
    /// The frames whose turn has come are sent first.
    Drain,
    AtOnce,
}

pub(crate) struct Connections {
    node: NodeId,
    listener: Fd,
    listening: bool,
    /// When to accept again after a failure. No `accept` is in the ring until then.
    accept_retry: Option<Instant>,
    /// By owner number. An entry stays until none of its operations is in the ring.
    conns: BTreeMap<u32, Box<Conn>>,
    numbers: OwnerNumbers,
    /// Connections with queued frames.
    unflushed: Vec<u32>,
    access: Access,
    /// The connections that wait for a verdict, by owner number.
    held: BTreeMap<u32, Held>,
    refusals: Refusals,
    peers: Peers,
}

impl Connections {
    /// The requests of other nodes may take `budget` bytes of buffers.
    pub(crate) fn new(node: NodeId, listener: Fd, access: Access, budget: u64) -> Self {
        Self {
            listening: false,
            node,
            listener,
            accept_retry: None,
            conns: BTreeMap::new(),
            numbers: OwnerNumbers::for_connections(),
            unflushed: Vec::new(),
            access,
            held: BTreeMap::new(),
            refusals: Refusals::default(),
            peers: Peers::new(budget),
        }
    }

    /// Starts accepting connections. Until then peers wait in the backlog, instead of being refused
    /// by a pool that is about to open.
    pub(crate) fn listen(&mut self, cx: &mut Context) {
        if !std::mem::replace(&mut self.listening, true) {
            self.submit_accept(cx);
        }
    }

    /// The kernel's counters of each connection whose peer is known.
    pub(crate) fn statistics(&self) -> Vec<(NodeId, TcpInfo)> {
        let conns = self.conns.iter();
        conns.filter_map(|(owner, conn)| self.peers.node(*owner).zip(conn.tcp_info())).collect()
    }

    // ---- opening -----------------------------------------------------------------------------

    fn submit_accept(&self, cx: &mut Context) {
        let fd = Fd::clone(&self.listener);
        cx.ring().submit(Token { owner: LISTENER, op: 0 }, Op::Accept { fd });
    }

    pub(crate) fn accept_completed(&mut self, cx: &mut Context, completion: Completion) {
        match (completion.result, completion.fd) {
            (Ok(_), Some(fd)) => {
                cx.alarm().trigger();
                self.add_inbound(cx, fd);
                self.submit_accept(cx);
            }
            (result, _) => {
                warn!(?result, "accepting a data connection failed");
                self.accept_retry = Some(cx.now().after(ACCEPT_BACKOFF));
            }
        }
    }

    fn add_inbound(&mut self, cx: &mut Context, fd: OwnedFd) {
        let inbound = self.conns.values().filter(|conn| conn.is_inbound()).count();
        if inbound >= MAX_INBOUND_CONNECTIONS {
            let reason = format_args!("connection limit reached: {inbound} are open");
            self.report_refusal(cx, None, Refusal::ConnectionLimit, reason);
            if !self.evict_oldest_idle(cx) {
                return;
            }
        }
        let Ok(fd) = hostio::net::into_ring(fd) else { return };
        let _ = hostio::net::set_nodelay(&fd);
        let owner = self.numbers.allocate(&self.conns);
        let conn = Conn::new(owner, fd, Purpose::Inbound(None), cx.now());
        let Some(mut conn) = self.access.secure(conn, None) else { return };
        conn.receive(cx.ring());
        self.conns.insert(owner, Box::new(conn));
    }

    /// Closes the inbound connection that has been without a session for longest, so that silent
    /// unauthenticated peers cannot lock out the cluster's nodes. Returns false if there is none.
    fn evict_oldest_idle(&mut self, cx: &mut Context) -> bool {
        let inbound = self.conns.iter().filter(|(_, conn)| conn.is_inbound());
        let idle = inbound.filter_map(|(owner, conn)| Some((conn.idle_since()?, *owner)));
        let Some((_, owner)) = idle.min() else { return false };
        self.close(cx, owner, Closing::AtOnce);
        true
    }

    /// Starts connecting to the node that `hello` names, with `hello` as the first frame. Returns
    /// the connection's owner number, or `None` if the socket or TLS could not be set up.
    pub(crate) fn connect(
        &mut self,
        cx: &mut Context,
        address: SocketAddr,
        hello: Hello,
        purpose: Purpose,
    ) -> Option<u32> {
        let fd = cx.ring().tcp_socket(&address).ok()?;
        let owner = self.numbers.allocate(&self.conns);
        let conn = Conn::new(owner, fd, purpose, cx.now());
        let mut conn = self.access.secure(conn, Some(hello.to))?;
        conn.connect(cx.ring(), address);
        self.conns.insert(owner, Box::new(conn));
        self.peers.add(owner, hello.to, Some(hello.pool));
        self.send(owner, &Frame::Hello(hello));
        Some(owner)
    }

    // ---- traffic -----------------------------------------------------------------------------

    /// Queues a frame that is exempt from flow control, which [`Self::flush_next`] sends.
    pub(crate) fn send(&mut self, owner: u32, frame: &Frame) {
        if let Some(conn) = self.conns.get_mut(&owner) {
            conn.push(wire::encode(frame));
            self.unflushed.push(owner);
        }
    }

    /// Queues a request, which is sent when the peer's credit and the path's window allow it.
    pub(crate) fn request(&mut self, owner: u32, seq: u64, request: Request, background: bool) {
        self.peers.request(Submission { link: owner.into(), seq, request, background });
    }

    /// Queues the reply to a request of this `class`.
    pub(crate) fn reply(&mut self, cx: &Context, owner: u32, seq: u64, reply: Reply, class: Class) {
        self.peers.reply(cx, owner, seq, reply, class);
    }

    /// Passes the requests and replies whose turn has come to their connections.
    fn release(&mut self, cx: &Context) {
        self.peers.release(cx, |owner, fragment, answers| {
            let Some(conn) = self.conns.get_mut(&owner) else { return };
            conn.push(fragment);
            if answers {
                conn.answered();
            }
            self.unflushed.push(owner);
        });
    }

    /// When [`Self::flush_next`] must be called, even if nothing else happens.
    pub(crate) fn flow_deadline(&self) -> Option<Instant> {
        self.peers.deadline()
    }

    /// Sends the queued frames of one connection and returns its owner number, or `None` if no
    /// connection is left to flush. The caller must then call [`Self::resume`].
    pub(crate) fn flush_next(&mut self, cx: &mut Context) -> Option<u32> {
        loop {
            if self.unflushed.is_empty() && !self.peers.is_idle() {
                self.release(cx);
            }
            let owner = self.unflushed.pop()?;
            if let Some(conn) = self.conns.get_mut(&owner) {
                conn.flush(cx.ring());
                return Some(owner);
            }
        }
    }

    /// Passes a completion to its connection. The caller must pass each of the resulting `events`
    /// to [`Self::handle`] and then call [`Self::resume`].
    pub(crate) fn completed(
        &mut self,
        cx: &mut Context,
        completion: Completion,
        events: &mut Vec<Event>,
    ) {
        let owner = completion.token.owner;
        let Some(conn) = self.conns.get_mut(&owner) else { return };
        conn.completed(completion, cx.ring(), events);
        let feedback = conn.take_feedback();
        if let Some(signals) = self.peers.received(cx, owner, feedback)
            && feedback.markers > 0
        {
            conn.acknowledge(feedback.markers, signals);
            self.unflushed.push(owner);
        }
    }

    /// Delivers one event of a connection to the store or engine that the connection serves.
    pub(crate) fn handle(
        &mut self,
        cx: &mut Context,
        owner: u32,
        event: Event,
    ) -> Option<SealOutcome> {
        let conn = self.conns.get_mut(&owner)?;
        if conn.is_draining() && !matches!(event, Event::TlsError(_)) {
            // The peer sent this before it learned that the connection is closing.
            return None;
        }
        match (conn.purpose(), event) {
            // Frames that were queued while connecting go out first, starting with the Hello.
            (Purpose::Engine { volume, link }, Event::Connected) => {
                self.unflushed.push(owner);
                cx.queue(Work::Engine(volume, engine::Input::Connected { link }));
            }
            (Purpose::Sealer(_), Event::Connected) => self.unflushed.push(owner),
            (Purpose::Inbound(None), Event::Frame(Frame::Hello(hello)))
                if !self.held.contains_key(&owner) =>
            {
                self.authorize(cx, owner, hello);
            }
            (Purpose::Inbound(None), Event::Frame(Frame::Probe(_))) => {
                self.send(owner, &Frame::Probe(self.node));
                self.drain(cx, owner);
            }
            (_, Event::Frame(Frame::Request { seq, request: Request::Seal }))
                if self.held.contains_key(&owner) =>
            {
                self.held.insert(owner, Held { seal: Some(seq) });
            }
            (Purpose::Inbound(Some(session)), Event::Frame(Frame::Request { seq, request })) => {
                cx.request(session, seq, request, false);
            }
            (Purpose::Inbound(Some(session)), Event::Background { seq, request }) => {
                cx.request(session, seq, request, true);
            }
            (Purpose::Engine { volume, link }, Event::Frame(Frame::Reply { seq, reply })) => {
                self.peers.answered(cx, owner, seq);
                cx.queue(Work::Engine(volume, engine::Input::Reply { link, seq, reply }));
            }
            (Purpose::Sealer(sealer), Event::Frame(Frame::Reply { reply, .. })) => {
                return Some(SealOutcome { sealer, reply: Some(reply) });
            }
            (_, Event::TlsError(error)) if conn.is_inbound() => {
                self.report_refusal(cx, Some(owner), Refusal::Tls, format_args!("TLS: {error}"));
            }
            (_, Event::TlsError(error)) => {
                warn!(%error, "closed a data connection: TLS with the other node failed");
            }
            (_, Event::ProtocolError(error)) => {
                info!(%error, "closed a data connection");
            }
            (_, Event::Frame(_) | Event::Background { .. } | Event::Connected) => {
                info!("closed a data connection: unexpected frame");
                conn.close(cx.ring());
            }
        }
        None
    }

    /// Submits the next receive of an open connection. If the connection has closed, notifies its
    /// user instead, and removes it once none of its operations is in the ring.
    pub(crate) fn resume(&mut self, cx: &mut Context, owner: u32) -> Option<SealOutcome> {
        let conn = self.conns.get_mut(&owner)?;
        conn.receive(cx.ring());
        if !conn.is_closed() {
            return None;
        }
        self.peers.remove(owner);
        let purpose = conn.replace_purpose(Purpose::Inbound(None));
        if conn.is_finished() {
            self.conns.remove(&owner);
        }
        match purpose {
            Purpose::Inbound(Some(session)) => cx.close_session(session),
            Purpose::Inbound(None) => {}
            Purpose::Engine { volume, link } => {
                cx.queue(Work::Engine(volume, engine::Input::Disconnected { link }));
            }
            Purpose::Sealer(sealer) => return Some(SealOutcome { sealer, reply: None }),
        }
        None
    }

    // ---- authorization -----------------------------------------------------------------------

    /// Checks the [`Hello`] of an inbound connection against its certificate and Raft's grants.
    fn authorize(&mut self, cx: &mut Context, owner: u32, hello: Hello) {
        let Some(conn) = self.conns.get(&owner) else { return };
        if hello.to != self.node {
            let reason = format!("this is node {}, not {}", self.node, hello.to);
            info!(replica = %hello.replica, reason, "refused a session");
            return self.refuse(cx, owner, WireError::Refused { reason });
        }
        if !conn.certificate_matches(&hello) || !self.access.admits(conn) {
            let node = hello.process.node;
            let reason =
                format!("the certificate is not that of node {node}, or that node was removed");
            self.report_refusal(cx, Some(owner), Refusal::Certificate, &reason);
            return self.refuse(cx, owner, WireError::Refused { reason });
        }
        let verdict = self.access.verdict(&hello);
        if !verdict.is_final() {
            cx.report(DataEvent::Unconfirmed {
                connection: (cx.address(), owner),
                hello: hello.clone(),
            });
        }
        self.apply_verdict(cx, owner, hello, verdict);
    }

    /// Applies the first or a later verdict on a connection's `hello`.
    pub(crate) fn apply_verdict(
        &mut self,
        cx: &mut Context,
        owner: u32,
        hello: Hello,
        verdict: Verdict,
    ) {
        let seal = self.held.remove(&owner).and_then(|held| held.seal);
        match verdict {
            Verdict::Hold => drop(self.held.insert(owner, Held { seal: None })),
            Verdict::Admit | Verdict::AdmitForNow => self.admit(cx, owner, hello, seal),
            Verdict::Superseded(sealed) => self.refuse(cx, owner, WireError::Fenced { sealed }),
            Verdict::NotPermitted => {
                let Hello { volume, process, .. } = hello;
                let reason =
                    format!("access to volume {volume} was not granted to node {}", process.node);
                self.report_refusal(cx, Some(owner), Refusal::Epoch, &reason);
                self.refuse(cx, owner, WireError::Refused { reason });
            }
            Verdict::NotGranted => {
                let Hello { epoch, volume, process, .. } = hello;
                let reason = format!(
                    "epoch {epoch} of volume {volume} was not granted to node {}",
                    process.node
                );
                self.report_refusal(cx, Some(owner), Refusal::Epoch, &reason);
                self.refuse(cx, owner, WireError::Refused { reason });
            }
        }
    }

    /// Opens the connection's session unless it already has or had one. `seal` is the sequence
    /// number of the seal request that arrived while the connection was held.
    fn admit(&mut self, cx: &mut Context, owner: u32, hello: Hello, seal: Option<u64>) {
        let Some(conn) = self.conns.get_mut(&owner).filter(|conn| conn.is_open()) else { return };
        let Purpose::Inbound(None) = conn.purpose() else { return };
        self.peers.add(owner, hello.process.node, None);
        let session = cx.open_session(SessionClient::Remote(owner), hello);
        conn.replace_purpose(Purpose::Inbound(Some(session)));
        if let Some(seq) = seal {
            cx.request(session, seq, Request::Seal, false);
        }
    }

    /// Closes the session of an inbound connection, sends `error` and closes the connection.
    fn refuse(&mut self, cx: &mut Context, owner: u32, error: WireError) {
        let Some(conn) = self.conns.get(&owner).filter(|conn| conn.is_open()) else { return };
        let Purpose::Inbound(session) = conn.purpose() else { return };
        if let Some(session) = session {
            cx.close_session(session);
        }
        self.send(owner, &Frame::Reply { seq: 0, reply: Reply::Failed(error) });
        self.drain(cx, owner);
    }

    /// Reports a refusal to the control plane, subject to the rate limit of its kind.
    fn report_refusal(
        &mut self,
        cx: &Context,
        owner: Option<u32>,
        kind: Refusal,
        reason: impl Display,
    ) {
        let Some(suppressed) = self.refusals.count(kind, cx.now()) else { return };
        let peer = owner.and_then(|owner| self.conns.get(&owner)?.peer_address());
        cx.report(DataEvent::Refused { peer, reason: reason.to_string(), suppressed });
    }

    /// Returns the connections with removed nodes.
    pub(crate) fn revoked(&self) -> Vec<u32> {
        let revoked = self.conns.iter().filter(|(_, conn)| !self.access.admits(conn));
        revoked.map(|(owner, _)| *owner).collect()
    }

    /// Whether a node was removed from the cluster since the last call.
    #[inline]
    pub(crate) fn has_new_removals(&mut self) -> bool {
        self.access.has_new_removals()
    }

    // ---- closing -----------------------------------------------------------------------------

    /// Breaks a connection as a network failure would. The caller must then call [`Self::resume`].
    pub(crate) fn abort(&mut self, cx: &mut Context, owner: u32) {
        if let Some(conn) = self.conns.get_mut(&owner) {
            conn.close(cx.ring());
        }
    }

    /// Closes a connection once the frames whose turn has come are sent. Its user is not notified.
    pub(crate) fn drain(&mut self, cx: &mut Context, owner: u32) {
        self.close(cx, owner, Closing::Drain);
    }

    /// Drains all connections of the engine of `volume`.
    pub(crate) fn drain_volume(&mut self, cx: &mut Context, volume: VolumeId) {
        let links = self.conns.iter().filter(
            |(_, conn)| matches!(conn.purpose(), Purpose::Engine { volume: of, .. } if of == volume),
        );
        for owner in links.map(|(owner, _)| *owner).collect::<Vec<_>>() {
            self.drain(cx, owner);
        }
    }

    fn close(&mut self, cx: &mut Context, owner: u32, closing: Closing) {
        self.release(cx);
        self.peers.remove(owner);
        let Some(conn) = self.conns.get_mut(&owner) else { return };
        // Without a purpose, `resume` notifies no user, and `tick` limits the time that draining may take.
        conn.replace_purpose(Purpose::Inbound(None));
        cx.alarm().trigger();
        match closing {
            Closing::Drain => conn.drain(cx.now(), cx.ring()),
            Closing::AtOnce => conn.close(cx.ring()),
        }
        if conn.is_finished() {
            self.conns.remove(&owner);
        }
    }

    // ---- timers ------------------------------------------------------------------------------

    /// Accepts again if the backoff after a failed `accept` has expired.
    pub(crate) fn retry_accept(&mut self, cx: &mut Context) {
        if self.accept_retry.take_if(|at| *at <= cx.now()).is_some() {
            self.submit_accept(cx);
        }
    }

    pub(crate) fn accept_deadline(&self) -> Option<Instant> {
        self.accept_retry
    }

    /// Closes the connections that have exceeded [`HELLO_TIMEOUT`].
    pub(crate) fn tick(&mut self, cx: &mut Context) {
        let now = cx.now();
        let expired =
            self.conns.iter().filter(|(_, conn)| idle_deadline(conn).is_some_and(|at| at <= now));
        for owner in expired.map(|(owner, _)| *owner).collect::<Vec<_>>() {
            self.close(cx, owner, Closing::AtOnce);
        }
    }

    /// When [`Self::tick`] has something to do. It visits every connection.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.conns.values().filter_map(|conn| idle_deadline(conn)).min()
    }
}

fn idle_deadline(conn: &Conn) -> Option<Instant> {
    Some(conn.idle_since()?.after(HELLO_TIMEOUT))
}
