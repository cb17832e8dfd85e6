//! Recognises the pools whose history the newest Raft state lacks, because a quorum was restored from
//! images and has moved on since (R32).

use super::inventory::Inventory;
use crate::newest::{Newest, newest};
use metadata::{State, Volume};
use std::collections::BTreeSet;
use store::ReplicaInfo;
use types::PoolId;

/// The pools whose catalogs have diverged from the newest Raft state.
pub(super) struct Fork {
    pools: BTreeSet<PoolId>,
    /// The applied index of that state.
    base: u64,
}

impl Fork {
    pub(super) fn find(survivors: &[Inventory], base: &State) -> Self {
        let position = base.position();
        let catalogs = survivors.iter().flat_map(|survivor| &survivor.catalogs);
        let diverged = catalogs.filter(|(_, catalog)| catalog.position().diverges_from(&position));
        Self { pools: diverged.map(|(pool, _)| *pool).collect(), base: base.applied }
    }

    /// `survivors`, with the indexes of the diverged catalogs raised above that of the state. The
    /// state's history had no access to these pools, so its records of their volumes prove nothing.
    pub(super) fn renumber(&self, survivors: &[Inventory]) -> Vec<Inventory> {
        let mut survivors = survivors.to_vec();
        for (pool, catalog) in survivors.iter_mut().flat_map(|survivor| &mut survivor.catalogs) {
            if self.pools.contains(pool) {
                catalog.applied += self.base;
                for entry in catalog.volumes.values_mut().chain(catalog.orphans.values_mut()) {
                    entry.applied += self.base;
                }
            }
        }
        survivors
    }

    /// Like [`newest`], but ISR marks of different histories have no order. If each history has a
    /// replica that it takes for current, the volume continues from the diverged pools, with a doubt.
    pub(super) fn newest(&self, record: &Volume, found: &[ReplicaInfo]) -> Newest {
        let (diverged, others): (Vec<_>, Vec<_>) = found.iter().cloned().partition(|info| {
            record.replicas.get(&info.replica).is_some_and(|r| self.pools.contains(&r.pool))
        });
        let has_member = diverged.iter().any(|info| record.isr.contains(&info.replica));
        let rival = others.iter().find(|info| continued_without(info, &diverged));
        match rival.and_then(|info| record.replicas.get(&info.replica)) {
            Some(rival) if has_member => {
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
}

/// Whether `replica` was last in sync without any of `others`.
fn continued_without(replica: &ReplicaInfo, others: &[ReplicaInfo]) -> bool {
    replica.isr.lists(replica.replica)
        && others.iter().all(|other| !replica.isr.lists(other.replica))
}

/// Whether a suspended node has a catalog that no running Raft log includes. It cannot rejoin then.
pub(super) fn is_any_pool_ahead(survivors: &[Inventory]) -> bool {
    let (suspended, active): (Vec<_>, Vec<_>) =
        survivors.iter().partition(|survivor| survivor.suspended);
    let mut catalogs = suspended.iter().flat_map(|survivor| survivor.catalogs.values());
    catalogs.any(|catalog| {
        active.iter().all(|survivor| !survivor.state.position().includes(&catalog.position()))
    })
}
