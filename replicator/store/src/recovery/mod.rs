//! Formats and opens a pool. Opening reads the superblock, the checkpoint and the log, in that
//! order. Neither touches the checksum table.
//!
//! Opening always writes a checkpoint with a new generation to the other area, and makes that area
//! active. Log blocks beyond the point where replay stopped can therefore never become valid later,
//! and the log starts empty. If the old area had a damaged block, it is rewritten too.

mod catalog;
mod checkpoint;
mod damage;
mod disk;
#[cfg(test)]
mod fuzz;
mod offline;
mod replay;
mod scavenge;
mod survey;
mod unconfirmed;

use std::ops::Range;

use types::plant::{Bug, planted};
use types::{BLOCK, BootId, Buf, ClusterId, PoolId};

pub use self::disk::PoolDisk;
pub use self::offline::{Chunk, Image, OfflinePool, OfflineReplica, PoolSummary};
use self::replay::Replayed;
use self::survey::{Survey, survey};
use self::unconfirmed::Resolution;
use crate::api::MetadataPart;
use crate::error::OpenError;
use crate::format::label;
use crate::format::layout::{Area, Generation, Layout, Lsn, PARTITION_START, PROBED};
use crate::format::lost::MarkerSecret;
use crate::format::redundancy::AreaFormat;
use crate::format::superblock::{Shutdown, Superblock};
use crate::pool::{Areas, ChecksumTable, Growth, Journal, Pool, Unverified};
use crate::state::{PoolState, Released};

/// Parameters of [`format()`].
#[derive(Clone, Copy, Debug)]
pub struct FormatOptions {
    /// The cluster that it will belong to.
    pub cluster: ClusterId,
    /// The new pool's id, which must not have been used before.
    pub pool: PoolId,
    /// Must be unpredictable, and is not to be kept anywhere else.
    pub secret: MarkerSecret,
    /// Bytes per extent: a power of two between 64 KiB and 1 MiB; see [`DEFAULT_EXTENT_SIZE`].
    pub extent_size: u64,
    /// Format even if the device is not blank. Whatever it holds is lost.
    pub force: bool,
}

/// The default extent size in bytes, chosen by measurement.
pub const DEFAULT_EXTENT_SIZE: u64 = 256 << 10;

/// The default of [`OpenOptions::checksum_cache`]. It holds the checksums of 28 GiB.
pub const DEFAULT_CHECKSUM_CACHE: u64 = 32 << 20;

/// Parameters of [`crate::open`].
#[derive(Clone, Copy, Debug)]
pub struct OpenOptions {
    /// The cluster of this node.
    pub cluster: ClusterId,
    /// The pool that this node had before, if known.
    pub expected_pool: Option<PoolId>,
    /// The pool's boot id, which must be new if the disk may have lost its cache (R9).
    pub boot: BootId,
    /// Whether all of the device's space is allocated, unlike a sparse file. If not, data is
    /// written only to extents that have been zeroed at least once, provided that it can zero.
    pub preallocated: bool,
    /// Bytes of memory for checksums. Only those that I/O in flight needs can exceed it.
    pub checksum_cache: u64,
}

/// Formats `disk` as an empty pool.
///
/// # Errors
/// [`OpenError::NotBlank`] is the error that `force` is for. Only after [`OpenError::Io`] may the device have
/// been changed: its old content may be partly erased.
pub fn format(disk: &mut dyn PoolDisk, options: &FormatOptions) -> Result<(), OpenError> {
    let layout = Layout::new(disk.size(), options.extent_size)?;
    let old = survey(disk);
    if !options.force {
        require_blank(&old)?;
    }
    if let Ok(old) = old
        && old.superblock.layout != layout
    {
        erase(disk, &old.superblock.layout)?;
    }
    erase(disk, &layout)?;
    let generation = Generation(1);
    let superblock = Superblock {
        sequence: 1,
        cluster: options.cluster,
        pool: options.pool,
        secret: options.secret,
        layout,
        area: Area(0),
        generation,
        reserved: generation,
        features: 0,
        shutdown: Shutdown::Unclean,
    };
    activate(disk, &superblock, &PoolState::new(layout), &mut Areas::default(), Lsn(1))?;
    write_label(disk, options.pool)
}

/// Fails unless the survey of a device shows that it is blank.
fn require_blank(survey: &Result<Survey, OpenError>) -> Result<(), OpenError> {
    let found = match survey {
        Err(OpenError::Blank) => return Ok(()),
        Ok(Survey { overwritten: Some(found), .. }) | Err(OpenError::Foreign { found }) => {
            found.clone()
        }
        Ok(Survey { superblock: Superblock { pool, cluster, .. }, .. }) => {
            format!("Holdfast pool {pool} of cluster {cluster}")
        }
        Err(OpenError::SuperblocksCorrupt) => "a damaged Holdfast pool".to_owned(),
        Err(error) => return Err(error.clone()),
    };
    Err(OpenError::NotBlank { found })
}

/// Erases the metadata of the pool on `disk`, including its catalog and its label, so that the
/// device is blank. The groups, with their data and checksums, are not overwritten. An interrupted
/// call can be repeated.
///
/// # Errors
/// Refuses the same devices as [`identify`], and leaves them unchanged. After [`OpenError::Io`] the pool may
/// be partly erased.
pub fn wipe(disk: &mut dyn PoolDisk) -> Result<(), OpenError> {
    let layout = survey(disk)?.writable()?.superblock.layout;
    erase(disk, &layout)
}

/// Zeroes the metadata outside the groups. The checkpoints go first, so that a partly erased pool
/// cannot be opened, and the superblocks last, so that the device looks blank only when no key is
/// left on it.
fn erase(disk: &mut dyn PoolDisk, layout: &Layout) -> Result<(), OpenError> {
    let size = disk.size();
    let superblocks = layout.superblocks();
    let mut rest = vec![
        0..PARTITION_START,
        PARTITION_START + BLOCK..layout.catalog(0) + layout.catalog_bytes(),
        layout.area(Area(0))..layout.groups_start(),
        superblocks[2] + BLOCK..layout.size,
        size - PROBED..size,
    ];
    // Old data must not be taken for a superblock later.
    let searched = Layout::superblock_candidates(size).chain([2 * PARTITION_START]);
    rest.extend(searched.filter(|offset| !superblocks.contains(offset)).map(block_at));
    let headers = [0, 1].map(|area| AreaFormat::Redundant.headers(layout, Area(area))).concat();
    let checkpoints: Vec<_> = headers.into_iter().map(block_at).collect();
    let zeros = Buf::zeroed(1 << 20);
    for stage in [&checkpoints[..], &rest, &superblocks.map(block_at)] {
        for range in stage {
            let end = range.end.min(size);
            for at in (range.start..end).step_by(zeros.len()) {
                disk::write(disk, at, &zeros.slice(0..zeros.len().min((end - at) as usize)))?;
            }
        }
        disk::sync(disk)?;
    }
    Ok(())
}

/// The bytes of the block at this pool offset.
fn block_at(offset: u64) -> Range<u64> {
    offset..offset + BLOCK
}

/// Writes the checkpoint that `superblock` points to, and then the superblocks.
fn activate(
    disk: &mut dyn PoolDisk,
    superblock: &Superblock,
    state: &PoolState,
    areas: &mut Areas,
    first: Lsn,
) -> Result<(), OpenError> {
    let mut writer = areas.begin(state, superblock.log_area(first));
    while let Some((offset, data)) = writer.next_write(types::MAX_IO) {
        disk::write(disk, offset, &data)?;
    }
    areas.end(&writer);
    disk::sync(disk)?;
    write_superblocks(disk, superblock, &superblock.layout.superblocks())
}

/// Writes a checkpoint with a new generation to the inactive area, and makes that area active.
fn switch_area(
    disk: &mut dyn PoolDisk,
    superblock: &mut Superblock,
    state: &PoolState,
    areas: &mut Areas,
    first: Lsn,
) -> Result<(), OpenError> {
    // Generation `reserved` may have left log blocks behind, so use the next one. It needs no
    // reservation: until the superblock points to it, only this checkpoint carries it.
    superblock.sequence += 1;
    superblock.area = superblock.area.other();
    superblock.generation = Generation(superblock.reserved.0 + 1);
    superblock.reserved = superblock.generation;
    activate(disk, superblock, state, areas, first)
}

fn write_superblocks(
    disk: &mut dyn PoolDisk,
    superblock: &Superblock,
    offsets: &[u64],
) -> Result<(), OpenError> {
    let block = superblock.encode();
    for offset in offsets {
        disk::write(disk, *offset, &block)?;
        disk::sync(disk)?;
    }
    Ok(())
}

fn write_label(disk: &mut dyn PoolDisk, pool: PoolId) -> Result<(), OpenError> {
    let size = disk.size();
    let [primary, backup] = label::encode(pool, size, disk.sector_size() as usize);
    disk::write(disk, size - backup.len() as u64, &backup)?;
    // A power cut must not tear both tables.
    disk::sync(disk)?;
    disk::write(disk, 0, &primary)?;
    disk::sync(disk)
}

/// Refuses a pool that is not the one that `options` describe (R11), or that the device cannot hold.
fn check_pool(
    superblock: &Superblock,
    device_size: u64,
    options: &OpenOptions,
) -> Result<(), OpenError> {
    if superblock.cluster != options.cluster {
        return Err(OpenError::OtherCluster {
            found: superblock.cluster,
            expected: options.cluster,
        });
    }
    if let Some(expected) = options.expected_pool
        && expected != superblock.pool
        && !planted(Bug::TrustSwappedPool)
    {
        return Err(OpenError::OtherPool { found: superblock.pool, expected });
    }
    if device_size < superblock.layout.size {
        return Err(OpenError::TooSmall { size: device_size, needed: superblock.layout.size });
    }
    Ok(())
}

/// Opens the pool on `disk`.
pub(crate) fn recover(disk: &mut dyn PoolDisk, options: &OpenOptions) -> Result<Pool, OpenError> {
    let Survey { mut superblock, stale, needs_label, damaged, .. } = survey(disk)?.writable()?;
    check_pool(&superblock, disk.size(), options)?;
    let layout = superblock.layout;
    let Replayed { mut state, body, log, mut damage } = replay::state(disk, &superblock)?;
    let next = log.next;
    // Nothing has been written so far. A killed predecessor may have left a superblock in the disk's
    // cache, and no two of them may be torn at once.
    disk::sync(disk)?;
    // An older superblock may point to the area that is written next.
    write_superblocks(disk, &superblock, &stale)?;
    if needs_label {
        write_label(disk, superblock.pool)?;
    }
    let mut areas = Areas::default();
    // The blocks found here become durable before a superblock points to the checkpoint that
    // confirms them, because that checkpoint is synced first.
    let resolution = unconfirmed::resolve(disk, superblock.secret, &mut state)?;
    while state.needs_cleanup() {
        state.clean_up(usize::MAX, &mut Released::default());
    }

    // The pool counts as crashed until its next clean shutdown. The old value decides which checksums are
    // trusted.
    let shutdown = std::mem::replace(&mut superblock.shutdown, Shutdown::Unclean);
    // Both areas must be able to take further records, because an image cannot be written during a sweep
    // without a long pause. The old checkpoint is replaced too if no records lead from it to the state,
    // or if its area is damaged.
    match resolution {
        Resolution::Confirmed(confirmations) if damage.is_empty() => {
            areas.recovered(superblock.area, body, [log.records, confirmations].concat())
        }
        _ => {
            switch_area(disk, &mut superblock, &state, &mut areas, next)?;
            damage.erase(disk);
        }
    }
    switch_area(disk, &mut superblock, &state, &mut areas, next)?;
    let checksums =
        ChecksumTable::new(&Superblock { shutdown, ..superblock }, &state, options.checksum_cache);
    let unverified = Unverified::new(&state, shutdown);
    let catalogs = catalog::read(disk, &layout);
    damage.parts.extend(damaged);
    if catalogs.damaged {
        damage.parts.insert(MetadataPart::Catalog);
    }
    let catalog = catalog::recover(disk, layout, catalogs)?;
    let mut pool = Pool::new(
        Journal::new(superblock, state, areas, next),
        Growth::new(disk.size(), disk.sector_size()),
        checksums,
        unverified,
        catalog,
        options.boot,
        options.preallocated,
    );
    pool.report_later(damage.events());
    Ok(pool)
}

/// Reads the cluster id and the pool id from the superblock. Never writes.
///
/// # Errors
/// Only [`OpenError::Blank`] shows that the device holds nothing. [`OpenError::Foreign`] and
/// [`OpenError::Overwritten`] mean another program's data. After [`OpenError::SuperblocksCorrupt`] or
/// [`OpenError::Io`], the device may still be a pool (R11).
pub fn identify(disk: &mut dyn PoolDisk) -> Result<(ClusterId, PoolId), OpenError> {
    let superblock = survey(disk)?.writable()?.superblock;
    Ok((superblock.cluster, superblock.pool))
}
