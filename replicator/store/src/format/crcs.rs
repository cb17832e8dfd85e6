//! The CRC32C of data blocks.

pub(crate) use wire::BlockCrcs;

/// The CRC32C of a block of zeros.
pub(crate) const ZEROS_CRC: u32 = wire::Digest::ZEROS.crc;
