//! Merges the newest Raft state with the catalogs that are newer. Nodes are matched by their pools,
//! because a reinstalled machine may have another id and name.
//!
//! Throughout, `base` is that state: the one with the highest applied index among the survivors.

use super::inventory::Inventory;
use core::cmp::Reverse;
use metadata::{Catalog, CatalogEntry, Node, NodeStatus, State};
use std::collections::{BTreeMap, BTreeSet};
use types::{NodeId, PoolId, ReplicaId};

type Nodes = BTreeMap<NodeId, Node>;

/// The catalogs that know of entries beyond `base`.
fn newer_catalogs<'a>(
    survivors: &'a [Inventory],
    base: &'a State,
) -> impl Iterator<Item = &'a Catalog> {
    survivors
        .iter()
        .flat_map(|survivor| survivor.catalogs.values())
        .filter(|catalog| catalog.applied > base.applied)
}

fn owner(nodes: &Nodes, pool: PoolId) -> Option<NodeId> {
    nodes.values().find(|node| node.pool(pool).is_some()).map(|node| node.node)
}

/// The survivors, and as down nodes all other members whose pools are missing.
pub(super) fn nodes(survivors: &[Inventory], base: &State) -> Nodes {
    let up = |survivor: &Inventory| {
        (survivor.info.node, Node::new(survivor.info.clone(), NodeStatus::Up))
    };
    let mut nodes: Nodes = survivors.iter().map(up).collect();
    let newest = newer_catalogs(survivors, base).max_by_key(|catalog| catalog.applied);
    for former in newest.map_or(&*base.nodes, |catalog| &catalog.nodes).values() {
        // The pools of the former node that are accounted for, with their present nodes.
        let found: BTreeMap<_, _> = former
            .pools
            .iter()
            .filter_map(|pool| Some((pool.id, owner(&nodes, pool.id)?)))
            .collect();
        // Without pools to compare, the id has to do.
        let namesake =
            nodes.get(&former.node).filter(|node| node.pools.is_empty() || former.pools.is_empty());
        // The heir is the node that continues the former one, and takes over its missing pools.
        let heir = found.values().next().copied().or(namesake.map(|node| node.node));
        if let Some(heir) = heir.and_then(|heir| nodes.get_mut(&heir)) {
            heir.inherit(former, |pool| !found.contains_key(&pool));
            continue;
        }
        let mut absent = Node { status: NodeStatus::Down, ..former.clone() };
        // If other pools have taken this id, the missing ones still need a node.
        if nodes.contains_key(&former.node) {
            let known = newest.iter().flat_map(|catalog| catalog.nodes.keys());
            let used =
                known.chain(base.nodes.keys()).chain(&base.removed_nodes).chain(nodes.keys());
            absent.node = NodeId(used.max().map_or(0, |node| node.0) + PLACEHOLDER_GAP);
        }
        if nodes.values().any(|node| node.name == absent.name) {
            absent.name = format!("former-{}", absent.node);
        }
        nodes.insert(absent.node, absent);
    }
    nodes
}

/// Keeps the id of a placeholder node clear of those that new nodes are given next.
const PLACEHOLDER_GAP: u64 = 500;

/// The newest records of every volume, most recently changed first, with their replicas assigned to
/// `nodes`.
pub(super) fn volumes(survivors: &[Inventory], base: &State, nodes: &Nodes) -> Vec<CatalogEntry> {
    let found: BTreeMap<ReplicaId, PoolId> = survivors
        .iter()
        .flat_map(|survivor| &survivor.replicas)
        .flat_map(|(pool, replicas)| replicas.iter().map(|found| (found.replica, *pool)))
        .collect();
    let mut entries = newest_entries(survivors, base);
    for entry in &mut entries {
        assign_replicas(entry, &found, survivors, base, nodes);
    }
    entries
}

/// For each volume the entry with the highest index, from `base` or a newer catalog, highest first.
fn newest_entries(survivors: &[Inventory], base: &State) -> Vec<CatalogEntry> {
    let of_base = base.volumes.values().map(|volume| CatalogEntry {
        applied: base.applied,
        volume: volume.clone(),
        snapshots: base.snapshots_of(volume.volume).cloned().collect(),
        key: base.keys.get(&volume.volume).cloned(),
    });
    let of_catalogs = newer_catalogs(survivors, base).flat_map(|catalog| {
        let newer = catalog.volumes.values().filter(|entry| entry.applied > base.applied);
        // An orphan's entry is kept for its name and its key. Its volume may have been deleted.
        let recorded =
            newer.filter(|entry| catalog.orphans.values().all(|orphan| orphan != *entry));
        recorded.cloned()
    });
    let mut all: Vec<_> = of_base.chain(of_catalogs).collect();
    all.sort_by_key(|entry| Reverse(entry.applied));
    let mut seen = BTreeSet::new();
    all.retain(|entry| seen.insert(entry.volume.volume));
    all
}

/// Points each replica of `entry` to the pool in which it was `found`, or else to its recorded pool, and
/// to the node that has this pool now. Drops the replicas that no longer belong to the volume.
fn assign_replicas(
    entry: &mut CatalogEntry,
    found: &BTreeMap<ReplicaId, PoolId>,
    survivors: &[Inventory],
    base: &State,
    nodes: &Nodes,
) {
    let applied = entry.applied;
    entry.volume.replicas.retain(|id, replica| {
        // A replica that has become an orphan since must not get its record back (R31).
        let is_orphan = newer_catalogs(survivors, base)
            .any(|catalog| catalog.applied > applied && catalog.orphans.contains_key(id));
        if is_orphan {
            return false;
        }
        // A pool that is newer than the record and lacks the replica has deleted it.
        let catalog = survivors.iter().find_map(|survivor| survivor.catalogs.get(&replica.pool));
        let pool_is_newer = catalog.is_some_and(|catalog| catalog.applied > applied);
        let pool = match found.get(id) {
            Some(pool) => *pool,
            None if pool_is_newer => return false,
            None => replica.pool,
        };
        let Some(node) = owner(nodes, pool) else { return false };
        replica.node = node;
        replica.pool = pool;
        true
    });
}
