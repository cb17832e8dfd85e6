//! The contents of each snapshot when it was taken.

use crate::content::Content;
use crate::encryption::Encryption;
use std::collections::{BTreeMap, BTreeSet};
use types::{Buf, ReplicaId, SnapshotId, VolumeId};

/// The state of the snapshot checker.
#[derive(Debug, Default)]
pub struct Snapshots {
    pub(super) taken: BTreeMap<SnapshotId, Taken>,
    /// Replicas of clones that were already compared with their snapshot.
    pub(super) restored: BTreeSet<ReplicaId>,
    /// The latest revert of each volume.
    pub(super) reverts: BTreeMap<VolumeId, metadata::Revert>,
    /// Snapshots that a recovery found in the pools before any engine reported them as taken.
    pub(super) unreported: BTreeSet<SnapshotId>,
}

impl Snapshots {
    /// The index of the volume of `snapshot`, and the blocks that are not zeros, if all are known.
    pub(in crate::check) fn contents(
        &self,
        snapshot: SnapshotId,
        families: &[u32],
        encryption: &Encryption,
    ) -> Option<(usize, Vec<(u32, Content)>)> {
        let taken = self.taken.get(&snapshot).filter(|taken| taken.complete)?;
        let mut contents = Vec::new();
        for (block, held) in &taken.blocks {
            if let Some(buf) = held {
                contents
                    .push((*block, encryption.parse(buf, families[taken.volume], *block).ok()?));
            }
        }
        Some((taken.volume, contents))
    }

    /// Called with the first state after a forced recovery. All snapshots are compared again.
    pub(in crate::check) fn recovered(&mut self, state: &metadata::State) {
        self.taken.values_mut().for_each(|taken| taken.replicas.clear());
        self.unreported.extend(state.snapshots.keys().filter(|id| !self.taken.contains_key(id)));
    }
}

#[derive(Debug)]
pub(super) struct Taken {
    pub(super) volume: usize,
    /// Whether every written block could be inspected.
    pub(super) complete: bool,
    /// The contents of each written block; `None` is zeros.
    pub(super) blocks: BTreeMap<u32, Option<Buf>>,
    /// The replicas in the snapshot's Raft record at the last check.
    pub(super) replicas: BTreeSet<ReplicaId>,
}
