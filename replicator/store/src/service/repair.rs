//! Repair requests, which overwrite a bad block in place (docs/decisions/0091-checks-and-lost-blocks.md).
//!
//! ```text
//! read the block ──▶ it is bad, and the new data fit its checksum ──▶ write ──▶ reply
//! ```
//!
//! This is the only write to a shared extent. The block is read first, so that the engine of a clone cannot
//! change what its relatives read. The write is durable before the reply, because the replica that has supplied
//! the block may then be deleted (R37).

use types::{BLOCK, Buf, EngineInstance, SnapshotId, crc32c, in_bounds};
use wire::{Block, Reply, WireError};

use super::op::{OpKind, Repair, Replacement};
use super::sessions::{Caller, Sessions, invalid};
use crate::api::Output;
use crate::format::layout::ReplicaIndex;
use crate::format::span::Span;
use crate::pool::Pool;
use crate::slab::Key;

/// The pool offset of a block, if it exists and is allocated.
fn locate(
    pool: &Pool,
    index: ReplicaIndex,
    snapshot: Option<SnapshotId>,
    offset: u64,
) -> Option<u64> {
    let (version, _) = pool.state().replica(index)?.version(snapshot)?;
    pool.span(index, version, offset, BLOCK).map(|span| span.offset)
}

pub(super) fn begin(
    pool: &mut Pool,
    sessions: &mut Sessions,
    caller: &Caller,
    snapshot: Option<SnapshotId>,
    offset: u64,
    replacement: Replacement,
    out: &mut Vec<Output>,
) -> Result<(), WireError> {
    let (_, size) = pool.state()[caller.replica].version(snapshot).ok_or(WireError::NoSnapshot)?;
    let has_wrong_length =
        matches!(&replacement, Replacement::Data(data) if data.len() as u64 != BLOCK);
    if has_wrong_length || !in_bounds(offset, BLOCK, size) {
        return Err(invalid("offset or length of a repair"));
    }
    // The repair of an aborted check may have been overtaken on its way here.
    let writes = sessions.writes(caller.replica);
    let is_outdated =
        writes.iter().filter_map(|write| sessions.op(*write)).any(|op| op.kind().changes(offset));
    if snapshot.is_none() && is_outdated {
        sessions.reply(pool, caller, Reply::Done, out);
        return Ok(());
    }
    let key = sessions
        .begin(caller, OpKind::Repair(Repair { snapshot, offset, replacement, stored: None }));
    if snapshot.is_none() {
        sessions.protect_repair(key, caller.replica, offset);
    }
    start(pool, sessions, key, out);
    Ok(())
}

/// Starts or resumes the request, and reads the block.
pub(super) fn start(pool: &mut Pool, sessions: &mut Sessions, key: Key, out: &mut Vec<Output>) {
    let Some(op) = sessions.op_mut(key) else { return };
    let index = op.replica();
    let OpKind::Repair(repair) = op.kind_mut() else { return };
    // Recovery would undo a redirected block that no longer matches its fingerprint.
    if repair.snapshot.is_none()
        && !pool.poll_confirmed(index, repair.offset..repair.offset + BLOCK, key)
    {
        return;
    }
    repair.stored = locate(pool, index, repair.snapshot, repair.offset);
    let Some(stored) = repair.stored else {
        return sessions.finish(pool, key, Reply::Done, out);
    };
    sessions.submitted(key, 1);
    pool.check(key, 0, Span::block(stored), EngineInstance::default(), false, out);
}

/// Writes the block if what was `found` in it, with this `old` content, allows that.
pub(super) fn read_ended(
    pool: &mut Pool,
    sessions: &mut Sessions,
    key: Key,
    found: Block,
    old: Option<&Buf>,
    out: &mut Vec<Output>,
) {
    let Some(op) = sessions.op(key) else { return };
    let OpKind::Repair(repair) = op.kind() else { return };
    let index = op.replica();
    let Repair { snapshot, offset, replacement, stored: Some(stored) } = repair.clone() else {
        return;
    };

    // If a merge or a revert has moved the block, the engine's next check shows whether it is still bad.
    let has_moved = locate(pool, index, snapshot, offset) != Some(stored);
    let data = match replacement {
        Replacement::Data(data) => data,
        Replacement::Checksum(crc) => {
            let lacks_checksum = match found {
                Block::Unverified(_) => true,
                // With a matching checksum, the marker would be served as data.
                Block::Lost => old.is_some_and(|marker| crc32c(marker.as_slice()) != crc),
                Block::Shared | Block::Verified(_) | Block::Damaged { .. } => false,
            };
            if !has_moved && lacks_checksum {
                pool.repair_checksum(index, stored, crc);
            }
            return sessions.finish(pool, key, Reply::Done, out);
        }
    };
    let only_checksum_is_wrong = old.is_some_and(|old| old.as_slice() == data.as_slice());
    let reply = match found {
        _ if has_moved => Reply::Done,
        Block::Verified(_) => Reply::Done,
        Block::Damaged { expected: Some(expected) }
            if expected != crc32c(data.as_slice()) && !only_checksum_is_wrong =>
        {
            Reply::Failed(WireError::Checksum { offset })
        }
        _ => return out.push(pool.repair(key, index, stored, data)),
    };
    sessions.finish(pool, key, reply, out);
}
