//! The superblock, which identifies the pool, holds its size and geometry, and points to the active
//! metadata area. It is stored three times.
//!
//! An update writes the copies durably, one after the other, and nothing relies on the update until
//! all are done. A crash can therefore tear at most one copy, and restoring a damaged copy from
//! any other never undoes anything that was relied on.

use bytemuck::{Pod, Zeroable};
use types::{BLOCK, Buf, BufMut, ClusterId, PoolId};

use super::block::{block_is_intact, checksum_block};
use super::geometry::Geometry;
use super::layout::{Area, FORMAT_VERSION, Generation, Layout, Lsn};
use super::lost::MarkerSecret;
use super::redundancy::{AreaFormat, LogArea};
use crate::error::OpenError;

const MAGIC: [u8; 8] = *b"HOLDFAST";
/// The bits of [`Superblock::features`] that this build knows (docs/internals/formats.md).
const KNOWN_FEATURES: u64 = 1 | 2 | 4;
/// The bit of [`crate::PoolFeature::RedundantJournal`].
pub(crate) const REDUNDANT_JOURNAL: u64 = 2;

/// The on-disk form. Future formats may move any field except the magic, the version and the CRC.
#[derive(Clone, Copy, Pod, Zeroable)]
#[repr(C)]
struct Raw {
    magic: [u8; 8],
    version: u32,
    /// CRC32C of the block with this field zero.
    crc: u32,
    sequence: u64,
    cluster: [u8; 16],
    pool: [u8; 16],
    size: u64,
    extent_size: u64,
    extents: u32,
    area: u32,
    generation: u64,
    reserved: u64,
    secret: [u8; 16],
    geometry: Geometry,
    features: u64,
    shutdown: u64,
}

const _: () = assert!(size_of::<Raw>() == 152 && cfg!(target_endian = "little"));
pub(crate) const CRC_AT: usize = 12;

/// A valid superblock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Superblock {
    /// Higher is newer.
    pub(crate) sequence: u64,
    pub(crate) cluster: ClusterId,
    pub(crate) pool: PoolId,
    pub(crate) secret: MarkerSecret,
    pub(crate) layout: Layout,
    /// The active area.
    pub(crate) area: Area,
    /// The generation that valid blocks of the active area carry.
    pub(crate) generation: Generation,
    /// The highest generation that any block in either area may carry. It is raised before a
    /// checkpoint writes its first block, so that no generation is used twice.
    pub(crate) reserved: Generation,
    /// The additions to the format that this pool uses. A bit is durable in all copies before its
    /// feature is first written, and is never set by merely opening the pool (R33). The exception is
    /// the bit of [`Self::area_format`], which is set together with `area`.
    pub(crate) features: u64,
    /// It needs no feature flag. Every build rewrites the superblocks before it writes data, and one that
    /// does not know this field thereby resets it.
    pub(crate) shutdown: Shutdown,
}

/// How the last process has left the checksums of the regions that were written in open eras.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shutdown {
    /// They may be outdated. This is also the state of a pool that is open.
    Unclean = 0,
    Clean = 1,
    /// None is outdated, but some were still unknown after an earlier crash.
    CleanWithUnverified = 2,
}

/// The content of a superblock location.
#[derive(Debug)]
pub(crate) enum Found {
    Valid(Superblock),
    /// The magic matches, but the checksum does not.
    Damaged,
    /// The magic does not match.
    Other,
}

impl Superblock {
    /// The format of the active area.
    pub(crate) fn area_format(&self) -> AreaFormat {
        if self.features & REDUNDANT_JOURNAL == 0 {
            AreaFormat::Plain
        } else {
            AreaFormat::Redundant
        }
    }

    /// The active area, if its log starts at `first`.
    pub(crate) fn log_area(&self, first: Lsn) -> LogArea {
        LogArea { area: self.area, generation: self.generation, format: self.area_format(), first }
    }

    pub(crate) fn encode(&self) -> Buf {
        let mut raw = Raw::zeroed();
        raw.magic = MAGIC;
        raw.version = FORMAT_VERSION;
        raw.sequence = self.sequence;
        raw.cluster = *self.cluster.as_bytes();
        raw.pool = *self.pool.as_bytes();
        raw.secret = self.secret.0;
        raw.size = self.layout.size;
        raw.extent_size = self.layout.extent_size;
        raw.extents = self.layout.extents;
        raw.geometry = self.layout.geometry;
        raw.area = self.area.0;
        raw.features = self.features;
        raw.shutdown = self.shutdown as u64;
        raw.generation = self.generation.0;
        raw.reserved = self.reserved.0;
        let mut block = BufMut::zeroed(BLOCK as usize);
        block.as_mut_slice()[..size_of::<Raw>()].copy_from_slice(bytemuck::bytes_of(&raw));
        checksum_block(block.as_mut_slice(), CRC_AT);
        block.freeze()
    }

    pub(crate) fn decode(block: &[u8]) -> Result<Found, OpenError> {
        let raw: Raw = bytemuck::pod_read_unaligned(&block[..size_of::<Raw>()]);
        if raw.magic != MAGIC {
            return Ok(Found::Other);
        }
        if !block_is_intact(block, CRC_AT) {
            return Ok(Found::Damaged);
        }
        if raw.version != FORMAT_VERSION {
            return Err(OpenError::UnsupportedFormat {
                found: raw.version,
                supported: FORMAT_VERSION,
            });
        }
        let unknown = raw.features & !KNOWN_FEATURES;
        if unknown != 0 {
            return Err(OpenError::UnsupportedFeatures { unknown });
        }
        let invalid = |field, value| Err(OpenError::SuperblockInvalid { field, value });
        let layout = Layout::with(raw.size, raw.extent_size, raw.geometry)?;
        if layout.extents != raw.extents {
            return invalid("extent count", raw.extents.into());
        }
        if raw.area > 1 {
            return invalid("area", raw.area.into());
        }
        if raw.generation > raw.reserved {
            return invalid("generation", raw.generation);
        }
        Ok(Found::Valid(Self {
            sequence: raw.sequence,
            cluster: ClusterId::from_bytes(raw.cluster),
            pool: PoolId::from_bytes(raw.pool),
            secret: MarkerSecret(raw.secret),
            layout,
            area: Area(raw.area),
            generation: Generation(raw.generation),
            reserved: Generation(raw.reserved),
            features: raw.features,
            shutdown: match raw.shutdown {
                1 => Shutdown::Clean,
                2 => Shutdown::CleanWithUnverified,
                _ => Shutdown::Unclean,
            },
        }))
    }
}
