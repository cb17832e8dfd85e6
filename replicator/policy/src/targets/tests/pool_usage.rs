//! The usage that a pool reports, and the free space that the leader derives from it.

use crate::capacity::Pool;
use crate::leader::HeartbeatTable;
use crate::testing::{Cluster, VOLUME, info, location, pool, replica};
use store::{FamilyInfo, PoolStats, ReplicaInfo, Usage};
use types::{Instant, NodeId};

/// A pool with two clones of 100 bytes each, of which they share 70.
fn pool_with_clones(backing_full: bool) -> Pool {
    let clone = |number, available| ReplicaInfo {
        replica: replica(number),
        allocated: 100,
        repeated: 5,
        available,
        usage: Usage { used: 100, exclusive: 30 },
        family: Some(FamilyInfo { representative: replica(1), allocated: 130 }),
        ..ReplicaInfo::default()
    };
    let stats = PoolStats { free: 500, reserve: 50, backing_full, ..PoolStats::default() };
    Pool::of(&stats, &[clone(1, 450), clone(2, 20)])
}

#[test]
fn pool_reports_what_each_replica_has_allocated_and_can_allocate() {
    let usage = pool_with_clones(false);
    assert_eq!(usage.allocated[&replica(1)], 105);
    assert_eq!(usage.limited, [(replica(2), 20)].into());
    assert_eq!(
        [1, 2, 3].map(|number| usage.available_to(replica(number))),
        [Some(450), Some(20), None]
    );
}

#[test]
fn pool_is_full_while_the_storage_below_it_is_full() {
    assert!(pool_with_clones(true).is_full());
    assert!(!pool_with_clones(false).is_full());
}

#[test]
fn two_clones_share_all_that_is_not_exclusive() {
    let shares = pool_with_clones(false).shares;
    assert_eq!(shares.at_least(shares.replicas[&replica(1)], shares.replicas[&replica(2)]), 70);
}

#[test]
fn free_space_of_a_volume_is_that_of_its_most_limited_in_sync_replica() {
    let mut cluster = Cluster::attached(&[1, 2]);
    let mut table = HeartbeatTable::new(Instant(0));
    for node in [1, 2] {
        table.record_heartbeat(
            info(node),
            [(pool(node), pool_with_clones(false))].into(),
            Instant(0),
        );
    }
    assert_eq!(table.free()[&location(1)], 450);
    assert_eq!(table.volume_free_space(&cluster.state, NodeId(1)), [(VOLUME, 20)].into());
    cluster.shrink(2);
    assert_eq!(table.volume_free_space(&cluster.state, NodeId(1)), [(VOLUME, 450)].into());
}
