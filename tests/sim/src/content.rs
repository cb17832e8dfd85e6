//! The data that clients write. Every sector identifies its write, so torn, misplaced and stale
//! data can all be detected.
//!
//! Each 512-byte sector repeats a 32-byte stamp: magic, volume, block, epoch, write number, client,
//! and a checksum of those. Writes are numbered in submission order.
//!
//! In even blocks that checksum is a CRC32C. All their versions therefore have the same CRC32C, as database
//! pages may, so code that compares blocks by CRC32C cannot tell them apart. Odd blocks are ordinary data.

use core::fmt;
use types::{BLOCK, Buf, BufMut, crc32c};

const SECTOR: usize = types::SECTOR as usize;
/// Sectors of a block.
pub const SECTORS: u32 = (BLOCK / types::SECTOR) as u32;
const STAMP: usize = 32;
/// Offset of the CRC in a stamp.
const CRC: usize = 28;
const MAGIC: u32 = 0x4846_5357;

/// Identifies the write that produced a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp {
    /// Index of the volume, or of the first ancestor of a clone.
    pub volume: u32,
    /// Index of the block in the volume.
    pub block: u32,
    /// Number of the write, unique in the run; 0 is never used.
    pub write: u64,
    /// The epoch in which the write was submitted.
    pub epoch: u32,
    /// Index of the client.
    pub client: u32,
}

impl Stamp {
    fn bytes(self) -> [u8; STAMP] {
        let mut bytes = [0; STAMP];
        bytes[0..4].copy_from_slice(&MAGIC.to_le_bytes());
        bytes[4..8].copy_from_slice(&self.volume.to_le_bytes());
        bytes[8..12].copy_from_slice(&self.block.to_le_bytes());
        bytes[12..16].copy_from_slice(&self.epoch.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.write.to_le_bytes());
        bytes[24..CRC].copy_from_slice(&self.client.to_le_bytes());
        let crc = checksum(&bytes[..CRC], self.block);
        bytes[CRC..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }
}

fn checksum(fields: &[u8], block: u32) -> u32 {
    let crc = crc32c(fields);
    if block.is_multiple_of(2) { crc } else { crc.wrapping_mul(0x9e37_79b9) }
}

/// The content of one block, as the numbers of the writes found in it; 0 is zeros.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Content {
    /// All sectors are from one write.
    Whole(u64),
    /// The sectors are from several writes.
    Torn([u64; 8]),
}

impl Content {
    /// The write of each sector.
    #[must_use]
    pub const fn sectors(self) -> [u64; 8] {
        match self {
            Self::Whole(write) => [write; 8],
            Self::Torn(writes) => writes,
        }
    }
}

/// Data found in a block that were never written to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ForeignData {
    /// No client wrote these bytes.
    Garbage,
    /// A client wrote them to another block or volume.
    Other {
        /// Index of the volume.
        volume: u32,
        /// Index of the block.
        block: u32,
    },
}

impl fmt::Display for ForeignData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Garbage => f.write_str("bytes that no client wrote"),
            Self::Other { volume, block } => {
                write!(f, "a write to block {block} of volume {volume}")
            }
        }
    }
}

/// The data of a write of `count` blocks, starting at `stamp.block`.
#[must_use]
pub fn payload(stamp: Stamp, count: u32) -> Buf {
    let mut buf = BufMut::with_len(count as usize * BLOCK as usize);
    for (block, out) in buf.as_mut_slice().chunks_exact_mut(BLOCK as usize).enumerate() {
        let stamp = Stamp { block: stamp.block + block as u32, ..stamp }.bytes();
        for chunk in out.as_chunks_mut::<STAMP>().0 {
            *chunk = stamp;
        }
    }
    buf.freeze()
}

/// Decodes `bytes`, which were read from `block` of `volume`.
///
/// # Errors
/// Describes the data if they were never written to that block.
pub fn parse(bytes: &[u8], volume: u32, block: u32) -> Result<Content, String> {
    inspect(bytes, volume, block).map_err(|foreign| foreign.to_string())
}

/// Like [`parse`], but with a typed error.
///
/// # Errors
/// The data were never written to that block.
pub fn inspect(bytes: &[u8], volume: u32, block: u32) -> Result<Content, ForeignData> {
    // Most blocks repeat one stamp, which a single comparison shows.
    if bytes[STAMP..] == bytes[..bytes.len() - STAMP] {
        return parse_sector(&bytes[..STAMP], volume, block).map(Content::Whole);
    }
    let mut seen = [0; 8];
    for (sector, write) in bytes.chunks_exact(SECTOR).zip(&mut seen) {
        *write = parse_sector(sector, volume, block)?;
    }
    if seen.iter().all(|write| *write == seen[0]) {
        return Ok(Content::Whole(seen[0]));
    }
    Ok(Content::Torn(seen))
}

fn parse_sector(sector: &[u8], volume: u32, block: u32) -> Result<u64, ForeignData> {
    let (stamps, _) = sector.as_chunks::<STAMP>();
    let first = stamps[0];
    if stamps.iter().any(|stamp| *stamp != first) {
        return Err(ForeignData::Garbage);
    }
    if first == [0; STAMP] {
        return Ok(0);
    }
    let word =
        |at: usize| u32::from_le_bytes([first[at], first[at + 1], first[at + 2], first[at + 3]]);
    if word(0) != MAGIC || word(CRC) != checksum(&first[..CRC], word(8)) {
        return Err(ForeignData::Garbage);
    }
    if (word(4), word(8)) != (volume, block) {
        return Err(ForeignData::Other { volume: word(4), block: word(8) });
    }
    Ok(u64::from(word(16)) | u64::from(word(20)) << 32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn payload_round_trips_and_other_data_are_detected() {
        let stamp = Stamp { volume: 1, block: 7, write: 99, epoch: 3, client: 2 };
        let data = payload(stamp, 2);
        let mut bytes = data.as_slice()[4096..].to_vec();
        assert_eq!(parse(&bytes, 1, 8), Ok(Content::Whole(99)));
        let other = payload(Stamp { write: 100, ..stamp }, 2);
        assert_eq!(crc32c(&other.as_slice()[4096..]), crc32c(&bytes));
        assert_ne!(crc32c(&other.as_slice()[..4096]), crc32c(&data.as_slice()[..4096]));
        assert!(parse(&bytes, 1, 7).is_err());
        assert!(parse(&bytes, 2, 8).is_err());
        bytes[512..1024].fill(0);
        assert_eq!(parse(&bytes, 1, 8), Ok(Content::Torn([99, 0, 99, 99, 99, 99, 99, 99])));
        bytes[600] = 1;
        assert!(parse(&bytes, 1, 8).is_err());
    }
}
