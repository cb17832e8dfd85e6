//! Validates and dispatches new requests. Replicas only handle 4 KiB blocks (R23), so a request
//! that is only sector-aligned is split:
//!
//! ```text
//!  offset                       end          a write, discard or zeroing
//!    ▼                           ▼
//!  ┄┄┼──┼────────┼────────┼──────┼┄┄
//!    head     whole blocks   tail            each is locked separately
//! ```
//!
//! As on any disk, a failed request may have changed some of its own sectors, but no others.

use super::state::Foreground;
use super::{flush, partial, read, write};
use crate::api::LostAction;
use crate::core::{Context, Io, Kind, Phase, Requester};
use core::ops::Range;
use types::{
    BLOCK, BlockOp, BlockResult, Buf, Era, IoError, MAX_IO, in_blocks, in_bounds, in_sectors,
};
use wire::{BlockCrcs, Checksum, Durability, Request};

/// Starts `op`. `requester` gets exactly one result.
pub fn submit(cx: &mut impl Context<Foreground>, requester: Requester, op: BlockOp) {
    match *cx.phase() {
        Phase::Active => {}
        Phase::Failed { error, .. } => return cx.complete(requester, Err(error)),
        _ => return cx.complete(requester, Err(IoError::Io)),
    }
    let era = Era(0); // Assigned when the write is launched.
    let fua =
        matches!(op, BlockOp::Write { fua: true, .. } | BlockOp::WriteZeroes { fua: true, .. });
    let (start, len, request) = match op {
        BlockOp::Flush => return flush::submit(cx, requester),
        BlockOp::Allocation { offset, len } => return read::allocation(cx, requester, offset, len),
        BlockOp::Read { offset, len } => (offset, u64::from(len), Request::Read { offset, len }),
        BlockOp::Write { offset, data, .. } => {
            (offset, data.len() as u64, checksummed(offset, data))
        }
        BlockOp::Discard { offset, len } => (offset, len, Request::Discard { offset, len, era }),
        BlockOp::WriteZeroes { offset, len, .. } => {
            (offset, len, Request::WriteZeroes { offset, len, era })
        }
    };
    let is_too_long = has_payload(&request) && len > MAX_IO;
    if !in_bounds(start, len, cx.config().size) || is_too_long {
        return submit_sectors(cx, requester, &request, start, len, fua);
    }
    let end = start + len;
    let now = cx.now();
    if let Request::Read { .. } = request {
        read::begin(cx, requester, request, now);
    } else {
        write::begin(cx, Io { requester, kind: Kind::Mutation { start, end, fua } }, request);
    }
}

/// A write with the only checksums of its payload, which are computed before it is sent anywhere (R15).
/// One with a partial block is split first, and gets none.
fn checksummed(offset: u64, data: Buf) -> Request {
    if !(data.len() as u64).is_multiple_of(BLOCK) {
        return Request::write(offset, data, 0, Era(0));
    }
    let crc = Checksum::Blocks(BlockCrcs::of(data.as_slice()));
    Request::Write { offset, data, crc, era: Era(0), durability: Durability::Cached }
}

/// Whether the request or its reply carries data, which limits its length to [`MAX_IO`].
fn has_payload(request: &Request) -> bool {
    matches!(request, Request::Read { .. } | Request::Write { .. })
}

/// Marks the block at `offset` as lost, or accepts its loss. `requester` gets exactly one result.
pub fn submit_lost(
    cx: &mut impl Context<Foreground>,
    requester: Requester,
    offset: u64,
    action: LostAction,
) {
    if !cx.is_active() {
        return cx.complete(requester, Err(IoError::Io));
    }
    if !in_bounds(offset, BLOCK, cx.config().size) {
        return cx.complete(requester, Err(IoError::Invalid));
    }
    match action {
        LostAction::Accept => partial::begin(cx, requester, offset, Buf::zeroed(0), false),
        LostAction::Mark => {
            let kind = Kind::Mutation { start: offset, end: offset + BLOCK, fua: false };
            write::begin(cx, Io { requester, kind }, Request::MarkLost { offset, era: Era(0) });
        }
    }
}

/// Handles a request that is not block-aligned, and rejects one that is out of bounds or too long.
fn submit_sectors(
    cx: &mut impl Context<Foreground>,
    requester: Requester,
    request: &Request,
    offset: u64,
    len: u64,
    fua: bool,
) {
    if !in_sectors(offset, len, cx.config().size)
        || has_payload(request) && in_blocks(offset, len) > MAX_IO
    {
        return cx.complete(requester, Err(IoError::Invalid));
    }
    let first = offset - offset % BLOCK;
    if let Request::Read { .. } = request {
        let skipped = (offset - first) as usize;
        let requester = cx.own().splits.begin_read(requester, skipped..skipped + len as usize);
        let len = in_blocks(offset, len) as u32;
        return submit(cx, requester, BlockOp::Read { offset: first, len });
    }
    let end = offset + len;
    let head_end = if offset == first { offset } else { end.min(first + BLOCK) };
    let tail_start = head_end.max(end - end % BLOCK);
    let fragments = [offset..head_end, head_end..tail_start, tail_start..end];
    let fragments = fragments.into_iter().filter(|fragment| !fragment.is_empty());
    let count = fragments.clone().count();
    let requester =
        if count > 1 { cx.own().splits.begin_mutation(requester, count) } else { requester };
    for fragment in fragments {
        submit_fragment(cx, requester, request, offset, fragment, fua);
    }
}

/// Starts the head, the whole blocks or the tail of the mutation `request`, which begins at `offset`.
fn submit_fragment(
    cx: &mut impl Context<Foreground>,
    requester: Requester,
    request: &Request,
    offset: u64,
    fragment: Range<u64>,
    fua: bool,
) {
    let Range { start, end } = fragment;
    let len = end - start;
    let data = match request {
        Request::Write { data, .. } => {
            Some(data.slice((start - offset) as usize..(end - offset) as usize))
        }
        _ => None,
    };
    if len < BLOCK {
        // Part of a block is discarded or zeroed by writing zeros to it (R24).
        let data = data.unwrap_or_else(|| Buf::zeroed(len as usize));
        return partial::begin(cx, requester, start, data, fua);
    }
    let op = match (request, data) {
        // Direct I/O needs a block-aligned buffer.
        (_, Some(data)) if start > offset => {
            BlockOp::Write { offset: start, data: Buf::copy_of(data.as_slice()), fua }
        }
        (_, Some(data)) => BlockOp::Write { offset: start, data, fua },
        (Request::Discard { .. }, None) => BlockOp::Discard { offset: start, len },
        (_, None) => BlockOp::WriteZeroes { offset: start, len, fua },
    };
    submit(cx, requester, op);
}

/// Handles the result of one fragment of the split request `number`.
pub fn fragment_completed(cx: &mut impl Context<Foreground>, number: u64, result: BlockResult) {
    if let Some((requester, result)) = cx.own().splits.completed(number, result) {
        cx.complete(requester, result);
    }
}
