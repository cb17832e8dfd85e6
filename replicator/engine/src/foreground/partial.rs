//! Read-modify-write for writes that are smaller than a 4 KiB block.
//!
//! The engine does this itself, under the range lock of the whole block (R16). Concurrent writes to
//! different sectors of one block therefore both survive, even if the ISR changes in between.
//!
//! ```text
//! range lock ──▶ read the block like any read (R8) ──▶ change it ──▶ a write like any other
//! ```
//!
//! The lock is held from before the read until every replica has the write, so no other write, copy
//! or repair can intervene. A single-block read never waits for a repair, which would deadlock on
//! the same lock. If no member can read the block, the write fails.
//!
//! A write of no bytes accepts the loss of a block: it writes zeros if that read fails, and otherwise nothing.

use super::state::Foreground;
use super::write;
use crate::core::{Context, Io, Kind, LockOwner, Requester};
use types::plant::{Bug, planted};
use types::{BLOCK, BlockResult, Buf, BufMut, Era, IoError, crc32c, is_zeros};
use wire::Request;

/// Starts a write of `data` to part of one block.
pub(super) fn begin(
    cx: &mut impl Context<Foreground>,
    requester: Requester,
    offset: u64,
    data: Buf,
    fua: bool,
) {
    let start = offset - offset % BLOCK;
    let io = Io { requester, kind: Kind::Mutation { start, end: start + BLOCK, fua } };
    // The checksum is computed later, over the whole block.
    let request = Request::write(offset, data, 0, Era(0));
    if planted(Bug::RmwWithoutLock) {
        let now = cx.now();
        let seq = cx.open(io, request, now);
        return write::launch(cx, seq);
    }
    write::begin(cx, io, request);
}

/// Merges the sub-block write `seq` into the block's old contents and launches it. Fails the write
/// if the read failed.
pub fn block_read(cx: &mut impl Context<Foreground>, seq: u64, old: BlockResult) {
    let Some(req) = cx.in_flight_mut(seq) else { return };
    let Some(Io { requester, kind: Kind::Mutation { start, end, .. } }) = req.io() else { return };
    let Request::Write { offset, data, .. } = req.request() else { return };
    let old = match old {
        // An empty write accepts the loss of the block, and leaves a readable block alone.
        Err(IoError::Io) if data.is_empty() => Buf::zeroed(BLOCK as usize),
        Ok(_) if data.is_empty() => {
            cx.finish(seq);
            return cx.complete(requester, Ok(None));
        }
        Ok(Some(old)) if old.len() as u64 == BLOCK => old,
        failed => {
            cx.finish(seq);
            return cx.complete(requester, Err(failed.err().unwrap_or(IoError::Io)));
        }
    };
    let mut whole = BufMut::copy_of(old.as_slice());
    let at = (*offset - start) as usize;
    whole.as_mut_slice()[at..at + data.len()].copy_from_slice(data.as_slice());
    let data = whole.freeze();
    let era = Era(0);
    let whole = if is_zeros(data.as_slice()) {
        // Zeros need no space in a thin volume.
        Request::WriteZeroes { offset: start, len: BLOCK, era }
    } else {
        let crc = crc32c(data.as_slice());
        Request::write(start, data, crc, era)
    };
    req.notes.part = Some(Box::new(req.widen(whole)));
    if planted(Bug::RmwWithoutLock) {
        return cx.lock(start, end, LockOwner::Write(seq));
    }
    write::launch(cx, seq);
}
