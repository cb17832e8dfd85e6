//! The sockets of one daemon, as its kernel keeps them.

use crate::net::ConnId;
use crate::rng::Rng;
use hostio::{Completion, Token};
use std::collections::{BTreeMap, VecDeque};
use std::os::fd::{AsRawFd, RawFd};
use types::{Buf, BufMut, VolumeId};

/// Names a socket by its peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SocketId {
    Tcp {
        conn: ConnId,
        side: usize,
    },
    /// The kernel's NBD driver. Each time that a device is served, it gets a socket with a new number.
    Device {
        volume: VolumeId,
        number: u64,
    },
}

/// An operation in the ring of the thread with this index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Waiter {
    pub(crate) thread: usize,
    pub(crate) token: Token,
}

impl Waiter {
    pub(super) fn ends(self, result: Result<u32, i32>, buf: Option<BufMut>) -> Ended {
        let completion = Completion { token: self.token, result, buf, fd: None };
        Ended { thread: self.thread, completion }
    }
}

/// An operation that has completed.
pub(super) struct Ended {
    pub(super) thread: usize,
    pub(super) completion: Completion,
}

/// See [`hostio::Op::Recv`].
pub(super) struct Receive {
    pub(super) waiter: Waiter,
    pub(super) buf: BufMut,
    pub(super) start: usize,
    pub(super) all: bool,
}

impl Receive {
    pub(super) fn ends(self, result: Result<u32, i32>) -> Ended {
        self.waiter.ends(result, Some(self.buf))
    }
}

#[derive(Default)]
pub(super) struct Socket {
    /// Bytes that have arrived and were not read.
    unread: VecDeque<Buf>,
    /// What a receive returns after the last byte, once no more will come.
    pub(super) end: Option<Result<u32, i32>>,
    pub(super) receive: Option<Receive>,
    /// The connect or the send in flight.
    pub(super) output: Option<Waiter>,
}

impl Socket {
    pub(super) fn append(&mut self, bufs: Vec<Buf>) {
        self.unread.extend(bufs.into_iter().filter(|buf| !buf.is_empty()));
    }

    /// Completes the receive in flight if that is possible. It may get only some of the unread bytes.
    pub(super) fn read(&mut self, rng: &mut Rng) -> Option<Ended> {
        let receive = self.receive.as_ref()?;
        let space = receive.buf.len() - receive.start;
        let mut count = self.unread.iter().map(Buf::len).sum::<usize>().min(space);
        if count == 0 {
            let result = self.end?;
            return Some(self.receive.take()?.ends(result));
        }
        if receive.all && count < space && self.end.is_none() {
            return None;
        }
        if !receive.all && rng.one_in(16) {
            count = 1 + rng.index(count);
        }
        let mut receive = self.receive.take()?;
        self.move_unread(&mut receive.buf.as_mut_slice()[receive.start..receive.start + count]);
        Some(receive.ends(Ok(count as u32)))
    }

    fn move_unread(&mut self, mut to: &mut [u8]) {
        while !to.is_empty()
            && let Some(buf) = self.unread.pop_front()
        {
            let (filled, rest) = to.split_at_mut(buf.len().min(to.len()));
            filled.copy_from_slice(&buf.as_slice()[..filled.len()]);
            if filled.len() < buf.len() {
                self.unread.push_front(buf.slice(filled.len()..buf.len()));
            }
            to = rest;
        }
    }
}

#[derive(Default)]
pub(crate) struct Sockets {
    /// A socket is removed when it is shut down.
    pub(super) open: BTreeMap<SocketId, Socket>,
    /// The numbers of descriptors differ between runs of a seed, so this is never iterated. An entry stays
    /// until its number is used again.
    names: BTreeMap<RawFd, SocketId>,
}

impl Sockets {
    pub(crate) fn open(&mut self, id: SocketId) {
        self.open.insert(id, Socket::default());
    }

    /// Makes `fd` refer to the socket `id`.
    pub(crate) fn name(&mut self, fd: &impl AsRawFd, id: SocketId) {
        self.names.insert(fd.as_raw_fd(), id);
    }

    pub(super) fn id_of(&self, fd: &impl AsRawFd) -> SocketId {
        self.names[&fd.as_raw_fd()]
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn receives_are_sometimes_short_and_return_each_byte_once() {
        let sent: Vec<u8> = (0..=255).cycle().take(20_000).collect();
        let mut socket = Socket { end: Some(Ok(0)), ..Socket::default() };
        socket.append(sent.chunks(333).map(Buf::copy_of).collect());
        let waiter = Waiter { thread: 0, token: Token { owner: 2, op: 0 } };
        let mut rng = Rng::new(1, 0);
        let mut received = Vec::new();
        let mut receives = 0;
        loop {
            socket.receive =
                Some(Receive { waiter, buf: BufMut::zeroed(110), start: 10, all: false });
            let Completion { result, buf, .. } = socket.read(&mut rng).unwrap().completion;
            let count @ 1.. = result.unwrap() as usize else { break };
            received.extend_from_slice(&buf.unwrap().as_slice()[10..10 + count]);
            receives += 1;
        }
        assert_eq!(received, sent);
        assert!(receives > 200, "{receives}");
    }
}
