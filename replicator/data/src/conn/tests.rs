//! Two ends of a connection on one ring, with TLS by rustls or by the kernel. `scripts/kernel-tls` brings a kernel that has it.
#![allow(clippy::unwrap_used)]

use super::*;
use credentials::Authority;
use std::net::TcpListener;
use std::time::Duration;
use types::ClusterId;
use wire::Reply;

/// Frames in each direction, in bursts that are larger than a socket's buffer.
const FRAMES: u64 = 120;
const BURST: u64 = 12;

/// No two blocks are alike.
fn frame(seq: u64) -> Frame {
    let mut data = BufMut::with_len([4 << 10, 20 << 10, 256 << 10][seq as usize % 3]);
    for (index, block) in data.as_mut_slice().chunks_mut(4096).enumerate() {
        block.fill(index as u8);
        block[..8].copy_from_slice(&seq.to_le_bytes());
    }
    let crc = types::crc32c(data.as_slice());
    Frame::Reply { seq, reply: Reply::Data { data: data.freeze(), crc } }
}

/// Node 1, which connects, and node 2.
fn pair(ring: &mut Ring, offload: [bool; 2]) -> [Conn; 2] {
    let authority = Authority::new(ClusterId::default()).unwrap();
    let end = |index: usize, fd: Fd, purpose, to| {
        setsockopt(&fd, sockopt::SndBuf, &(128 << 10)).unwrap();
        let holder = Holder::Node(NodeId(index as u64 + 1));
        let own = Present::parse(&authority.issue(ClusterId::default(), holder).unwrap()).unwrap();
        let conn = Conn::new(index as u32, fd, purpose, Instant(0));
        conn.offloading(offload[index]).secured(Arc::new(own), to).unwrap()
    };
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let socket = hostio::net::tcp_socket(&address).unwrap();
    let mut client = end(0, socket, Purpose::Sealer(0), Some(NodeId(2)));
    client.connect(ring, address);
    turn(ring, core::slice::from_mut(&mut client), &mut [0]);
    [client, end(1, Fd::new(listener.accept().unwrap().0.into()), Purpose::Inbound(None), None)]
}

/// Waits for the ring once. What an end receives must be its next frame.
fn turn(ring: &mut Ring, ends: &mut [Conn], received: &mut [u64]) {
    for end in ends.iter_mut() {
        end.flush(ring);
        end.receive(ring);
    }
    let (mut completions, begun) = (Vec::new(), std::time::Instant::now());
    while completions.is_empty() {
        assert!(begun.elapsed() < Duration::from_secs(60), "it stands still at {received:?}");
        ring.wait(Some(Duration::from_secs(1)), &mut completions).unwrap();
    }
    for completion in completions {
        let (index, mut events) = (completion.token.owner as usize, Vec::new());
        ends[index].completed(completion, ring, &mut events);
        for event in events.into_iter().filter(|event| !matches!(event, Event::Connected)) {
            assert!(matches!(event, Event::Frame(got) if got == frame(received[index])));
            received[index] += 1;
        }
    }
}

fn exchange(offload: [bool; 2]) {
    let ring = &mut Ring::new(16).unwrap();
    let (mut ends, mut received) = (pair(ring, offload), [0; 2]);
    for first in (0..FRAMES).step_by(BURST as usize) {
        // The first burst follows the handshake at once, one side after the other; later both send at the same time.
        for from in [0, 1] {
            (first..first + BURST).for_each(|seq| ends[from].push(&frame(seq)));
            let awaited = [from == 1, from == 1 || first == 0];
            while (0..2).any(|end| awaited[end] && received[end] < first + BURST) {
                turn(ring, &mut ends, &mut received);
                assert!(!ends.iter().any(Conn::is_closed), "{offload:?} at {received:?}");
            }
        }
        assert_eq!(ends.each_ref().map(|end| end.kernel.is_some()), offload);
        ends.iter_mut().filter_map(|end| end.secure.as_mut()).for_each(|it| it.change_keys());
    }
    let admission = Admission::default();
    admission.remove(NodeId(1));
    assert_eq!(ends.each_ref().map(|end| end.is_admitted(&admission)), [true, false]);
    ends[0].close(ring);
    while !ends.iter().all(Conn::is_over) {
        turn(ring, &mut ends, &mut received);
    }
}

#[test]
fn frames_arrive_through_changes_of_keys_whoever_encrypts_them() {
    exchange([false, false]);
    if ktls::probe().is_ok() {
        [[true, false], [false, true], [true, true]].into_iter().for_each(exchange);
    }
}

#[test]
fn a_short_queue_leaves_at_once_and_a_long_one_takes_turns() {
    let ring = &mut Ring::new(16).unwrap();
    let (near, _far) = std::os::unix::net::UnixStream::pair().unwrap();
    let mut conn = Conn::new(0, Fd::new(near.into()), Purpose::Sealer(0), Instant(0));
    for (frames, left) in [(BATCH, 0), (2 * BATCH, BATCH)] {
        (0..frames as u64).for_each(|seq| conn.push(&Frame::Reply { seq, reply: Reply::Done }));
        conn.flush(ring);
        assert_eq!((conn.queue.len(), conn.sending), (left, left > 0));
    }
}

/// The thread reads the events after the connection has taken its completion.
#[test]
fn a_stranger_still_has_an_address_when_it_is_reported_and_is_told_why() {
    use std::io::{Read as _, Write as _};
    /// The type of TLS's records that say so.
    const ALERT: u8 = 21;
    let ring = &mut Ring::new(16).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut stranger = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let own = Authority::new(ClusterId::default()).unwrap();
    let own = own.issue(ClusterId::default(), Holder::Node(NodeId(1))).unwrap();
    let fd = Fd::new(listener.accept().unwrap().0.into());
    let conn = Conn::new(0, fd, Purpose::Inbound(None), Instant(0));
    let mut conn = conn.secured(Arc::new(Present::parse(&own).unwrap()), None).unwrap();
    stranger.write_all(b"good morning\n").unwrap();
    conn.receive(ring);
    let (mut completions, mut events) = (Vec::new(), Vec::new());
    while completions.is_empty() {
        ring.wait(None, &mut completions).unwrap();
    }
    conn.completed(completions.remove(0), ring, &mut events);
    assert!(matches!(events[..], [Event::Stranger(_)]));
    // Closed from this side, the socket would lose its peer as soon as that closes, too.
    assert!(!conn.is_closed());
    assert_eq!(conn.peer_address(), Some(stranger.local_addr().unwrap().to_string()));
    while !conn.is_over() {
        turn(ring, core::slice::from_mut(&mut conn), &mut [0]);
    }
    let mut told = Vec::new();
    stranger.read_to_end(&mut told).unwrap();
    assert_eq!(told.first(), Some(&ALERT));
}
