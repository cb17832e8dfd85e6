//! What the cluster knows about the lost blocks of a volume. It only informs users: the blocks themselves
//! fail their reads whatever is recorded here.

use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use types::{LostBlocks, SnapshotId};

/// The lost blocks of a volume and of its snapshots.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Losses {
    /// At most [`Self::MAX_LISTED`] entries, those of the volume itself first.
    pub blocks: BTreeSet<LostBlocks>,
    /// The snapshots whose losses an operator has accepted. They have no entries in `blocks`.
    pub accepted: BTreeSet<SnapshotId>,
}

impl Losses {
    /// Further lost blocks are listed only by a scrub.
    pub const MAX_LISTED: usize = 64;

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.blocks.is_empty() && self.accepted.is_empty()
    }
}
