//! The record of injected bit rot.

use crate::clock::Time;
use crate::drive::DiskId;
use types::Buf;

/// A block whose content was damaged on purpose.
#[derive(Clone, Debug)]
pub struct Rotten {
    pub disk: DiskId,
    /// The original data.
    pub good: Option<Buf>,
    /// The corrupted data.
    pub bad: Buf,
}

/// A block whose next reads fail, although it is intact.
#[derive(Clone, Copy, Debug)]
pub struct WeakBlock {
    pub disk: DiskId,
    /// In bytes from the start of the disk.
    pub offset: u64,
    /// How many more reads fail.
    pub failures: u32,
    /// No read fails from this time on.
    pub until: Time,
}
