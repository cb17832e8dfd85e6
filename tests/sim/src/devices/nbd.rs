//! The kernel's NBD driver, through which a pod's requests reach the daemon's front-end. It skips the
//! handshake and gets simple replies (github.com/NetworkBlockDevice/nbd, doc/proto.md).

use crate::sockets::SocketId;
use std::collections::BTreeMap;
use std::os::unix::net::UnixStream;
use types::{BlockOp, Buf, IoId};

const REQUEST_MAGIC: u32 = 0x2560_9513;
const REPLY_MAGIC: u32 = 0x6744_6698;
const READ: u16 = 0;
const WRITE: u16 = 1;
const FLUSH: u16 = 3;
const TRIM: u16 = 4;
const WRITE_ZEROES: u16 = 6;
const BLOCK_STATUS: u16 = 7;

/// The reply to a request.
#[derive(Debug)]
pub(crate) struct Reply {
    pub(crate) id: IoId,
    /// The data of a read, or an errno.
    pub(crate) result: Result<Vec<u8>, u32>,
}

/// The driver's end of one socket.
#[derive(Debug)]
pub(crate) struct Driver {
    pub(super) socket: SocketId,
    /// It carries no data. The front-end sees it being closed.
    _end: UnixStream,
    /// The bytes of data that the reply to each request in flight has.
    awaited: BTreeMap<IoId, usize>,
}

impl Driver {
    pub(super) fn new(socket: SocketId, end: UnixStream) -> Self {
        Self { socket, _end: end, awaited: BTreeMap::new() }
    }

    /// The bytes that submit `op`.
    pub(super) fn request(&mut self, id: IoId, op: &BlockOp) -> Vec<Buf> {
        let (command, offset, len) = match *op {
            BlockOp::Read { offset, len } => (READ, offset, len.into()),
            BlockOp::Write { offset, ref data, .. } => (WRITE, offset, data.len() as u64),
            BlockOp::Flush => (FLUSH, 0, 0),
            BlockOp::Discard { offset, len } => (TRIM, offset, len),
            BlockOp::WriteZeroes { offset, len, .. } => (WRITE_ZEROES, offset, len),
            BlockOp::Allocation { offset, len } => (BLOCK_STATUS, offset, len),
        };
        let fua =
            matches!(op, BlockOp::Write { fua: true, .. } | BlockOp::WriteZeroes { fua: true, .. });
        let header = [
            &REQUEST_MAGIC.to_be_bytes()[..],
            &u16::from(fua).to_be_bytes(),
            &command.to_be_bytes(),
            &id.0.to_be_bytes(),
            &offset.to_be_bytes(),
            &(len as u32).to_be_bytes(),
        ];
        self.awaited.insert(id, if command == READ { len as usize } else { 0 });
        let mut bufs = vec![Buf::copy_of(&header.concat())];
        if let BlockOp::Write { data, .. } = op {
            bufs.push(data.clone());
        }
        bufs
    }

    /// Parses one send of the front-end. Returns `None` unless that consists of complete replies to
    /// requests in flight.
    pub(super) fn replies(&mut self, bufs: &[Buf]) -> Option<Vec<Reply>> {
        let bytes = bufs.iter().map(Buf::as_slice).collect::<Vec<_>>().concat();
        let mut rest = &bytes[..];
        let mut replies = Vec::new();
        while !rest.is_empty() {
            let magic = u32::from_be_bytes(take(&mut rest)?);
            let errno = u32::from_be_bytes(take(&mut rest)?);
            let id = IoId(u64::from_be_bytes(take(&mut rest)?));
            let len = self.awaited.remove(&id).filter(|_| magic == REPLY_MAGIC)?;
            let result = if errno == 0 { Ok(rest.split_off(..len)?.to_vec()) } else { Err(errno) };
            replies.push(Reply { id, result });
        }
        Some(replies)
    }
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    bytes.split_off(..N)?.try_into().ok()
}
