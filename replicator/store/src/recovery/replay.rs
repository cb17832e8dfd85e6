//! Rebuilds the state from a metadata area: loads the checkpoint, then replays the log.

use types::{BLOCK, BufMut};

use super::checkpoint::{self, Loaded, Source};
use super::damage::Damage;
use super::disk::{self, PoolDisk, SCAN};
use crate::api::MetadataPart;
use crate::error::OpenError;
use crate::format::layout::Lsn;
use crate::format::lost::{MarkerSecret, mark_lost, was_lost_at};
use crate::format::superblock::{Shutdown, Superblock};
use crate::format::{log_block, record};
use crate::pool::StoredBody;
use crate::state::{Contradiction, PoolState, Released};

/// The content of a metadata area.
pub(super) struct Replayed {
    pub(super) state: PoolState,
    pub(super) body: StoredBody,
    pub(super) log: ReplayedLog,
    pub(super) damage: Damage,
}

pub(super) struct ReplayedLog {
    /// The LSN after the last valid log block.
    pub(super) next: Lsn,
    /// The encoded records.
    pub(super) records: Vec<u8>,
    /// The last LSN that a later block shows to have been durable.
    durable: Lsn,
    /// The blocks of which only one copy is valid, with the pool offset of the other.
    single: Vec<(Lsn, u64)>,
}

/// Reads the active area.
pub(super) fn state(
    disk: &mut dyn PoolDisk,
    superblock: &Superblock,
) -> Result<Replayed, OpenError> {
    let Superblock { layout, area, generation, .. } = *superblock;
    let source = Source { layout, area, generation, format: superblock.area_format() };
    let mut damage = Damage::default();
    let Loaded { mut state, checkpoint, parity } = checkpoint::load(disk, &source, &mut damage)?;
    let log = log(disk, &source, checkpoint.first_lsn, &mut state, &mut damage)?;
    for &(lsn, offset) in &log.single {
        // Otherwise a crash may have interrupted the write, which is no damage.
        if lsn <= log.durable || superblock.shutdown != Shutdown::Unclean {
            damage.add(MetadataPart::Log, offset);
        }
    }
    Ok(Replayed { state, body: StoredBody { body: checkpoint.body, parity }, log, damage })
}

/// One copy of a log block.
struct LogCopy {
    offset: u64,
    content: Content,
}

enum Content {
    /// With the last LSN that was durable when the block was built.
    Valid {
        durable: Lsn,
        records: Vec<u8>,
    },
    /// Unused, torn or corrupt.
    Invalid,
    Unreadable {
        errno: i32,
    },
}

impl Content {
    fn decode(block: &[u8], source: &Source, lsn: Lsn) -> Self {
        match log_block::decode(block, source.generation) {
            Some((found, durable, records)) if found == lsn => {
                Self::Valid { durable, records: records.to_vec() }
            }
            _ => Self::Invalid,
        }
    }
}

/// Reads all copies of all blocks of a log, in their order on the disk.
fn read_log(
    disk: &mut dyn PoolDisk,
    source: &Source,
    first: Lsn,
) -> Result<Vec<LogCopy>, OpenError> {
    let Source { layout, area, format, .. } = source;
    let start = format.log(layout, *area, 0);
    let end = format.log(layout, *area, format.log_capacity(layout));
    let mut copies = Vec::new();
    for from in (start..end).step_by((SCAN * BLOCK) as usize) {
        let (part, unreadable) = disk::read_metadata(disk, from, (end - from).min(SCAN * BLOCK))?;
        for (nth, block) in (0..).zip(part.as_slice().chunks_exact(BLOCK as usize)) {
            let offset = from + nth * BLOCK;
            let lsn = Lsn(first.0 + (offset - start) / format.log_stride());
            let content = match unreadable.iter().find(|(bad, _)| *bad == nth) {
                Some(&(_, errno)) => Content::Unreadable { errno },
                None => Content::decode(block, source, lsn),
            };
            copies.push(LogCopy { offset, content });
        }
    }
    Ok(copies)
}

/// The first valid copy's durable LSN and records.
fn valid(copies: &[LogCopy]) -> Option<(Lsn, &[u8])> {
    copies.iter().find_map(|copy| match &copy.content {
        Content::Valid { durable, records } => Some((*durable, records.as_slice())),
        Content::Invalid | Content::Unreadable { .. } => None,
    })
}

/// Gives the unreadable copies of the block `lsn` another chance, because the log would end there.
/// Returns an error to report if all copies are unreadable.
fn retry(
    disk: &mut dyn PoolDisk,
    source: &Source,
    lsn: Lsn,
    copies: &mut [LogCopy],
) -> Result<Option<OpenError>, OpenError> {
    let mut errors = Vec::new();
    for LogCopy { offset, content } in copies.iter_mut() {
        let Content::Unreadable { errno } = *content else { continue };
        match disk::read_with_retry(disk, *offset)? {
            Some(block) => *content = Content::decode(block.as_slice(), source, lsn),
            None => errors.push(OpenError::MetadataUnreadable { errno, offset: *offset }),
        }
    }
    Ok(if errors.len() == copies.len() { errors.pop() } else { None })
}

/// Applies the log of an area to `state`. The log ends at the first block without a valid copy,
/// unless a later block shows that this one was durable, which is an error.
pub(super) fn log(
    disk: &mut dyn PoolDisk,
    source: &Source,
    first: Lsn,
    state: &mut PoolState,
    damage: &mut Damage,
) -> Result<ReplayedLog, OpenError> {
    let mut log =
        ReplayedLog { next: first, records: Vec::new(), durable: Lsn(0), single: Vec::new() };
    let mut all = read_log(disk, source, first)?;
    let copies_per_block = (source.format.log_stride() / BLOCK) as usize;
    for (index, copies) in (0..).zip(all.chunks_exact_mut(copies_per_block)) {
        let lsn = Lsn(first.0 + index);
        let has_ended = lsn != log.next;
        if !has_ended && valid(copies).is_none() {
            damage.unreadable_end = retry(disk, source, lsn, copies)?;
        }
        let found = valid(copies);
        for copy in copies.iter() {
            match copy.content {
                Content::Unreadable { .. } => damage.add(MetadataPart::Log, copy.offset),
                Content::Invalid if found.is_some() => log.single.push((lsn, copy.offset)),
                Content::Invalid | Content::Valid { .. } => {}
            }
        }
        let Some((durable, records)) = found else { continue };
        log.durable = log.durable.max(durable);
        if !has_ended {
            replay_block(records, state)
                .map_err(|reason| OpenError::LogCorrupt { block: index, reason })?;
            log.records.extend_from_slice(records);
            log.next.0 += 1;
        } else if durable >= log.next {
            let reason = format!("it is invalid, but block {index} shows that it was durable");
            let corrupt = OpenError::LogCorrupt { block: log.next.0 - first.0, reason };
            return Err(damage.unreadable_end.take().unwrap_or(corrupt));
        }
    }
    Ok(log)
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
