//! Tests with both ends of a connection on one ring.
#![allow(clippy::unwrap_used)]

use super::*;
use credentials::CertificateAuthority;
use hostio::Uring;
use nix::sys::socket::{setsockopt, sockopt};
use std::net::TcpListener;
use std::time::Duration;
use types::ClusterId;
use wire::Reply;

/// Frames in each direction, in bursts that are larger than a socket's buffer.
const FRAMES: u64 = 120;
const BURST: u64 = 12;

/// A frame in which every block has different contents.
fn frame(seq: u64) -> Frame {
    let mut data = BufMut::with_len([4 << 10, 20 << 10, 256 << 10][seq as usize % 3]);
    for (index, block) in data.as_mut_slice().chunks_mut(4096).enumerate() {
        block.fill(index as u8);
        block[..8].copy_from_slice(&seq.to_le_bytes());
    }
    let crc = types::crc32c(data.as_slice());
    Frame::Reply { seq, reply: Reply::Data { data: data.freeze(), crc } }
}

/// Returns node 1 (the client) and node 2 (the server).
fn pair(ring: &mut Uring) -> [Conn; 2] {
    let ca = CertificateAuthority::new(ClusterId::default()).unwrap();
    let end = |index: usize, fd: Fd, purpose, to| {
        setsockopt(&fd, sockopt::SndBuf, &(128 << 10)).unwrap();
        let subject = Subject::Node(NodeId(index as u64 + 1));
        let own = TlsIdentity::parse(&ca.issue(ClusterId::default(), subject).unwrap()).unwrap();
        let conn = Conn::new(index as u32, fd, purpose, Instant(0));
        conn.with_tls(Arc::new(own), to).unwrap()
    };
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let socket = hostio::net::tcp_socket(&address).unwrap();
    let mut client = end(0, socket, Purpose::Sealer(0), Some(NodeId(2)));
    client.connect(ring, address);
    turn(ring, core::slice::from_mut(&mut client), &mut [0]);
    [client, end(1, Fd::new(listener.accept().unwrap().0.into()), Purpose::Inbound(None), None)]
}

/// Waits for the ring once, and checks that each end receives its frames in order.
fn turn(ring: &mut Uring, ends: &mut [Conn], received: &mut [u64]) {
    for end in ends.iter_mut() {
        end.flush(ring);
        end.receive(ring);
    }
    let mut completions = Vec::new();
    let begun = std::time::Instant::now();
    while completions.is_empty() {
        assert!(begun.elapsed() < Duration::from_secs(60), "no progress after {received:?}");
        ring.wait(Some(Duration::from_secs(1)), &mut completions).unwrap();
    }
    for completion in completions {
        let index = completion.token.owner as usize;
        let mut events = Vec::new();
        ends[index].completed(completion, ring, &mut events);
        for event in events.into_iter().filter(|event| !matches!(event, Event::Connected)) {
            assert!(matches!(event, Event::Frame(got) if got == frame(received[index])));
            received[index] += 1;
        }
    }
}

/// Each end receives both forms of KeyUpdate: the request, and the reply that requests nothing.
#[test]
fn frames_survive_key_updates() {
    let ring = &mut Uring::new(16).unwrap();
    let mut ends = pair(ring);
    let mut received = [0; 2];
    for first in (0..FRAMES).step_by(BURST as usize) {
        // The first burst follows the handshake at once, one side after the other; later both send at the same time.
        for from in [0, 1] {
            (first..first + BURST).for_each(|seq| ends[from].push(wire::encode(&frame(seq))));
            let awaited = [from == 1, from == 1 || first == 0];
            while (0..2).any(|end| awaited[end] && received[end] < first + BURST) {
                turn(ring, &mut ends, &mut received);
                assert!(!ends.iter().any(Conn::is_closed), "closed at {received:?}");
            }
        }
        for end in &mut ends {
            end.tls.as_mut().unwrap().change_keys();
        }
    }
    let removed = RemovedNodes::default();
    removed.replace([NodeId(1)].into());
    assert_eq!(ends.each_ref().map(|end| end.is_admitted(&removed)), [true, false]);
    ends[0].close(ring);
    while !ends.iter().all(Conn::is_finished) {
        turn(ring, &mut ends, &mut received);
    }
}

#[test]
fn short_queue_is_sent_directly_and_long_queue_in_batches() {
    let ring = &mut Uring::new(16).unwrap();
    let (near, _far) = std::os::unix::net::UnixStream::pair().unwrap();
    let mut conn = Conn::new(0, Fd::new(near.into()), Purpose::Sealer(0), Instant(0));
    for (frames, left) in [(BATCH, 0), (2 * BATCH, BATCH)] {
        (0..frames as u64)
            .for_each(|seq| conn.push(wire::encode(&Frame::Reply { seq, reply: Reply::Done })));
        conn.flush(ring);
        assert_eq!((conn.queue.len(), conn.sending), (left, left > 0));
    }
}

/// The thread handles events only after the connection has processed the completion.
#[test]
fn rejected_peer_keeps_its_address_until_reported_and_gets_an_alert() {
    use std::io::{Read as _, Write as _};
    /// The TLS record type of an alert.
    const ALERT: u8 = 21;
    let ring = &mut Uring::new(16).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut peer = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let own = CertificateAuthority::new(ClusterId::default()).unwrap();
    let own = own.issue(ClusterId::default(), Subject::Node(NodeId(1))).unwrap();
    let fd = Fd::new(listener.accept().unwrap().0.into());
    let conn = Conn::new(0, fd, Purpose::Inbound(None), Instant(0));
    let mut conn = conn.with_tls(Arc::new(TlsIdentity::parse(&own).unwrap()), None).unwrap();
    peer.write_all(b"good morning\n").unwrap();
    conn.receive(ring);
    let mut completions = Vec::new();
    let mut events = Vec::new();
    while completions.is_empty() {
        ring.wait(None, &mut completions).unwrap();
    }
    conn.completed(completions.remove(0), ring, &mut events);
    assert!(matches!(events[..], [Event::TlsError(_)]));
    // If this side had closed the socket, the address would be gone as soon as the peer closes too.
    assert!(!conn.is_closed());
    assert_eq!(conn.peer_address(), Some(peer.local_addr().unwrap().to_string()));
    while !conn.is_finished() {
        turn(ring, core::slice::from_mut(&mut conn), &mut [0]);
    }
    let mut response = Vec::new();
    peer.read_to_end(&mut response).unwrap();
    assert_eq!(response.first(), Some(&ALERT));
}
