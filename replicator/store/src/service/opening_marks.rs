//! Remembers the ISR mark that each replica had when the pool was opened (R37).
//!
//! A crash takes the checksums of recently written regions. If a block there is unreadable, no checksum
//! can tell whether another replica's copy is current. But every write gives its blocks a checksum, so that
//! block has not been written since the pool was opened. The replicas that were in sync at that time have it.

use std::collections::BTreeMap;

use types::{IsrMark, ReplicaId};

use crate::state::PoolState;

#[derive(Debug, Default)]
pub(super) struct OpeningMarks(BTreeMap<ReplicaId, IsrMark>);

impl OpeningMarks {
    /// Leaves out the replicas that were being resynced, whose marks describe other data than theirs.
    pub(super) fn of(state: &PoolState) -> Self {
        let mut marks = BTreeMap::new();
        for (_, replica) in state.replicas() {
            let attrs = replica.attrs();
            if attrs.isr.lists(attrs.replica) {
                marks.insert(attrs.replica, attrs.isr);
            }
        }
        Self(marks)
    }

    /// The default mark lists no replica.
    pub(super) fn get(&self, replica: ReplicaId) -> IsrMark {
        self.0.get(&replica).copied().unwrap_or_default()
    }

    /// Must be called when a block of `replica` gets new content without a checksum: by a revert, or as
    /// the marker of a lost block.
    pub(super) fn forget(&mut self, replica: ReplicaId) {
        self.0.remove(&replica);
    }
}
