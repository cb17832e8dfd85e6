//! The sizes of a pool's parts, which are chosen when it is formatted and stored in its superblock,
//! and the limits that keep every possible state small enough for a checkpoint.

use bytemuck::{Pod, Zeroable};
use types::{BLOCK, REGION};

use crate::error::OpenError;

/// Smallest pool, in bytes.
pub(crate) const MIN_POOL: u64 = 16 << 20;
/// Header bytes of a checksum page.
pub(crate) const PAGE_HEADER: u64 = 40;
/// The guard and each catalog area take this fraction of a new pool, up to their maximum.
const SHARE: u64 = 128;
pub(super) const MIN_GUARD: u64 = MIN_POOL / SHARE;
/// More than the 100 MiB that common recipes for clearing a disk overwrite.
pub(super) const MAX_GUARD: u64 = 128 << 20;
/// A replica takes about 1 KiB and a snapshot about 200 bytes (docs/reference/limits.md).
const MAX_CATALOG: u64 = 16 << 20;
const MIN_LOG_BLOCKS: u64 = 64;
/// Formatting clears both logs, and opening reads one.
const MAX_LOG_BLOCKS: u64 = 6144;
/// The most checksum pages in a group. They cover nearly 4 GiB of data.
const MAX_GROUP_PAGES: u64 = 1024;

/// The total size of a pool's replicas may be this multiple of the pool's size.
const OVERCOMMIT: u64 = 16;
/// Even a small pool can provision this many regions.
const MIN_PROVISION: u64 = 16 << 10;

/// An extent causes at most two differences between neighbouring versions. The rest is for discards in
/// clones, which cause them without taking an extent, and for zero marks.
pub(super) const SPLITS_PER_EXTENT: u64 = 4;

/// What a zero mark counts as, in extents of this many `blocks`: one split for its position, and one for
/// each word of its bitmap that can be set.
pub(super) fn splits_per_mark(blocks: usize) -> usize {
    1 + blocks.div_ceil(64)
}

// Upper bounds of the bytes in a checkpoint's image.
/// Per replica, without its snapshots and the rows of its tables.
pub(super) const REPLICA_BYTES: u64 = 370;
pub(super) const SNAPSHOT_BYTES: u64 = 50;
pub(super) const REGION_BYTES: u64 = 20;
/// Per physical extent, including a bitmap of its blocks and its share of the splits.
pub(super) const EXTENT_BYTES: u64 = 120;
pub(super) const UNCONFIRMED_BYTES: u64 = 19;

/// Maximum total number of regions of all replicas in a pool of `size` bytes.
pub(super) fn max_regions(size: u64) -> u64 {
    (OVERCOMMIT * (size / REGION)).max(MIN_PROVISION)
}

/// Maximum number of unconfirmed blocks in a pool of `size` bytes.
pub(super) fn max_unconfirmed(size: u64) -> u64 {
    (size / BLOCK / 16).clamp(2048, 16_384)
}

/// An upper bound of the bytes of a checkpoint's image in a pool of `size` bytes.
pub(super) fn max_image(size: u64, extent_size: u64) -> u64 {
    u64::from(types::max_replicas(size)) * REPLICA_BYTES
        + u64::from(types::max_snapshots(size)) * SNAPSHOT_BYTES
        + max_regions(size) * REGION_BYTES
        + max_unconfirmed(size) * UNCONFIRMED_BYTES
        + size / extent_size * EXTENT_BYTES
}

/// The bytes of the guard of a pool that is formatted with `size` bytes.
pub(super) fn guard(size: u64) -> u64 {
    (size / SHARE).next_power_of_two().min(MAX_GUARD)
}

/// The number of extents whose checksums share a page.
pub(super) fn extents_per_page(extent_size: u64) -> Result<u64, OpenError> {
    if !extent_size.is_power_of_two() || !(64 << 10..=REGION).contains(&extent_size) {
        return Err(OpenError::BadExtentSize { extent_size });
    }
    Ok((BLOCK - PAGE_HEADER) / (extent_size / BLOCK * 4))
}

/// The sizes that stay the same when a pool grows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Pod, Zeroable)]
#[repr(C)]
pub(super) struct Geometry {
    pub(super) guard_bytes: u32,
    /// Of each of the two catalog areas.
    pub(super) catalog_blocks: u32,
    /// Of each of the two logs.
    pub(super) log_blocks: u32,
    /// Of the part of each checkpoint that precedes its log, including the header.
    pub(super) checkpoint_blocks: u32,
    /// Of the part of each checkpoint that every group adds.
    pub(super) stripe_blocks: u32,
    /// Checksum pages per group.
    pub(super) group_pages: u32,
}

impl Geometry {
    /// The geometry for a new pool of `size` bytes.
    pub(super) fn choose(size: u64, extent_size: u64) -> Result<Self, OpenError> {
        let page_data = extents_per_page(extent_size)? * extent_size;
        let group_pages = size.div_ceil(page_data).min(MAX_GROUP_PAGES);
        // The surplus is for the limits that metadata and additional replicas count towards.
        let group = group_pages * page_data / 8 * 9;
        let stripe =
            OVERCOMMIT * group / REGION * REGION_BYTES + group / extent_size * EXTENT_BYTES;
        Ok(Self {
            guard_bytes: guard(size) as u32,
            catalog_blocks: ((size / SHARE).min(MAX_CATALOG) / BLOCK) as u32,
            log_blocks: (size / BLOCK / 256).clamp(MIN_LOG_BLOCKS, MAX_LOG_BLOCKS) as u32,
            checkpoint_blocks: 1 + max_image(0, extent_size).div_ceil(BLOCK) as u32,
            stripe_blocks: stripe.div_ceil(BLOCK) as u32,
            group_pages: group_pages as u32,
        })
    }

    /// Refuses sizes with which parts would overlap or be unusable.
    pub(super) fn check(&self) -> Result<(), OpenError> {
        let fields = [
            ("guard size", self.guard_bytes, MIN_GUARD..=MAX_GUARD),
            ("catalog size", self.catalog_blocks, 1..=u64::from(self.guard_bytes) / BLOCK),
            ("log size", self.log_blocks, MIN_LOG_BLOCKS..=1 << 16),
            ("checkpoint size", self.checkpoint_blocks, 2..=1 << 16),
            ("stripe size", self.stripe_blocks, 1..=1 << 16),
            ("group size", self.group_pages, 1..=1 << 16),
        ];
        match fields.into_iter().find(|(_, value, valid)| !valid.contains(&u64::from(*value))) {
            Some((field, value, _)) => {
                Err(OpenError::SuperblockInvalid { field, value: value.into() })
            }
            None => Ok(()),
        }
    }
}
