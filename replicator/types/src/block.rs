//! Block requests: the only interface between the front-ends and the engine.

use crate::{Buf, IoError};

/// Identifies an in-flight block request. The submitter chooses it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct IoId(pub u64);

/// One request to a block device. Offsets and lengths are in bytes and must be multiples of
/// [`crate::SECTOR`]. Requests that are not aligned to [`crate::BLOCK`] are slower.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BlockOp {
    /// Reads `len` bytes. The blocks that the range touches may total at most [`crate::MAX_IO`].
    Read { offset: u64, len: u32 },
    /// Writes `data`. The blocks that the range touches may total at most [`crate::MAX_IO`].
    Write {
        offset: u64,
        /// Payload; never changed after submission (R15).
        data: Buf,
        /// Force unit access: the data is durable before the request completes.
        fua: bool,
    },
    /// Finds the holes in a range of any length. The result has one byte per [`crate::REGION`],
    /// from the one that contains `offset`: 0 if the region has no space and reads as zeros, else 1.
    /// It covers at least one region, but may end before the range does.
    Allocation { offset: u64, len: u64 },
    /// Makes every previously completed write durable (R29).
    Flush,
    /// Deallocates a range of any length. It reads as zeros afterwards (R24).
    Discard { offset: u64, len: u64 },
    /// Zeroes a range of any length (R24).
    WriteZeroes {
        offset: u64,
        len: u64,
        /// Force unit access.
        fua: bool,
    },
}

/// The result of a request: `Some` for a read or an allocation query, otherwise `None`.
pub type BlockResult = Result<Option<Buf>, IoError>;
