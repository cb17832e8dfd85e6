//! One data connection: frames in, frames out, nothing else.

#[cfg(test)]
mod tests;

use super::offload::Offloaded;
use super::secure::Secure;
use credentials::{Admission, HANDSHAKE, Holder, Present};
use hostio::{Completion, Fd, Op, Ring, Token, ktls};
use nix::sys::socket::{Shutdown, SockaddrStorage, getpeername, setsockopt, shutdown, sockopt};
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use store::SessionId;
use types::{Buf, BufMut, Instant, NodeId, VolumeId};
use wire::{DecodeError, Decoder, Encoded, Frame, HEADER, Hello, Receive, Request};

/// Frames sent by one system call at most…
const BATCH: usize = 64;
/// …and no more once their payloads have so many bytes.
const BATCH_BYTES: usize = 1 << 20;
/// Requests of one connection that may wait for their replies before we stop reading from it.
pub(super) const OUTSTANDING: u32 = 1024;

const RECV: u32 = 0;
const SEND: u32 = 1;
const CONNECT: u32 = 2;

/// Whom a connection serves.
#[derive(Clone, Copy, Debug)]
pub(super) enum Purpose {
    /// An engine of another node, once it said [`wire::Hello`].
    Inbound(Option<SessionId>),
    /// A link of an engine here.
    Engine { volume: VolumeId, link: engine::LinkId },
    /// A seal without an engine (R7).
    Sealer(u64),
}

/// What a completion meant.
#[derive(Debug)]
pub(super) enum Event {
    Connected,
    Frame(Frame),
    /// The peer sent what is not our protocol.
    Garbage(DecodeError),
    /// The peer is not one of the cluster's nodes, or not the one that is meant.
    Stranger(rustls::Error),
}

/// State of one connection. It is dropped only once nothing of it is in the ring.
pub(super) struct Conn {
    pub(super) purpose: Purpose,
    /// Since when it is without a purpose: it began, or it is being drained.
    pub(super) since: Instant,
    inbound: bool,
    owner: u32,
    fd: Fd,
    /// None in a cluster without certificates, and once `kernel` has taken its place.
    secure: Option<Box<Secure>>,
    kernel: Option<Box<Offloaded>>,
    /// That is still to be tried.
    offload: bool,
    /// The peer's first byte decides whether it is TLS.
    undecided: bool,
    decoder: Decoder,
    connecting: bool,
    receiving: bool,
    sending: bool,
    queue: Vec<Encoded>,
    /// Requests read from here and not yet answered.
    outstanding: u32,
    /// Nothing more is read; closed once everything queued is sent.
    draining: bool,
    closed: bool,
}

impl Conn {
    pub(super) fn new(owner: u32, fd: Fd, purpose: Purpose, now: Instant) -> Self {
        // A peer that vanished without a word is noticed by the kernel; failure to set that only
        // makes it slower.
        let _ = setsockopt(&fd, sockopt::KeepAlive, &true);
        let _ = setsockopt(&fd, sockopt::TcpKeepIdle, &5);
        let _ = setsockopt(&fd, sockopt::TcpKeepInterval, &5);
        let _ = setsockopt(&fd, sockopt::TcpUserTimeout, &10_000);
        Self {
            purpose,
            since: now,
            inbound: matches!(purpose, Purpose::Inbound(_)),
            owner,
            fd,
            secure: None,
            kernel: None,
            offload: false,
            undecided: false,
            decoder: Decoder::default(),
            connecting: false,
            receiving: false,
            sending: false,
            queue: Vec::new(),
            outstanding: 0,
            draining: false,
            closed: false,
        }
    }

    /// Has both sides show certificates first: somebody who has connected, or `node`, whom this is going to connect to.
    pub(super) fn secured(
        mut self,
        present: Arc<Present>,
        node: Option<NodeId>,
    ) -> Result<Self, rustls::Error> {
        let secure = match node {
            Some(node) => Secure::towards(present, node)?,
            None => Secure::welcome(present)?,
        };
        self.secure = Some(Box::new(secure));
        Ok(self)
    }

    /// Lets somebody who has connected speak plain text instead, if `allowed`.
    pub(super) fn or_plain(self, allowed: bool) -> Self {
        Self { undecided: allowed && self.inbound, ..self }
    }

    /// Leaves TLS to the kernel after the handshake, if `offload`.
    pub(super) fn offloading(self, offload: bool) -> Self {
        Self { offload, ..self }
    }

    /// With TLS: who is there, once that is known.
    fn certified(&self) -> Option<Option<Holder>> {
        let secure = self.secure.as_ref().map(|secure| secure.peer());
        secure.or(self.kernel.as_ref().map(|kernel| kernel.peer))
    }

    /// Whether it may go on, as far as it is known who is there.
    pub(super) fn is_admitted(&self, admission: &Admission) -> bool {
        match self.certified().filter(|_| !self.undecided) {
            Some(peer) => !matches!(peer, Some(Holder::Node(node)) if admission.is_removed(node)),
            None => admission.admits_plain(),
        }
    }

    /// Whether the peer may say this: a node speaks for itself only.
    pub(super) fn may_say(&self, hello: &Hello) -> bool {
        let speaks = Some(Holder::Node(hello.process.node));
        self.certified().is_none_or(|peer| peer == speaks)
    }

    /// `IP:PORT`, for people.
    pub(super) fn peer_address(&self) -> Option<String> {
        Some(getpeername::<SockaddrStorage>(self.fd.as_raw_fd()).ok()?.to_string())
    }

    fn token(&self, op: u32) -> Token {
        Token { owner: self.owner, op }
    }

    pub(super) fn connect(&mut self, ring: &mut Ring, addr: SocketAddr) {
        self.connecting = true;
        ring.submit(self.token(CONNECT), Op::Connect { fd: Fd::clone(&self.fd), addr });
    }

    /// Reads on, unless the peer has too much unanswered already.
    pub(super) fn receive(&mut self, ring: &mut Ring) {
        let full = self.outstanding >= OUTSTANDING;
        if self.receiving || self.connecting || self.draining || self.closed || full {
            return;
        }
        self.receiving = true;
        let Receive { buf, start } = match &mut self.secure {
            Some(secure) => secure.receive(),
            None => self.decoder.receive(),
        };
        let fd = Fd::clone(&self.fd);
        ring.submit(self.token(RECV), Op::Recv { fd, buf, start, all: false });
    }

    /// Queues a frame; [`Self::flush`] sends what is queued.
    pub(super) fn push(&mut self, frame: &Frame) {
        if matches!(frame, Frame::Reply { .. }) {
            self.outstanding = self.outstanding.saturating_sub(1);
        }
        if self.closed {
            return;
        }
        match frame {
            // What it renews counts from when it was asked for (R8), which may be long ago behind a full queue.
            Frame::Request { request: Request::Ping, .. } => {
                self.queue.insert(0, wire::encode(frame));
            }
            _ => self.queue.push(wire::encode(frame)),
        }
    }

    /// Sends the next batch if none is under way.
    pub(super) fn flush(&mut self, ring: &mut Ring) {
        if self.sending || self.connecting || self.closed {
            return;
        }
        if let Some(said) = self.secure.as_mut().and_then(|secure| secure.outgoing()) {
            // Not at once: a refusal has to be noted while its peer has an address, and read before the kernel takes TLS over.
            return self.send(vec![said], false, ring);
        }
        if !self.queue.is_empty() && self.secure.as_ref().is_none_or(|it| it.is_ready()) {
            self.send_batch(ring);
        }
        if self.draining && !self.sending {
            self.close(ring);
        }
    }

    fn send_batch(&mut self, ring: &mut Ring) {
        let mut bytes = 0;
        let fits = |encoded: &&Encoded| {
            let more = bytes < BATCH_BYTES;
            bytes += encoded.payload.as_ref().map_or(0, Buf::len);
            more
        };
        let count = self.queue.iter().take(BATCH).take_while(fits).count();
        let frames = &self.queue[..count];
        let bufs = match &mut self.secure {
            None => Some(plain(frames)),
            Some(secure) => secure.seal(frames.iter().flat_map(parts)).map(|sealed| vec![sealed]),
        };
        self.queue.drain(..count);
        match bufs {
            // The ring takes a turn of the loop to tell that the socket had room. Between batches that is wanted: others go on.
            Some(bufs) => self.send(bufs, self.queue.is_empty(), ring),
            None => self.close(ring),
        }
    }

    fn send(&mut self, mut bufs: Vec<Buf>, at_once: bool, ring: &mut Ring) {
        if let Some(kernel) = &mut self.kernel
            && let Err(error) = kernel.before_send(bufs.iter().map(Buf::len).sum())
        {
            return self.fail(&error, ring);
        }
        if at_once {
            hostio::net::send_at_once(&self.fd, &mut bufs);
        }
        if !bufs.is_empty() {
            self.sending = true;
            ring.submit(self.token(SEND), Op::Send { fd: Fd::clone(&self.fd), bufs });
        }
    }

    /// Takes a completion; appends what it means.
    pub(super) fn completed(
        &mut self,
        completion: Completion,
        ring: &mut Ring,
        events: &mut Vec<Event>,
    ) {
        match completion.token.op {
            CONNECT => {
                self.connecting = false;
                match completion.result {
                    Ok(_) if !self.closed && self.secure.is_some() => {
                        self.listen(None, ring, events);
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
            _ => {
                self.receiving = false;
                let bytes = completion.result.unwrap_or(0) as usize;
                let first = core::mem::take(&mut self.undecided);
                match completion.buf {
                    Some(buf) if first && buf.as_slice().first() != Some(&HANDSHAKE) => {
                        self.secure = None;
                        self.decode(Some(&buf.as_slice()[..bytes]), ring, events);
                    }
                    Some(buf) if self.secure.is_some() => {
                        self.listen(Some((buf, bytes)), ring, events);
                    }
                    Some(buf) => self.decoder.received(buf, bytes),
                    None => {}
                }
                if let Some(kernel) = &mut self.kernel
                    && completion.result == Err(nix::libc::EIO)
                {
                    if let Err(error) = kernel.take_control_record() {
                        self.fail(&error, ring);
                    }
                } else if bytes == 0 {
                    if self.kernel.is_some() && completion.result == Err(nix::libc::EBADMSG) {
                        events.push(Event::Stranger(rustls::Error::DecryptError));
                    }
                    self.close(ring);
                }
                self.decode(None, ring, events);
                self.try_offload(ring);
            }
        }
    }

    /// Between two receives. The kernel would encrypt a second time what is being sent.
    fn try_offload(&mut self, ring: &mut Ring) {
        let quiet = !self.sending && !self.draining && !self.closed;
        if !(self.offload && quiet && self.secure.as_ref().is_some_and(|it| it.can_offload())) {
            return;
        }
        self.offload = false;
        let Some(secure) = self.secure.take_if(|_| ktls::prepare(&self.fd).is_ok()) else { return };
        match secure.offload(Fd::clone(&self.fd)) {
            Ok(kernel) => self.kernel = Some(Box::new(kernel)),
            Err(error) => {
                // Who it was is forgotten: what was just decoded must not be served.
                self.draining = true;
                self.fail(&error, ring);
            }
        }
    }

    fn fail(&mut self, error: &std::io::Error, ring: &mut Ring) {
        tracing::warn!(%error, "closed a data connection: TLS in the kernel cannot go on");
        self.close(ring);
    }

    /// Has TLS take what was received, or begin.
    fn listen(
        &mut self,
        received: Option<(BufMut, usize)>,
        ring: &mut Ring,
        events: &mut Vec<Event>,
    ) {
        let Some(mut secure) = self.secure.take() else { return };
        let was_ready = secure.is_ready();
        let text = &mut |text: &[u8]| self.decode(Some(text), ring, events);
        let result = match received {
            Some((buf, bytes)) => secure.received(buf, bytes, text),
            None => secure.advance(text),
        };
        let met = secure.is_ready() && !was_ready;
        self.secure = Some(secure);
        match result {
            Ok(()) if met && !self.inbound => events.push(Event::Connected),
            Ok(()) => {}
            Err(error) => {
                events.push(Event::Stranger(error));
                self.queue.clear();
                self.draining = true;
            }
        }
        self.flush(ring);
    }

    /// Takes the frames of `text`, which was not received into the decoder's own buffer, or else of that.
    fn decode(&mut self, mut text: Option<&[u8]>, ring: &mut Ring, events: &mut Vec<Event>) {
        while !self.closed && !self.draining {
            let next = match &mut text {
                Some(text) => self.decoder.next_frame_of(text),
                None => self.decoder.next_frame(),
            };
            match next {
                Ok(None) => break,
                Ok(Some(frame)) => {
                    self.outstanding += u32::from(matches!(frame, Frame::Request { .. }));
                    events.push(Event::Frame(frame));
                }
                Err(error) => {
                    events.push(Event::Garbage(error));
                    self.close(ring);
                }
            }
        }
    }

    /// Closes once everything queued is sent. The peer gets as long for taking it as for its first
    /// word (see `since`).
    pub(super) fn drain(&mut self, now: Instant, ring: &mut Ring) {
        if self.connecting || self.secure.as_ref().is_some_and(|secure| !secure.is_ready()) {
            // Nobody has heard a word, nor need they.
            return self.close(ring);
        }
        self.since = now;
        self.draining = true;
        self.flush(ring);
    }

    /// Closes now; what is in the ring completes soon.
    pub(super) fn close(&mut self, ring: &mut Ring) {
        if self.closed {
            return;
        }
        self.closed = true;
        self.queue.clear();
        if self.connecting {
            ring.cancel(self.token(CONNECT));
        }
        // Ends a receive and a send under way; an error means that it is not connected.
        let _ = shutdown(self.fd.as_raw_fd(), Shutdown::Both);
        if self.sending {
            ring.cancel(self.token(SEND));
        }
    }

    /// Whether somebody else began it.
    pub(super) fn is_inbound(&self) -> bool {
        self.inbound
    }

    pub(super) fn is_draining(&self) -> bool {
        self.draining
    }

    pub(super) fn is_closed(&self) -> bool {
        self.closed
    }

    /// Whether nothing of it is in the ring.
    pub(super) fn is_over(&self) -> bool {
        self.closed && !self.connecting && !self.receiving && !self.sending
    }
}

fn parts(frame: &Encoded) -> [&[u8]; 2] {
    [&frame.header, frame.payload.as_ref().map_or(&[], Buf::as_slice)]
}

/// `frames` as they are sent without TLS. Headers that follow one another go as one piece.
fn plain(frames: &[Encoded]) -> Vec<Buf> {
    let mut headers = BufMut::with_len(frames.len() * HEADER);
    for (slot, frame) in headers.as_mut_slice().chunks_exact_mut(HEADER).zip(frames) {
        slot.copy_from_slice(&frame.header);
    }
    let headers = headers.freeze();
    let (mut bufs, mut start) = (Vec::with_capacity(2 * frames.len()), 0);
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
