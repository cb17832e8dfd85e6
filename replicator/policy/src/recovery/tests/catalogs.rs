//! A catalog never forgets what a recovery would need to know about its pool (R30, R31).

use super::*;
use metadata::{CatalogEntry, WrappedKey};

fn update_of(node: &Inventory, state: &State) -> Update {
    update(state, location(1), node.catalogs.get(&pool(1)), &node.replicas[&pool(1)])
}

fn rewritten_entry(node: &Inventory, state: &State) -> CatalogEntry {
    let Update::Write(catalog) = update_of(node, state) else { panic!("no catalog") };
    assert_eq!((catalog.node, catalog.version), (NodeId(1), state.version));
    catalog.volumes[&VOLUME].clone()
}

#[test]
fn catalog_is_not_overwritten_from_an_older_state() {
    let state = Cluster::attached(&[1]).state;
    let node = survivor(&state, 1);
    assert_eq!(update_of(&node, &state), Update::Current);
    assert_eq!(update_of(&node, &Cluster::new().state), Update::Wait);
}

#[test]
fn catalog_keeps_the_later_generation_of_a_key() {
    let key = |generation| WrappedKey { generation, bytes: vec![1] };
    for (stored, applied) in [(1, 2), (2, 1)] {
        let mut cluster = Cluster::attached(&[1]);
        cluster.state.keys.insert(VOLUME, key(stored));
        let node = survivor(&cluster.state, 1);
        cluster.state.keys.insert(VOLUME, key(applied));
        cluster.detach();
        assert_eq!(rewritten_entry(&node, &cluster.state).key, Some(key(2)));
        assert!(
            crate::catalog::amend(&cluster.state, location(1), &node.catalogs[&pool(1)]).is_none()
        );
    }
}

#[test]
fn catalog_describes_an_orphan_snapshot_as_long_as_the_pool_has_it() {
    let mut cluster = Cluster::attached(&[1]);
    cluster.snapshot(1, false);
    cluster.snapshot(2, false);
    let mut node = survivor(&cluster.state, 1);
    cluster.detach();
    cluster.state.snapshots.remove(&snapshot(2));
    assert_eq!(rewritten_entry(&node, &cluster.state).snapshots.len(), 2);
    node.replicas.get_mut(&pool(1)).unwrap()[0].snapshots = vec![snapshot(1)];
    assert_eq!(rewritten_entry(&node, &cluster.state).snapshots.len(), 1);
}

#[test]
fn amendment_describes_a_volume_only_in_the_pools_of_its_replicas() {
    let mut cluster = Cluster::attached(&[1]);
    let before = cluster.state.clone();
    cluster.detach();
    for (node, entries) in [(1, 1), (2, 0)] {
        let stored = &survivor(&before, node).catalogs[&pool(node)];
        let amendment = crate::catalog::amend(&cluster.state, location(node), stored).unwrap();
        assert_eq!(amendment.entries.len(), entries, "node {node}");
    }
}
