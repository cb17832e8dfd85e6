//! Tracks a connection's in-flight requests, without I/O. It splits them into device requests
//! (fragments) and builds their replies.

use super::allocation::descriptors;
use super::export::MAX_REQUEST;
use super::proto::{
    EINVAL, EIO, ENOSPC, ESHUTDOWN, Request, SIMPLE_REPLY_MAGIC, STRUCTURED_REPLY_MAGIC, chunk, cmd,
};
use crate::{BlockDevice, io_id};
use types::{BLOCK, BlockOp, BlockResult, Buf, IoError, MAX_IO, in_sectors};

/// Maximum length in bytes of a fragment that starts at `offset`. The blocks that it touches total
/// at most [`MAX_IO`], and the next fragment starts on a block boundary.
pub(super) const fn max_fragment_len(offset: u64) -> u64 {
    MAX_IO - offset % BLOCK
}

/// What a request asks for, once it is known to be legal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Command {
    Read,
    /// Its payload follows the header.
    Write {
        fua: bool,
    },
    BlockStatus,
    Flush,
    Discard,
    Zero {
        fua: bool,
    },
    Disconnect,
}

/// Why a request is not served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    /// Reply with the errno. A write's payload must be read and discarded first.
    Errno(u32),
    /// Reply with EINVAL and close the connection, because the payload is too long to read and
    /// discard.
    TooLong,
}

/// Checks a request against what was negotiated and a device of `size` bytes.
pub(super) fn check(request: &Request, size: u64, structured: bool) -> Result<Command, Refusal> {
    let len = u64::from(request.len);
    let fua = request.flags & cmd::FLAG_FUA != 0;
    let (command, flags, beyond) = match request.command {
        cmd::DISC => return Ok(Command::Disconnect),
        cmd::READ => (Command::Read, if structured { cmd::FLAG_DF } else { 0 }, EINVAL),
        cmd::WRITE => (Command::Write { fua }, 0, ENOSPC),
        cmd::FLUSH => (Command::Flush, 0, EINVAL),
        cmd::BLOCK_STATUS => (Command::BlockStatus, cmd::FLAG_REQ_ONE, EINVAL),
        // A durable discard is a write of zeroes, which has FUA.
        cmd::TRIM if fua => (Command::Zero { fua }, 0, EINVAL),
        cmd::TRIM => (Command::Discard, 0, EINVAL),
        cmd::WRITE_ZEROES => (Command::Zero { fua }, cmd::FLAG_NO_HOLE, ENOSPC),
        _ => return Err(Refusal::Errno(EINVAL)),
    };
    if request.command == cmd::WRITE && request.len > MAX_REQUEST {
        return Err(Refusal::TooLong);
    }
    // FUA is legal on every command once it is advertised.
    if request.flags & !(flags | cmd::FLAG_FUA) != 0 {
        return Err(Refusal::Errno(EINVAL));
    }
    if command == Command::Flush {
        let plain = request.offset == 0 && request.len == 0;
        return if plain { Ok(command) } else { Err(Refusal::Errno(EINVAL)) };
    }
    if command == Command::Read && request.len > MAX_REQUEST {
        return Err(Refusal::Errno(EINVAL));
    }
    if request.offset.checked_add(len).is_none_or(|end| end > size) {
        return Err(Refusal::Errno(beyond));
    }
    if !in_sectors(request.offset, len, size) {
        return Err(Refusal::Errno(EINVAL));
    }
    Ok(command)
}

/// One request that the device is working on, or that still receives its payload.
struct Active {
    request: Request,
    /// Payload bytes that it may hold, for a read or a write.
    bytes: u32,
    /// Fragments at the device, plus one while more may follow.
    open: u32,
    errno: Option<u32>,
    /// The request gets no reply.
    silent: bool,
    /// `Some` for a read: its fragments in order. For a finished block status query: its reply.
    data: Option<Vec<Option<Buf>>>,
}

#[derive(Clone, Copy)]
struct Fragment {
    request: u32,
    number: u32,
    len: u32,
}

/// The caller enforces limits, using [`Requests::count`] and [`Requests::bytes`].
#[derive(Default)]
pub(super) struct Requests {
    active: Slab<Active>,
    fragments: Slab<Fragment>,
    bytes: u64,
}

/// A finished request's answer.
pub(super) struct Answer {
    /// Header first.
    pub bufs: Vec<Buf>,
    /// What the request counted in [`Requests::bytes`].
    pub bytes: u32,
}

impl Requests {
    pub(super) fn count(&self) -> usize {
        self.active.len()
    }

    /// The number of fragments in flight at the device.
    pub(super) fn at_device(&self) -> usize {
        self.fragments.len()
    }

    /// Payload bytes of all requests.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Submits any command except a write to the device.
    pub(super) fn start(
        &mut self,
        owner: u32,
        request: &Request,
        command: Command,
        device: &mut dyn BlockDevice,
    ) {
        let offset = request.offset;
        let len = u64::from(request.len);
        let op = match command {
            Command::Read => {
                let count = (offset % BLOCK + len).div_ceil(MAX_IO) as u32;
                let index = self.open(request, Some(count));
                let mut at = offset;
                for number in 0..count {
                    let len = max_fragment_len(at).min(offset + len - at) as u32;
                    let id = self.fragment(index, number, len);
                    device.submit(io_id(owner, id), BlockOp::Read { offset: at, len });
                    at += u64::from(len);
                }
                self.close(index);
                return;
            }
            Command::Flush => BlockOp::Flush,
            Command::BlockStatus => BlockOp::Allocation { offset, len },
            Command::Discard => BlockOp::Discard { offset, len },
            Command::Zero { fua } => BlockOp::WriteZeroes { offset, len, fua },
            Command::Write { .. } | Command::Disconnect => return,
        };
        let index = self.open(request, None);
        let id = self.fragment(index, 0, 0);
        device.submit(io_id(owner, id), op);
        self.close(index);
    }

    /// Begins a write whose payload arrives in fragments. It stays open until [`Self::end_write`].
    pub(super) fn begin_write(&mut self, request: &Request) -> u32 {
        self.open(request, None)
    }

    /// Submits one fragment of a write to the device.
    pub(super) fn write_fragment(
        &mut self,
        owner: u32,
        index: u32,
        offset: u64,
        data: Buf,
        fua: bool,
        device: &mut dyn BlockDevice,
    ) {
        let id = self.fragment(index, 0, 0);
        device.submit(io_id(owner, id), BlockOp::Write { offset, data, fua });
    }

    /// Marks a write's payload as complete. Returns the reply if the device has already finished.
    pub(super) fn end_write(&mut self, index: u32, structured: bool) -> Option<Answer> {
        self.close(index);
        self.finish(index, structured)
    }

    /// Fails a write whose remaining payload will not arrive, regardless of the fragments already
    /// submitted. With `silent` it gets no reply, because the client resends it on another
    /// connection.
    pub(super) fn abandon_write(
        &mut self,
        index: u32,
        silent: bool,
        structured: bool,
    ) -> Option<Answer> {
        if let Some(active) = self.active.get_mut(index) {
            active.errno = active.errno.or(Some(ESHUTDOWN));
            active.silent = silent;
        }
        self.end_write(index, structured)
    }

    /// Handles the device's result for a fragment. Returns the request's reply if that was the last
    /// one.
    pub(super) fn done(
        &mut self,
        id: u32,
        result: BlockResult,
        structured: bool,
    ) -> Option<Answer> {
        let fragment = self.fragments.take(id)?;
        let active = self.active.get_mut(fragment.request)?;
        active.open -= 1;
        match (result, &mut active.data) {
            (Err(error), _) => active.errno = active.errno.or(Some(errno(error))),
            (Ok(map), data) if active.request.command == cmd::BLOCK_STATUS => match map {
                Some(map) if !map.is_empty() => {
                    let payload = descriptors(&active.request, map.as_slice());
                    *data = Some(vec![Some(Buf::copy_of(&payload))]);
                }
                _ => active.errno = Some(EIO),
            },
            (Ok(Some(buf)), Some(data)) if buf.len() == fragment.len as usize => {
                if let Some(slot) = data.get_mut(fragment.number as usize) {
                    *slot = Some(buf);
                }
            }
            (Ok(_), Some(_)) => active.errno = Some(EIO),
            (Ok(_), None) => {}
        }
        self.finish(fragment.request, structured)
    }

    fn open(&mut self, request: &Request, fragments: Option<u32>) -> u32 {
        let carries = fragments.is_some() || request.command == cmd::WRITE;
        let bytes = if carries { request.len } else { 0 };
        self.bytes += u64::from(bytes);
        self.active.put(Active {
            request: *request,
            bytes,
            open: 1,
            errno: None,
            silent: false,
            data: fragments.map(|count| vec![None; count as usize]),
        })
    }

    fn close(&mut self, index: u32) {
        if let Some(active) = self.active.get_mut(index) {
            active.open -= 1;
        }
    }

    fn fragment(&mut self, request: u32, number: u32, len: u32) -> u32 {
        if let Some(active) = self.active.get_mut(request) {
            active.open += 1;
        }
        self.fragments.put(Fragment { request, number, len })
    }

    fn finish(&mut self, index: u32, structured: bool) -> Option<Answer> {
        if self.active.get_mut(index)?.open > 0 {
            return None;
        }
        let active = self.active.take(index)?;
        self.bytes -= u64::from(active.bytes);
        if active.silent {
            return None;
        }
        let Active { request, bytes, .. } = active;
        let bufs = match (active.data, active.errno) {
            (_, Some(errno)) => vec![refuse(&request, errno, structured)],
            (None, None) => vec![simple(request.cookie, 0)],
            (Some(data), None) => {
                let head = if request.command == cmd::BLOCK_STATUS {
                    let len = data.iter().flatten().map(Buf::len).sum::<usize>();
                    Buf::copy_of(&chunk_head(chunk::BLOCK_STATUS, request.cookie, len as u32))
                } else if structured {
                    data_chunk(request.cookie, request.offset, bytes)
                } else {
                    simple(request.cookie, 0)
                };
                std::iter::once(head).chain(data.into_iter().flatten()).collect()
            }
        };
        Some(Answer { bufs, bytes })
    }
}

/// The answer to a request that has failed or is not served.
pub(super) fn refuse(request: &Request, errno: u32, structured: bool) -> Buf {
    if structured && matches!(request.command, cmd::READ | cmd::BLOCK_STATUS) {
        error_chunk(request.cookie, errno)
    } else {
        simple(request.cookie, errno)
    }
}

fn simple(cookie: u64, errno: u32) -> Buf {
    let mut bytes = [0; 16];
    bytes[..4].copy_from_slice(&SIMPLE_REPLY_MAGIC.to_be_bytes());
    bytes[4..8].copy_from_slice(&errno.to_be_bytes());
    bytes[8..].copy_from_slice(&cookie.to_be_bytes());
    Buf::copy_of(&bytes)
}

fn chunk_head(kind: u16, cookie: u64, len: u32) -> [u8; 20] {
    let mut bytes = [0; 20];
    bytes[..4].copy_from_slice(&STRUCTURED_REPLY_MAGIC.to_be_bytes());
    bytes[4..6].copy_from_slice(&chunk::FLAG_DONE.to_be_bytes());
    bytes[6..8].copy_from_slice(&kind.to_be_bytes());
    bytes[8..16].copy_from_slice(&cookie.to_be_bytes());
    bytes[16..].copy_from_slice(&len.to_be_bytes());
    bytes
}

/// One chunk for the whole read: never fragmented, with or without DF.
fn data_chunk(cookie: u64, offset: u64, len: u32) -> Buf {
    let mut bytes = [0; 28];
    bytes[..20].copy_from_slice(&chunk_head(chunk::OFFSET_DATA, cookie, len + 8));
    bytes[20..].copy_from_slice(&offset.to_be_bytes());
    Buf::copy_of(&bytes)
}

fn error_chunk(cookie: u64, errno: u32) -> Buf {
    let mut bytes = [0; 26];
    bytes[..20].copy_from_slice(&chunk_head(chunk::ERROR, cookie, 6));
    bytes[20..24].copy_from_slice(&errno.to_be_bytes());
    Buf::copy_of(&bytes)
}

fn errno(error: IoError) -> u32 {
    match error {
        IoError::Io => EIO,
        IoError::NoSpace => ENOSPC,
        IoError::Invalid => EINVAL,
        IoError::Fenced => ESHUTDOWN,
    }
}

/// Stores values under small, reusable indices.
struct Slab<T> {
    slots: Vec<Option<T>>,
    free: Vec<u32>,
}

impl<T> Default for Slab<T> {
    fn default() -> Self {
        Self { slots: Vec::new(), free: Vec::new() }
    }
}

impl<T> Slab<T> {
    fn len(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    fn put(&mut self, value: T) -> u32 {
        if let Some(index) = self.free.pop() {
            self.slots[index as usize] = Some(value);
            return index;
        }
        self.slots.push(Some(value));
        (self.slots.len() - 1) as u32
    }

    fn get_mut(&mut self, index: u32) -> Option<&mut T> {
        self.slots.get_mut(index as usize)?.as_mut()
    }

    fn take(&mut self, index: u32) -> Option<T> {
        let value = self.slots.get_mut(index as usize)?.take()?;
        self.free.push(index);
        Some(value)
    }
}

const _: () = assert!(MAX_IO.is_multiple_of(BLOCK) && (MAX_REQUEST as u64).is_multiple_of(BLOCK));

#[cfg(test)]
mod tests {
    use super::*;

    /// Tries all combinations of boundary values. Every accepted request must be valid for the
    /// device.
    #[test]
    fn accepted_requests_are_valid_for_the_device() {
        let size = 8 * BLOCK;
        let offsets = [0, 1, 511, BLOCK, size - BLOCK, size - 1, size, u64::MAX - 4095, u64::MAX];
        let lens = [0, 1, 4095, 4096, 8192, size as u32, size as u32 + 4096, MAX_REQUEST, u32::MAX];
        let mut passed = 0;
        for command in 0..10 {
            for flags in 0..64 {
                for offset in offsets {
                    for len in lens {
                        let request = Request { flags, command, cookie: 0, offset, len };
                        for structured in [false, true] {
                            match check(&request, size, structured) {
                                Ok(Command::Disconnect) => assert_eq!(command, cmd::DISC),
                                Ok(Command::Flush) => assert_eq!((offset, len), (0, 0)),
                                Ok(_) => assert!(in_sectors(offset, u64::from(len), size)),
                                Err(Refusal::Errno(errno)) => assert_ne!(errno, 0),
                                Err(Refusal::TooLong) => assert!(len > MAX_REQUEST),
                            }
                            passed += u32::from(check(&request, size, structured).is_ok());
                        }
                    }
                }
            }
        }
        assert!(passed > 0);
    }
}
