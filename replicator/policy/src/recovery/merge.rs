//! Merges the newest Raft state with the catalogs that are newer. Nodes are matched by their pools,
//! because a reinstalled machine may have another id and name.

use super::inventory::Inventory;
use core::cmp::Reverse;
use metadata::{Catalog, CatalogEntry, Node, NodeStatus, State};
use std::collections::{BTreeMap, BTreeSet};
use types::NodeId;

type Nodes = BTreeMap<NodeId, Node>;

fn newer_catalogs<'a>(
    survivors: &'a [Inventory],
    base: &'a State,
) -> impl Iterator<Item = &'a Catalog> {
    survivors.iter().filter_map(|it| it.catalog.as_ref()).filter(|it| it.applied > base.applied)
}

/// The node among `nodes` that has the pool of `former`.
fn heir(nodes: &Nodes, former: &Node) -> Option<NodeId> {
    let pool = former.pool?.id;
    nodes.values().find(|node| node.pool.is_some_and(|it| it.id == pool)).map(|node| node.node)
}

/// The survivors, and as down nodes all other members whose pools are missing.
pub(super) fn nodes(survivors: &[Inventory], base: &State) -> Nodes {
    let up = |it: &Inventory| (it.info.node, Node::new(it.info.clone(), NodeStatus::Up));
    let mut nodes: Nodes = survivors.iter().map(up).collect();
    let newest = newer_catalogs(survivors, base).max_by_key(|catalog| catalog.applied);
    for former in newest.map_or(&base.nodes, |catalog| &catalog.nodes).values() {
        if heir(&nodes, former).is_some() {
            continue;
        }
        let mut absent = Node { status: NodeStatus::Down, ..former.clone() };
        match nodes.get_mut(&former.node) {
            Some(running) if running.pool.is_none() => {
                running.pool = former.pool;
                continue;
            }
            // Another pool has taken this id. The missing one still needs a node.
            Some(_) => {
                let known = newest.iter().flat_map(|catalog| catalog.nodes.keys());
                let used =
                    known.chain(base.nodes.keys()).chain(&base.removed_nodes).chain(nodes.keys());
                absent.node = NodeId(used.max().map_or(0, |node| node.0) + PLACEHOLDER_GAP);
            }
            None => {}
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
    let of_base = base.volumes.values().map(|volume| {
        let entry = CatalogEntry {
            applied: base.applied,
            volume: volume.clone(),
            snapshots: base.snapshots_of(volume.volume).cloned().collect(),
            key: base.keys.get(&volume.volume).cloned(),
        };
        (entry, &base.nodes)
    });
    let of_catalogs = newer_catalogs(survivors, base).flat_map(|catalog| {
        let newer = catalog.volumes.values().filter(|entry| entry.applied > base.applied);
        // An orphan's entry is kept for its name and its key. Its volume may have been deleted.
        let recorded = newer.filter(|entry| catalog.orphans.values().all(|it| it != *entry));
        recorded.map(|entry| (entry.clone(), &catalog.nodes))
    });
    let mut all: Vec<_> = of_base.chain(of_catalogs).collect();
    all.sort_by_key(|(entry, _)| Reverse(entry.applied));
    let mut seen = BTreeSet::new();
    all.retain(|(entry, _)| seen.insert(entry.volume.volume));

    let found: BTreeMap<_, _> = survivors
        .iter()
        .flat_map(|it| it.replicas.iter().map(|found| (found.replica, it.info.node)))
        .collect();
    let assign = |(mut entry, former): (CatalogEntry, &Nodes)| {
        let applied = entry.applied;
        entry.volume.replicas.retain(|id, replica| {
            if newer_catalogs(survivors, base)
                .any(|it| it.applied > applied && it.orphans.contains_key(id))
            {
                return false;
            }
            let by_pool = || {
                let node = heir(nodes, former.get(&replica.node)?)?;
                // A pool that is newer than the record and lacks the replica has deleted it.
                let survivor = survivors.iter().find(|it| it.info.node == node);
                let catalog = survivor.and_then(|it| it.catalog.as_ref());
                catalog.is_none_or(|catalog| catalog.applied <= applied).then_some(node)
            };
            found.get(id).copied().or_else(by_pool).map(|node| replica.node = node).is_some()
        });
        entry
    };
    all.into_iter().map(assign).collect()
}
