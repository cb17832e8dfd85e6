//! Sizes and durations that more than one crate must agree on.

use core::time::Duration;

/// Block size of replicas and pools, in bytes. Their offsets and lengths are multiples of it (R23).
pub const BLOCK: u64 = 4096;

/// Smallest unit of I/O on a volume, in bytes. Front-end offsets and lengths are multiples of it.
/// I/O in whole [`BLOCK`]s is faster.
pub const SECTOR: u64 = 512;

/// Bytes covered by one write-intent record (R17).
pub const REGION: u64 = 1 << 20;

/// Unit of comparison during resync, in bytes (R19).
pub const HASH_BLOCK: u64 = 64 << 10;

/// Bytes covered by one bit of a replica's dirty bitmap (R19). A region takes one 64-bit word.
pub const DIRTY_CHUNK: u64 = REGION / u64::BITS as u64;

/// The mask of the [`DIRTY_CHUNK`]s of `region` that the volume range `bytes` touches. Bit 0 is the
/// region's first chunk. `bytes` must overlap the region.
#[must_use]
pub fn dirty_chunks(region: u32, bytes: &core::ops::Range<u64>) -> u64 {
    let start = u64::from(region) * REGION;
    let first = bytes.start.saturating_sub(start) / DIRTY_CHUNK;
    let last = (bytes.end.min(start + REGION) - start - 1) / DIRTY_CHUNK;
    (u64::MAX << first) & (u64::MAX >> (63 - last))
}

/// Longest payload of one read or write anywhere (front-end, engine, wire, store), in bytes.
pub const MAX_IO: u64 = 1 << 20;

/// Largest volume, in bytes: the limit of ext4 with its default block size. Every decoder enforces
/// it before allocating.
pub const MAX_VOLUME: u64 = 16 << 40;

/// The most replicas that a pool with `capacity` bytes for data can hold: one per 128 MiB.
#[must_use]
pub fn max_replicas(capacity: u64) -> u32 {
    (capacity / (128 << 20)).clamp(1024, 8192) as u32
}

/// The most snapshots that a pool with `capacity` bytes for data can hold: one per 16 MiB.
#[must_use]
pub fn max_snapshots(capacity: u64) -> u32 {
    (capacity / (16 << 20)).clamp(4096, 65_536) as u32
}

/// The longest read lease that a reply of a replica grants its engine, measured by the replica from the
/// time of the reply. An engine may ask for shorter ones (R8).
pub const LEASE: Duration = Duration::from_millis(3000);

/// Length of an era (R18).
pub const ERA: Duration = Duration::from_secs(30);

/// Whether `offset` and `len` (bytes) are block-aligned, non-empty and inside a volume of `size`.
#[must_use]
pub const fn in_bounds(offset: u64, len: u64, size: u64) -> bool {
    are_within(BLOCK, offset, len, size)
}

/// Whether `offset` and `len` (bytes) are whole sectors, at least one, inside a volume of `size`.
#[must_use]
pub const fn in_sectors(offset: u64, len: u64, size: u64) -> bool {
    are_within(SECTOR, offset, len, size)
}

/// Total size in bytes of the blocks that the range touches. The range must satisfy [`in_sectors`].
#[must_use]
pub const fn in_blocks(offset: u64, len: u64) -> u64 {
    (offset % BLOCK + len).next_multiple_of(BLOCK)
}

const fn are_within(unit: u64, offset: u64, len: u64, size: u64) -> bool {
    len > 0
        && offset.is_multiple_of(unit)
        && len.is_multiple_of(unit)
        && len <= size
        && offset <= size - len
}
