//! The state found in an image. The pool's next boot starts from it.

use kit::content::Content;
use types::{Epoch, SnapshotId};
use wire::SealInfo;

/// A volume as it was found.
#[derive(Clone, Debug)]
pub struct Seen {
    pub n: u8,
    /// See [`crate::model::Volume::origin`].
    pub origin: u8,
    /// The reply to its seal.
    pub info: SealInfo,
    /// Its sealed epoch before that.
    pub sealed: Epoch,
    /// Its blocks, as far as they were read.
    pub content: Vec<Content>,
    pub snapshots: Vec<SnapshotId>,
}

/// The volumes found in a pool.
#[derive(Clone, Debug)]
pub struct Observed {
    pub volumes: Vec<Seen>,
}
