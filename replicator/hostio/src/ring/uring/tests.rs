#![allow(clippy::unwrap_used)]
use super::*;
use std::os::fd::OwnedFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::Arc;
use types::Buf;

const T: Token = Token { owner: 1, op: 1 };

fn one(ring: &mut Uring) -> Completion {
    let mut out = Vec::new();
    let deadline = Instant::now() + Duration::from_secs(10);
    while out.is_empty() && Instant::now() < deadline {
        ring.wait(Some(Duration::from_secs(10)), &mut out).unwrap();
    }
    assert_eq!(out.len(), 1, "expected one completion: {out:?}");
    out.remove(0)
}

fn many(ring: &mut Uring, count: usize) -> Vec<Completion> {
    let mut out = Vec::new();
    let deadline = Instant::now() + Duration::from_secs(10);
    while out.len() < count && Instant::now() < deadline {
        ring.wait(Some(Duration::from_secs(10)), &mut out).unwrap();
    }
    assert_eq!(out.len(), count);
    out
}

fn pair() -> (Fd, UnixStream) {
    let (here, there) = UnixStream::pair().unwrap();
    (Arc::new(OwnedFd::from(here)), there)
}

fn file(len: u64) -> Fd {
    let file = tempfile::tempfile().unwrap();
    file.set_len(len).unwrap();
    Arc::new(OwnedFd::from(file))
}

#[test]
fn a_file_is_written_synced_zeroed_and_read_back() {
    let mut ring = Uring::new(8).unwrap();
    let fd = file(64 << 10);
    let data = Buf::copy_of(&[7; 16384]);
    ring.submit(T, Op::WriteAt { fd: fd.clone(), offset: 4096, data, dsync: true });
    assert_eq!(one(&mut ring).result, Ok(16384));
    ring.submit(T, Op::Sync { fd: fd.clone() });
    assert_eq!(one(&mut ring).result, Ok(0));
    ring.submit(T, Op::Zero { fd: fd.clone(), offset: 8192, len: 4096 });
    assert_eq!(one(&mut ring).result, Ok(0));
    ring.submit(T, Op::ReadAt { fd, offset: 4096, buf: BufMut::with_len(16384) });
    let done = one(&mut ring);
    assert_eq!(done.result, Ok(16384));
    let buf = done.buf.unwrap();
    let expected = [[7u8; 4096], [0; 4096], [7; 4096], [7; 4096]].concat();
    assert!(buf.as_slice() == expected);
}

#[test]
fn a_read_past_the_end_is_short_and_errors_keep_their_errno() {
    let mut ring = Uring::new(8).unwrap();
    let fd = file(5000);
    ring.submit(T, Op::ReadAt { fd, offset: 4096, buf: BufMut::with_len(4096) });
    assert_eq!(one(&mut ring).result, Ok(904));
    let full: Fd =
        Arc::new(std::fs::OpenOptions::new().write(true).open("/dev/full").unwrap().into());
    let data = Buf::zeroed(4096);
    ring.submit(T, Op::WriteAt { fd: full.clone(), offset: 0, data, dsync: false });
    assert_eq!(one(&mut ring).result, Err(libc::ENOSPC));
    ring.submit(T, Op::ReadAt { fd: pair().0, offset: 4096, buf: BufMut::with_len(1) });
    let done = one(&mut ring);
    assert!(done.result.is_err() || done.result == Ok(0));
    assert!(done.buf.is_some(), "the buffer comes back after an error too");
}

#[test]
fn more_operations_than_entries_all_complete_once() {
    let mut ring = Uring::new(4).unwrap();
    let fd = file(0);
    for op in 0..500u32 {
        let data = Buf::copy_of(&[op as u8; 512]);
        let offset = u64::from(op) * 512;
        ring.submit(
            Token { owner: 9, op },
            Op::WriteAt { fd: fd.clone(), offset, data, dsync: false },
        );
    }
    assert_eq!(ring.in_flight(), 500);
    let mut seen: Vec<_> = many(&mut ring, 500).iter().map(|c| (c.token.op, c.result)).collect();
    seen.sort_unstable();
    assert!(seen.iter().enumerate().all(|(i, (op, result))| i as u32 == *op && *result == Ok(512)));
    assert_eq!(ring.in_flight(), 0);
    ring.submit(T, Op::ReadAt { fd, offset: 499 * 512, buf: BufMut::with_len(512) });
    assert!(one(&mut ring).buf.unwrap().as_slice().iter().all(|byte| *byte == 499u32 as u8));
}

#[test]
fn a_long_send_is_resumed_until_all_is_sent_in_order() {
    let mut ring = Uring::new(8).unwrap();
    let (fd, mut peer) = pair();
    // More buffers than one sendmsg takes and far more bytes than the socket holds.
    let bufs: Vec<Buf> = (0..3000u32).map(|i| Buf::copy_of(&[i as u8; 1500])).collect();
    let expected: Vec<u8> = bufs.iter().flat_map(|buf| buf.as_slice().to_vec()).collect();
    let total = expected.len();
    let reader = std::thread::spawn(move || {
        let mut got = vec![0; total];
        std::io::Read::read_exact(&mut peer, &mut got).unwrap();
        got
    });
    ring.submit(T, Op::Send { fd, bufs });
    assert_eq!(one(&mut ring).result, Ok(total as u32));
    assert!(reader.join().unwrap() == expected);
}

#[test]
fn recv_returns_available_bytes_or_waits_for_all() {
    let mut ring = Uring::new(8).unwrap();
    let (fd, mut peer) = pair();
    std::io::Write::write_all(&mut peer, b"abc").unwrap();
    let buf = BufMut::zeroed(8);
    ring.submit(T, Op::Recv { fd: fd.clone(), buf, start: 2, all: false });
    let done = one(&mut ring);
    assert_eq!(done.result, Ok(3));
    assert_eq!(done.buf.as_ref().unwrap().as_slice(), b"\0\0abc\0\0\0");
    ring.submit(T, Op::Recv { fd: fd.clone(), buf: BufMut::zeroed(6), start: 0, all: true });
    let writer = std::thread::spawn(move || {
        std::io::Write::write_all(&mut peer, b"123").unwrap();
        std::io::Write::write_all(&mut peer, b"456").unwrap();
    });
    let done = one(&mut ring);
    assert_eq!(done.buf.unwrap().as_slice(), b"123456");
    writer.join().unwrap();
    ring.submit(T, Op::Recv { fd: fd.clone(), buf: BufMut::zeroed(6), start: 0, all: false });
    assert_eq!(one(&mut ring).result, Ok(0), "the end of the stream");
    ring.submit(T, Op::Recv { fd, buf: BufMut::zeroed(6), start: 6, all: false });
    assert_eq!(one(&mut ring).result, Err(libc::EINVAL), "a zero-length recv");
}

#[test]
fn accept_and_connect_complete() {
    let mut ring = Uring::new(8).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("s");
    let listener: Fd = Arc::new(OwnedFd::from(UnixListener::bind(&path).unwrap()));
    ring.submit(T, Op::Accept { fd: listener });
    let mut client = UnixStream::connect(&path).unwrap();
    let server = Arc::new(one(&mut ring).fd.unwrap());
    std::io::Write::write_all(&mut client, b"x").unwrap();
    ring.submit(T, Op::Recv { fd: server, buf: BufMut::with_len(1), start: 0, all: false });
    assert_eq!(one(&mut ring).buf.unwrap().as_slice(), b"x");

    let tcp = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = tcp.local_addr().unwrap();
    let fd = crate::net::tcp_socket(&addr).unwrap();
    ring.submit(T, Op::Connect { fd, addr });
    assert_eq!(one(&mut ring).result, Ok(0));
    drop(tcp);
    let fd = crate::net::tcp_socket(&addr).unwrap();
    ring.submit(T, Op::Connect { fd, addr });
    assert_eq!(one(&mut ring).result, Err(libc::ECONNREFUSED));
}

#[test]
fn a_send_to_a_closed_peer_is_an_error_not_a_signal() {
    let mut ring = Uring::new(8).unwrap();
    let (fd, peer) = pair();
    drop(peer);
    ring.submit(T, Op::Send { fd, bufs: vec![Buf::zeroed(10)] });
    assert_eq!(one(&mut ring).result, Err(libc::EPIPE));
}

#[test]
fn poll_sees_readiness() {
    let mut ring = Uring::new(8).unwrap();
    let (fd, mut peer) = pair();
    ring.submit(T, Op::PollIn { fd });
    let mut out = Vec::new();
    ring.wait(Some(Duration::from_millis(20)), &mut out).unwrap();
    assert!(out.is_empty());
    std::io::Write::write_all(&mut peer, b"x").unwrap();
    assert_eq!(one(&mut ring).result, Ok(libc::POLLIN as u32));
}

#[test]
fn cancel_affects_only_its_token() {
    let mut ring = Uring::new(8).unwrap();
    let (a, mut peer_a) = pair();
    let (b, _peer_b) = pair();
    let other = Token { owner: 1, op: 2 };
    ring.submit(T, Op::Recv { fd: b, buf: BufMut::with_len(1), start: 0, all: false });
    ring.submit(other, Op::PollIn { fd: a });
    let mut out = Vec::new();
    ring.wait(Some(Duration::from_millis(1)), &mut out).unwrap();
    ring.cancel(T);
    let done = one(&mut ring);
    assert_eq!((done.token, done.result), (T, Err(libc::ECANCELED)));
    assert!(done.buf.is_some());
    std::io::Write::write_all(&mut peer_a, b"x").unwrap();
    assert_eq!(one(&mut ring).token, other);
    // A send that is blocked on a full socket can be cancelled too.
    let (c, _peer_c) = pair();
    ring.submit(T, Op::Send { fd: c, bufs: vec![Buf::zeroed(16 << 20)] });
    ring.wait(Some(Duration::from_millis(1)), &mut out).unwrap();
    ring.cancel(T);
    assert_eq!(one(&mut ring).result, Err(libc::ECANCELED));
}

#[test]
fn a_wake_from_another_thread_ends_the_wait_and_is_not_lost() {
    let mut ring = Uring::new(8).unwrap();
    let waker = ring.waker();
    let mut out = Vec::new();
    for early in [true, false] {
        let (started, begun) = std::sync::mpsc::channel();
        let waker = waker.clone();
        let thread = std::thread::spawn(move || {
            if !early {
                begun.recv().unwrap();
            }
            waker.wake();
            waker.wake();
        });
        let thread = if early {
            thread.join().unwrap();
            None
        } else {
            Some(thread)
        };
        let begin = Instant::now();
        let _ = started.send(());
        ring.wait(Some(Duration::from_secs(30)), &mut out).unwrap();
        assert!(begin.elapsed() < Duration::from_secs(10), "the wait ran into its timeout");
        assert!(out.is_empty());
        thread.into_iter().for_each(|thread| thread.join().unwrap());
        // The second of a pair of wakes may still be pending; after that the ring sleeps again.
        ring.wait(Some(Duration::from_millis(10)), &mut out).unwrap();
        let begin = Instant::now();
        ring.wait(Some(Duration::from_millis(30)), &mut out).unwrap();
        assert!(begin.elapsed() >= Duration::from_millis(29), "the wait ended without a wake");
    }
}

#[test]
fn dropping_a_ring_cancels_its_operations() {
    let (fd, peer) = pair();
    let written = file(0);
    {
        let mut ring = Uring::new(4).unwrap();
        for op in 0..64 {
            let fd = fd.clone();
            let buf = BufMut::with_len(4096);
            ring.submit(Token { owner: 0, op }, Op::Recv { fd, buf, start: 0, all: true });
        }
        ring.wait(Some(Duration::ZERO), &mut Vec::new()).unwrap();
        let data = Buf::zeroed(1 << 20);
        ring.submit(T, Op::WriteAt { fd: written.clone(), offset: 0, data, dsync: true });
    }
    assert_eq!(Arc::strong_count(&written), 1, "the write was leaked");
    assert_eq!(Arc::strong_count(&fd), 1, "a recv was leaked");
    drop(peer);
}

/// Kernels before 6.14 return EAGAIN when part of the range is busy.
#[test]
fn file_io_is_retried_once_after_eagain() {
    let fd = file(4096);
    let write =
        || Op::WriteAt { fd: fd.clone(), offset: 0, data: Buf::copy_of(&[7; 4096]), dsync: false };
    let answers = |cancelled: bool, op: Op, answers: &[i32]| {
        let mut slot = Slot::new();
        slot.fill(Work::User(T, op));
        slot.cancelled = cancelled;
        let (last, before) = answers.split_last().unwrap();
        for answer in before {
            assert!(matches!(slot.step(*answer), Some(Step::Again)));
        }
        match slot.step(*last) {
            Some(Step::Done(done)) => done.result,
            _ => panic!("not done"),
        }
    };
    assert_eq!(answers(false, write(), &[-libc::EAGAIN, 4096]), Ok(4096));
    assert_eq!(answers(false, write(), &[512, -libc::EAGAIN, 3584]), Ok(4096));
    assert_eq!(answers(false, write(), &[-libc::EAGAIN, -libc::EAGAIN]), Err(libc::EAGAIN));
    assert_eq!(answers(true, write(), &[-libc::EAGAIN]), Err(libc::ECANCELED));
    assert_eq!(answers(false, Op::Sync { fd: fd.clone() }, &[-libc::EAGAIN]), Err(libc::EAGAIN));
}

/// The retry after EAGAIN runs on a kernel worker.
#[test]
fn retried_file_io_completes_on_a_kernel_worker() {
    let mut ring = Uring::new(8).unwrap();
    let fd = file(4096);
    for op in [
        Op::WriteAt { fd: fd.clone(), offset: 0, data: Buf::copy_of(&[7; 4096]), dsync: true },
        Op::ReadAt { fd, offset: 0, buf: BufMut::with_len(4096) },
    ] {
        let index = ring.slots.len();
        ring.slots.push(Slot::new());
        ring.slots[index].fill(Work::User(T, op));
        ring.disk_io += 1;
        assert!(matches!(ring.slots[index].step(-libc::EAGAIN), Some(Step::Again)));
        ring.push_slot(index);
        let done = one(&mut ring);
        assert_eq!(done.result, Ok(4096));
        assert!(done.buf.is_none_or(|buf| buf.as_slice() == [7; 4096]));
    }
}

#[test]
fn ring_sends_what_send_at_once_left_over() {
    use std::io::Read;
    let long: Vec<u8> = (0..4 << 20).map(|at: u32| (at % 251) as u8).collect();
    for parts in [&[&long[..]][..], &[b"head", &long, b"tail"]] {
        let mut ring = Uring::new(8).unwrap();
        let (fd, mut there) = pair();
        let mut bufs = vec![Buf::copy_of(b"short")];
        crate::net::send_at_once(&fd, &mut bufs);
        assert!(bufs.is_empty());
        bufs.extend(parts.iter().map(|part| Buf::copy_of(part)));
        crate::net::send_at_once(&fd, &mut bufs);
        assert!(
            (1..long.len()).contains(&bufs[0].len()),
            "the socket fills up within the long buffer"
        );
        let reader = std::thread::spawn(move || {
            let mut all = Vec::new();
            there.read_to_end(&mut all).map(|_| all)
        });
        ring.submit(T, Op::Send { fd, bufs });
        one(&mut ring).result.unwrap();
        assert!(reader.join().unwrap().unwrap() == [b"short", &parts.concat()[..]].concat());
    }
}

#[test]
fn spin_returns_on_timeout_or_completion() {
    use std::io::Write;
    let mut ring = Uring::new(8).unwrap();
    let mut out = Vec::new();
    let (fd, mut there) = pair();
    ring.submit(T, Op::Recv { fd, buf: BufMut::with_len(8), start: 0, all: false });
    ring.spin(Duration::from_millis(1), &mut out).unwrap();
    assert!(out.is_empty());
    there.write_all(b"late").unwrap();
    ring.spin(Duration::from_secs(10), &mut out).unwrap();
    assert_eq!(out.iter().map(|done| done.result).collect::<Vec<_>>(), [Ok(4)]);
}

#[test]
fn a_ring_that_sleeps_in_poll_completes_without_being_entered() {
    let mut ring = Uring::for_kernel(2, false).unwrap();
    let (fd, peer) = pair();
    ring.submit(T, Op::PollIn { fd });
    ring.wait(Some(Duration::ZERO), &mut Vec::new()).unwrap();
    assert!(ring.uring.completion().is_empty());
    peer.shutdown(std::net::Shutdown::Both).unwrap();
    assert!(!ring.uring.completion().is_empty());
}

/// The number of tasks in iowait on this machine.
fn tasks_in_iowait() -> usize {
    let stat = std::fs::read_to_string("/proc/stat").unwrap();
    stat.lines().find_map(|line| line.strip_prefix("procs_blocked ")).unwrap().parse().unwrap()
}

#[test]
fn an_idle_ring_is_not_in_iowait() {
    // The kernel publishes only a sum, so the rings must outnumber other tasks in iowait.
    const RINGS: usize = 64;
    let eventually = |done: &dyn Fn() -> bool| {
        (0..6000).any(|_| {
            std::thread::sleep(Duration::from_millis(10));
            done()
        })
    };
    for old_kernel in [false, true] {
        let start = |_| {
            let (fd, peer) = pair();
            let (idle, is_idle) = std::sync::mpsc::channel();
            let thread = std::thread::spawn(move || {
                let ring = if old_kernel { Uring::for_kernel(2, false) } else { Uring::new(2) };
                let mut ring = ring.unwrap();
                let mut out = Vec::new();
                ring.submit(T, Op::ReadAt { fd: file(1), offset: 0, buf: BufMut::with_len(1) });
                assert_eq!(one(&mut ring).result, Ok(1));
                ring.submit(T, Op::PollIn { fd });
                ring.wait(Some(Duration::from_millis(1)), &mut out).unwrap();
                idle.send(nix::unistd::gettid()).unwrap();
                while out.is_empty() {
                    ring.wait(None, &mut out).unwrap();
                }
            });
            let stat = format!("/proc/self/task/{}/stat", is_idle.recv().unwrap());
            assert!(eventually(&|| std::fs::read_to_string(&stat).unwrap().contains(") S ")));
            (thread, peer)
        };
        let rings: Vec<_> = (0..RINGS).map(start).collect();
        assert!(eventually(&|| tasks_in_iowait() < RINGS / 2), "old kernel: {old_kernel}");
        for (thread, peer) in rings {
            drop(peer);
            thread.join().unwrap();
        }
    }
}
