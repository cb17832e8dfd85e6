//! One NBD client's connection to a volume, over any stream socket.
//!
//! Fixed newstyle negotiation is followed by requests with simple or structured replies. A client's
//! memory use is bounded: one receive buffer, and [`MAX_REQUESTS`] requests with a total of
//! [`MAX_REQUEST`] payload bytes. A request counts until its reply has been sent.

mod allocation;
mod export;
#[cfg(test)]
mod fuzz;
mod handshake;
mod proto;
mod requests;
#[cfg(test)]
mod tests;

pub use export::{Export, TRANSMISSION_FLAGS};

use crate::{BlockDevice, Frontend, Status, index_of};
use export::MAX_REQUEST;
use handshake::{Handshake, Step};
use hostio::{Completion, Fd, Op, Ring, Token};
use proto::{EINVAL, REQUEST_LEN, Request};
use requests::{Answer, Command, Refusal, Requests, check, max_fragment_len, refuse};
use std::time::Duration;
use types::{BlockResult, Buf, BufMut, Instant, IoId, MAX_IO};

/// Maximum number of in-flight requests per connection.
const MAX_REQUESTS: usize = 128;
/// Size of the receive buffer in bytes. Small writes fit in it; longer payloads bypass it.
const RECEIVE_BUFFER: usize = 64 << 10;
/// How long a client may take to negotiate.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a closing connection waits for the client to read the last replies.
const LINGER_TIMEOUT: Duration = Duration::from_secs(5);

const RECV: u32 = 0;
const RECV_PAYLOAD: u32 = 1;
const SEND: u32 = 2;

enum Phase {
    Handshake(Handshake),
    Transmission,
}

/// A write whose payload is being received.
struct Incoming {
    /// Where the payload goes; `None` if it is read only to be discarded.
    target: Option<Target>,
    /// The error reply to send after the payload has been discarded.
    refusal: Option<Buf>,
    /// The current fragment, filled up to `filled`. `None` while the ring fills it.
    fragment: Option<BufMut>,
    fragment_len: usize,
    filled: usize,
    /// Bytes after the current fragment.
    after: usize,
}

struct Target {
    request: u32,
    offset: u64,
    fua: bool,
}

/// Replies that still count against a connection's limits.
#[derive(Default)]
struct Replies {
    count: usize,
    /// The payload bytes of their requests.
    bytes: u64,
}

/// One accepted connection.
pub struct NbdConnection {
    owner: u32,
    fd: Fd,
    export: Export,
    phase: Phase,
    structured: bool,
    /// The client has selected `base:allocation`.
    allocation: bool,
    deadline: Option<Instant>,
    closing: bool,
    /// Replies can no longer be delivered.
    dead: bool,
    /// The client is the kernel's driver; see [`NbdConnection::for_kernel`].
    kernel: bool,
    /// `None` while the ring fills it.
    receive: Option<BufMut>,
    /// Bytes in `receive` that have not been consumed yet.
    have: usize,
    receiving: Option<u32>,
    incoming: Option<Incoming>,
    requests: Requests,
    out: Vec<Buf>,
    /// The replies in `out`.
    queued: Replies,
    /// The replies that are being sent.
    sent: Replies,
    sending: bool,
}

impl NbdConnection {
    /// Serves `export` on `fd`, a connected stream socket in blocking mode. `owner` marks its tokens
    /// and block requests. The client has 10 s from `now` to negotiate.
    #[must_use]
    pub fn new(owner: u32, fd: Fd, export: Export, now: Instant) -> Self {
        let mut greeting = Vec::new();
        let handshake = Handshake::new(&mut greeting);
        Self {
            owner,
            fd,
            export,
            phase: Phase::Handshake(handshake),
            structured: false,
            allocation: false,
            deadline: Some(now.after(HANDSHAKE_TIMEOUT)),
            closing: false,
            dead: false,
            kernel: false,
            receive: Some(BufMut::with_len(RECEIVE_BUFFER)),
            have: 0,
            receiving: None,
            incoming: None,
            requests: Requests::default(),
            out: vec![Buf::copy_of(&greeting)],
            queued: Replies::default(),
            sent: Replies::default(),
            sending: false,
        }
    }

    /// Serves the kernel's NBD driver on `fd`. The driver does not negotiate; it was configured
    /// with [`TRANSMISSION_FLAGS`].
    ///
    /// After the driver shuts down a connection, it resends that connection's requests on another
    /// one. Requests still buffered in the old connection must then be dropped. Otherwise a stale
    /// write could land after writes that followed its retransmission.
    #[must_use]
    pub fn for_kernel(owner: u32, fd: Fd, export: Export, now: Instant) -> Self {
        let mut connection = Self::new(owner, fd, export, now);
        connection.phase = Phase::Transmission;
        connection.deadline = None;
        connection.kernel = true;
        connection.out.clear();
        connection
    }

    /// Whether the kernel has shut this connection down, so that buffered input must be dropped.
    /// One thread serves all connections of a volume, so a request submitted after this returned
    /// false precedes any retransmission of it.
    fn is_abandoned(&self, ring: &dyn Ring) -> bool {
        self.kernel && ring.is_shut_down(&self.fd)
    }

    fn token(&self, op: u32) -> Token {
        Token { owner: self.owner, op }
    }

    /// Whether another request with `bytes` of payload fits within the limits. A single request
    /// always does.
    fn has_capacity(&self, bytes: u32, device: &dyn BlockDevice) -> bool {
        let held = self.requests.bytes() + self.queued.bytes + self.sent.bytes;
        let count = self.in_flight();
        count == 0
            || count < MAX_REQUESTS
                && held + u64::from(bytes) <= u64::from(MAX_REQUEST)
                && device.has_capacity()
    }

    /// Consumes the received input, then submits the next receive.
    fn advance(&mut self, ring: &mut dyn Ring, device: &mut dyn BlockDevice) {
        if self.receiving.is_none() {
            if self.have > 0 && !self.closing && self.is_abandoned(ring) {
                self.abort();
            }
            if let Some(mut receive) = self.receive.take() {
                let mut used = 0;
                while !self.closing {
                    match self.take(&receive.as_slice()[used..self.have], device) {
                        Some(0) | None => break,
                        Some(count) => used += count,
                    }
                }
                receive.as_mut_slice().copy_within(used..self.have, 0);
                self.have -= used;
                self.receive = Some(receive);
            }
            self.submit_receive(ring);
        }
        self.flush(ring);
    }

    /// Consumes one message from the front of `input` and returns its length. Returns `None` if it
    /// needs more input or a limit is reached.
    fn take(&mut self, input: &[u8], device: &mut dyn BlockDevice) -> Option<usize> {
        if self.incoming.is_some() {
            return self.take_payload(input, device);
        }
        if let Phase::Handshake(handshake) = &mut self.phase {
            // Send one reply at a time, so that a client that does not read cannot queue more.
            if !self.out.is_empty() || self.sending {
                return None;
            }
            let mut answer = Vec::new();
            let step = handshake.step(input, &self.export, &mut answer);
            if !answer.is_empty() {
                self.out.push(Buf::copy_of(&answer));
            }
            return match step {
                Step::More => None,
                Step::Used(count) => Some(count),
                Step::Transmit(count) => {
                    self.structured = handshake.structured();
                    self.allocation = handshake.allocation();
                    self.phase = Phase::Transmission;
                    self.deadline = None;
                    Some(count)
                }
                Step::Close => {
                    self.close();
                    None
                }
            };
        }
        let Some(request) = Request::decode(input.first_chunk::<REQUEST_LEN>()?) else {
            tracing::debug!(
                self.owner,
                "an NBD client sent a request with an invalid magic number"
            );
            self.close();
            return None;
        };
        let checked = match check(&request, self.export.size, self.structured) {
            Ok(Command::BlockStatus) if !self.allocation => Err(Refusal::Errno(EINVAL)),
            checked => checked,
        };
        let payload = request.command == proto::cmd::WRITE;
        let bytes = match checked {
            Ok(Command::Read | Command::Write { .. }) => request.len,
            _ => 0,
        };
        if !self.has_capacity(bytes, device) {
            return None;
        }
        match checked {
            Ok(Command::Disconnect) => self.close(),
            Ok(Command::Write { fua }) => {
                let target = Target {
                    request: self.requests.begin_write(&request),
                    offset: request.offset,
                    fua,
                };
                self.expect(Some(target), None, request.len);
            }
            Ok(command) => self.requests.start(self.owner, &request, command, device),
            Err(Refusal::Errno(errno)) => {
                let answer = refuse(&request, errno, self.structured);
                if payload && request.len > 0 {
                    self.expect(None, Some(answer), request.len);
                } else {
                    self.answer(Answer { bufs: vec![answer], bytes: 0 });
                }
            }
            Err(Refusal::TooLong) => {
                let answer = refuse(&request, EINVAL, self.structured);
                self.answer(Answer { bufs: vec![answer], bytes: 0 });
                self.close();
            }
        }
        Some(REQUEST_LEN)
    }

    fn expect(&mut self, target: Option<Target>, refusal: Option<Buf>, len: u32) {
        let max_fragment_len = max_fragment_len(target.as_ref().map_or(0, |target| target.offset));
        let fragment_len = (len as usize).min(max_fragment_len as usize);
        self.incoming = Some(Incoming {
            target,
            refusal,
            fragment: Some(BufMut::with_len(fragment_len)),
            fragment_len,
            filled: 0,
            after: len as usize - fragment_len,
        });
    }

    /// Copies payload that arrived together with its header into the current fragment.
    fn take_payload(&mut self, input: &[u8], device: &mut dyn BlockDevice) -> Option<usize> {
        let incoming = self.incoming.as_mut()?;
        let fragment = incoming.fragment.as_mut()?;
        let count = input.len().min(incoming.fragment_len - incoming.filled);
        fragment.as_mut_slice()[incoming.filled..incoming.filled + count]
            .copy_from_slice(&input[..count]);
        incoming.filled += count;
        self.fragment_filled(device);
        Some(count)
    }

    /// Submits the current fragment if it is complete, and starts the next one.
    fn fragment_filled(&mut self, device: &mut dyn BlockDevice) {
        let Some(mut incoming) = self.incoming.take() else { return };
        if incoming.filled < incoming.fragment_len {
            self.incoming = Some(incoming);
            return;
        }
        let Some(fragment) = incoming.fragment.take() else { return };
        let next = incoming.after.min(MAX_IO as usize);
        if let Some(target) = &mut incoming.target {
            let offset = target.offset;
            let data = fragment.freeze();
            target.offset += data.len() as u64;
            self.requests.write_fragment(
                self.owner,
                target.request,
                offset,
                data,
                target.fua,
                device,
            );
        }
        if next > 0 {
            // Exactly as long as the fragment: a receive must not reach into the next request.
            incoming.fragment = Some(BufMut::with_len(next));
            incoming.fragment_len = next;
            incoming.after -= next;
            incoming.filled = 0;
            self.incoming = Some(incoming);
            return;
        }
        if let Some(target) = incoming.target {
            let answer = self.requests.end_write(target.request, self.structured);
            if let Some(answer) = answer {
                self.answer(answer);
            }
        }
        if let Some(refusal) = incoming.refusal {
            self.answer(Answer { bufs: vec![refusal], bytes: 0 });
        }
    }

    /// Submits a receive: directly into the current fragment during a payload, otherwise into the
    /// receive buffer.
    fn submit_receive(&mut self, ring: &mut dyn Ring) {
        if self.closing || self.receiving.is_some() {
            return;
        }
        let fd = self.fd.clone();
        if let Some(incoming) = &mut self.incoming {
            if let Some(buf) = incoming.fragment.take() {
                let start = incoming.filled;
                let token = self.token(RECV_PAYLOAD);
                self.receiving = Some(RECV_PAYLOAD);
                ring.submit(token, Op::Recv { fd, buf, start, all: true });
            }
        } else if self.wants_input()
            && let Some(buf) = self.receive.take()
        {
            self.receiving = Some(RECV);
            let op = Op::Recv { fd, buf, start: self.have, all: false };
            ring.submit(self.token(RECV), op);
        }
    }

    /// Whether to receive more. Input pauses while a reply or a complete request header is waiting.
    fn wants_input(&self) -> bool {
        match &self.phase {
            Phase::Handshake(_) => self.out.is_empty() && !self.sending,
            Phase::Transmission => self.have < REQUEST_LEN,
        }
    }

    fn answer(&mut self, answer: Answer) {
        if self.dead {
            return;
        }
        self.out.extend(answer.bufs);
        self.queued.count += 1;
        self.queued.bytes += u64::from(answer.bytes);
    }

    /// Submits all queued replies in one send.
    fn flush(&mut self, ring: &mut dyn Ring) {
        if !self.sending && !self.out.is_empty() {
            self.sending = true;
            self.sent = std::mem::take(&mut self.queued);
            let bufs = std::mem::take(&mut self.out);
            ring.submit(self.token(SEND), Op::Send { fd: self.fd.clone(), bufs });
        }
    }

    /// Stops reading input. Outstanding replies are still sent. [`Self::wind_down`] must follow.
    fn close(&mut self) {
        if self.closing {
            return;
        }
        self.closing = true;
        self.deadline = None;
        if let Some(target) = self.incoming.as_mut().and_then(|incoming| incoming.target.take()) {
            let answer = self.requests.abandon_write(target.request, self.kernel, self.structured);
            if let Some(answer) = answer {
                self.answer(answer);
            }
        }
    }

    /// Closes the connection and drops outstanding replies.
    fn abort(&mut self) {
        self.close();
        self.dead = true;
        self.deadline = None;
        self.out.clear();
        self.queued = Replies::default();
    }

    /// Ends the receive of a closing connection, and gives its replies [`LINGER_TIMEOUT`].
    fn wind_down(&mut self, ring: &mut dyn Ring) {
        if !self.dead && self.deadline.is_none() {
            self.deadline = Some(ring.now().after(LINGER_TIMEOUT));
        }
        if let Some(op) = self.receiving {
            ring.cancel(self.token(op));
        }
    }

    fn status(&self) -> Status {
        let over = self.closing
            && self.receiving.is_none()
            && !self.sending
            && self.out.is_empty()
            && self.requests.at_device() == 0;
        if over { Status::Closed } else { Status::Open }
    }
}

impl Frontend for NbdConnection {
    fn start(&mut self, ring: &mut dyn Ring) {
        self.flush(ring);
        self.submit_receive(ring);
    }

    fn on_completion(
        &mut self,
        completion: Completion,
        ring: &mut dyn Ring,
        device: &mut dyn BlockDevice,
    ) -> Status {
        let ended = !matches!(completion.result, Ok(count) if count > 0);
        let count = completion.result.unwrap_or(0) as usize;
        match completion.token.op {
            RECV => {
                self.receiving = None;
                self.receive = completion.buf;
                self.have += count;
            }
            RECV_PAYLOAD => {
                self.receiving = None;
                if let Some(incoming) = &mut self.incoming {
                    incoming.fragment = completion.buf;
                    incoming.filled += count;
                }
                if !self.closing && self.is_abandoned(ring) {
                    self.abort();
                }
                if !self.closing {
                    self.fragment_filled(device);
                }
            }
            SEND => {
                self.sending = false;
                self.sent = Replies::default();
            }
            _ => {}
        }
        if ended {
            if completion.token.op == SEND { self.abort() } else { self.close() }
        }
        self.advance(ring, device);
        if self.closing {
            self.wind_down(ring);
        }
        self.status()
    }

    fn on_block_done(&mut self, id: IoId, result: BlockResult, ring: &mut dyn Ring) -> Status {
        if let Some(answer) = self.requests.done(index_of(id), result, self.structured) {
            self.answer(answer);
        }
        self.flush(ring);
        self.status()
    }

    fn resize(&mut self, size: u64) {
        self.export.size = size;
    }

    fn stop(&mut self, ring: &mut dyn Ring) {
        self.close();
        self.wind_down(ring);
    }

    fn in_flight(&self) -> usize {
        self.requests.count() + self.queued.count + self.sent.count
    }

    fn awaits_payload(&self) -> bool {
        self.incoming.is_some()
    }

    fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    fn tick(&mut self, now: Instant, ring: &mut dyn Ring) {
        if self.deadline.is_none_or(|deadline| now < deadline) {
            return;
        }
        if !self.closing {
            tracing::debug!(self.owner, "an NBD client took too long to negotiate");
        }
        self.abort();
        self.wind_down(ring);
        if self.sending {
            ring.cancel(self.token(SEND));
        }
    }
}
