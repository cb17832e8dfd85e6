//! Rebuilds the state from a metadata area: loads the checkpoint, then replays the log.

use types::{BLOCK, BufMut};

use super::disk::{self, PoolDisk};
use crate::error::OpenError;
use crate::format::checkpoint::{Body, Checkpoint};
use crate::format::layout::{Area, Generation, Layout, Lsn};
use crate::format::lost::{MarkerSecret, mark_lost, was_lost_at};
use crate::format::superblock::Superblock;
use crate::format::{log_block, record};
use crate::state::{Contradiction, PoolState, Released};

/// Blocks read at once by recovery.
const SCAN: u64 = 256;

/// The content of a metadata area.
pub(super) struct Replayed {
    pub(super) state: PoolState,
    /// The LSN after the last valid log block.
    pub(super) next: Lsn,
    pub(super) body: Body,
    /// The encoded records of the log.
    pub(super) records: Vec<u8>,
}

/// Reads the active area.
pub(super) fn state(
    disk: &mut dyn PoolDisk,
    superblock: &Superblock,
) -> Result<Replayed, OpenError> {
    let Superblock { layout, area, generation, .. } = *superblock;
    let (mut state, Checkpoint { first_lsn, body }) = checkpoint(disk, &layout, area, generation)?;
    let (next, records) = log(disk, &layout, area, generation, first_lsn, &mut state)?;
    Ok(Replayed { state, next, body, records })
}

/// Reads the checkpoint of `area`.
pub(super) fn checkpoint(
    disk: &mut dyn PoolDisk,
    layout: &Layout,
    area: Area,
    generation: Generation,
) -> Result<(PoolState, Checkpoint), OpenError> {
    let start = layout.area(area);
    let header = disk::read(disk, start, BLOCK)?;
    let checkpoint = Checkpoint::decode(header.as_slice(), layout, generation)?;
    let read = |rest: std::ops::Range<u64>| {
        let (offset, contiguous) = layout.body(area, rest.start);
        disk::read(disk, offset, (rest.end - rest.start).min(contiguous).min(SCAN * BLOCK))
    };
    let mut state = PoolState::new(*layout);
    checkpoint.entries(read, |index, entry| {
        state.restore(index, entry).map_err(|Contradiction(what)| what)
    })?;
    if !state.families().all(|(_, family)| family.is_complete()) {
        let reason = "a redirect extent is neither mapped nor a base".to_owned();
        return Err(OpenError::CheckpointCorrupt { reason });
    }
    Ok((state, checkpoint))
}

/// Applies the log of `area` to `state`. Returns the LSN after the last valid block, and the records.
pub(super) fn log(
    disk: &mut dyn PoolDisk,
    layout: &Layout,
    area: Area,
    generation: Generation,
    first: Lsn,
    state: &mut PoolState,
) -> Result<(Lsn, Vec<u8>), OpenError> {
    let mut next = first;
    let mut replayed = Vec::new();
    let mut ended = false;
    let mut buf = BufMut::zeroed(0);
    let mut unreadable = Vec::new();
    for index in 0..layout.log_blocks() {
        let within = index % SCAN;
        if within == 0 {
            let count = SCAN.min(layout.log_blocks() - index);
            (buf, unreadable) = disk::read_blocks(disk, layout.log(area, index), count * BLOCK);
        }
        // An unreadable block may have been durable, so it is fatal unless it lies beyond the end
        // of the log.
        if !ended && let Some((_, errno)) = unreadable.iter().find(|(block, _)| *block == within) {
            return Err(OpenError::Io { errno: *errno, offset: layout.log(area, index) });
        }
        let at = (within * BLOCK) as usize;
        let block = &buf.as_slice()[at..at + BLOCK as usize];
        let found =
            log_block::decode(block, generation).filter(|(lsn, ..)| lsn.0 == first.0 + index);
        match found {
            Some((_, durable, _)) if ended && durable >= next => {
                let reason = format!("it is invalid, but block {index} shows that it was durable");
                return Err(OpenError::LogCorrupt { block: next.0 - first.0, reason });
            }
            Some((_, _, records)) if !ended => {
                replay_block(records, state)
                    .map_err(|reason| OpenError::LogCorrupt { block: index, reason })?;
                replayed.extend_from_slice(records);
                next = Lsn(next.0 + 1);
            }
            _ => ended = true,
        }
    }
    Ok((next, replayed))
}

/// Resolves the redirected blocks whose record may have reached the disk before their data. A block
/// that is missing or torn cannot have been flushed, so it becomes a hole again.
///
/// An unreadable block may have been flushed, or may hold a previous owner's data (R23), so it is
/// marked as lost.
///
/// Returns the encoded records that have the same effect, or `None` if a block has become a hole.
pub(super) fn unconfirmed(
    disk: &mut dyn PoolDisk,
    secret: MarkerSecret,
    state: &mut PoolState,
) -> Result<Option<Vec<u8>>, OpenError> {
    let mut confirmations = Some(Vec::new());
    let mut blocks = Vec::new();
    for (_, family) in state.families() {
        for (index, block, physical, fingerprint) in family.unconfirmed() {
            let offset = state.layout().extent_offset(physical) + u64::from(block.within) * BLOCK;
            blocks.push((index, block, offset, fingerprint));
        }
    }
    blocks.sort_unstable_by_key(|(_, _, offset, _)| *offset);
    let runs = blocks.chunk_by(|a, b| a.2 + BLOCK == b.2);
    for run in runs.flat_map(|run| run.chunks(SCAN as usize)) {
        let all = disk::read(disk, run[0].2, run.len() as u64 * BLOCK).map(BufMut::freeze);
        for (&(index, block, offset, fingerprint), at) in
            run.iter().zip((0..).step_by(BLOCK as usize))
        {
            let found = match &all {
                Ok(all) => Some(all.slice(at..at + BLOCK as usize)),
                Err(_) => disk::read_with_retry(disk, offset)?.map(BufMut::freeze),
            };
            let present = match found {
                Some(found) if fingerprint.matches(found.as_slice()) => true,
                // A marker for this very offset was left by an interrupted recovery.
                Some(found) if !was_lost_at(found.as_slice(), secret, offset) => false,
                _ => {
                    let mut mark = BufMut::zeroed(BLOCK as usize);
                    mark_lost(mark.as_mut_slice(), secret, offset);
                    disk::write(disk, offset, &mark.freeze())?;
                    true
                }
            };
            state.resolve(index, block, present);
            if !present {
                confirmations = None;
            } else if let Some(records) = &mut confirmations {
                record::encode(
                    index,
                    &record::Change::Confirmed { first: block, count: 1 },
                    records,
                );
            }
        }
    }
    Ok(confirmations)
}

fn replay_block(mut records: &[u8], state: &mut PoolState) -> Result<(), String> {
    while !records.is_empty() {
        let (index, change) = record::decode(&mut records).ok_or("a record is malformed")?;
        state
            .apply(index, &change, &mut Released::default())
            .map_err(|Contradiction(what)| what.to_owned())?;
    }
    Ok(())
}
