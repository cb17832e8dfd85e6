//! Remembers the ISR mark that each replica had when the pool was opened (R37).
//!
//! A crash takes the checksums of recently written regions. If a block there is unreadable, no checksum
//! can tell whether another replica's copy is current. But every write gives its blocks a checksum, so that
//! block has not been written since the pool was opened. The replicas that were in sync at that time have it.
//!
//! That does not hold for writes that only this replica had at the crash, if their device lives on. They may be
//! acknowledged or flushed later, once the other replicas have left the ISR. The mark is then not kept.

use std::collections::BTreeMap;

use types::{Epoch, IsrMark, ReplicaId};

use crate::pool::Pool;

#[derive(Clone, Copy, Debug)]
struct Opening {
    mark: IsrMark,
    /// The epoch that the replica had sealed.
    sealed: Epoch,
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
                marks.insert(attrs.replica, Opening { mark: attrs.isr, sealed: attrs.sealed });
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

    /// Must be called when a block of `replica` gets new content without a checksum: by a revert, or as
    /// the marker of a lost block.
    pub(super) fn forget(&mut self, replica: ReplicaId) {
        self.0.remove(&replica);
    }
}
