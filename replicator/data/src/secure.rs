//! TLS of one data connection. It only turns bytes into bytes: the ring carries them.

use super::offload::{Offloaded, RECORD, Schedule};
use credentials::{Holder, Present};
use hostio::Fd;
use rustls::CipherSuite;
use rustls::client::UnbufferedClientConnection;
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{ConnectionState, EncodeError, UnbufferedStatus};
use std::io;
use std::sync::Arc;
use types::{Buf, BufMut, NodeId};
use wire::Receive;

/// Bytes received at a time: several records, each at most 16 KiB and a little.
const STAGE: usize = 128 << 10;
/// What a record is longer than its text.
const OVERHEAD: usize = 22;
/// Room for what TLS has to say besides: that keys change, every few million records.
const ASIDE: usize = 256;

/// Where bytes begin in our buffers. rustls copies them from and to its own, which often begin 16 bytes into a page, and on
/// AMD's Zen 3 a copy takes 20 times as long if it goes to a place just behind its source's, counted within pages.
const SKEW: usize = 1024;

enum Side {
    Client(UnbufferedClientConnection),
    Server(UnbufferedServerConnection),
}

/// See the module.
pub(super) struct Secure {
    present: Arc<Present>,
    side: Side,
    /// Received and not understood yet: `start..end` of it.
    stage: Option<BufMut>,
    start: usize,
    end: usize,
    /// To be sent before anything else: words of TLS itself.
    outgoing: Vec<u8>,
    /// Frames can be sent.
    ready: bool,
}

/// What became of a step.
enum Step {
    /// There may be more.
    Again,
    /// The peer has to say something first, or there is nothing left to do.
    Done,
}

impl Secure {
    fn new(present: Arc<Present>, side: Side) -> Self {
        Self { present, side, stage: None, start: 0, end: 0, outgoing: Vec::new(), ready: false }
    }

    /// Towards `node`; nobody else will do.
    pub(super) fn towards(present: Arc<Present>, node: NodeId) -> Result<Self, rustls::Error> {
        let side = Side::Client(present.towards(node)?);
        Ok(Self::new(present, side))
    }

    /// For somebody who has connected.
    pub(super) fn welcome(present: Arc<Present>) -> Result<Self, rustls::Error> {
        let side = Side::Server(present.welcome()?);
        Ok(Self::new(present, side))
    }

    /// Whether both sides know each other.
    pub(super) fn is_ready(&self) -> bool {
        self.ready
    }

    /// Who is there, once that is known.
    pub(super) fn peer(&self) -> Option<Holder> {
        let certificates = match &self.side {
            Side::Client(side) => side.peer_certificates(),
            Side::Server(side) => side.peer_certificates(),
        };
        self.present.holder_of(certificates).filter(|_| self.ready)
    }

    /// Whether the kernel could go on from here: no part of a record is kept, in either direction.
    pub(super) fn can_offload(&self) -> bool {
        let suite = match &self.side {
            Side::Client(side) => side.negotiated_cipher_suite(),
            Side::Server(side) => side.negotiated_cipher_suite(),
        };
        let known =
            suite.is_some_and(|suite| suite.suite() == CipherSuite::TLS13_AES_128_GCM_SHA256);
        known && self.ready && self.start == self.end && self.outgoing.is_empty()
    }

    /// Leaves the rest to the kernel; see [`Offloaded::new`].
    pub(super) fn offload(self, fd: Fd) -> io::Result<Offloaded> {
        let peer = self.peer();
        let parts = match self.side {
            Side::Client(side) => side
                .dangerous_into_kernel_connection()
                .map(|(keys, it)| (keys, Schedule::Client(it))),
            Side::Server(side) => side
                .dangerous_into_kernel_connection()
                .map(|(keys, it)| (keys, Schedule::Server(it))),
        };
        let (secrets, schedule) = parts.map_err(io::Error::other)?;
        Offloaded::new(fd, secrets, schedule, peer)
    }

    /// Lends the buffer for the next receive.
    pub(super) fn receive(&mut self) -> Receive {
        let mut stage = self.stage.take().unwrap_or_else(|| BufMut::with_len(STAGE));
        if self.start > SKEW {
            stage.as_mut_slice().copy_within(self.start..self.end, SKEW);
            self.end -= self.start - SKEW;
            self.start = SKEW;
        }
        Receive { buf: stage, start: self.end }
    }

    /// Takes the buffer back with `bytes` more bytes in it, and gives what they say to `text`, in pieces.
    ///
    /// # Errors
    /// The peer is not who he must be, or somebody has changed a byte: the connection must be closed.
    pub(super) fn received(
        &mut self,
        buf: BufMut,
        bytes: usize,
        text: &mut impl FnMut(&[u8]),
    ) -> Result<(), rustls::Error> {
        self.stage = Some(buf);
        self.end += bytes;
        self.advance(text)
    }

    /// Begins the handshake, or goes on with what is there.
    pub(super) fn advance(&mut self, text: &mut impl FnMut(&[u8])) -> Result<(), rustls::Error> {
        loop {
            match self.step(text) {
                Ok(Step::Again) => {}
                Ok(Step::Done) => return Ok(()),
                Err(error) => {
                    self.last_words();
                    return Err(error);
                }
            }
        }
    }

    /// What TLS has to say about an error: the peer's log has the reason then.
    fn last_words(&mut self) {
        // It comes before what was received is looked at again, which must still be there.
        for _ in 0..4 {
            if !matches!(self.step(&mut |_| {}), Ok(Step::Again)) {
                return;
            }
        }
    }

    fn step(&mut self, text: &mut impl FnMut(&[u8])) -> Result<Step, rustls::Error> {
        let Self { side, stage, start, end, outgoing, ready, .. } = self;
        let incoming = match stage {
            Some(stage) => &mut stage.as_mut_slice()[*start..*end],
            None => &mut [],
        };
        let (discard, step) = match side {
            Side::Client(side) => take(side.process_tls_records(incoming), outgoing, ready, text),
            Side::Server(side) => take(side.process_tls_records(incoming), outgoing, ready, text),
        };
        *start += discard;
        step
    }

    /// Words of TLS itself that are to be sent.
    pub(super) fn outgoing(&mut self) -> Option<Buf> {
        let said = core::mem::take(&mut self.outgoing);
        (!said.is_empty()).then(|| Buf::copy_of(&said))
    }

    /// `parts`, one after the other, as the peer alone can read them; nothing if they cannot be sent.
    pub(super) fn seal<'a>(
        &mut self,
        parts: impl Iterator<Item = &'a [u8]> + Clone,
    ) -> Option<Buf> {
        match &mut self.side {
            _ if !self.ready => None,
            Side::Client(side) => encrypt(side.process_tls_records(&mut []), parts),
            Side::Server(side) => encrypt(side.process_tls_records(&mut []), parts),
        }
    }
}

/// Puts the text of one record after the other together in the same place, which stays in the processor's cache.
fn encrypt<'a, Data>(
    status: UnbufferedStatus<'_, '_, Data>,
    parts: impl Iterator<Item = &'a [u8]> + Clone,
) -> Option<Buf> {
    let Ok(ConnectionState::WriteTraffic(mut traffic)) = status.state else { return None };
    let mut left: usize = parts.clone().map(<[u8]>::len).sum();
    let mut sealed = BufMut::with_len(SKEW + left + left.div_ceil(RECORD) * OVERHEAD + ASIDE);
    let mut text = BufMut::with_len(SKEW + left.min(RECORD));
    let (text, mut filled, mut end) = (&mut text.as_mut_slice()[SKEW..], 0, SKEW);
    for mut part in parts {
        while !part.is_empty() {
            let (taken, rest) = part.split_at(part.len().min(text.len() - filled));
            text[filled..][..taken.len()].copy_from_slice(taken);
            (part, filled, left) = (rest, filled + taken.len(), left - taken.len());
            if filled == text.len() || left == 0 {
                end += traffic.encrypt(&text[..filled], &mut sealed.as_mut_slice()[end..]).ok()?;
                filled = 0;
            }
        }
    }
    Some(sealed.freeze().slice(SKEW..end))
}

/// Carries out what TLS wants next. Returns how many bytes of the incoming ones are done with.
fn take<Data>(
    status: UnbufferedStatus<'_, '_, Data>,
    outgoing: &mut Vec<u8>,
    ready: &mut bool,
    text: &mut impl FnMut(&[u8]),
) -> (usize, Result<Step, rustls::Error>) {
    let mut discard = status.discard;
    let state = match status.state {
        Ok(state) => state,
        Err(error) => return (discard, Err(error)),
    };
    let step = match state {
        ConnectionState::ReadTraffic(mut traffic) => {
            while let Some(record) = traffic.next_record() {
                match record {
                    Ok(record) => {
                        discard += record.discard;
                        text(record.payload);
                    }
                    Err(error) => return (discard, Err(error)),
                }
            }
            Step::Again
        }
        ConnectionState::EncodeTlsData(mut data) => {
            let before = outgoing.len();
            outgoing.resize(before + RECORD, 0);
            let written = match data.encode(&mut outgoing[before..]) {
                Err(EncodeError::InsufficientSize(wanted)) => {
                    outgoing.resize(before + wanted.required_size, 0);
                    data.encode(&mut outgoing[before..])
                }
                written => written,
            };
            outgoing.truncate(before + written.unwrap_or(0));
            Step::Again
        }
        ConnectionState::TransmitTlsData(data) => {
            // It is kept in order until it is sent.
            data.done();
            Step::Again
        }
        ConnectionState::WriteTraffic(_) => {
            *ready = true;
            Step::Done
        }
        _ => Step::Done,
    };
    (discard, Ok(step))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use credentials::Authority;
    use std::iter::once;
    use types::ClusterId;

    impl Secure {
        /// What rustls does by itself after some million records.
        pub(crate) fn change_keys(&mut self) {
            fn refresh<Data>(status: UnbufferedStatus<'_, '_, Data>) {
                let Ok(ConnectionState::WriteTraffic(traffic)) = status.state else { panic!() };
                traffic.refresh_traffic_keys().unwrap();
            }
            match &mut self.side {
                Side::Client(side) => refresh(side.process_tls_records(&mut [])),
                Side::Server(side) => refresh(side.process_tls_records(&mut [])),
            }
            self.advance(&mut |_| {}).unwrap();
        }
    }

    fn present(authority: &Authority, node: u64) -> Arc<Present> {
        let pem = authority.issue(ClusterId::default(), Holder::Node(NodeId(node))).unwrap();
        Arc::new(Present::parse(&pem).unwrap())
    }

    /// Gives `bytes` to `to` as a socket would, in pieces of `size`; returns what they said.
    fn give(to: &mut Secure, bytes: &Buf, size: usize) -> Result<Vec<u8>, rustls::Error> {
        let mut said = Vec::new();
        for piece in bytes.as_slice().chunks(size) {
            let mut rest = piece;
            while !rest.is_empty() {
                let Receive { mut buf, start } = to.receive();
                let count = rest.len().min(buf.len() - start);
                buf.as_mut_slice()[start..start + count].copy_from_slice(&rest[..count]);
                rest = &rest[count..];
                to.received(buf, count, &mut |text| said.extend_from_slice(text))?;
            }
        }
        Ok(said)
    }

    fn shake(client: &mut Secure, server: &mut Secure, size: usize) -> Result<(), rustls::Error> {
        client.advance(&mut |_| {})?;
        for _ in 0..8 {
            if let Some(said) = client.outgoing() {
                give(server, &said, size)?;
            }
            if let Some(said) = server.outgoing() {
                give(client, &said, size)?;
            }
        }
        Ok(())
    }

    #[test]
    fn what_one_side_seals_the_other_reads_however_it_arrives() {
        let authority = Authority::new(ClusterId::default()).unwrap();
        for size in [1, 7, 4096, usize::MAX] {
            let mut client = Secure::towards(present(&authority, 1), NodeId(2)).unwrap();
            let mut server = Secure::welcome(present(&authority, 2)).unwrap();
            assert!(client.seal(once(&b"early"[..])).is_none(), "nobody is known yet");
            shake(&mut client, &mut server, size).unwrap();
            assert!(client.is_ready() && server.is_ready());
            assert_eq!(server.peer(), Some(Holder::Node(NodeId(1))));
            let long: Vec<u8> = (0..300_000_u32).map(|n| (n % 251) as u8).collect();
            let sealed = client.seal([&b"header"[..], &[], &long, &[]].into_iter()).unwrap();
            assert!(!sealed.as_slice().windows(6).any(|six| six == b"header"));
            let said = give(&mut server, &sealed, size.max(4096)).unwrap();
            assert!(said[..6] == *b"header" && said[6..] == long[..]);
            let sealed = server.seal(once(&b"yes"[..])).unwrap();
            assert_eq!(give(&mut client, &sealed, size).unwrap(), b"yes");
        }
    }

    #[test]
    fn strangers_and_other_nodes_are_told_apart_from_whom_is_meant() {
        let authority = Authority::new(ClusterId::default()).unwrap();
        let other = Authority::new(ClusterId::default()).unwrap();
        for (client, to, server) in [
            (present(&authority, 1), 3, present(&authority, 2)),
            (present(&authority, 1), 2, present(&other, 2)),
            (present(&other, 1), 2, present(&authority, 2)),
        ] {
            let mut client = Secure::towards(client, NodeId(to)).unwrap();
            let mut server = Secure::welcome(server).unwrap();
            shake(&mut client, &mut server, usize::MAX).unwrap_err();
            assert!(client.outgoing().is_some() || server.outgoing().is_some(), "it says why");
            assert!(server.peer().is_none());
        }
    }

    #[test]
    fn a_changed_byte_is_noticed() {
        let authority = Authority::new(ClusterId::default()).unwrap();
        let mut client = Secure::towards(present(&authority, 1), NodeId(2)).unwrap();
        let mut server = Secure::welcome(present(&authority, 2)).unwrap();
        shake(&mut client, &mut server, usize::MAX).unwrap();
        let sealed = client.seal(once(&b"pay 10"[..])).unwrap();
        let mut changed = BufMut::copy_of(sealed.as_slice());
        let last = changed.len() - 1;
        changed.as_mut_slice()[last] ^= 1;
        give(&mut server, &changed.freeze(), usize::MAX).unwrap_err();
    }
}
