//! One data connection: it sends and receives frames through the ring, with or without TLS, and
//! does not interpret them.

#[cfg(test)]
mod tests;

use super::tls::Tls;
use credentials::{RemovedNodes, Subject, TlsIdentity};
use hostio::{Completion, Fd, Op, Ring, Token};
use nix::sys::socket::{SockaddrStorage, getpeername};
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use store::SessionId;
use types::plant::{Bug, planted};
use types::{Buf, BufMut, Instant, NodeId, VolumeId};
use wire::{DecodeError, Decoder, Encoded, Feedback, Frame, HEADER, Hello, Receive, Signals};

/// The most frames in one send.
const BATCH: usize = 64;
/// A batch is also complete once its payloads have this many bytes.
const BATCH_BYTES: usize = 1 << 20;
/// Reading from a connection pauses while this many of its requests are unanswered.
pub(crate) const MAX_OUTSTANDING: u32 = 1024;

const RECV: u32 = 0;
const SEND: u32 = 1;
const CONNECT: u32 = 2;

/// What a connection is used for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Purpose {
    /// An engine or sealer of another node. The session exists once its [`wire::Hello`] was
    /// accepted.
    Inbound(Option<SessionId>),
    /// A link of a local engine.
    Engine { volume: VolumeId, link: engine::LinkId },
    /// A seal without an engine (R7).
    Sealer(u64),
}

/// The outcome of a completion.
#[derive(Debug)]
pub(crate) enum Event {
    Connected,
    Frame(Frame),
    /// A request of a resync or scrub.
    Background {
        seq: u64,
        request: wire::Request,
    },
    /// The peer sent bytes that are not a valid frame.
    ProtocolError(DecodeError),
    /// The peer is not a node of this cluster or not the expected node, or a record was tampered
    /// with.
    TlsError(rustls::Error),
}

/// It may be dropped only once none of its operations is in the ring.
pub(super) struct Conn {
    purpose: Purpose,
    /// When the connection was opened or began to drain.
    since: Instant,
    inbound: bool,
    owner: u32,
    fd: Fd,
    /// `None` in a cluster without certificates.
    tls: Option<Box<Tls>>,
    decoder: Decoder,
    connecting: bool,
    receiving: bool,
    sending: bool,
    queue: Vec<Encoded>,
    /// The number of markers that the next batch acknowledges, and the signals that go with that.
    unacknowledged: Option<(u64, Signals)>,
    /// Requests that were received and not yet answered.
    outstanding: u32,
    /// Nothing more is read, and the connection closes once the queue is sent.
    draining: bool,
    closed: bool,
}

impl Conn {
    pub(super) fn tcp_info(&self) -> Option<hostio::tcp_info::TcpInfo> {
        hostio::tcp_info::TcpInfo::of(&self.fd).ok()
    }

    pub(super) fn new(owner: u32, fd: Fd, purpose: Purpose, now: Instant) -> Self {
        hostio::net::detect_losses_early(&fd);
        Self {
            purpose,
            since: now,
            inbound: matches!(purpose, Purpose::Inbound(_)),
            owner,
            fd,
            tls: None,
            decoder: Decoder::default(),
            connecting: false,
            receiving: false,
            sending: false,
            queue: Vec::new(),
            unacknowledged: None,
            outstanding: 0,
            draining: false,
            closed: false,
        }
    }

    /// Requires mutual TLS. `node` is the expected peer of an outbound connection, and `None` for
    /// an inbound one.
    pub(super) fn with_tls(
        mut self,
        identity: Arc<TlsIdentity>,
        node: Option<NodeId>,
    ) -> Result<Self, rustls::Error> {
        let tls = match node {
            Some(node) => Tls::client(identity, node)?,
            None => Tls::server(identity)?,
        };
        self.tls = Some(Box::new(tls));
        Ok(self)
    }

    /// Whether the connection uses TLS and its peer is not known to be a removed node.
    pub(super) fn is_admitted(&self, removed: &RemovedNodes) -> bool {
        let Some(tls) = &self.tls else { return false };
        !matches!(tls.peer(), Some(Subject::Node(node)) if removed.contains(node))
    }

    /// Whether `hello` names the node of the peer's certificate. Always true without TLS.
    pub(super) fn certificate_matches(&self, hello: &Hello) -> bool {
        let claimed = Some(Subject::Node(hello.process.node));
        self.tls.as_ref().is_none_or(|tls| tls.peer() == claimed)
    }

    /// The peer's `IP:PORT`, for messages.
    pub(super) fn peer_address(&self) -> Option<String> {
        Some(getpeername::<SockaddrStorage>(self.fd.as_raw_fd()).ok()?.to_string())
    }

    fn token(&self, op: u32) -> Token {
        Token { owner: self.owner, op }
    }

    pub(super) fn connect(&mut self, ring: &mut dyn Ring, addr: SocketAddr) {
        self.connecting = true;
        ring.submit(self.token(CONNECT), Op::Connect { fd: Fd::clone(&self.fd), addr });
    }

    /// Submits the next receive, unless the peer has too many unanswered requests.
    pub(super) fn receive(&mut self, ring: &mut dyn Ring) {
        let full = self.outstanding >= MAX_OUTSTANDING;
        if self.receiving || self.connecting || self.draining || self.closed || full {
            return;
        }
        self.receiving = true;
        let Receive { buf, start } = match &mut self.tls {
            Some(tls) => tls.receive(),
            None => self.decoder.receive(),
        };
        let fd = Fd::clone(&self.fd);
        ring.submit(self.token(RECV), Op::Recv { fd, buf, start, all: false });
    }

    /// Queues a frame; [`Self::flush`] sends what is queued.
    pub(super) fn push(&mut self, frame: Encoded) {
        if !self.closed {
            self.queue.push(frame);
        }
    }

    /// Records that the reply to one of the peer's requests has been queued.
    pub(super) fn answered(&mut self) {
        self.outstanding = self.outstanding.saturating_sub(1);
    }

    pub(super) fn take_feedback(&mut self) -> Feedback {
        self.decoder.take_feedback()
    }

    /// Acknowledges `markers` more markers with the next [`Self::flush`].
    pub(super) fn acknowledge(&mut self, markers: u64, signals: Signals) {
        let earlier = self.unacknowledged.map_or(0, |(earlier, _)| earlier);
        self.unacknowledged = Some((earlier + markers, signals));
    }

    /// Sends the next batch if no send is in flight.
    pub(super) fn flush(&mut self, ring: &mut dyn Ring) {
        if self.sending || self.connecting || self.closed {
            return;
        }
        if let Some(control) = self.tls.as_mut().and_then(|tls| tls.outgoing()) {
            // Send through the ring, not directly: a refusal must be reported while the peer's
            // address is still known.
            return self.send(vec![control], false, ring);
        }
        if let Some((markers, signals)) = self.unacknowledged.take() {
            self.queue.insert(0, wire::acknowledgement(markers, signals));
        }
        if !self.queue.is_empty() && self.tls.as_ref().is_none_or(|tls| tls.is_ready()) {
            self.send_batch(ring);
        }
        if self.draining && !self.sending {
            self.close(ring);
        }
    }

    fn send_batch(&mut self, ring: &mut dyn Ring) {
        let count = batch_len(&self.queue);
        let frames = &self.queue[..count];
        let bufs = match &mut self.tls {
            None => Some(plain(frames)),
            Some(tls) => {
                tls.encrypt(frames.iter().flat_map(parts)).map(|ciphertext| vec![ciphertext])
            }
        };
        self.queue.drain(..count);
        match bufs {
            // A send through the ring completes one loop iteration later. Between batches that is
            // intended, because it lets other work run.
            Some(bufs) => self.send(bufs, self.queue.is_empty(), ring),
            None => self.close(ring),
        }
    }

    fn send(&mut self, mut bufs: Vec<Buf>, at_once: bool, ring: &mut dyn Ring) {
        if at_once {
            ring.send_at_once(&self.fd, &mut bufs);
            if planted(Bug::LoseShortSend) {
                return;
            }
        }
        if !bufs.is_empty() {
            self.sending = true;
            ring.submit(self.token(SEND), Op::Send { fd: Fd::clone(&self.fd), bufs });
        }
    }

    /// Processes a completion and appends the resulting events.
    pub(super) fn completed(
        &mut self,
        completion: Completion,
        ring: &mut dyn Ring,
        events: &mut Vec<Event>,
    ) {
        match completion.token.op {
            CONNECT => {
                self.connecting = false;
                match completion.result {
                    Ok(_) if !self.closed && self.tls.is_some() => {
                        self.advance_tls(None, ring, events);
                    }
                    Ok(_) if !self.closed => events.push(Event::Connected),
                    _ => self.close(ring),
                }
            }
            SEND => {
                self.sending = false;
                match completion.result {
                    Ok(_) => self.flush(ring),
                    Err(_) => self.close(ring),
                }
            }
            _ => self.received(completion, ring, events),
        }
    }

    fn received(&mut self, completion: Completion, ring: &mut dyn Ring, events: &mut Vec<Event>) {
        self.receiving = false;
        // An error ends the connection just as the end of the stream does.
        let bytes = completion.result.unwrap_or(0) as usize;
        match completion.buf {
            Some(buf) if self.tls.is_some() => self.advance_tls(Some((buf, bytes)), ring, events),
            Some(buf) => self.decoder.received(buf, bytes),
            None => {}
        }
        if bytes == 0 {
            self.close(ring);
        }
        if self.tls.is_none() {
            self.decode(None, ring, events);
        }
    }

    /// Passes received bytes to TLS, or starts the handshake if there are none.
    fn advance_tls(
        &mut self,
        received: Option<(BufMut, usize)>,
        ring: &mut dyn Ring,
        events: &mut Vec<Event>,
    ) {
        let Some(mut tls) = self.tls.take() else { return };
        let was_ready = tls.is_ready();
        let text = &mut |text: &[u8]| self.decode(Some(text), ring, events);
        let result = match received {
            Some((buf, bytes)) => tls.received(buf, bytes, text),
            None => tls.advance(text),
        };
        let just_connected = tls.is_ready() && !was_ready;
        self.tls = Some(tls);
        match result {
            Ok(()) if just_connected && !self.inbound => events.push(Event::Connected),
            Ok(()) => {}
            Err(error) => {
                events.push(Event::TlsError(error));
                // Draining instead of closing lets the alert reach the peer.
                self.queue.clear();
                self.draining = true;
            }
        }
        self.flush(ring);
    }

    /// Decodes frames from `text`, or from the decoder's own buffer if `text` is `None`.
    fn decode(&mut self, mut text: Option<&[u8]>, ring: &mut dyn Ring, events: &mut Vec<Event>) {
        while !self.closed && !self.draining {
            let next = match &mut text {
                Some(text) => self.decoder.next_frame_of(text),
                None => self.decoder.next_frame(),
            };
            match next {
                Ok(None) => break,
                Ok(Some(frame)) => {
                    self.outstanding += u32::from(matches!(frame, Frame::Request { .. }));
                    events.push(match frame {
                        Frame::Request { seq, request } if self.decoder.is_background() => {
                            Event::Background { seq, request }
                        }
                        frame => Event::Frame(frame),
                    });
                }
                Err(error) => {
                    events.push(Event::ProtocolError(error));
                    self.close(ring);
                }
            }
        }
    }

    /// Closes once the queue is sent. The peer has as long to take it as it had to send its Hello
    /// (see [`Self::idle_since`]).
    pub(super) fn drain(&mut self, now: Instant, ring: &mut dyn Ring) {
        if self.connecting || self.tls.as_ref().is_some_and(|tls| !tls.is_ready()) {
            // No frame has reached the peer yet, so none needs to be delivered.
            return self.close(ring);
        }
        self.since = now;
        self.draining = true;
        self.flush(ring);
    }

    /// Closes at once. Operations in the ring complete soon afterwards.
    pub(super) fn close(&mut self, ring: &mut dyn Ring) {
        if self.closed {
            return;
        }
        self.closed = true;
        self.queue.clear();
        if self.connecting {
            ring.cancel(self.token(CONNECT));
        }
        ring.shut_down(&self.fd);
        if self.sending {
            ring.cancel(self.token(SEND));
        }
    }

    pub(super) fn purpose(&self) -> Purpose {
        self.purpose
    }

    /// Sets the purpose and returns the previous one.
    pub(super) fn replace_purpose(&mut self, purpose: Purpose) -> Purpose {
        core::mem::replace(&mut self.purpose, purpose)
    }

    /// Since when the connection has been waiting for a session or draining; `None` if it is in use
    /// or closed.
    pub(super) fn idle_since(&self) -> Option<Instant> {
        (matches!(self.purpose, Purpose::Inbound(None)) && !self.closed).then_some(self.since)
    }

    /// Whether the connection is neither draining nor closed.
    pub(super) fn is_open(&self) -> bool {
        !self.closed && !self.draining
    }

    /// Whether the peer opened the connection.
    pub(super) fn is_inbound(&self) -> bool {
        self.inbound
    }

    pub(super) fn is_draining(&self) -> bool {
        self.draining
    }

    pub(super) fn is_closed(&self) -> bool {
        self.closed
    }

    /// Whether it is closed and none of its operations is in the ring.
    pub(super) fn is_finished(&self) -> bool {
        self.closed && !self.connecting && !self.receiving && !self.sending
    }
}

/// How many frames from the front of `queue` go into one send. The frame that reaches [`BATCH_BYTES`] is
/// still included, so no frame is too large.
fn batch_len(queue: &[Encoded]) -> usize {
    let mut count = 0;
    let mut bytes = 0;
    while count < queue.len().min(BATCH) && bytes < BATCH_BYTES {
        bytes += queue[count].payload.as_ref().map_or(0, Buf::len);
        count += 1;
    }
    count
}

fn parts(frame: &Encoded) -> [&[u8]; 2] {
    [&frame.header, frame.payload.as_ref().map_or(&[], Buf::as_slice)]
}

/// Returns the buffers that send `frames` unencrypted. Consecutive headers share one buffer.
fn plain(frames: &[Encoded]) -> Vec<Buf> {
    let mut headers = BufMut::with_len(frames.len() * HEADER);
    for (header, frame) in headers.as_mut_slice().chunks_exact_mut(HEADER).zip(frames) {
        header.copy_from_slice(&frame.header);
    }
    let headers = headers.freeze();
    let mut bufs = Vec::with_capacity(2 * frames.len());
    let mut start = 0;
    for (index, frame) in frames.iter().enumerate() {
        if let Some(payload) = &frame.payload {
            let end = (index + 1) * HEADER;
            bufs.extend([headers.slice(start..end), payload.clone()]);
            start = end;
        }
    }
    if start < headers.len() {
        bufs.push(headers.slice(start..headers.len()));
    }
    bufs
}
