//! Checks that a group snapshot respects the order of writes across its volumes (R26).
//!
//! A member has every write that was acknowledged before its engine reported it, which
//! [`super::snapshots`] checks. So a group is consistent if no member contains a write that was
//! submitted after a later acknowledgement on any of its volumes.
//!
//! Not checked: writes of zeros, which cannot be told apart in a snapshot.

use metadata::State;
use std::collections::{BTreeMap, BTreeSet};
use types::{GroupSnapshotId, SnapshotId};

/// The state of the checker. Writes are numbered in the order of submission, over all volumes.
#[derive(Debug, Default)]
pub struct Groups {
    last_submitted: u64,
    /// The newest write in each snapshot.
    newest: BTreeMap<SnapshotId, u64>,
    /// By volume index, the snapshots that lack no acknowledged write yet.
    current: BTreeMap<usize, Vec<SnapshotId>>,
    /// For each other snapshot, the last write that cannot depend on one that it lacks.
    limits: BTreeMap<SnapshotId, u64>,
    checked: BTreeSet<GroupSnapshotId>,
}

impl Groups {
    pub(crate) fn submitted(&mut self, write: u64) {
        self.last_submitted = self.last_submitted.max(write);
    }

    pub(crate) fn acknowledged(&mut self, volume: usize) {
        let outdated = self.current.remove(&volume).into_iter().flatten();
        self.limits.extend(outdated.map(|snapshot| (snapshot, self.last_submitted)));
    }

    pub(super) fn taken(&mut self, volume: usize, snapshot: SnapshotId, newest: u64) {
        self.newest.insert(snapshot, newest);
        self.current.entry(volume).or_default().push(snapshot);
    }

    /// Checks the new groups of several volumes, and returns their number.
    pub(super) fn check(&mut self, state: &State) -> Result<u64, String> {
        let groups = state.snapshots.values().filter_map(|snapshot| snapshot.group.as_ref());
        let mut count = 0;
        for group in groups.filter(|group| group.members > 1 && self.checked.insert(group.id)) {
            let members = || state.group_members(group.id).map(|member| &member.snapshot);
            let newest = members().filter_map(|id| self.newest.get(id)).max();
            let limit = members().filter_map(|id| self.limits.get(id)).min();
            if let Some((newest, _)) = newest.zip(limit).filter(|(newest, limit)| newest > limit) {
                return Err(format!(
                    "groups: {} has write {newest}, but lacks one that was acknowledged before it",
                    group.id
                ));
            }
            count += 1;
        }
        Ok(count)
    }
}
