//! The record of injected bit rot.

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
