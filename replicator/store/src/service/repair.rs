//! Repair requests, which overwrite a bad block in place (docs/internals/decisions/repair.md).
//!
//! ```text
//! read the block ──▶ it is bad, and the new data fit its checksum ──▶ write ──▶ reply
//! ```
//!
//! This is the only write to a shared extent. The block is read first, so that the engine of a clone cannot
//! change what its relatives read. The write is durable before the reply, because the replica that has supplied
//! the block may then be deleted (R37).
//!
//! An engine that aborts a check releases its range lock, although a repair may still be on its way. That
//! repair can meet a client's write to the same block of the head, and its old data must not land last:
//!
//! | arrives first | what protects the new data |
//! |---|---|
//! | the write, still in progress | [`begin`] answers the repair without doing anything |
//! | the write, completed | the repair reads the block, and leaves a verified block alone |
//! | the repair | the write waits until the repair has ended ([`Sessions::protect_repair`]) |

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

/// Whether a queued or running write or discard covers the head's block at volume offset `offset`.
fn is_being_changed(sessions: &Sessions, index: ReplicaIndex, offset: u64) -> bool {
    let writes = sessions.writes(index);
    writes.iter().filter_map(|write| sessions.op(*write)).any(|op| op.kind().changes(offset))
}

/// Validates and starts the repair of the block at volume offset `offset` of `snapshot`, or of the head.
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
    let is_of_head = snapshot.is_none();
    // The repair of an aborted check may have been overtaken on its way here.
    if is_of_head && is_being_changed(sessions, caller.replica, offset) {
        sessions.reply(pool, caller, Reply::Done, out);
        return Ok(());
    }
    let key = sessions
        .begin(caller, OpKind::Repair(Repair { snapshot, offset, replacement, stored: None }));
    if is_of_head {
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
    // The request has only this read. Its digest is not used, so any key will do, and a block that is
    // about to be repaired must not have its checksum learned.
    let offset_in_request = 0;
    let digest_key = EngineInstance::default();
    let trust = false;
    pool.check(key, offset_in_request, Span::block(stored), digest_key, trust, out);
}

/// Carries out the repair if the state `found` of the block allows that. `old` is the block's content,
/// unless it is unreadable.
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
    if locate(pool, index, snapshot, offset) != Some(stored) {
        return sessions.finish(pool, key, Reply::Done, out);
    }
    match replacement {
        Replacement::Checksum(crc) => {
            if accepts_checksum(found, old, crc) {
                pool.repair_checksum(index, stored, crc);
            }
            sessions.finish(pool, key, Reply::Done, out);
        }
        Replacement::Data(data) => match decide(found, old, &data) {
            Decision::Keep => sessions.finish(pool, key, Reply::Done, out),
            Decision::Refuse => {
                sessions.finish(pool, key, Reply::Failed(WireError::Checksum { offset }), out);
            }
            // The completion of this write answers the request.
            Decision::Overwrite => out.push(pool.repair(key, index, stored, data)),
        },
    }
}

/// Whether a block in the state `found`, with the content `old`, may be given the checksum `crc`.
fn accepts_checksum(found: Block, old: Option<&Buf>, crc: u32) -> bool {
    match found {
        Block::Unverified(_) => true,
        // With a matching checksum, the marker would be served as data.
        Block::Lost => old.is_some_and(|marker| crc32c(marker.as_slice()) != crc),
        Block::Shared | Block::Verified(_) | Block::Damaged { .. } => false,
    }
}

/// What becomes of a block for which a repair has brought data.
enum Decision {
    /// The block is intact.
    Keep,
    /// The data contradict the block's trusted checksum.
    Refuse,
    Overwrite,
}

/// Decides whether `new` replaces a block in the state `found`, with the content `old`.
fn decide(found: Block, old: Option<&Buf>, new: &Buf) -> Decision {
    match found {
        Block::Verified(_) => Decision::Keep,
        Block::Damaged { expected: Some(expected) } => {
            let only_checksum_is_wrong = old.is_some_and(|old| old.as_slice() == new.as_slice());
            if expected == crc32c(new.as_slice()) || only_checksum_is_wrong {
                Decision::Overwrite
            } else {
                Decision::Refuse
            }
        }
        // No checksum is reported for these, so the engine's choice of data is accepted.
        Block::Damaged { expected: None } | Block::Unverified(_) | Block::Lost => {
            Decision::Overwrite
        }
        // Does not occur: only a block that was not read is reported as shared.
        Block::Shared => Decision::Overwrite,
    }
}
