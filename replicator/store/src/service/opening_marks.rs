//! Remembers the ISR mark that each replica had when the pool was opened (R37).
//!
//! A crash takes the checksums of recently written regions. If a block there is unreadable, no checksum
//! can tell whether another replica's copy is current. But every write gives its blocks a checksum, so that
//! block has not been written since the pool was opened. The replicas that were in sync at that time have it.
//!
//! The mark is forgotten when either half of that argument may no longer hold:
//!
//! - *This replica's block is as it was at the crash, and the others had it.* Not after a revert or the marker of a
//!   lost block. Nor if the device lives on, because a write that only this replica had may be flushed later.
//! - *The others still have it.* Not once a resync has taken one of them back to an older snapshot, or may have.

use std::collections::BTreeMap;

use types::{Epoch, IsrMark, ReplicaId, SnapshotId};

use crate::pool::Pool;

#[derive(Debug)]
struct Opening {
    mark: IsrMark,
    /// The epoch that the replica had sealed.
    sealed: Epoch,
    snapshots: Vec<SnapshotId>,
}

#[derive(Debug, Default)]
pub(super) struct OpeningMarks(BTreeMap<ReplicaId, Opening>);

impl OpeningMarks {
    pub(super) fn of(pool: &Pool) -> Self {
        let mut marks = BTreeMap::new();
        for (_, replica) in pool.state().replicas() {
            let attrs = replica.attrs();
            // The mark of a replica that was being resynced describes other data than its own.
            let was_in_sync = attrs.isr.lists(attrs.replica);
            // Without a reboot, a device can be resumed with its unreplicated writes (R28).
            let may_be_resumed = attrs.isr.write_back && attrs.in_use == Some(pool.boot());
            if was_in_sync && !may_be_resumed {
                let snapshots = replica.snapshots().iter().map(|held| held.snapshot).collect();
                marks.insert(
                    attrs.replica,
                    Opening { mark: attrs.isr, sealed: attrs.sealed, snapshots },
                );
            }
        }
        Self(marks)
    }

    /// The default mark lists no replica.
    pub(super) fn get(&self, replica: ReplicaId) -> IsrMark {
        self.0.get(&replica).map(|opening| opening.mark).unwrap_or_default()
    }

    /// Called when `replica` is sealed. An engine that seals the same epoch again has outlived the crash,
    /// and so have its writes in flight.
    pub(super) fn sealed(&mut self, replica: ReplicaId, epoch: Epoch) {
        if self.0.get(&replica).is_some_and(|opening| opening.sealed == epoch) {
            self.forget(replica);
        }
    }

    /// Called before `target` is overwritten with `snapshot` of `replica`. A later snapshot shares every block
    /// without a checksum with the head, and so takes none of them back in time.
    pub(super) fn transfer_begins(
        &mut self,
        replica: ReplicaId,
        snapshot: SnapshotId,
        target: ReplicaId,
    ) {
        let Some(opening) = self.0.get(&replica) else { return };
        if opening.mark.lists(target) && opening.snapshots.contains(&snapshot) {
            self.forget(replica);
        }
    }

    /// Called when `replica` is sent `mark`. A mark without it shows that it has been outside the ISR, where it is
    /// not told of transfers.
    pub(super) fn marked(&mut self, replica: ReplicaId, mark: IsrMark) {
        if !mark.lists(replica) {
            self.forget(replica);
        }
    }

    /// Must be called when a block of `replica` gets new content without a checksum: by a revert, or as
    /// the marker of a lost block.
    pub(super) fn forget(&mut self, replica: ReplicaId) {
        self.0.remove(&replica);
    }
}
