//! Rebuilds the state from a metadata area: loads the checkpoint, then replays the log.
//!
//! ```text
//! first                    next
//!   ▼                       ▼
//! [ valid ][ valid ][ valid ][ no valid copy ][ valid or not ] …
//! └─── applied in order ────┘                 └─ only examined ─
//! ```
//!
//! The log ends at the first block without a valid copy. Valid blocks may follow, because a disk reorders
//! writes. They are never applied, but each names the last LSN that was durable when it was built. That
//! tells the end that a crash has left from a durable block that was damaged later.
//!
//! This module never writes to the disk.

use types::BLOCK;

use super::checkpoint::{self, Loaded, Source};
use super::damage::Damage;
use super::disk::{self, PoolDisk, SCAN};
use crate::api::MetadataPart;
use crate::error::OpenError;
use crate::format::layout::Lsn;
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
    /// The LSN after the last block that was applied.
    pub(super) next: Lsn,
    /// The encoded records that were applied.
    pub(super) records: Vec<u8>,
    /// The last LSN that a later block shows to have been durable.
    durable: Lsn,
    invalid_copies: Vec<InvalidCopy>,
}

/// A readable but invalid copy of a log block whose other copy is valid.
struct InvalidCopy {
    lsn: Lsn,
    /// In the pool.
    offset: u64,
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
    for copy in &log.invalid_copies {
        // A crash may have interrupted the write of a block that was not durable yet, which is no damage.
        let was_completely_written =
            copy.lsn <= log.durable || superblock.shutdown != Shutdown::Unclean;
        if was_completely_written {
            damage.add(MetadataPart::Log, copy.offset);
        }
    }
    Ok(Replayed { state, body: StoredBody { body: checkpoint.body, parity }, log, damage })
}

/// Applies the log of an area to `state`, and adds its unreadable blocks to `damage`.
///
/// # Errors
/// [`OpenError::Io`] if the whole disk is unavailable, in which case the log may be intact.
/// [`OpenError::LogCorrupt`] or [`OpenError::MetadataUnreadable`] if a durable block is missing or a record
/// cannot be applied. `state` then has only a part of the records, and must not be served.
pub(super) fn log(
    disk: &mut dyn PoolDisk,
    source: &Source,
    first: Lsn,
    state: &mut PoolState,
    damage: &mut Damage,
) -> Result<ReplayedLog, OpenError> {
    let mut log = ReplayedLog {
        next: first,
        records: Vec::new(),
        durable: Lsn(0),
        invalid_copies: Vec::new(),
    };
    let mut all_copies = read_log(disk, source, first)?;
    let copies_per_block = (source.format.log_stride() / BLOCK) as usize;
    for (index, copies) in (0..).zip(all_copies.chunks_exact_mut(copies_per_block)) {
        let lsn = Lsn(first.0 + index);
        // `log.next` stays behind at the first block that could not be applied.
        let is_beyond_end = lsn != log.next;
        if !is_beyond_end && first_valid(copies).is_none() {
            damage.unreadable_end = reread(disk, source, lsn, copies)?;
        }
        log.note_bad_copies(lsn, copies, damage);

        let Some(block) = first_valid(copies) else { continue };
        log.durable = log.durable.max(block.durable);
        if !is_beyond_end {
            apply_records(&block.records, state)
                .map_err(|bad| OpenError::LogCorrupt { block: index, reason: bad.to_string() })?;
            log.records.extend_from_slice(&block.records);
            log.next.0 += 1;
        } else if block.durable >= log.next {
            // Ending the log at the missing block would silently drop durable records.
            let reason = format!("it is invalid, but block {index} shows that it was durable");
            let corrupt = OpenError::LogCorrupt { block: log.next.0 - first.0, reason };
            return Err(damage.unreadable_end.take().unwrap_or(corrupt));
        }
    }
    Ok(log)
}

impl ReplayedLog {
    /// An unreadable copy is always damage. An invalid one is normal where the log is unused, so it is noted
    /// only beside a valid copy. [`state`] judges it when [`Self::durable`] is final.
    fn note_bad_copies(&mut self, lsn: Lsn, copies: &[LogCopy], damage: &mut Damage) {
        let has_valid_copy = first_valid(copies).is_some();
        for copy in copies {
            match copy.content {
                Content::Unreadable { .. } => damage.add(MetadataPart::Log, copy.offset),
                Content::Invalid if has_valid_copy => {
                    self.invalid_copies.push(InvalidCopy { lsn, offset: copy.offset });
                }
                Content::Invalid | Content::Valid(_) => {}
            }
        }
    }
}

/// Why a record of a valid log block cannot be applied.
#[derive(Debug, thiserror::Error)]
enum BadRecord {
    #[error("a record is malformed")]
    Malformed,
    #[error("{0}")]
    Contradicts(&'static str),
}

fn apply_records(mut records: &[u8], state: &mut PoolState) -> Result<(), BadRecord> {
    while !records.is_empty() {
        let (index, change) = record::decode(&mut records).ok_or(BadRecord::Malformed)?;
        // What a record releases is of no interest, because the allocator is built from the final state.
        state
            .apply(index, &change, &mut Released::default())
            .map_err(|Contradiction(what)| BadRecord::Contradicts(what))?;
    }
    Ok(())
}

/// One copy of a log block. A redundant area has two of each block, and a plain area one.
struct LogCopy {
    /// In the pool.
    offset: u64,
    content: Content,
}

enum Content {
    Valid(ValidBlock),
    /// Unused, torn or corrupt.
    Invalid,
    Unreadable {
        errno: i32,
    },
}

struct ValidBlock {
    /// The last LSN that was durable when the block was built.
    durable: Lsn,
    records: Vec<u8>,
}

impl Content {
    /// Decodes what was read in the place of the block `lsn`.
    fn decode(bytes: &[u8], source: &Source, lsn: Lsn) -> Self {
        match log_block::decode(bytes, source.generation) {
            Some(block) if block.lsn == lsn => {
                Self::Valid(ValidBlock { durable: block.durable, records: block.records.to_vec() })
            }
            _ => Self::Invalid,
        }
    }
}

fn first_valid(copies: &[LogCopy]) -> Option<&ValidBlock> {
    copies.iter().find_map(|copy| match &copy.content {
        Content::Valid(block) => Some(block),
        Content::Invalid | Content::Unreadable { .. } => None,
    })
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
        for (nth, bytes) in (0..).zip(part.as_slice().chunks_exact(BLOCK as usize)) {
            let within = nth * BLOCK;
            let offset = from + within;
            let lsn = Lsn(first.0 + (offset - start) / format.log_stride());
            let content = match unreadable.iter().find(|bad| bad.within == within) {
                Some(bad) => Content::Unreadable { errno: bad.errno },
                None => Content::decode(bytes, source, lsn),
            };
            copies.push(LogCopy { offset, content });
        }
    }
    Ok(copies)
}

/// Gives the unreadable copies of the block `lsn` another chance, because the log would end there.
/// Returns the value for [`Damage::unreadable_end`]: the last copy's error, if all copies stay unreadable.
fn reread(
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
    let are_all_unreadable = errors.len() == copies.len();
    Ok(if are_all_unreadable { errors.pop() } else { None })
}
