//! The record of injected bit rot.

use crate::drive::DiskId;
use types::Buf;

/// A block whose content was damaged on purpose.
#[derive(Clone, Debug)]
pub struct Rotten {
    /// The disk, and the offset on it.
    pub place: (DiskId, u64),
    /// The original data.
    pub good: Option<Buf>,
    /// The corrupted data.
    pub bad: Buf,
    /// The fault's number in the plan.
    pub fault: usize,
}
