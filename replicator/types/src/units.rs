//! Sizes and durations that more than one crate must agree on.

use core::time::Duration;

/// Block of every replica and pool, in bytes (R23): there, offsets and lengths are multiples of it.
pub const BLOCK: u64 = 4096;

/// Smallest unit of a volume's I/O, in bytes: offsets and lengths of front-ends are multiples of it. Whole
/// [`BLOCK`]s are quicker.
pub const SECTOR: u64 = 512;

/// Unit of the tags of R17, in bytes.
pub const REGION: u64 = 1 << 20;

/// Unit of comparison during resync, in bytes (R19).
pub const HASH_BLOCK: u64 = 64 << 10;

/// Bytes that one bit of a replica's dirty map stands for (R19): a region has one word.
pub const DIRTY_PIECE: u64 = REGION / u64::BITS as u64;

/// A bit for each [`DIRTY_PIECE`] of `region` that `bytes` of the volume touch; bit 0 is its first one. They must touch some.
#[must_use]
pub fn dirty_pieces(region: u32, bytes: &core::ops::Range<u64>) -> u64 {
    let start = u64::from(region) * REGION;
    let first = bytes.start.saturating_sub(start) / DIRTY_PIECE;
    let last = (bytes.end.min(start + REGION) - start - 1) / DIRTY_PIECE;
    (u64::MAX << first) & (u64::MAX >> (63 - last))
}

/// Longest payload of one read or write anywhere (front-end, engine, wire, store), in bytes.
pub const MAX_IO: u64 = 1 << 20;

/// Largest volume, in bytes (what ext4 can be with its default blocks): a bound that every decoder
/// enforces before it allocates.
pub const MAX_VOLUME: u64 = 16 << 40;

/// What a reply of a replica grants its engine (R8), counted by the replica from its reply.
pub const LEASE: Duration = Duration::from_millis(3000);

/// What the engine counts of [`LEASE`], from its own send time (R8): 0.8 L.
pub const LEASE_ENGINE: Duration = Duration::from_millis(2400);

/// How long an engine that can neither reach its ISR nor shrink it holds I/O before it fails (R4).
pub const IO_TIMEOUT: Duration = Duration::from_secs(10);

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

/// Bytes of the whole blocks in which `len` bytes from `offset` on are; both are [`in_sectors`].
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
