//! Finds free space for replicas that have to be rebuilt (R27).
//!
//! Volumes are thin-provisioned, so a new replica needs as much space as the existing ones have
//! allocated. While it is being rebuilt, its pool's free space reflects only part of that. A
//! rebuild must not take the last free space from the volumes already in a pool, because writes to
//! a full pool wait. A replica is therefore placed only where there is space for it, for all other
//! rebuilds in progress, and for a reserve.

use metadata::placement::{Free, Request, place};
use metadata::{Replica, ReplicaState, State, Volume};
use std::collections::BTreeMap;
use types::{NodeId, ReplicaId};

/// Rebuilds leave 1/`RESERVE` of each pool free for the volumes that are already there.
const RESERVE: u64 = 10;

/// The pool usage that a node reports in its heartbeats.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pool {
    /// Free bytes.
    pub free: u64,
    /// The part of `free` that is reserved for volumes that allocate little.
    pub reserve: u64,
    /// Bytes that each replica has allocated, including its snapshots.
    pub allocated: BTreeMap<ReplicaId, u64>,
    /// Bytes that each replica can still allocate before its writes have to wait.
    pub replica_free: BTreeMap<ReplicaId, u64>,
}

impl Pool {
    /// Whether only the reserve is left, so that volumes can allocate very little.
    #[must_use]
    pub const fn is_full(&self) -> bool {
        self.free <= self.reserve
    }
}

/// The pools of the nodes that have reported to this leader.
pub type Pools = BTreeMap<NodeId, Pool>;

/// The free bytes of each pool, excluding its reserve.
#[must_use]
pub fn free(pools: &Pools) -> Free {
    pools.iter().map(|(node, pool)| (*node, pool.free.saturating_sub(pool.reserve))).collect()
}

/// The space available for rebuilding replicas.
#[derive(Debug)]
pub struct RebuildSpace<'s> {
    state: &'s State,
    pools: &'s Pools,
    /// Bytes that one more replica may use on each node.
    left: BTreeMap<NodeId, u64>,
}

impl<'s> RebuildSpace<'s> {
    /// Subtracts the reserve and the rebuilds in progress from the free space in `pools`.
    #[must_use]
    pub fn new(state: &'s State, pools: &'s Pools) -> Self {
        let mut space = Self { state, pools, left: BTreeMap::new() };
        for (node, pool) in pools {
            let bytes = state.nodes.get(node).and_then(|node| node.pool).map_or(0, |p| p.bytes);
            space.left.insert(*node, pool.free.saturating_sub(bytes / RESERVE));
        }
        for volume in state.volumes.values() {
            let need = space.need(volume).unwrap_or_default();
            for replica in volume.replicas.values().filter(|replica| is_rebuilding(volume, replica))
            {
                let missing = need.saturating_sub(space.allocated(replica).unwrap_or_default());
                if let Some(left) = space.left.get_mut(&replica.node) {
                    *left = left.saturating_sub(missing);
                }
            }
        }
        space
    }

    fn allocated(&self, replica: &Replica) -> Option<u64> {
        self.pools.get(&replica.node)?.allocated.get(&replica.replica).copied()
    }

    /// Bytes that another replica of `volume` will allocate, or `None` until a node with an in-sync
    /// replica has reported.
    #[must_use]
    pub fn need(&self, volume: &Volume) -> Option<u64> {
        let in_sync = volume.isr.iter().filter_map(|id| volume.replicas.get(id));
        in_sync.filter_map(|replica| self.allocated(replica)).max()
    }

    /// Chooses the node for another replica of `volume`, outside the zones of `apart_from` if
    /// possible.
    #[must_use]
    pub fn place(&self, volume: &Volume, apart_from: Vec<NodeId>) -> Option<NodeId> {
        let need = self.need(volume)?;
        let full = self
            .state
            .nodes
            .keys()
            .filter(|node| self.left.get(node).is_none_or(|left| *left < need));
        let request = Request {
            size: volume.reserved(),
            repl: 1,
            class: volume.class,
            exclude: volume
                .replicas
                .values()
                .map(|replica| replica.node)
                .chain(full.copied())
                .collect(),
            apart_from,
            free: free(self.pools),
            ..Request::default()
        };
        place(self.state, &request).ok()?.first().copied()
    }
}

/// Whether the replica is being created or rebuilt, and so will allocate more space.
fn is_rebuilding(volume: &Volume, replica: &Replica) -> bool {
    let there = matches!(replica.state, ReplicaState::Creating | ReplicaState::Ready);
    there && !volume.isr.contains(&replica.replica)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::testing::{Cluster, VOLUME, info, replica};
    use metadata::Command;

    const GIB: u64 = 1 << 30;

    /// A volume on nodes 1 and 2, with 4 GiB allocated in each pool of 10 GiB. Nodes 3 and 4 have
    /// no replica.
    fn cluster() -> (Cluster, Pools) {
        let mut cluster = Cluster::new();
        cluster.done(Command::RegisterNode(info(4)));
        cluster.volume(&[1, 2]);
        cluster.attach(1);
        let mut pools = cluster.pools();
        for node in [1, 2] {
            let pool = pools.get_mut(&NodeId(node)).unwrap();
            pool.free = 6 * GIB;
            pool.allocated.insert(replica(node), 4 * GIB);
        }
        (cluster, pools)
    }

    fn placed(cluster: &Cluster, pools: &Pools) -> Option<u64> {
        let space = RebuildSpace::new(&cluster.state, pools);
        space.place(&cluster.state.volumes[&VOLUME], Vec::new()).map(|node| node.0)
    }

    #[test]
    fn replica_is_rebuilt_only_where_it_leaves_a_reserve() {
        let (cluster, mut pools) = cluster();
        pools.remove(&NodeId(4));
        let mut with = |free| {
            pools.get_mut(&NodeId(3)).unwrap().free = free;
            placed(&cluster, &pools)
        };
        assert_eq!(with(10 * GIB), Some(3));
        assert_eq!(with(5 * GIB), Some(3), "4 GiB, and a tenth of the pool");
        assert_eq!(with(5 * GIB - 1), None);
    }

    #[test]
    fn rebuild_in_progress_reserves_its_remaining_space() {
        let (mut cluster, mut pools) = cluster();
        pools.get_mut(&NodeId(4)).unwrap().free = 0;
        let pool = pools.get_mut(&NodeId(3)).unwrap();
        pool.free = 8 * GIB;
        assert_eq!(placed(&cluster, &pools), Some(3));
        // The replica on node 2 fails. Its replacement on node 3 has 1 GiB of 4 so far.
        cluster.done(Command::ReplicaFailed { replica: replica(2), reason: "EIO".to_owned() });
        let [action] = crate::replace::plan(&cluster.state, &[], &pools)[..] else { panic!() };
        let new = |node: NodeId| metadata::NewReplica {
            replica: replica(node.0),
            incarnation: crate::testing::incarnation(node.0),
            node,
        };
        cluster.done(action.command(new).unwrap());
        let pool = pools.get_mut(&NodeId(3)).unwrap();
        pool.allocated.insert(replica(3), GIB);
        pool.free = 7 * GIB;
        assert_eq!(RebuildSpace::new(&cluster.state, &pools).left[&NodeId(3)], 3 * GIB);
    }

    #[test]
    fn no_replica_is_added_until_its_size_is_known() {
        let (cluster, mut pools) = cluster();
        assert!(placed(&cluster, &pools).is_some());
        pools.remove(&NodeId(1));
        assert!(placed(&cluster, &pools).is_some(), "the other replica reports it too");
        pools.remove(&NodeId(2));
        assert_eq!(placed(&cluster, &pools), None);
    }
}
