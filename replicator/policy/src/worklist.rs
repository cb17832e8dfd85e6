//! The volumes that the leader has to look at. The list follows the changes of the state, so a
//! volume at rest costs nothing.

use crate::replace::is_well_placed;
use core::ops::Bound;
use metadata::placement::is_stable;
use metadata::{Attachment, PoolClass, State, Volume};
use std::collections::{BTreeMap, BTreeSet};
use types::{Epoch, Instant, VolumeId};

#[derive(Debug, Default)]
pub(crate) struct Worklist {
    /// The index of the state that the list reflects.
    applied: Option<u64>,
    /// The classes of the cluster's pools.
    classes: Vec<PoolClass>,
    /// Includes every volume for which [`crate::replace::step`] may find something to do.
    pub(crate) pending: BTreeSet<VolumeId>,
    /// The volumes that are in use on a node without a replica: at which epoch, and since when.
    pub(crate) remote: BTreeMap<VolumeId, (Epoch, Instant)>,
    /// When the record of a node last changed.
    pub(crate) nodes_changed: Option<Instant>,
}

impl Worklist {
    /// Catches up with `state`. A state that is older than the last one is ignored.
    pub(crate) fn follow(&mut self, state: &State, now: Instant) {
        if self.applied >= Some(state.applied) {
            return;
        }
        let mut changes = self.applied.and_then(|applied| state.changes_since(applied));
        self.applied = Some(state.applied);
        if changes.as_ref().is_none_or(|changes| !changes.nodes.is_empty()) {
            self.nodes_changed = Some(now);
            let mut classes = vec![PoolClass::High, PoolClass::Medium, PoolClass::Low];
            classes.retain(|class| state.pools().any(|(_, pool)| pool.class == *class));
            if classes != self.classes {
                changes = None;
            }
            self.classes = classes;
        }
        let affected = match changes {
            Some(changes) => state.affected_by(changes),
            None => state
                .volumes
                .keys()
                .chain(&self.pending)
                .chain(self.remote.keys())
                .copied()
                .collect(),
        };
        for id in affected {
            let volume = state.volumes.get(&id);
            if volume.is_none_or(|volume| self.is_at_rest(state, volume)) {
                self.pending.remove(&id);
            } else {
                self.pending.insert(id);
            }
            let before = self.remote.remove(&id);
            if let Some(volume) = volume.filter(|volume| is_remote(volume)) {
                let same = before.filter(|(epoch, _)| *epoch == volume.epoch);
                self.remote.insert(id, same.unwrap_or((volume.epoch, now)));
            }
        }
    }

    fn is_at_rest(&self, state: &State, volume: &Volume) -> bool {
        is_stable(state, volume) && is_well_placed(state, volume, &self.classes)
    }

    /// All pending volumes, starting behind `cursor`.
    pub(crate) fn round_robin(&self, cursor: Option<VolumeId>) -> impl Iterator<Item = VolumeId> {
        let start = cursor.map_or(Bound::Unbounded, Bound::Excluded);
        self.pending
            .range((start, Bound::Unbounded))
            .chain(&self.pending)
            .take(self.pending.len())
            .copied()
    }
}

fn is_remote(volume: &Volume) -> bool {
    let Attachment::Attached { node, .. } = volume.attachment else { return false };
    !volume.internal && volume.replicas.values().all(|replica| replica.node != node)
}
