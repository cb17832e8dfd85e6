//! The layout of a pool, and the typed numbers that address its parts.
//!
//! ```text
//! 0              partition table (see `label`)
//! 1 MiB          superblock A, then zeros up to 128 KiB
//! guard          catalog A, then unused; a power of two of at least 1/128 of the pool, to 128 MiB
//!                superblock B
//! area 0         checkpoint (header, body) | log blocks
//! area 1         checkpoint (header, body) | log blocks
//! checksum table page 0 copy A, page 0 copy B, page 1 copy A, …
//! catalog B
//! data extents   aligned to the extent size
//!                superblock C
//! last MiB       backup partition table (less than 1 MiB in a pool below 128 MiB)
//! ```
//!
//! Other tools write to both ends of a disk, so everything before superblock B and after the data
//! is redundant. B has few possible positions, so it can be found after the device was expanded. C
//! shows that the device is a pool even if all other metadata is destroyed. All positions follow
//! from any one superblock.
//!
//! One area is active at a time. A checkpoint is written to the inactive area, and a superblock
//! update then switches to it.

use std::ops::Range;

use types::{BLOCK, REGION};

use crate::error::OpenError;

/// The version of the on-disk format. A pool with any other version is refused.
///
/// Increment it for every incompatible change in this folder, and add a line here.
///
/// - 3: the first released version.
/// - 4: a partition table, three superblocks, the catalog, lost-block markers bound to their place.
/// - 5: lost-block markers contain a secret from the superblock.
/// - 6: sparse extents, records for runs of blocks, a longer log in large pools.
pub(crate) const FORMAT_VERSION: u32 = 6;

/// Smallest pool, in bytes.
pub(crate) const MIN_POOL: u64 = 16 << 20;
/// Maximum number of replicas in a pool.
pub(crate) const MAX_REPLICAS: u32 = 1024;

/// Where the label's partition begins. It begins with superblock A.
pub(crate) const PARTITION_START: u64 = 1 << 20;
/// Bytes at the start of a device or partition in which other programs have their signatures.
pub(crate) const PROBED: u64 = 128 << 10;
const GUARD_START: u64 = PARTITION_START + PROBED;
/// The guard takes at least this fraction of the pool, up to [`MAX_GUARD`] bytes.
const GUARD_SHARE: u64 = 128;
/// More than the 100 MiB that common recipes for clearing a disk overwrite.
const MAX_GUARD: u64 = 128 << 20;
/// Enough bytes for [`MAX_REPLICAS`] entries of 4 KiB and [`MAX_SNAPSHOTS`] of 1 KiB.
const MAX_CATALOG: u64 = 8 << 20;
/// Checkpoint bytes reserved per replica, excluding its extent map and write-intent records.
const REPLICA_BYTES: u64 = 236;
/// Checkpoint bytes reserved per region. A write-intent record needs at most [`INTENT_RUN_BYTES`]
/// of them, and the remainder holds the redirect map and [`MIN_UNCONFIRMED`] blocks.
const REGION_BYTES: u64 = 20;
/// Checkpoint bytes per run of equal write-intent records.
const INTENT_RUN_BYTES: u64 = 16;
/// Checkpoint bytes per redirect or sparse extent, in addition to its map entry.
const REDIRECT_BYTES: u64 = 40;
/// Upper bound of [`Layout::max_redirects`].
const MAX_REDIRECTS: u64 = 1 << 18;
/// Lower bound of [`Layout::max_redirects`]. It exceeds what a single write can need.
const MIN_REDIRECTS: u64 = 32;
/// Maximum number of sparse extents in a pool. It bounds their memory, whatever the pool's size.
pub(crate) const MAX_SPARSE: usize = 1 << 18;
/// Bounds of [`Layout::max_unconfirmed`].
const MIN_UNCONFIRMED: u64 = 2048;
const MAX_UNCONFIRMED: u64 = 16_384;
/// Checkpoint bytes per unconfirmed block.
const UNCONFIRMED_BYTES: u64 = 13;
/// Maximum checkpoint bytes per physical extent, whether the head or a snapshot owns it.
const MAP_ENTRY_BYTES: u64 = 16;
/// Maximum number of snapshots in a pool.
pub(crate) const MAX_SNAPSHOTS: u32 = 4096;
/// Checkpoint bytes per snapshot, excluding its extents.
const SNAPSHOT_BYTES: u64 = 28;
/// The total size of a pool's replicas may be this multiple of the pool's size.
const OVERCOMMIT: u64 = 16;
/// Even a small pool can provision this many regions.
const MIN_PROVISION: u64 = 16 << 10;
/// Header bytes of a checksum page; see [`super::checksum_page`].
pub(crate) const PAGE_HEADER: u64 = 32;

macro_rules! number {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) struct $name(pub(crate) $inner);
    };
}

number!(
    /// The index of an extent in the pool's data area.
    PhysicalExtent(u32));
number!(
    /// The index of an extent in a replica's address space.
    LogicalExtent(u32));
number!(
    /// The index of a 1 MiB region of a replica (R17).
    Region(u32));
number!(
    /// Identifies a replica in the pool's metadata. It may be reused after the replica is deleted.
    ReplicaIndex(u32));
number!(
    /// The period of a replica's history between two snapshots. The first version is 1.
    Version(u32));
number!(
    /// Log sequence number: the number of a log block. It is never reused within a pool.
    Lsn(u64));
number!(
    /// Identifies one use of a metadata area: one checkpoint and the log that follows it.
    Generation(u64));
number!(
    /// One of the two metadata areas: 0 or 1.
    Area(u32));

/// A block of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LogicalBlock {
    pub(crate) logical: LogicalExtent,
    /// The block's index within its extent.
    pub(crate) within: u8,
}

impl LogicalBlock {
    /// This block and those after it, up to the end of the largest possible extent.
    pub(crate) fn onwards(self) -> impl Iterator<Item = Self> {
        (self.within..=u8::MAX).map(move |within| Self { within, ..self })
    }

    /// Whether `next` is the following block of the same extent.
    pub(crate) fn precedes(self, next: Self) -> bool {
        self.onwards().nth(1) == Some(next)
    }
}

impl Area {
    pub(crate) const fn other(self) -> Self {
        Self(1 - self.0)
    }
}

/// The geometry of a pool. It is computed from the pool size and the extent size rather than
/// stored, so it cannot be corrupted independently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Layout {
    /// Bytes of the device that the pool uses.
    pub(crate) size: u64,
    pub(crate) extent_size: u64,
    pub(crate) extents: u32,
    pub(super) checkpoint_blocks: u64,
    pub(crate) log_blocks: u64,
    /// Bytes of each of the two catalog areas.
    pub(crate) catalog_bytes: u64,
    areas_start: u64,
    table_start: u64,
    extents_start: u64,
    /// Maximum total number of regions of all replicas.
    pub(crate) max_regions: u64,
    /// Maximum number of unconfirmed blocks. Recovery has to read each of them.
    pub(crate) max_unconfirmed: usize,
}

impl Layout {
    /// The layout of a pool of `size` bytes.
    pub(crate) fn new(size: u64, extent_size: u64) -> Result<Self, OpenError> {
        if !extent_size.is_power_of_two() || !(64 << 10..=REGION).contains(&extent_size) {
            return Err(OpenError::BadExtentSize { extent_size });
        }
        if size < MIN_POOL {
            return Err(OpenError::TooSmall { size, needed: MIN_POOL });
        }
        let size = size - size % BLOCK;
        let max_regions = (OVERCOMMIT * (size / REGION)).max(MIN_PROVISION);
        let log_blocks = (size / BLOCK / 1024).clamp(64, 16_384);
        let max_unconfirmed = (size / BLOCK / 16).clamp(MIN_UNCONFIRMED, MAX_UNCONFIRMED);
        // The metadata is sized for an upper bound of the extent count, because the exact count
        // depends on the metadata's size.
        let most = u32::try_from(size / extent_size).unwrap_or(u32::MAX - 1).min(u32::MAX - 1);
        let checkpoint_bytes = u64::from(MAX_REPLICAS) * REPLICA_BYTES
            + max_regions * REGION_BYTES
            + u64::from(MAX_SNAPSHOTS) * SNAPSHOT_BYTES
            + (max_unconfirmed - MIN_UNCONFIRMED) * UNCONFIRMED_BYTES
            + u64::from(most).min(MAX_SPARSE as u64) * REDIRECT_BYTES
            + u64::from(most) * MAP_ENTRY_BYTES;
        let checkpoint_blocks = 1 + checkpoint_bytes.div_ceil(BLOCK);
        let catalog_bytes = (size / GUARD_SHARE / BLOCK * BLOCK).min(MAX_CATALOG);
        let [_, middle, last] = superblocks(size);
        let areas_start = middle + 2 * BLOCK;
        let table_start = areas_start + 2 * (checkpoint_blocks + log_blocks) * BLOCK;
        let per_page = (BLOCK - PAGE_HEADER) / (extent_size / BLOCK * 4);
        let table_bytes = 2 * BLOCK * u64::from(most).div_ceil(per_page);
        let extents_start =
            (table_start + table_bytes + catalog_bytes).next_multiple_of(extent_size);
        let extents =
            u32::try_from(last.saturating_sub(extents_start) / extent_size).unwrap_or(most);
        if extents == 0 {
            return Err(OpenError::TooSmall { size, needed: extents_start + extent_size });
        }
        Ok(Self {
            size,
            extent_size,
            extents: extents.min(most),
            checkpoint_blocks,
            log_blocks,
            catalog_bytes,
            areas_start,
            table_start,
            extents_start,
            max_regions,
            max_unconfirmed: max_unconfirmed as usize,
        })
    }

    /// Pool offsets of superblocks A, B and C.
    pub(crate) fn superblocks(&self) -> [u64; 3] {
        superblocks(self.size)
    }

    /// Where a device of `size` bytes may have a superblock, even if its pool has another size. An
    /// offset that can lie in a pool's data comes after all that are superblocks of that pool.
    pub(crate) fn superblock_candidates(size: u64) -> impl Iterator<Item = u64> {
        let guards = (MIN_POOL / GUARD_SHARE).ilog2()..=MAX_GUARD.ilog2();
        let middle = guards.map(|shift| GUARD_START + (1 << shift));
        let [first, _, last] = superblocks(size);
        [first, last].into_iter().chain(middle).filter(move |offset| offset + BLOCK <= size)
    }

    /// Pool offset of catalog `copy` (0 or 1).
    pub(crate) fn catalog(&self, copy: u64) -> u64 {
        if copy == 0 { GUARD_START } else { self.extents_start - self.catalog_bytes }
    }

    /// Pool offset of an area's checkpoint header.
    pub(crate) fn area(&self, area: Area) -> u64 {
        self.areas_start + u64::from(area.0) * (self.checkpoint_blocks + self.log_blocks) * BLOCK
    }

    /// Pool offset of block `index` of an area's log.
    pub(crate) fn log(&self, area: Area, index: u64) -> u64 {
        self.area(area) + (self.checkpoint_blocks + index) * BLOCK
    }

    /// Blocks, and therefore checksums, per extent.
    pub(crate) fn extent_blocks(&self) -> usize {
        (self.extent_size / BLOCK) as usize
    }

    /// The number of extents whose checksums share a page.
    pub(crate) fn extents_per_page(&self) -> u32 {
        ((BLOCK - PAGE_HEADER) / (self.extent_size / BLOCK * 4)) as u32
    }

    /// Pages of the checksum table.
    pub(crate) fn pages(&self) -> u32 {
        self.extents.div_ceil(self.extents_per_page())
    }

    /// Pool offset of one copy (0 or 1) of a page of the checksum table.
    pub(crate) fn page(&self, page: u32, copy: u64) -> u64 {
        self.table_start + (u64::from(page) * 2 + copy) * BLOCK
    }

    /// Pool offset of a physical extent.
    pub(crate) fn extent_offset(&self, physical: PhysicalExtent) -> u64 {
        self.extents_start + u64::from(physical.0) * self.extent_size
    }

    /// Pool offset and length of a physical extent.
    pub(crate) fn span(&self, physical: PhysicalExtent) -> (u64, u64) {
        (self.extent_offset(physical), self.extent_size)
    }

    /// Divides `bytes` by the extent size, which is a power of two. Returns quotient and remainder.
    fn split(&self, bytes: u64) -> (u32, u64) {
        (
            (bytes >> self.extent_size.trailing_zeros()) as u32,
            bytes & self.extent_size.wrapping_sub(1),
        )
    }

    /// The physical extent that contains a pool offset, and the offset within it.
    pub(crate) fn physical_at(&self, offset: u64) -> (PhysicalExtent, u64) {
        let (physical, within) = self.split(offset - self.extents_start);
        (PhysicalExtent(physical), within)
    }

    /// The logical extent that contains a volume offset, and the offset within it.
    pub(crate) fn logical_at(&self, offset: u64) -> (LogicalExtent, u64) {
        let (logical, within) = self.split(offset);
        (LogicalExtent(logical), within)
    }

    /// The logical extents that the bytes `offset..end` touch.
    pub(crate) fn logical_range(&self, offset: u64, end: u64) -> Range<u32> {
        self.logical_at(offset).0.0..self.logical_at(end - 1).0.0 + 1
    }

    /// The block of a replica that holds a volume offset.
    pub(crate) fn block_at(&self, offset: u64) -> LogicalBlock {
        let (logical, within) = self.logical_at(offset);
        LogicalBlock { logical, within: (within / BLOCK) as u8 }
    }

    /// The blocks of a block-aligned byte range.
    pub(crate) fn blocks_in(self, bytes: Range<u64>) -> impl Iterator<Item = LogicalBlock> {
        bytes.step_by(BLOCK as usize).map(move |at| self.block_at(at))
    }

    /// Maximum number of redirect extents. It is limited by the space in a checkpoint, and to a
    /// third of all extents, because each redirect extent can keep its base from being freed.
    pub(crate) fn max_redirects(&self) -> usize {
        let spare = self.max_regions * (REGION_BYTES - INTENT_RUN_BYTES)
            - MIN_UNCONFIRMED * UNCONFIRMED_BYTES;
        u64::from(self.extents / 3).clamp(MIN_REDIRECTS, MAX_REDIRECTS).min(spare / REDIRECT_BYTES)
            as usize
    }

    /// The number of logical extents in a replica of `size` bytes.
    pub(crate) fn logical_extents(&self, size: u64) -> usize {
        size.div_ceil(self.extent_size) as usize
    }

    /// The region that contains a logical extent. Extents never cross region boundaries.
    pub(crate) fn region_of(&self, logical: LogicalExtent) -> Region {
        Region((u64::from(logical.0) * self.extent_size / REGION) as u32)
    }
}

fn superblocks(size: u64) -> [u64; 3] {
    let guard = (size / GUARD_SHARE).next_power_of_two().min(MAX_GUARD);
    [PARTITION_START, GUARD_START + guard, size - guard.min(PARTITION_START) - BLOCK]
}

/// The number of regions in a replica of `size` bytes.
pub(crate) fn regions(size: u64) -> usize {
    size.div_ceil(REGION) as usize
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn nothing_overlaps_and_everything_fits() {
        for size in [MIN_POOL, 64 << 20, (10 << 30) + 12345, 1 << 40] {
            for extent_size in [64 << 10, 256 << 10, 1 << 20] {
                let layout = Layout::new(size, extent_size).unwrap();
                let end_of_log = layout.log(Area(1), layout.log_blocks);
                assert!(layout.log(Area(0), layout.log_blocks) <= layout.area(Area(1)));
                assert_eq!(end_of_log, layout.page(0, 0));
                assert!(layout.page(layout.pages(), 0) <= layout.catalog(1));
                assert!(
                    layout.extent_offset(PhysicalExtent(layout.extents)) <= layout.superblocks()[2]
                );
                assert!(layout.catalog(0) + layout.catalog_bytes <= layout.superblocks()[1]);
                assert!(
                    Layout::superblock_candidates(2 * layout.size)
                        .any(|at| at == layout.superblocks()[1])
                );
                assert_eq!(layout.extent_offset(PhysicalExtent(0)) % extent_size, 0);
                assert!(
                    u64::from(layout.extents) * extent_size > size / 10 * 9 || size < 1 << 30,
                    "metadata takes too much of {size}"
                );
            }
        }
    }

    #[test]
    fn invalid_geometry_is_refused() {
        assert!(matches!(Layout::new(1 << 30, 5000), Err(OpenError::BadExtentSize { .. })));
        assert!(matches!(Layout::new(1 << 20, 64 << 10), Err(OpenError::TooSmall { .. })));
    }
}
