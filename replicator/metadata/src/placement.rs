//! Chooses the nodes for replicas, as pure functions of the applied state.
//!
//! Volumes are thin-provisioned, so a pool may be overcommitted by up to [`OVERCOMMIT`] times its
//! size. The factor only limits the risk: if a pool really fills up, writes to it wait for free
//! space.

use crate::constraints::Constraints;
use crate::state::{
    Attachment, Lifecycle, Node, NodeStatus, PoolClass, PoolInfo, Replica, ReplicaState, State,
    Volume,
};
use core::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use thiserror::Error;
use types::NodeId;

/// How many bytes may be provisioned for each byte of a pool.
pub const OVERCOMMIT: u64 = 10;

/// Why the replicas could not be placed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum PlacementError {
    /// Fewer nodes are eligible than replicas were requested.
    #[error("{replicas} replicas were requested, but only {eligible} nodes can take one")]
    TooFewNodes {
        replicas: u32,
        /// Nodes that could take a replica.
        eligible: u32,
    },
    /// All nodes that the first replica is pinned to are out of space, down or unknown.
    #[error("none of the nodes that the first replica is pinned to can take {size} bytes")]
    NoPinnedNode {
        /// The volume's size in bytes.
        size: u64,
    },
    /// Enough nodes have space, but they cannot exchange data.
    #[error(
        "no {replicas} suitable nodes have working data paths to each other; `holdfast status` names the broken ones"
    )]
    BrokenPaths { replicas: u32 },
    /// There are enough nodes, but too few of them have enough space.
    #[error(
        "out of space: {size} bytes were requested on {replicas} nodes, but the largest volume that fits is {largest} bytes"
    )]
    OutOfSpace {
        replicas: u32,
        /// The volume's size in bytes.
        size: u64,
        /// The largest size in bytes that would fit.
        largest: u64,
    },
}

/// The replicas to place, and the constraints on them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Request {
    /// The volume's size in bytes.
    pub size: u64,
    /// The number of replicas.
    pub repl: u32,
    /// The preferred pool class, or `None` for any.
    pub class: Option<PoolClass>,
    pub constraints: Constraints,
    /// Nodes for the first replica, best first. If there is one node per replica,
    /// all of them are preferred.
    pub preferred: Vec<NodeId>,
    /// Whether placement fails if none of `preferred` can take the first replica.
    pub pinned: bool,
    /// Nodes to skip, for example because they already have a replica of the volume.
    pub exclude: Vec<NodeId>,
    /// Nodes with other replicas of the volume. Their zones are avoided if possible.
    pub apart_from: Vec<NodeId>,
    /// The physically free space of the pools.
    pub free: Free,
    /// Broken data paths, as (from, to). No two of the chosen nodes have one between them.
    pub broken_paths: BTreeSet<(NodeId, NodeId)>,
}

/// Free bytes per pool, for the nodes that have recently reported them.
pub type Free = BTreeMap<NodeId, u64>;

/// The bytes provisioned on `node`: the total size of its replicas if they were fully allocated.
#[must_use]
pub fn provisioned(state: &State, node: NodeId) -> u64 {
    state
        .replicas_on(node)
        .filter(|(v, r)| needs_space(v, r))
        .fold(0, |sum, (v, _)| sum.saturating_add(v.reserved()))
}

fn needs_space(volume: &Volume, replica: &Replica) -> bool {
    volume.lifecycle != Lifecycle::Deleting
        && matches!(replica.state, ReplicaState::Creating | ReplicaState::Ready)
}

/// What is placed on a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Load {
    /// The number of replicas, as counted by [`State::replicas_blocking_removal`].
    pub replicas: u64,
    /// Bytes, as counted by [`provisioned`].
    pub provisioned: u64,
}

/// Computes the load of every node that has replicas, in one pass over the volumes.
#[must_use]
pub fn loads(state: &State) -> BTreeMap<NodeId, Load> {
    let mut loads = BTreeMap::<NodeId, Load>::new();
    for volume in state.volumes.values() {
        for replica in volume.replicas.values() {
            let load = loads.entry(replica.node).or_default();
            load.replicas += u64::from(
                replica.state != ReplicaState::Deleting || !state.is_unavailable(replica.node),
            );
            if needs_space(volume, replica) {
                load.provisioned = load.provisioned.saturating_add(volume.reserved());
            }
        }
    }
    loads
}

/// Whether `volume` needs no intervention: it is attached or detached, and has exactly the desired
/// number of replicas, all in sync on nodes that are not down.
#[must_use]
pub fn is_stable(state: &State, volume: &Volume) -> bool {
    let healthy = |r: &Replica| {
        r.state == ReplicaState::Ready
            && !r.leaving
            && volume.isr.contains(&r.replica)
            && !state.is_unavailable(r.node)
    };
    volume.lifecycle == Lifecycle::Live
        && matches!(volume.attachment, Attachment::Attached { .. } | Attachment::Detached)
        && volume.replicas.len() == volume.repl as usize
        && volume.replicas.values().all(healthy)
}

/// The bytes that can still be provisioned on `node`; 0 if it has no pool.
#[must_use]
pub fn headroom(state: &State, node: &Node) -> u64 {
    let limit = node.pool.map_or(0, |PoolInfo { bytes, .. }| bytes.saturating_mul(OVERCOMMIT));
    limit.saturating_sub(provisioned(state, node.node))
}

/// How many replicas of the volumes of the group in `constraints` are to stay on `node`.
#[must_use]
pub fn group_replicas(state: &State, node: NodeId, constraints: &Constraints) -> usize {
    if constraints.group.is_none() {
        return 0;
    }
    let staying = state.replicas_on(node).filter(|(v, r)| needs_space(v, r) && !v.is_deleted());
    staying.filter(|(v, r)| !r.leaving && v.constraints.group == constraints.group).count()
}

/// Why `node` cannot take a new replica, apart from space.
#[must_use]
pub fn ineligible(state: &State, node: &Node, constraints: &Constraints) -> Option<&'static str> {
    if !constraints.allows(&node.name, node.zone.as_deref()) {
        return Some("it is outside the allowed topology");
    }
    match node.status {
        NodeStatus::Unknown => Some("it has never registered"),
        NodeStatus::Down => Some("it is down"),
        NodeStatus::Up if node.pool.is_none() => Some("it has no pool"),
        NodeStatus::Up if node.pool_is_out() => Some("its pool is out of service"),
        NodeStatus::Up
            if constraints.exclusive && group_replicas(state, node.node, constraints) > 0 =>
        {
            Some("it has a replica of the same exclusive group")
        }
        NodeStatus::Up => None,
    }
}

/// The eligible nodes with their headroom, largest first. A node's headroom is also capped at
/// [`OVERCOMMIT`] times its physically free space.
fn headrooms(
    state: &State,
    constraints: &Constraints,
    exclude: &[NodeId],
    free: &Free,
) -> Vec<(u64, NodeId)> {
    let space = |node: &Node| {
        let free = free.get(&node.node).map_or(u64::MAX, |free| free.saturating_mul(OVERCOMMIT));
        headroom(state, node).min(free)
    };
    let mut headrooms: Vec<(u64, NodeId)> = state
        .nodes
        .values()
        .filter(|n| !exclude.contains(&n.node) && ineligible(state, n, constraints).is_none())
        .map(|n| (space(n), n.node))
        .collect();
    headrooms.sort_by_key(|(space, node)| (Reverse(*space), *node));
    headrooms
}

/// Chooses `repl` different eligible nodes with enough space. In order of importance, it prefers:
///
/// 1. a pool of the requested class;
/// 2. a zone without a replica (a node without a zone counts as a zone of its own);
/// 3. few replicas of the volume's group;
/// 4. the preferred nodes;
/// 5. few broken paths, and then much headroom.
///
/// # Errors
/// [`PlacementError`] if there are too few nodes, too little space or too few working paths.
pub fn place(state: &State, request: &Request) -> Result<Vec<NodeId>, PlacementError> {
    let replicas = request.repl;
    let headrooms = headrooms(state, &request.constraints, &request.exclude, &request.free);
    if headrooms.len() < replicas as usize {
        let eligible = u32::try_from(headrooms.len()).unwrap_or(u32::MAX);
        return Err(PlacementError::TooFewNodes { replicas, eligible });
    }
    let largest = replicas.checked_sub(1).map_or(0, |at| headrooms[at as usize].0);
    if largest < request.size {
        return Err(PlacementError::OutOfSpace { replicas, size: request.size, largest });
    }
    let mut fitting: Vec<NodeId> = headrooms
        .iter()
        .filter(|(space, _)| *space >= request.size)
        .map(|(_, node)| *node)
        .collect();
    // The node with the most broken paths is probably their cause.
    let broken = |node: &NodeId| {
        request.broken_paths.iter().filter(|(from, to)| from == node || to == node).count()
    };
    fitting.sort_by_cached_key(broken);
    if request.preferred.len() == replicas as usize {
        fitting.sort_by_key(|node| !request.preferred.contains(node));
    }
    let preferred = request.preferred.iter().filter(|node| fitting.contains(node));
    if request.pinned && preferred.clone().next().is_none() {
        return Err(PlacementError::NoPinnedNode { size: request.size });
    }
    let others = fitting.iter().filter(|_| !request.pinned);
    let mut firsts: Vec<NodeId> = preferred.chain(others).copied().collect();
    firsts.sort_by_cached_key(|node| rank(state, request, &[], *node));
    firsts
        .into_iter()
        .find_map(|first| choose(state, request, fitting.clone(), first))
        .ok_or(PlacementError::BrokenPaths { replicas })
}

/// The first three preferences of [`place`], given the nodes `chosen` so far. Lower is better.
fn rank(state: &State, request: &Request, chosen: &[NodeId], node: NodeId) -> (bool, bool, usize) {
    let zone = |node: &NodeId| state.nodes.get(node).and_then(|node| node.zone.as_deref());
    let mut taken = request.apart_from.iter().chain(chosen).filter_map(zone);
    (
        !has_class(state, node, request.class),
        taken.any(|taken| Some(taken) == zone(&node)),
        group_replicas(state, node, &request.constraints),
    )
}

/// Whether the pool of `node` is of `class`. Every pool matches `None`.
#[must_use]
pub fn has_class(state: &State, node: NodeId, class: Option<PoolClass>) -> bool {
    class.is_none() || state.nodes.get(&node).is_some_and(|node| node.class == class)
}

/// Chooses among `fitting`, best first. `None` if too few of them reach the nodes already chosen.
fn choose(
    state: &State,
    request: &Request,
    mut fitting: Vec<NodeId>,
    first: NodeId,
) -> Option<Vec<NodeId>> {
    let works = |from, to| !request.broken_paths.contains(&(from, to));
    let mut chosen = Vec::new();
    let mut next = Some(first);
    while chosen.len() < request.repl as usize {
        let best = || fitting.iter().min_by_key(|node| rank(state, request, &chosen, **node));
        let node = next.take().or_else(|| best().copied())?;
        fitting.retain(|other| *other != node && works(node, *other) && works(*other, node));
        chosen.push(node);
    }
    Some(chosen)
}

/// Explains for each node that is not excluded why it cannot satisfy `request`, for example `n1:
/// its pool has 12 MiB free for new volumes; n3: it is down`.
#[must_use]
pub fn shortfalls(state: &State, request: &Request) -> String {
    let lacks = |node: &Node| {
        if let Some(reason) = ineligible(state, node, &request.constraints) {
            return reason.to_owned();
        }
        let (unprovisioned, mebibytes) = (headroom(state, node), |bytes: u64| bytes >> 20);
        match request.free.get(&node.node) {
            Some(free) if free.saturating_mul(OVERCOMMIT) < request.size => {
                format!("its pool has {} MiB free for new volumes", mebibytes(*free))
            }
            _ if unprovisioned < request.size => {
                format!("only {} MiB more can be provisioned in its pool", mebibytes(unprovisioned))
            }
            _ => "it has enough space".to_owned(),
        }
    };
    let nodes = state.nodes.values().filter(|node| !request.exclude.contains(&node.node));
    let each = nodes.map(|node| format!("{}: {}", node.name, lacks(node)));
    each.collect::<Vec<_>>().join("; ")
}

/// The space available to new volumes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Capacity {
    /// The total size in bytes of all volumes that could still be created.
    pub available: u64,
    /// The size in bytes of the largest single volume that could be created.
    pub maximum_volume: u64,
}

/// The capacity for volumes with `repl` replicas. If `node` is given, one replica of each volume
/// must be on that node.
#[must_use]
pub fn capacity(state: &State, repl: u32, node: Option<NodeId>, free: &Free) -> Capacity {
    let Some(others) = repl.checked_sub(1) else { return Capacity::default() };
    let mut headrooms = headrooms(state, &Constraints::default(), &[], free);
    if let Some(node) = node {
        // Every volume has a replica on this node, so its headroom bounds both figures.
        let Some(at) = headrooms.iter().position(|(_, n)| *n == node) else {
            return Capacity::default();
        };
        let (here, _) = headrooms.remove(at);
        let rest = match others.checked_sub(1) {
            None => Capacity { available: here, maximum_volume: here },
            Some(last) => Capacity {
                available: spread(&headrooms, others),
                maximum_volume: headrooms.get(last as usize).map_or(0, |(space, _)| *space),
            },
        };
        return Capacity {
            available: here.min(rest.available),
            maximum_volume: here.min(rest.maximum_volume),
        };
    }
    Capacity {
        available: spread(&headrooms, repl),
        maximum_volume: headrooms.get(others as usize).map_or(0, |(space, _)| *space),
    }
}

/// The largest total size T of volumes that have `repl` replicas on different nodes. Together they
/// need `repl * T` bytes, of which no node can contribute more than T.
fn spread(headrooms: &[(u64, NodeId)], repl: u32) -> u64 {
    let fits = |total: u64| {
        let sum: u128 = headrooms.iter().map(|(space, _)| u128::from(*space.min(&total))).sum();
        sum >= u128::from(repl) * u128::from(total)
    };
    let (mut low, mut high) =
        (0, headrooms.iter().fold(0u64, |sum, (r, _)| sum.saturating_add(*r)));
    while low < high {
        let middle = low + (high - low).div_ceil(2);
        if fits(middle) { low = middle } else { high = middle - 1 }
    }
    low
}

#[cfg(test)]
mod tests;
