//! Formats and opens a pool. Opening reads the superblock, the checkpoint, the log and the checksum
//! table, in that order.
//!
//! Opening always writes a checkpoint with a new generation to the other area, and makes that area
//! active. Log blocks beyond the point where replay stopped can therefore never become valid later,
//! and the log starts empty.

mod catalog;
mod disk;
#[cfg(test)]
mod fuzz;
mod replay;

use types::plant::{Bug, planted};
use types::{BLOCK, BootId, Buf, ClusterId, PoolId};

pub use self::disk::PoolDisk;
use crate::error::OpenError;
use crate::format::layout::{Area, Generation, Layout, Lsn, MIN_POOL, PhysicalExtent};
use crate::format::superblock::{Found, Superblock};
use crate::pool::{ChecksumTable, Pool};
use crate::state::PoolState;

/// Parameters of [`format()`].
#[derive(Clone, Copy, Debug)]
pub struct FormatOptions {
    /// The cluster that it will belong to.
    pub cluster: ClusterId,
    /// The new pool's id, which must not have been used before.
    pub pool: PoolId,
    /// Bytes per extent: a power of two between 64 KiB and 1 MiB; see [`DEFAULT_EXTENT_SIZE`].
    pub extent_size: u64,
    /// Format even if the device is not blank. Whatever it holds is lost.
    pub force: bool,
}

/// The default extent size in bytes, chosen by measurement.
pub const DEFAULT_EXTENT_SIZE: u64 = 256 << 10;

/// Parameters of [`crate::open`].
#[derive(Clone, Copy, Debug)]
pub struct OpenOptions {
    /// The cluster of this node.
    pub cluster: ClusterId,
    /// The pool that this node had before, if known.
    pub expected_pool: Option<PoolId>,
    /// The host's boot id (R9).
    pub boot: BootId,
    /// Whether all of the device's space is allocated, unlike a sparse file. If not, data is
    /// written only to extents that have been zeroed at least once.
    pub preallocated: bool,
}

/// Formats `disk` as an empty pool.
///
/// # Errors
/// The device is not blank (without `force`), too small, or failed.
pub fn format(disk: &mut dyn PoolDisk, options: &FormatOptions) -> Result<(), OpenError> {
    let layout = Layout::new(disk.size(), options.extent_size)?;
    if let Some(found) = disk::probe(disk)?.filter(|_| !options.force) {
        return Err(OpenError::NotBlank { found });
    }
    // Erase the old superblocks first, so that a crash during formatting leaves a device that is
    // not a pool. Clear the checksum table too, because pages of an earlier pool would look valid.
    let zeros = Buf::zeroed(1 << 20);
    clear(disk, &zeros, 0, layout.area(Area(0)))?;
    disk::sync(disk)?;
    clear(disk, &zeros, layout.area(Area(0)), layout.extent_offset(PhysicalExtent(0)))?;
    let generation = Generation(1);
    let body = PoolState::new(layout).checkpoint(generation, Lsn(1));
    disk::write(disk, layout.area(Area(0)), &body)?;
    disk::sync(disk)?;
    let superblock = Superblock {
        sequence: 1,
        cluster: options.cluster,
        pool: options.pool,
        layout,
        area: Area(0),
        generation,
        reserved: generation,
    };
    write_pair(disk, &superblock)
}

fn clear(disk: &mut dyn PoolDisk, zeros: &Buf, mut at: u64, end: u64) -> Result<(), OpenError> {
    while at < end {
        let len = (end - at).min(zeros.len() as u64);
        disk::write(disk, at, &zeros.slice(0..len as usize))?;
        at += len;
    }
    Ok(())
}

fn write_pair(disk: &mut dyn PoolDisk, superblock: &Superblock) -> Result<(), OpenError> {
    let block = superblock.encode();
    for copy in 0..2 {
        disk::write(disk, Layout::superblock(copy), &block)?;
        disk::sync(disk)?;
    }
    Ok(())
}

/// Opens the pool on `disk`.
pub(crate) fn recover(disk: &mut dyn PoolDisk, options: &OpenOptions) -> Result<Pool, OpenError> {
    let mut superblock = read_superblock(disk)?;
    if superblock.cluster != options.cluster {
        let (found, expected) = (superblock.cluster, options.cluster);
        return Err(OpenError::OtherCluster { found, expected });
    }
    let other = |pool: &PoolId| *pool != superblock.pool && !planted(Bug::TrustSwappedPool);
    if let Some(expected) = options.expected_pool.filter(other) {
        return Err(OpenError::OtherPool { found: superblock.pool, expected });
    }
    let layout = superblock.layout;
    if disk.size() < layout.size {
        return Err(OpenError::TooSmall { size: disk.size(), needed: layout.size });
    }
    let Superblock { area, generation, .. } = superblock;
    let (mut state, first) = replay::checkpoint(disk, &layout, area, generation)?;
    let next_lsn = replay::log(disk, &layout, area, generation, first, &mut state)?;
    // The blocks found here become durable before a superblock points to the checkpoint that
    // confirms them, because that checkpoint is synced first.
    replay::unconfirmed(disk, &mut state)?;

    // Generation `reserved` may have left log blocks behind, so use the next one. It needs no
    // reservation: until the superblock points to it, only this checkpoint carries it.
    let area = area.other();
    let generation = Generation(superblock.reserved.0 + 1);
    // An unreadable copy of a page is treated as damaged.
    let checksums = ChecksumTable::load(&state, generation, |offset, len| {
        disk::read_blocks(disk, offset, len).0
    });
    disk::write(disk, layout.area(area), &state.checkpoint(generation, next_lsn))?;
    disk::sync(disk)?;
    superblock.sequence += 1;
    superblock.area = area;
    superblock.generation = generation;
    superblock.reserved = generation;
    write_pair(disk, &superblock)?;
    let catalog = catalog::recover(disk, layout)?;
    Ok(Pool::new(
        superblock,
        state,
        next_lsn,
        checksums,
        catalog,
        options.boot,
        options.preallocated,
    ))
}

/// Reads the cluster id and the pool id from the superblock.
///
/// # Errors
/// The device is not a pool, or the pool is damaged; see [`OpenError`].
pub fn identify(disk: &mut dyn PoolDisk) -> Result<(ClusterId, PoolId), OpenError> {
    let superblock = read_superblock(disk)?;
    Ok((superblock.cluster, superblock.pool))
}

/// Returns the newest superblock, and uses it to overwrite a damaged, unreadable or older copy.
fn read_superblock(disk: &mut dyn PoolDisk) -> Result<Superblock, OpenError> {
    let size = disk.size();
    if size < 2 * BLOCK {
        return Err(OpenError::TooSmall { size, needed: MIN_POOL });
    }
    let mut valid = Vec::new();
    let mut damaged = false;
    let mut foreign = false;
    for copy in 0..2 {
        let (block, unreadable) = disk::read_blocks(disk, Layout::superblock(copy), BLOCK);
        if let Some((_, errno)) = unreadable.first().copied() {
            if planted(Bug::NeedBothSuperblocks) {
                return Err(OpenError::Io { errno, offset: Layout::superblock(copy) });
            }
            damaged = true;
            continue;
        }
        match Superblock::decode(block.as_slice())? {
            Found::Valid(superblock) => valid.push((copy, superblock)),
            Found::Damaged => damaged = true,
            // A crash cannot cause this, because even a torn superblock keeps its magic.
            Found::Other => foreign |= !types::is_zeros(block.as_slice()),
        }
    }
    if foreign && let Some(found) = disk::probe(disk)? {
        return Err(OpenError::Foreign { found });
    }
    let Some((_, newest)) = valid.iter().max_by_key(|(_, found)| found.sequence).copied() else {
        // The probe fails if a copy is unreadable, so such a device is never reported as blank
        // (R11).
        return Err(match disk::probe(disk)? {
            _ if damaged => OpenError::SuperblocksCorrupt,
            None => OpenError::Blank,
            Some(found) => OpenError::Foreign { found },
        });
    };
    if let Some((_, other)) = valid.iter().find(|(_, found)| found.pool != newest.pool) {
        return Err(OpenError::OtherPool { found: other.pool, expected: newest.pool });
    }
    for copy in 0..2 {
        if !valid.contains(&(copy, newest)) {
            disk::write(disk, Layout::superblock(copy), &newest.encode())?;
            disk::sync(disk)?;
        }
    }
    Ok(newest)
}
