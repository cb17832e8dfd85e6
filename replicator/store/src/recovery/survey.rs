//! Finds out what a device holds, without writing to it.
//!
//! A pool's far superblocks survive most of what other tools do to a disk, so a valid superblock
//! does not prove that the disk is still the pool's. The places where other tools put their
//! signatures decide that.

use types::plant::{Bug, planted};
use types::{BLOCK, BufMut, is_zeros};

use super::disk::{self, PoolDisk};
use crate::api::MetadataPart;
use crate::error::OpenError;
use crate::format::geometry::MIN_POOL;
use crate::format::label::{self, LABEL_BYTES};
use crate::format::layout::{Layout, PARTITION_START, PROBED};
use crate::format::signature;
use crate::format::superblock::{Found, Superblock};
use crate::pool::BadBlock;

/// A pool that was found on a device.
pub(super) struct Survey {
    /// The newest superblock.
    pub(super) superblock: Superblock,
    /// Pool offsets of the superblocks that are damaged, unreadable or older.
    pub(super) stale: Vec<u64>,
    /// Whether the label is missing, or does not match the device's size or sector size.
    pub(super) needs_label: bool,
    /// Describes other data that has been written over the pool.
    pub(super) overwritten: Option<String>,
    /// The parts that are unreadable or corrupt, rather than outdated.
    pub(super) damaged: Vec<MetadataPart>,
}

impl Survey {
    /// Fails if writing to the device could destroy another program's data.
    pub(super) fn writable(self) -> Result<Self, OpenError> {
        match self.overwritten {
            Some(found) => Err(OpenError::Overwritten { pool: self.superblock.pool, found }),
            None => Ok(self),
        }
    }
}

/// Reads [`PROBED`] bytes. Unreadable blocks become zeros, and the first one's error is returned.
fn probe(disk: &mut dyn PoolDisk, offset: u64) -> (BufMut, Result<(), OpenError>) {
    let (mut bytes, unreadable) = disk::read_blocks(disk, offset, PROBED);
    let mut result = Ok(());
    for BadBlock { within, errno } in unreadable {
        bytes.as_mut_slice()[within as usize..][..BLOCK as usize].fill(0);
        result = result.and(Err(OpenError::Io { errno, offset: offset + within }));
    }
    (bytes, result)
}

fn superblock_at(disk: &mut dyn PoolDisk, offset: u64) -> Result<Found, OpenError> {
    if offset + BLOCK > disk.size() {
        return Ok(Found::Other);
    }
    Superblock::decode(disk::read(disk, offset, BLOCK)?.as_slice())
}

/// Finds any one superblock. A device with an unreadable or damaged one is an error, so that it is
/// never reported as blank (R11).
fn search(disk: &mut dyn PoolDisk) -> Result<Option<Superblock>, OpenError> {
    let mut result = Ok(None);
    for offset in Layout::superblock_candidates(disk.size()) {
        match superblock_at(disk, offset) {
            Ok(Found::Valid(found)) if found.layout.superblocks().contains(&offset) => {
                return Ok(Some(found));
            }
            Ok(Found::Other) => {}
            Ok(_) => result = result.and(Err(OpenError::SuperblocksCorrupt)),
            Err(error @ OpenError::Io { .. }) => result = Err(error),
            Err(error) => return Err(error),
        }
    }
    result
}

/// Finds the pool on `disk`. The error says what the device holds instead.
pub(super) fn survey(disk: &mut dyn PoolDisk) -> Result<Survey, OpenError> {
    let size = disk.size();
    if size < 3 * PARTITION_START {
        return Err(OpenError::TooSmall { size, needed: MIN_POOL });
    }
    let (probed, readable) = probe(disk, 0);
    let start = probed.as_slice();
    let found = search(disk);
    if !matches!(found, Ok(Some(_)))
        && let Found::Valid(found) = Superblock::decode(&start[..BLOCK as usize])?
    {
        return Err(OpenError::Partition { pool: found.pool });
    }
    let Some(any) = found? else {
        // A device is called blank or foreign only if all of its start could be read.
        readable?;
        return Err(describe_without_superblock(disk, start)?);
    };
    let Superblocks { newest: superblock, stale, is_one_damaged } = superblocks(disk, any)?;

    let (end, end_readable) = probe(disk, size - PROBED);
    let mut ends = Ends { start: probed, start_readable: readable, end, end_readable };
    let label = check_label(disk, &superblock, &mut ends)?;
    let overwritten = other_data(disk, &superblock, &stale, &ends, &label);

    let mut damaged = Vec::new();
    if label.is_damaged {
        damaged.push(MetadataPart::Label);
    }
    if is_one_damaged {
        damaged.push(MetadataPart::Superblock);
    }
    Ok(Survey { superblock, stale, needs_label: label.needs_rewrite, overwritten, damaged })
}

/// Says what a device without a superblock holds. `start` is its first [`PROBED`] bytes.
fn describe_without_superblock(
    disk: &mut dyn PoolDisk,
    start: &[u8],
) -> Result<OpenError, OpenError> {
    if label::names_a_pool(start) {
        return Ok(OpenError::SuperblocksCorrupt);
    }
    if let Found::Valid(inner) = superblock_at(disk, 2 * PARTITION_START)? {
        let found = format!("a partition that starts at 1 MiB and contains pool {}", inner.pool);
        return Ok(OpenError::Foreign { found });
    }
    Ok(signature::recognise(start).map_or(OpenError::Blank, |found| OpenError::Foreign { found }))
}

/// What [`probe`] has returned for the start and for the end of a device.
struct Ends {
    start: BufMut,
    start_readable: Result<(), OpenError>,
    end: BufMut,
    end_readable: Result<(), OpenError>,
}

/// How the label on a device compares with the pool's.
struct LabelCheck {
    /// See [`Survey::needs_label`].
    needs_rewrite: bool,
    /// It is unreadable or corrupt, rather than outdated.
    is_damaged: bool,
    /// The partition table is the pool's, for the size of the device or for that of the pool.
    has_own_table: bool,
}

/// Corrects a single flipped bit of the label in `ends.start`, so that it is not taken for another program's
/// work. Fails if the start of the device is unreadable and no backup table shows that it is the pool's.
fn check_label(
    disk: &mut dyn PoolDisk,
    superblock: &Superblock,
    ends: &mut Ends,
) -> Result<LabelCheck, OpenError> {
    let size = disk.size();
    let sector = disk.sector_size() as usize;
    let [primary, backup] = label::encode(superblock.pool, size, sector);
    // The label of a device that has been expanded still describes the size of the pool.
    let former_size = superblock.layout.size.min(size);
    let [former_primary, former_backup] = label::encode(superblock.pool, former_size, sector);

    let found_backup = &ends.end.as_slice()[PROBED as usize - LABEL_BYTES..];
    let has_backup = found_backup == backup.as_slice();
    let needs_rewrite = !has_backup || ends.start.as_slice()[..LABEL_BYTES] != *primary.as_slice();
    let is_unreadable = ends.start_readable.is_err() || ends.end_readable.is_err();
    let mut is_damaged = (needs_rewrite && is_unreadable)
        || label::has_one_flipped_bit(found_backup, backup.as_slice());
    if !has_backup && let Err(error) = &ends.start_readable {
        // An unreadable block may hide another program's signature.
        let (former_end, _) = probe(disk, former_size - PROBED);
        if !former_end.as_slice().ends_with(former_backup.as_slice()) {
            return Err(error.clone());
        }
    }

    let mut has_own_table = false;
    for ours in [primary.as_slice(), former_primary.as_slice()] {
        let found = &mut ends.start.as_mut_slice()[..LABEL_BYTES];
        if label::has_one_flipped_bit(found, ours) {
            found.copy_from_slice(ours);
            is_damaged = true;
        }
        // The header has a checksum of the entries, so no tool changes the partitions and leaves it.
        let header = sector..2 * sector;
        has_own_table |= found[header.clone()] == ours[header] && !label::has_mbr_partitions(found);
    }
    Ok(LabelCheck { needs_rewrite, is_damaged, has_own_table })
}

/// Describes what another program has written to the start of the device, to the start of the pool's
/// partition, or to the end of the device. `stale` is [`Survey::stale`].
fn other_data(
    disk: &mut dyn PoolDisk,
    superblock: &Superblock,
    stale: &[u64],
    ends: &Ends,
    label: &LabelCheck,
) -> Option<String> {
    let start = ends.start.as_slice();
    let (partition, _) = probe(disk, PARTITION_START);
    let partition = partition.as_slice();
    if let Some(found) = signature::content(start) {
        Some(found.to_owned())
    } else if !label.has_own_table && !label::describes_no_other_data(start) {
        signature::recognise(start).map(|found| format!("{found} that is not the pool's"))
    } else if signature::content(partition).is_some()
        || (stale.contains(&PARTITION_START) && !is_zeros(&partition[BLOCK as usize..]))
    {
        signature::recognise(partition).map(|found| format!("{found} in the pool's partition"))
    } else if disk.size() < superblock.layout.size {
        // The end of a truncated pool is user data.
        None
    } else {
        signature::at_end(ends.end.as_slice()).map(str::to_owned)
    }
}

struct Superblocks {
    newest: Superblock,
    /// Pool offsets of those that differ from it.
    stale: Vec<u64>,
    is_one_damaged: bool,
}

/// Reads the superblocks of the pool of `any`.
fn superblocks(disk: &mut dyn PoolDisk, any: Superblock) -> Result<Superblocks, OpenError> {
    let mut valid = Vec::new();
    for offset in any.layout.superblocks() {
        match superblock_at(disk, offset) {
            Ok(Found::Valid(found)) if found.pool != any.pool => {
                return Err(OpenError::OtherPool { found: found.pool, expected: any.pool });
            }
            Ok(Found::Valid(found)) => valid.push((offset, found)),
            Ok(_) => {}
            Err(OpenError::Io { .. }) if !planted(Bug::NeedBothSuperblocks) => {}
            Err(error) => return Err(error),
        }
    }
    let newest = valid
        .iter()
        .map(|(_, superblock)| *superblock)
        .max_by_key(|superblock| superblock.sequence)
        .unwrap_or(any);
    // If the pool has grown since `any`, superblock C has moved and counts as stale.
    let offsets = newest.layout.superblocks().into_iter();
    let stale = offsets.filter(|offset| !valid.contains(&(*offset, newest))).collect();
    Ok(Superblocks { newest, stale, is_one_damaged: valid.len() < any.layout.superblocks().len() })
}
