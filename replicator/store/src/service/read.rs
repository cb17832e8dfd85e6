//! Read and hash requests. Their only side effect is that a hash request learns unknown checksums.
//!
//! A bad sector fails the request and is reported, but the pool stays open, and the engine can use
//! another replica. Only a disk that cannot be read at all closes the pool (R13).

use types::{BufMut, HASH_BLOCK, MAX_IO, SnapshotId, in_bounds};
use wire::WireError;

use super::gather::{Hashes, ReadData};
use super::op::{Op, OpKind};
use super::sessions::{Caller, Sessions, invalid};
use crate::api::{Event, Output};
use crate::format::span::Span;
use crate::pool::{Pool, ReadMode, Verdict};
use crate::slab::Key;

/// Longest range hashed by one request, in bytes.
const MAX_HASH: u64 = 64 << 20;
/// How often a read is repeated because of concurrent writes to the same block. After that the
/// block is served unverified, so that a continuous writer cannot starve readers.
const MAX_READ_RETRIES: u32 = 32;
/// Disk reads in flight for one hash request.
const HASH_READS: u32 = 16;

/// Reads `len` bytes at `offset` of the head, or of a snapshot.
pub(super) fn data(
    pool: &mut Pool,
    sessions: &mut Sessions,
    caller: &Caller,
    snapshot: Option<SnapshotId>,
    offset: u64,
    len: u32,
    out: &mut Vec<Output>,
) -> Result<(), WireError> {
    let index = caller.replica;
    let bytes = u64::from(len);
    let (version, size) = pool.state()[index].version(snapshot).ok_or(WireError::NoSnapshot)?;
    if !in_bounds(offset, bytes, size) || bytes > MAX_IO {
        return Err(invalid("offset or length of a read"));
    }
    let data = match pool.span(index, version, offset, bytes) {
        Some(span) if span.len == bytes => ReadData::Whole(None),
        _ => ReadData::Assembled(BufMut::zeroed(len as usize)),
    };
    let key = sessions.begin(caller, OpKind::Read { offset, data });
    let mut done = 0;
    while done < bytes {
        let at = offset + done;
        let Some(span) = pool.span(index, version, at, bytes - done) else {
            done += pool.state().gap(index, version, at);
            continue;
        };
        sessions.submitted(key, 1);
        pool.read(key, done as u32, span, ReadMode::Serve { retries: MAX_READ_RETRIES }, out);
        done += span.len;
    }
    advance(pool, sessions, key, out);
    Ok(())
}

/// Hashes `len` bytes at `offset` of the head or of a snapshot, in blocks of 64 KiB.
pub(super) fn hashes(
    pool: &mut Pool,
    sessions: &mut Sessions,
    caller: &Caller,
    snapshot: Option<SnapshotId>,
    offset: u64,
    len: u64,
    out: &mut Vec<Output>,
) -> Result<(), WireError> {
    let (_, size) = pool.state()[caller.replica].version(snapshot).ok_or(WireError::NoSnapshot)?;
    let end = offset.saturating_add(len);
    let aligned = offset.is_multiple_of(HASH_BLOCK)
        && (end.is_multiple_of(HASH_BLOCK) || end == size)
        && in_bounds(offset, len, size);
    if !aligned || len > MAX_HASH {
        return Err(invalid("offset or length of a hash"));
    }
    let hashes = Hashes::new(caller.instance, snapshot, len as u32);
    let key = sessions.begin(caller, OpKind::Hash { offset, hashes });
    advance(pool, sessions, key, out);
    Ok(())
}

/// Submits the next reads of a hash request, and replies once a request has no reads in flight.
pub(super) fn advance(pool: &mut Pool, sessions: &mut Sessions, key: Key, out: &mut Vec<Output>) {
    while let Some(reads) = sessions.op_mut(key).and_then(|op| next_block(pool, op)) {
        sessions.submitted(key, reads.len() as u32);
        for (at, span) in reads {
            pool.read(key, at, span, ReadMode::Learn, out);
        }
    }
    let reply = match sessions.op_mut(key).filter(|op| op.io() == 0).map(Op::kind_mut) {
        Some(OpKind::Read { data, .. }) => data.take_reply(),
        Some(OpKind::Hash { hashes, .. }) => hashes.take_reply(),
        _ => return,
    };
    sessions.finish(pool, key, reply, out);
}

/// Returns the reads for the next allocated block of a hash request, each as an offset in the
/// request and a span of the pool. Unallocated blocks before it are hashed as zeros.
fn next_block(pool: &Pool, op: &mut Op) -> Option<Vec<(u32, Span)>> {
    if op.error().is_some() || op.io() >= HASH_READS {
        return None;
    }
    let state = pool.state();
    let index = op.replica();
    let OpKind::Hash { offset, hashes } = op.kind_mut() else { return None };
    let found = state.replica(index).and_then(|of| of.version(hashes.snapshot()));
    loop {
        let (at, bytes) = hashes.begin_block()?;
        let Some((version, _)) = found else {
            op.fail(WireError::NoSnapshot);
            return None;
        };
        let mut done = 0;
        let mut reads = Vec::new();
        while done < bytes {
            let within = at + done as u32;
            let rest = bytes - done;
            let from = *offset + u64::from(within);
            if let Some(span) = pool.span(index, version, from, rest) {
                reads.push((within, span));
                done += span.len;
            } else {
                let gap = state.gap(index, version, from).min(rest);
                hashes.set_zeros(within, gap);
                done += gap;
            }
        }
        if !reads.is_empty() {
            return Some(reads);
        }
    }
}

/// Handles the completed read at byte `at` of its request.
pub(super) fn ended(
    pool: &mut Pool,
    sessions: &mut Sessions,
    key: Key,
    at: u32,
    verdict: Verdict,
    out: &mut Vec<Output>,
) {
    let Some(op) = sessions.op_mut(key) else { return };
    op.io_ended();
    let (OpKind::Read { offset, .. } | OpKind::Hash { offset, .. }) = *op.kind() else { return };
    let offset = offset + u64::from(at);
    // Ignore the result if the replica has been deleted.
    if let Some(replica) = pool.state().replica(op.replica()).map(|state| state.attrs().replica) {
        match verdict {
            Verdict::Good(buf, crc) => match op.kind_mut() {
                OpKind::Read { data, .. } => data.set(at, buf, crc),
                OpKind::Hash { hashes, .. } => hashes.set(at, buf.as_slice()),
                _ => {}
            },
            Verdict::Mismatch(within) => {
                let offset = offset + within as u64;
                op.fail(WireError::Checksum { offset });
                pool.suspect(op.replica(), offset);
                out.push(Output::Event(Event::ChecksumMismatch { replica, offset }));
            }
            Verdict::Unreadable(bad) => {
                let offset = offset + bad.within;
                let errno = bad.errno;
                op.fail(WireError::Disk { errno });
                pool.suspect(op.replica(), offset);
                out.push(Output::Event(Event::ReadError { replica, offset, errno }));
            }
        }
    }
    advance(pool, sessions, key, out);
}
