//! Recognises the pools whose history the recovery's Raft state lacks, because a quorum was restored from
//! images and has moved on since (R32, docs/internals/decisions/recovery.md).
//!
//! # Example
//!
//! A volume has replica A on node 1 and replica B on node 2. The images are taken at index 100.
//!
//! ```text
//!                  ┌─ original history: B leaves the ISR, and A is written.
//!                  │  Only the catalog of A's pool remains of it, at index 120.
//! 100: ISR {A, B} ─┤
//!                  └─ restored history: the logs restart from the images while A's pool is away.
//!                     They reach index 150, and still take B for in sync.
//! ```
//!
//! By index alone the restored logs would win, and A would be resynced from the stale B. But the two
//! timelines differ at index 120, so the catalog of A's pool has *diverged*. The diverged side wins,
//! because it knows of changes that the restored logs have forgotten, and the restored history
//! decided without them:
//!
//! 1. [`Fork::renumber`] moves the catalog to index 120 + 150, so that its record of the volume is used.
//! 2. [`Fork::choose_replicas`] continues from A. If the restored history has used B meanwhile, both
//!    replicas may have unique writes. The volume is then unproved, B becomes an orphan, and the
//!    operator can prefer B instead.
//!
//! # The two ISRs
//!
//! [`Volume::isr`] is the *recorded ISR*, which Raft committed. [`ReplicaInfo::isr`] is the *ISR mark*
//! that an engine last stored on one replica (R30). A record comes from one history, whereas the marks
//! of a volume's replicas may come from both.

use super::inventory::Inventory;
use crate::newest::{Newest, newest};
use metadata::{State, Volume};
use std::collections::BTreeSet;
use store::ReplicaInfo;
use types::PoolId;

/// The pools whose catalogs have diverged from the Raft state from which the recovery starts.
pub(super) struct Fork {
    diverged_pools: BTreeSet<PoolId>,
    /// The applied index of that state.
    state_index: u64,
}

impl Fork {
    /// Compares every catalog with `state`, the survivors' Raft state with the highest index. Usually no
    /// pool has diverged, and the other methods then add nothing to an ordinary recovery.
    pub(super) fn find(survivors: &[Inventory], state: &State) -> Self {
        let position = state.position();
        let mut diverged_pools = BTreeSet::new();
        for (pool, catalog) in survivors.iter().flat_map(|survivor| &survivor.catalogs) {
            if catalog.position().diverges_from(&position) {
                diverged_pools.insert(*pool);
            }
        }
        Self { diverged_pools, state_index: state.applied }
    }

    /// A copy of `survivors` in which the diverged catalogs outrank the Raft state. The state's history
    /// had no access to these pools, so its records of their volumes prove nothing.
    ///
    /// [`super::merge`] takes the record with the highest index, and knows nothing of histories. Adding
    /// the state's index to every diverged index makes those win, and keeps their order among themselves.
    /// The new indexes are only ranks, and name no log entry.
    pub(super) fn renumber(&self, survivors: &[Inventory]) -> Vec<Inventory> {
        let mut survivors = survivors.to_vec();
        for (pool, catalog) in survivors.iter_mut().flat_map(|survivor| &mut survivor.catalogs) {
            if self.diverged_pools.contains(pool) {
                catalog.applied += self.state_index;
                for entry in catalog.volumes.values_mut().chain(catalog.orphans.values_mut()) {
                    entry.applied += self.state_index;
                }
            }
        }
        survivors
    }

    /// Chooses the replicas among `found` from which the volume of `record` continues.
    ///
    /// [`newest`] trusts the latest ISR mark, but marks of different histories have no order. If each
    /// history has a replica that it takes for current, only the diverged pools are considered, and the
    /// result has a doubt.
    pub(super) fn choose_replicas(&self, record: &Volume, found: &[ReplicaInfo]) -> Newest {
        let (diverged, others): (Vec<_>, Vec<_>) =
            found.iter().cloned().partition(|info| self.is_in_diverged_pool(record, info));
        let diverged_is_in_recorded_isr =
            diverged.iter().any(|info| record.isr.contains(&info.replica));
        let rival = others.iter().find(|info| continued_without(info, &diverged));
        match rival.and_then(|info| record.replicas.get(&info.replica)) {
            Some(rival) if diverged_is_in_recorded_isr => {
                let node = rival.node;
                let doubt = format!(
                    "it was also used on node {node} with Raft logs that had been rolled back, and \
                     may have been written there"
                );
                Newest { doubt: Some(doubt), ..newest(record, &diverged) }
            }
            _ => newest(record, found),
        }
    }

    fn is_in_diverged_pool(&self, record: &Volume, info: &ReplicaInfo) -> bool {
        let recorded = record.replicas.get(&info.replica);
        recorded.is_some_and(|replica| self.diverged_pools.contains(&replica.pool))
    }
}

/// Whether the ISR mark of `replica` lists that replica, and none of `others`.
fn continued_without(replica: &ReplicaInfo, others: &[ReplicaInfo]) -> bool {
    let mark = &replica.isr;
    mark.lists(replica.replica) && others.iter().all(|other| !mark.lists(other.replica))
}

/// Whether a suspended node has a catalog that no running Raft log includes. That node cannot
/// rejoin, so a recovery is needed even if there is a quorum.
pub(super) fn is_any_pool_ahead(survivors: &[Inventory]) -> bool {
    let (suspended, active): (Vec<_>, Vec<_>) =
        survivors.iter().partition(|survivor| survivor.suspended);
    let mut catalogs = suspended.iter().flat_map(|survivor| survivor.catalogs.values());
    catalogs.any(|catalog| {
        active.iter().all(|survivor| !survivor.state.position().includes(&catalog.position()))
    })
}
