//! The work that follows the removal of a replica, a snapshot or a head, and grows with their size.
//!
//! It is done in steps, because all I/O of the pool waits during one. It needs no records and is not
//! persistent: recovery derives it from the removal's record
//! (docs/internals/decisions/extent-maps.md).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use types::EraStamp;

use super::family::{Family, Released};
use super::radix::SparseArray;
use crate::format::layout::{FamilyIndex, ReplicaIndex};

/// Nodes of radix trees that are dropped in one step. Each has up to 256 leaves.
const DROPS_PER_STEP: usize = 4;

/// What is left of a deleted replica.
#[derive(Debug)]
struct Remains {
    intents: SparseArray<EraStamp>,
    /// The family, if the replica was its last member.
    family: Option<Arc<Family>>,
    /// The first logical extent of `family` that has not been freed.
    next: Option<u32>,
}

/// The progress of counting a replica's [repeated](super::ReplicaState::repeated) extents.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Recount {
    /// The next logical extent.
    pub(super) next: u32,
    pub(super) found: u64,
}

#[derive(Debug, Default)]
pub(super) struct Cleanup {
    deleted: VecDeque<Remains>,
    sweeps: BTreeSet<FamilyIndex>,
    recounts: BTreeMap<ReplicaIndex, Recount>,
}

/// Deleted replicas.
impl Cleanup {
    /// `family` is given if the replica was its last member.
    pub(super) fn add_deleted(
        &mut self,
        intents: SparseArray<EraStamp>,
        family: Option<Arc<Family>>,
    ) {
        self.deleted.push_back(Remains { intents, family, next: Some(0) });
    }

    pub(super) fn has_deleted(&self) -> bool {
        !self.deleted.is_empty()
    }

    /// Frees about `work` extents of a deleted replica, or else releases some of its memory.
    pub(super) fn free_deleted(&mut self, work: usize, out: &mut Released) {
        let Some(remains) = self.deleted.front_mut() else { return };
        if let Some(family) = &remains.family
            && let Some(next) = remains.next
        {
            remains.next = family.free_from(next, work, &mut out.freed);
            if remains.next.is_some() {
                return;
            }
        }
        let mut family = remains.family.as_mut().map(Arc::make_mut);
        for _ in 0..DROPS_PER_STEP {
            if !remains.intents.drop_some()
                && !family.as_mut().is_some_and(|family| family.drop_some())
            {
                self.deleted.pop_front();
                return;
            }
        }
    }
}

/// Sweeps and recounts.
impl Cleanup {
    pub(super) fn set_sweeping(&mut self, family: FamilyIndex, sweeping: bool) {
        if sweeping {
            self.sweeps.insert(family);
        } else {
            self.sweeps.remove(&family);
        }
    }

    pub(super) fn next_sweep(&self) -> Option<FamilyIndex> {
        self.sweeps.first().copied()
    }

    pub(super) fn add_recount(&mut self, index: ReplicaIndex, progress: Recount) {
        self.recounts.insert(index, progress);
    }

    pub(super) fn has_recounts(&self) -> bool {
        !self.recounts.is_empty()
    }

    pub(super) fn take_recount(&mut self) -> Option<(ReplicaIndex, Recount)> {
        self.recounts.pop_first()
    }
}
