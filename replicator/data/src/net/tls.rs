//! TLS for one data connection. It only transforms bytes; the ring sends and receives them.

use credentials::{Subject, TlsIdentity};
use rustls::client::UnbufferedClientConnection;
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{ConnectionState, EncodeError, UnbufferedStatus};
use std::sync::Arc;
use types::{Buf, BufMut, NodeId};
use wire::Receive;

/// The most plaintext bytes in one record.
const RECORD: usize = 16 << 10;
/// The size of the receive buffer. It holds several records, each slightly over 16 KiB at most.
const RECEIVE_BUFFER: usize = 128 << 10;
/// The bytes that a record adds to its plaintext.
const OVERHEAD: usize = 22;
/// Extra space for a key update, which TLS inserts every few million records.
const KEY_UPDATE_SPACE: usize = 256;

/// The offset at which data starts in our buffers. rustls copies to and from its own buffers, which
/// often start 16 bytes into a page. On AMD Zen 3 a copy takes 20 times as long if the
/// destination's offset within its page is just above the source's.
const SKEW: usize = 1024;

enum Side {
    Client(UnbufferedClientConnection),
    Server(UnbufferedServerConnection),
}

pub(super) struct Tls {
    identity: Arc<TlsIdentity>,
    side: Side,
    /// The receive buffer. Its range `start..end` has not been processed yet.
    stage: Option<BufMut>,
    start: usize,
    end: usize,
    /// Handshake messages and alerts, which must be sent before any frame.
    outgoing: Vec<u8>,
    /// The handshake is complete, so frames can be sent.
    ready: bool,
}

enum Step {
    /// Another step may make progress.
    Again,
    /// Plaintext was passed on.
    Read,
    /// More input from the peer is needed, or there is nothing left to do.
    Done,
}

impl Tls {
    fn new(identity: Arc<TlsIdentity>, side: Side) -> Self {
        Self { identity, side, stage: None, start: 0, end: 0, outgoing: Vec::new(), ready: false }
    }

    /// The client side of a connection. Only the certificate of `node` is accepted.
    pub(super) fn client(identity: Arc<TlsIdentity>, node: NodeId) -> Result<Self, rustls::Error> {
        let side = Side::Client(identity.client_connection(node)?);
        Ok(Self::new(identity, side))
    }

    /// The server side of a connection.
    pub(super) fn server(identity: Arc<TlsIdentity>) -> Result<Self, rustls::Error> {
        let side = Side::Server(identity.server_connection()?);
        Ok(Self::new(identity, side))
    }

    /// Whether the handshake is complete.
    pub(super) fn is_ready(&self) -> bool {
        self.ready
    }

    /// The subject of the peer's certificate, once the handshake is complete.
    pub(super) fn peer(&self) -> Option<Subject> {
        let certificates = match &self.side {
            Side::Client(side) => side.peer_certificates(),
            Side::Server(side) => side.peer_certificates(),
        };
        self.identity.subject_of(certificates).filter(|_| self.ready)
    }

    /// Lends the buffer for the next receive.
    pub(super) fn receive(&mut self) -> Receive {
        let mut stage = self.stage.take().unwrap_or_else(|| BufMut::with_len(RECEIVE_BUFFER));
        if self.start > SKEW {
            stage.as_mut_slice().copy_within(self.start..self.end, SKEW);
            self.end -= self.start - SKEW;
            self.start = SKEW;
        }
        Receive { buf: stage, start: self.end }
    }

    /// Takes the buffer back with `bytes` new bytes in it, and passes the plaintext to `text`, one
    /// record at a time.
    ///
    /// # Errors
    /// The peer failed authentication, or a record was tampered with. The connection must be
    /// closed.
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

    /// Starts the handshake, or processes the buffered input.
    pub(super) fn advance(&mut self, text: &mut impl FnMut(&[u8])) -> Result<(), rustls::Error> {
        loop {
            match self.step(text) {
                Ok(Step::Read) if self.ready && self.start == self.end => return Ok(()),
                Ok(Step::Again | Step::Read) => {}
                Ok(Step::Done) => return Ok(()),
                Err(error) => {
                    self.collect_alert();
                    return Err(error);
                }
            }
        }
    }

    /// Collects the alert that TLS sends after an error, so that the peer can log the reason.
    fn collect_alert(&mut self) {
        // rustls emits the alert before it looks at the input again, which must still be in the
        // buffer.
        for _ in 0..4 {
            if !matches!(self.step(&mut |_| {}), Ok(Step::Again | Step::Read)) {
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
            Side::Client(side) => act_on(side.process_tls_records(incoming), outgoing, ready, text),
            Side::Server(side) => act_on(side.process_tls_records(incoming), outgoing, ready, text),
        };
        *start += discard;
        step
    }

    /// Takes the handshake messages and alerts that must be sent.
    pub(super) fn outgoing(&mut self) -> Option<Buf> {
        let output = core::mem::take(&mut self.outgoing);
        (!output.is_empty()).then(|| Buf::copy_of(&output))
    }

    /// Encrypts the concatenation of `parts`. Returns `None` if the connection cannot send.
    pub(super) fn encrypt<'a>(
        &mut self,
        parts: impl Iterator<Item = &'a [u8]> + Clone,
    ) -> Option<Buf> {
        match &mut self.side {
            _ if !self.ready => None,
            Side::Client(side) => encrypt_records(side.process_tls_records(&mut []), parts),
            Side::Server(side) => encrypt_records(side.process_tls_records(&mut []), parts),
        }
    }
}

/// Assembles the plaintext of each record in the same buffer, which stays in the CPU cache.
fn encrypt_records<'a, Data>(
    status: UnbufferedStatus<'_, '_, Data>,
    parts: impl Iterator<Item = &'a [u8]> + Clone,
) -> Option<Buf> {
    let Ok(ConnectionState::WriteTraffic(mut traffic)) = status.state else { return None };
    let mut left: usize = parts.clone().map(<[u8]>::len).sum();
    let mut ciphertext =
        BufMut::with_len(SKEW + left + left.div_ceil(RECORD) * OVERHEAD + KEY_UPDATE_SPACE);
    let mut text = BufMut::with_len(SKEW + left.min(RECORD));
    let text = &mut text.as_mut_slice()[SKEW..];
    let mut filled = 0;
    let mut end = SKEW;
    for mut part in parts {
        while !part.is_empty() {
            let (taken, rest) = part.split_at(part.len().min(text.len() - filled));
            text[filled..][..taken.len()].copy_from_slice(taken);
            part = rest;
            filled += taken.len();
            left -= taken.len();
            if filled == text.len() || left == 0 {
                end +=
                    traffic.encrypt(&text[..filled], &mut ciphertext.as_mut_slice()[end..]).ok()?;
                filled = 0;
            }
        }
    }
    Some(ciphertext.freeze().slice(SKEW..end))
}

/// Performs the next action that rustls requests. Also returns how many input bytes were consumed.
fn act_on<Data>(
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
            Step::Read
        }
        ConnectionState::EncodeTlsData(mut data) => {
            let before = outgoing.len();
            outgoing.resize(before + RECORD, 0);
            let written = match data.encode(&mut outgoing[before..]) {
                Err(EncodeError::InsufficientSize(needed)) => {
                    outgoing.resize(before + needed.required_size, 0);
                    data.encode(&mut outgoing[before..])
                }
                written => written,
            };
            outgoing.truncate(before + written.unwrap_or(0));
            Step::Again
        }
        ConnectionState::TransmitTlsData(data) => {
            // The data stays in `outgoing`, in order, until it is sent.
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
    use credentials::CertificateAuthority;
    use std::iter::once;
    use types::ClusterId;

    impl Tls {
        /// Forces the key update that rustls performs by itself after several million records.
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

    fn identity(ca: &CertificateAuthority, node: u64) -> Arc<TlsIdentity> {
        let pem = ca.issue(ClusterId::default(), Subject::Node(NodeId(node))).unwrap();
        Arc::new(TlsIdentity::parse(&pem).unwrap())
    }

    /// Feeds `bytes` to `to` in chunks of `size`, as a socket would, and returns the plaintext.
    fn feed(to: &mut Tls, bytes: &Buf, size: usize) -> Result<Vec<u8>, rustls::Error> {
        let mut output = Vec::new();
        for chunk in bytes.as_slice().chunks(size) {
            let mut rest = chunk;
            while !rest.is_empty() {
                let Receive { mut buf, start } = to.receive();
                let count = rest.len().min(buf.len() - start);
                buf.as_mut_slice()[start..start + count].copy_from_slice(&rest[..count]);
                rest = &rest[count..];
                to.received(buf, count, &mut |text| output.extend_from_slice(text))?;
            }
        }
        Ok(output)
    }

    fn handshake(client: &mut Tls, server: &mut Tls, size: usize) -> Result<(), rustls::Error> {
        client.advance(&mut |_| {})?;
        for _ in 0..8 {
            if let Some(output) = client.outgoing() {
                feed(server, &output, size)?;
            }
            if let Some(output) = server.outgoing() {
                feed(client, &output, size)?;
            }
        }
        Ok(())
    }

    #[test]
    fn peer_decrypts_data_however_it_is_fragmented() {
        let ca = CertificateAuthority::new(ClusterId::default()).unwrap();
        for size in [1, 7, 4096, usize::MAX] {
            let mut client = Tls::client(identity(&ca, 1), NodeId(2)).unwrap();
            let mut server = Tls::server(identity(&ca, 2)).unwrap();
            assert!(
                client.encrypt(once(&b"early"[..])).is_none(),
                "the handshake has not happened yet"
            );
            handshake(&mut client, &mut server, size).unwrap();
            assert!(client.is_ready() && server.is_ready());
            assert_eq!(server.peer(), Some(Subject::Node(NodeId(1))));
            let long: Vec<u8> = (0..300_000_u32).map(|n| (n % 251) as u8).collect();
            let ciphertext = client.encrypt([&b"header"[..], &[], &long, &[]].into_iter()).unwrap();
            assert!(!ciphertext.as_slice().windows(6).any(|six| six == b"header"));
            let output = feed(&mut server, &ciphertext, size.max(4096)).unwrap();
            assert!(output[..6] == *b"header" && output[6..] == long[..]);
            let ciphertext = server.encrypt(once(&b"yes"[..])).unwrap();
            assert_eq!(feed(&mut client, &ciphertext, size).unwrap(), b"yes");
        }
    }

    #[test]
    fn handshake_fails_for_wrong_node_or_foreign_ca() {
        let ca = CertificateAuthority::new(ClusterId::default()).unwrap();
        let other = CertificateAuthority::new(ClusterId::default()).unwrap();
        for (client, to, server) in [
            (identity(&ca, 1), 3, identity(&ca, 2)),
            (identity(&ca, 1), 2, identity(&other, 2)),
            (identity(&other, 1), 2, identity(&ca, 2)),
        ] {
            let mut client = Tls::client(client, NodeId(to)).unwrap();
            let mut server = Tls::server(server).unwrap();
            handshake(&mut client, &mut server, usize::MAX).unwrap_err();
            assert!(client.outgoing().is_some() || server.outgoing().is_some(), "an alert is sent");
            assert!(server.peer().is_none());
        }
    }

    #[test]
    fn tampered_record_is_rejected() {
        let ca = CertificateAuthority::new(ClusterId::default()).unwrap();
        let mut client = Tls::client(identity(&ca, 1), NodeId(2)).unwrap();
        let mut server = Tls::server(identity(&ca, 2)).unwrap();
        handshake(&mut client, &mut server, usize::MAX).unwrap();
        let ciphertext = client.encrypt(once(&b"pay 10"[..])).unwrap();
        let mut changed = BufMut::copy_of(ciphertext.as_slice());
        let last = changed.len() - 1;
        changed.as_mut_slice()[last] ^= 1;
        feed(&mut server, &changed.freeze(), usize::MAX).unwrap_err();
    }
}
