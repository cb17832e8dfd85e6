//! What the cluster knows about the lost blocks of a volume. It only informs users: the blocks themselves
//! fail their reads whatever is recorded here.

use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use types::{LostBlocks, SnapshotId};

/// The lost blocks of a volume and of its snapshots.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Losses {
    /// At most [`Self::MAX_LISTED`] entries, those of the volume itself first, and accepted ones last.
    pub blocks: BTreeSet<LostBlocks>,
    /// The snapshots whose losses an operator has accepted. Their entries are not reported, but are
    /// passed on by a clone or a revert.
    pub accepted: BTreeSet<SnapshotId>,
    /// In-sync replicas were found to differ, and no complete scrub has found them equal since.
    pub replicas_differ: bool,
}

impl Losses {
    /// Further lost blocks are listed only by a scrub.
    pub const MAX_LISTED: usize = 64;

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.blocks.is_empty() && self.accepted.is_empty() && !self.replicas_differ
    }

    /// Whether an operator has accepted the loss of `run`.
    #[must_use]
    pub fn is_accepted(&self, run: &LostBlocks) -> bool {
        run.snapshot.is_some_and(|snapshot| self.accepted.contains(&snapshot))
    }

    /// The entries that the snapshot or head `to` gets with the contents of `from`.
    pub(crate) fn passed_on(
        &self,
        from: Option<SnapshotId>,
        to: Option<SnapshotId>,
    ) -> impl Iterator<Item = LostBlocks> {
        let of_source = self.blocks.iter().filter(move |run| run.snapshot == from);
        of_source.map(move |run| LostBlocks { snapshot: to, ..*run })
    }
}
