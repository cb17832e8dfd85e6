//! Check requests, which report the state of each block of a region
//! (docs/internals/decisions/repair.md).

use types::{BLOCK, REGION, in_bounds};
use wire::{Block, Digest, Reply, WireError};

use super::op::{Check, OpKind, Scope};
use super::sessions::{Caller, Sessions, invalid};
use crate::api::{Event, Output};
use crate::format::layout::{Region, ReplicaIndex, Version};
use crate::format::span::Span;
use crate::pool::{DiskData, Pool};
use crate::slab::Key;

/// A block that the checked version does not share with the base.
struct Unshared {
    /// Its offset in the volume.
    offset: u64,
    /// Its offset in the pool, if it is allocated.
    stored: Option<u64>,
}

/// One disk read of a check.
struct Read {
    /// Its offset in the request.
    within: u64,
    span: Span,
}

impl Read {
    /// Whether the block at `within` and at pool offset `stored` comes next, in the request and on the disk.
    fn is_followed_by(&self, within: u64, stored: u64) -> bool {
        self.within + self.span.len == within && self.span.end() == stored
    }
}

/// Validates a check and submits all its reads. Blocks that are shared with the base are not read.
pub(super) fn begin(
    pool: &mut Pool,
    sessions: &mut Sessions,
    caller: &Caller,
    scope: Scope,
    out: &mut Vec<Output>,
) -> Result<(), WireError> {
    let Scope { offset, len, .. } = scope;
    let replica = &pool.state()[caller.replica];
    let (version, size) = replica.version(scope.snapshot).ok_or(WireError::NoSnapshot)?;
    let base = match scope.base {
        Some(base) => Some(replica.find(base).ok_or(WireError::NoSnapshot)?.version),
        None => None,
    };
    if !in_bounds(offset, len, size) || offset % REGION + len > REGION {
        return Err(invalid("offset or length of a check"));
    }
    pool.clear_suspect(caller.replica, offset);

    let unshared = unshared(pool, caller.replica, version, base, scope);
    // An empty reply means that all blocks are shared.
    let count = if unshared.is_empty() { 0 } else { (len / BLOCK) as usize };
    let mut blocks = vec![Block::Shared; count];
    let mut reads: Vec<Read> = Vec::new();
    for block in unshared {
        let within = block.offset - offset;
        let Some(stored) = block.stored else {
            blocks[(within / BLOCK) as usize] = Block::Verified(Digest::ZEROS);
            continue;
        };
        match reads.last_mut() {
            Some(last) if last.is_followed_by(within, stored) => last.span.len += BLOCK,
            _ => reads.push(Read { within, span: Span::block(stored) }),
        }
    }

    let key = sessions.begin(caller, OpKind::Check(Check { scope, blocks }));
    for Read { within, span } in reads {
        sessions.submitted(key, 1);
        pool.check(key, within as u32, span, caller.instance, scope.trust, out);
    }
    try_finish(pool, sessions, key, out);
    Ok(())
}

/// The blocks of `version` that it does not share with `base`, ascending. Without a base, these are
/// its allocated blocks.
fn unshared(
    pool: &Pool,
    index: ReplicaIndex,
    version: Option<Version>,
    base: Option<Version>,
    Scope { offset, len, .. }: Scope,
) -> Vec<Unshared> {
    let versions = pool.state().versions(index);
    let layout = pool.state().layout();
    let locate = |version, at| pool.span(index, version, at, BLOCK).map(|span| span.offset);
    let mut blocks = Vec::new();
    let mut at = offset;
    while at < offset + len {
        let (logical, within) = layout.logical_at(at);
        let in_base = base.map(|base| versions.entry(Some(base), logical)).unwrap_or_default();
        if versions.entry(version, logical) == in_base {
            at += layout.extent_size - within;
            continue;
        }
        // Different extents may still share a block, through the hole of a redirect extent.
        let stored = locate(version, at);
        if stored != base.and_then(|base| locate(Some(base), at)) {
            blocks.push(Unshared { offset: at, stored });
        }
        at += BLOCK;
    }
    blocks
}

/// Handles the completed read at byte `within` of the request.
pub(super) fn read_ended(
    pool: &mut Pool,
    sessions: &mut Sessions,
    key: Key,
    within: u32,
    found: &[Block],
    data: &DiskData,
    out: &mut Vec<Output>,
) {
    let is_awaited = sessions.is_awaited(key);
    let Some(op) = sessions.op_mut(key) else { return };
    op.io_ended();
    let index = op.replica();
    let OpKind::Check(check) = op.kind_mut() else { return };
    check.blocks[within as usize / BLOCK as usize..][..found.len()].copy_from_slice(found);
    let scope = check.scope;

    // The replica or the snapshot may have been deleted during the read.
    let replica = pool.state().replica(index);
    let version = replica.and_then(|replica| replica.version(scope.snapshot));
    let Some((replica, _)) = replica.zip(version) else {
        op.fail(WireError::NoSnapshot);
        return try_finish(pool, sessions, key, out);
    };
    let replica = replica.attrs().replica;
    for (block, in_read) in found.iter().zip((0..).step_by(BLOCK as usize)) {
        let Block::Damaged { .. } = block else { continue };
        let offset = scope.offset + u64::from(within) + in_read;
        out.push(Output::Event(match data.errno_at(in_read) {
            Some(errno) => Event::ReadError { replica, offset, errno },
            None => Event::ChecksumMismatch { replica, offset },
        }));
        // No engine will get this reply, so a later one has to be asked to check the region.
        if !is_awaited {
            pool.suspect(index, offset);
        }
    }
    try_finish(pool, sessions, key, out);
}

/// Replies once no read is in flight.
fn try_finish(pool: &mut Pool, sessions: &mut Sessions, key: Key, out: &mut Vec<Output>) {
    let Some(op) = sessions.op_mut(key).filter(|op| op.io() == 0) else { return };
    let index = op.replica();
    let OpKind::Check(Check { scope, blocks, .. }) = op.kind_mut() else { return };
    let scope = *scope;
    let blocks = std::mem::take(blocks);

    // An engine checks the head last, so the blocks that it shares with the base are verified by now.
    let size = pool.state().replica(index).map_or(0, |replica| replica.attrs().size);
    let covers_region = scope.len == REGION
        || (scope.offset.is_multiple_of(REGION) && scope.offset + scope.len == size);
    let is_verified = !blocks.iter().any(|block| matches!(block, Block::Unverified(_)));
    if scope.snapshot.is_none() && covers_region && is_verified {
        pool.set_verified(index, Region((scope.offset / REGION) as u32));
    }
    sessions.finish(pool, key, Reply::Blocks(blocks), out);
}
