//! Serves a volume as a device of the kernel's ublk driver
//! (docs/internals/decisions/front-ends.md).
//!
//! For a write, a completion identifies the tag, and one pread copies the payload from the kernel
//! (R15). The reply is a ring operation that also fetches the tag's next request.

use crate::{BlockDevice, Frontend, Status, index_of, io_id};
use hostio::ublk::{Operation, Queue, Request};
use hostio::{Completion, Op, Ring, Token};
use std::collections::VecDeque;
use types::{BlockOp, BlockResult, BufMut, IoError, IoId, MAX_IO, in_blocks, in_sectors};

/// The error with which a fetch completes when its device is deleted.
const ENODEV: i32 = 19;
/// The operation that follows [`Frontend::stop`]; the others are numbered by their tags.
const STOPPED: u32 = u32::MAX;
/// The operation that resumes the waiting requests.
const RESUME: u32 = u32::MAX - 1;

/// The server of one ublk device.
///
/// It closes when its device is deleted, which must happen while it is still serving. If it is
/// stopped first, requests wait for another process (R14), and its fetches stay in the ring until
/// the thread exits, because the kernel cannot cancel them.
pub struct Ublk {
    owner: u32,
    queue: Queue,
    /// The requests in flight at the block device, indexed by tag.
    pending: Vec<Option<Request>>,
    /// Tags whose requests stay in the kernel until the block device has capacity, oldest first.
    waiting: VecDeque<u16>,
    /// The number of tags that the kernel has not aborted.
    tags: u16,
    stopping: bool,
}

impl Ublk {
    /// Queue depth of a new device.
    pub const DEPTH: u16 = 128;
    /// Maximum length of a read or write in bytes, which limits in-flight data to 32 MiB.
    pub const LONGEST_REQUEST: u32 = 256 << 10;

    /// Serves `queue`. `owner` marks its tokens and block requests.
    #[must_use]
    pub fn new(owner: u32, queue: Queue) -> Self {
        let tags = queue.depth();
        Self {
            owner,
            queue,
            pending: vec![None; tags.into()],
            waiting: VecDeque::new(),
            tags,
            stopping: false,
        }
    }

    fn take(&mut self, tag: u16, ring: &mut dyn Ring, device: &mut dyn BlockDevice) {
        let request = self.queue.request(tag);
        match block_op(request, device.size(), |payload| self.queue.copy_out(tag, payload)) {
            Ok(op) => {
                self.pending[usize::from(tag)] = Some(request);
                device.submit(io_id(self.owner, tag.into()), op);
            }
            Err(errno) => self.answer(tag, Err(errno), ring),
        }
    }

    fn answer(&self, tag: u16, result: Result<u32, i32>, ring: &mut dyn Ring) {
        ring.submit(self.token(tag.into()), self.queue.commit_and_fetch(tag, result));
    }

    fn token(&self, op: u32) -> Token {
        Token { owner: self.owner, op }
    }

    fn status(&self) -> Status {
        let over = self.tags == 0 || (self.stopping && self.in_flight() == 0);
        if over { Status::Closed } else { Status::Open }
    }
}

/// Translates `request` for a volume of `size` bytes, or returns the errno with which it fails.
fn block_op(
    request: Request,
    size: u64,
    copy_out: impl FnOnce(&mut [u8]) -> Result<(), i32>,
) -> Result<BlockOp, i32> {
    let Request { operation, offset, len, fua } = request;
    let invalid = Err(IoError::Invalid.errno());
    match operation {
        Operation::Flush => Ok(BlockOp::Flush),
        _ if !in_sectors(offset, len, size) => invalid,
        Operation::Read | Operation::Write if in_blocks(offset, len) > MAX_IO => invalid,
        Operation::Read => Ok(BlockOp::Read { offset, len: len as u32 }),
        Operation::Write => {
            let mut data = BufMut::with_len(len as usize);
            copy_out(data.as_mut_slice())?;
            Ok(BlockOp::Write { offset, data: data.freeze(), fua })
        }
        // A discarded range reads as zeros (R24), but is durable only after a flush.
        Operation::Discard | Operation::WriteZeroes { unmap: true } if !fua => {
            Ok(BlockOp::Discard { offset, len })
        }
        Operation::Discard | Operation::WriteZeroes { .. } => {
            Ok(BlockOp::WriteZeroes { offset, len, fua })
        }
        Operation::Other => invalid,
    }
}

impl Frontend for Ublk {
    fn start(&mut self, ring: &mut dyn Ring) {
        for tag in 0..self.tags {
            ring.submit(self.token(tag.into()), self.queue.fetch(tag));
        }
    }

    fn on_completion(
        &mut self,
        completion: Completion,
        ring: &mut dyn Ring,
        device: &mut dyn BlockDevice,
    ) -> Status {
        let tag = completion.token.op as u16;
        match completion.result {
            // The kernel reissues an ignored request to the next process.
            _ if self.stopping => {}
            Ok(_) => {
                if completion.token.op != RESUME {
                    self.waiting.push_back(tag);
                }
                while (device.has_capacity() || self.in_flight() == 0)
                    && let Some(tag) = self.waiting.pop_front()
                {
                    self.take(tag, ring, device);
                }
            }
            Err(errno) => {
                self.tags -= 1;
                if errno != ENODEV {
                    tracing::error!(errno, tag, "the kernel refused a ublk command");
                }
            }
        }
        self.status()
    }

    fn on_block_done(&mut self, id: IoId, result: BlockResult, ring: &mut dyn Ring) -> Status {
        let tag = index_of(id) as u16;
        let Some(request) = self.pending.get_mut(usize::from(tag)).and_then(Option::take) else {
            tracing::error!(tag, "received a result for a request that is not in flight");
            return self.status();
        };
        let result = match (request.operation, result) {
            (_, Err(error)) => Err(error.errno()),
            (Operation::Read, Ok(Some(data))) if data.len() as u64 == request.len => {
                self.queue.copy_in(tag, data.as_slice()).map(|()| request.len as u32)
            }
            (Operation::Read, Ok(_)) => Err(IoError::Io.errno()),
            (Operation::Write, Ok(_)) => Ok(request.len as u32),
            (_, Ok(_)) => Ok(0),
        };
        self.answer(tag, result, ring);
        if !self.waiting.is_empty() && !self.stopping {
            ring.submit(self.token(RESUME), Op::Nop);
        }
        self.status()
    }

    /// Nothing to do: requests are checked against the block device, and the kernel is told by a control command.
    fn resize(&mut self, _size: u64) {}

    fn stop(&mut self, ring: &mut dyn Ring) {
        self.stopping = true;
        // Without a completion, the caller would never see the status of an idle device again.
        ring.submit(self.token(STOPPED), Op::Nop);
    }

    fn in_flight(&self) -> usize {
        self.pending.iter().flatten().count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Operation::{Discard, Flush, Other, Read, Write, WriteZeroes};
    use types::Buf;

    const SIZE: u64 = 8 << 20;

    #[test]
    fn requests_are_translated_or_refused() {
        let offset = 512;
        let len = 1024;
        let write = |fua| Ok(BlockOp::Write { offset, data: Buf::copy_of(&[7; 1024]), fua });
        let zeroes = |fua| Ok(BlockOp::WriteZeroes { offset, len, fua });
        for (operation, offset, len, fua, expected) in [
            (Read, offset, len, false, Ok(BlockOp::Read { offset, len: 1024 })),
            (Write, offset, len, false, write(false)),
            (Write, offset, len, true, write(true)),
            (Flush, u64::MAX, 0, false, Ok(BlockOp::Flush)),
            (Discard, 0, SIZE, false, Ok(BlockOp::Discard { offset: 0, len: SIZE })),
            (WriteZeroes { unmap: true }, offset, len, false, Ok(BlockOp::Discard { offset, len })),
            (WriteZeroes { unmap: true }, offset, len, true, zeroes(true)),
            (WriteZeroes { unmap: false }, offset, len, false, zeroes(false)),
            (Write, SIZE - 512, len, false, Err(22)),
            (Read, offset, MAX_IO, false, Err(22)),
            (Other, offset, len, false, Err(22)),
        ] {
            let request = Request { operation, offset, len, fua };
            let sevens = |payload: &mut [u8]| {
                payload.fill(7);
                Ok(())
            };
            assert_eq!(block_op(request, SIZE, sevens), expected, "{request:?}");
        }
    }

    /// The buffer may still contain data that another volume wrote.
    #[test]
    fn write_fails_if_its_payload_cannot_be_copied() {
        let request = Request { operation: Write, offset: 0, len: 4096, fua: false };
        assert_eq!(block_op(request, SIZE, |_| Err(5)), Err(5));
    }
}
