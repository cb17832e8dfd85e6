//! Where replicas are placed, and how much capacity remains for them.

#![allow(clippy::unwrap_used)]

use super::*;
use crate::{Command, NewReplica, NodeInfo, Outcome, Segment};
use types::{EngineInstance, Incarnation, PoolId, ReplicaId, VolumeId};
use uuid::Uuid;

const GIB: u64 = 1 << 30;

/// Nodes 1.. with pools of these GiB and classes; 0 GiB: no pool.
fn cluster(nodes: &[(u64, Option<PoolClass>)]) -> State {
    let mut state = State::default();
    for (node, (gib, class)) in (1..).zip(nodes) {
        let pool =
            PoolInfo::new(PoolId(Uuid::from_u128(u128::from(node))), String::new(), gib * GIB);
        let pool = PoolInfo { class: class.unwrap_or(pool.class), ..pool };
        let info = NodeInfo {
            node: NodeId(node),
            name: format!("node{node}"),
            control_address: String::new(),
            data_address: String::new(),
            pools: Vec::from_iter((*gib > 0).then_some(pool)),
            zone: None,
            process: EngineInstance::default(),
            build: crate::Build::current(),
        };
        state.apply(node, 1, 0, &Command::RegisterNode(info)).outcome.unwrap();
    }
    state
}

fn provision(state: &mut State, node: u64, gib: u64) {
    create(state, node, gib, Constraints::default()).unwrap();
}

fn create(state: &mut State, node: u64, gib: u64, constraints: Constraints) -> Outcome {
    let id = u128::from(state.applied) << 64;
    let replica = NewReplica {
        replica: ReplicaId(Uuid::from_u128(id)),
        incarnation: Incarnation(Uuid::from_u128(id)),
        node: NodeId(node),
        pool: PoolId(Uuid::from_u128(node.into())),
        seed: None,
    };
    let command = Command::CreateVolume {
        volume: VolumeId(Uuid::from_u128(id)),
        name: format!("fill{id}"),
        size: gib * GIB,
        requested_size: gib * GIB,
        claim: String::new(),
        repl: 1,
        class: None,
        fs_type: None,
        encrypted: false,
        pinned: false,
        constraints,
        source: None,
        source_bytes: 0,
        replicas: vec![replica],
    };
    state.apply(state.applied + 1, 1, 0, &command).outcome
}

fn only(names: &[&str]) -> Constraints {
    let segment = |name: &&str| Segment { node: Some((*name).to_owned()), zone: None };
    Constraints { allowed: names.iter().map(segment).collect(), ..Constraints::default() }
}

fn request(gib: u64, repl: u32) -> Request {
    Request { size: gib * GIB, repl, ..Request::default() }
}

fn ids(nodes: Vec<Location>) -> Vec<u64> {
    nodes.into_iter().map(|at| at.node.0).collect()
}

#[test]
fn the_preferred_node_comes_first_then_those_with_most_space() {
    let mut state = cluster(&[(10, None), (10, None), (20, None), (0, None)]);
    assert_eq!(ids(place(&state, &request(1, 2)).unwrap()), [3, 1]);
    provision(&mut state, 1, 5);
    assert_eq!(ids(place(&state, &request(1, 2)).unwrap()), [3, 2]);
    let prefer = |nodes: &[u64]| Request {
        preferred: nodes.iter().copied().map(NodeId).collect(),
        ..request(1, 2)
    };
    assert_eq!(ids(place(&state, &prefer(&[1])).unwrap()), [1, 3]);
    assert_eq!(ids(place(&state, &prefer(&[4, 9, 2])).unwrap()), [2, 3], "if it can hold one");
    let excluded = Request { exclude: vec![NodeId(3)], ..request(1, 1) };
    assert_eq!(ids(place(&state, &excluded).unwrap()), [2]);
}

#[test]
fn errors_name_the_missing_resource() {
    let mut state = cluster(&[(10, None); 3]);
    provision(&mut state, 2, 60);
    let full = PlacementError::OutOfSpace { replicas: 3, size: 50 * GIB, largest: 40 * GIB };
    assert_eq!(place(&state, &request(50, 3)), Err(full));
    assert_eq!(ids(place(&state, &request(50, 2)).unwrap()), [1, 3]);
    assert_eq!(place(&state, &request(40, 3)).unwrap().len(), 3, "to the last byte");
    state.apply(90, 1, 0, &Command::NodeDown { node: NodeId(3) }).outcome.unwrap();
    let few = PlacementError::TooFewNodes { replicas: 3, eligible: 2 };
    assert_eq!(place(&state, &request(1, 3)), Err(few));
    let each: Vec<String> = state.nodes.values().map(|node| node.name.clone()).collect();
    let wanted = Request { constraints: only(&["node1", "node3"]), ..request(50, 3) };
    let explained = shortfalls(&state, &wanted);
    let lacks = ["it has enough space", "it is outside the allowed topology", "it is down"];
    let each = each.iter().zip(lacks).map(|(name, lacks)| format!("{name}: {lacks}"));
    assert_eq!(explained, each.collect::<Vec<_>>().join("; "));
}

#[test]
fn capacity_counts_replicas_on_different_nodes() {
    let state = cluster(&[(10, None), (10, None), (30, Some(PoolClass::High))]);
    let of = |repl, node: Option<u64>| {
        let capacity = capacity(&state, repl, node.map(NodeId), &Free::new());
        (capacity.available / GIB, capacity.maximum_volume / GIB)
    };
    // The headrooms are 100, 100 and 300 GiB.
    assert_eq!(of(1, None), (500, 300));
    assert_eq!(of(2, None), (200, 100), "the large one needs partners");
    assert_eq!(of(3, None), (100, 100));
    assert_eq!(of(4, None), (0, 0));
    assert_eq!(of(0, None), (0, 0));
    assert_eq!(of(1, Some(1)), (100, 100));
    assert_eq!(of(2, Some(3)), (200, 100));
    assert_eq!(of(2, Some(1)), (100, 100));
    assert_eq!(of(1, Some(9)), (0, 0));
}

#[test]
fn apply_accepts_every_placement() {
    // The two must agree, or a proposer would retry the same refused placement forever.
    let mut state = cluster(&[(1, None), (2, None), (1, None)]);
    while let Ok(nodes) = place(&state, &request(3, 1)) {
        provision(&mut state, nodes[0].node.0, 3);
    }
    assert!(capacity(&state, 1, None, &Free::new()).maximum_volume < 3 * GIB);
}

#[test]
fn replicas_go_to_different_zones_if_possible() {
    let mut state = cluster(&[(40, None), (30, None), (20, None), (10, None), (5, None)]);
    for (node, zone) in [(1, "a"), (2, "a"), (3, "b"), (4, "b")] {
        state.nodes.get_mut(&NodeId(node)).unwrap().zone = Some(zone.to_owned());
    }
    let of = |request: &Request| ids(place(&state, request).unwrap());
    assert_eq!(of(&request(1, 2)), [1, 3], "2 has more space than 3, but shares a zone with 1");
    assert_eq!(of(&request(1, 3)), [1, 3, 5], "a node without a zone is a zone of its own");
    assert_eq!(of(&request(60, 3)), [1, 3, 2], "5 is too small, so a zone is shared");
    let prefer = Request { preferred: vec![NodeId(2)], ..request(1, 2) };
    assert_eq!(of(&prefer), [2, 3]);
    let beside = Request { apart_from: vec![NodeId(1)], exclude: vec![NodeId(1)], ..request(1, 1) };
    assert_eq!(of(&beside), [3]);
}

#[test]
fn pinned_first_replica_goes_only_to_a_preferred_node() {
    let state = cluster(&[(10, None), (10, None), (20, None)]);
    let pinned =
        |node, gib| Request { preferred: vec![NodeId(node)], pinned: true, ..request(gib, 2) };
    assert_eq!(ids(place(&state, &pinned(1, 1)).unwrap()), [1, 3]);
    let size = GIB;
    assert_eq!(place(&state, &pinned(9, 1)), Err(PlacementError::NoPinnedNode { size }));
    let wanted = Request { preferred: vec![], ..pinned(1, 1) };
    assert_eq!(place(&state, &wanted), Err(PlacementError::NoPinnedNode { size }));
}

#[test]
fn physically_free_space_limits_placement() {
    let state = cluster(&[(10, None), (20, None)]);
    let free: Free =
        [(Location { node: NodeId(2), pool: PoolId(Uuid::from_u128(2)) }, GIB / 2)].into();
    let wanted = Request { free: free.clone(), ..request(1, 1) };
    assert_eq!(ids(place(&state, &wanted).unwrap()), [1]);
    let both = Request { free: free.clone(), ..request(6, 2) };
    let full = PlacementError::OutOfSpace { replicas: 2, size: 6 * GIB, largest: 5 * GIB };
    assert_eq!(place(&state, &both), Err(full));
    assert_eq!(capacity(&state, 2, None, &free).maximum_volume, 5 * GIB);
    assert!(shortfalls(&state, &both).contains("its pool has 512 MiB free"));
}

#[test]
fn replicas_are_not_placed_across_a_broken_path() {
    let state = cluster(&[(30, None), (20, None), (10, None)]);
    let placed = |request, broken: &[(u64, u64)]| {
        let broken_paths = broken.iter().map(|(from, to)| (NodeId(*from), NodeId(*to))).collect();
        place(&state, &Request { broken_paths, ..request }).map(ids)
    };
    let near_1 = |pinned| Request { preferred: vec![NodeId(1)], pinned, ..request(1, 2) };
    let isolated = [(2, 1), (3, 1)];
    assert_eq!(placed(near_1(false), &[(2, 1)]), Ok(vec![1, 3]));
    assert_eq!(placed(near_1(false), &isolated), Ok(vec![2, 3]));
    assert_eq!(placed(request(1, 1), &isolated), Ok(vec![2]));
    assert_eq!(placed(near_1(true), &isolated), Err(PlacementError::BrokenPaths { replicas: 2 }));
    assert_eq!(placed(request(1, 3), &[(1, 2)]), Err(PlacementError::BrokenPaths { replicas: 3 }));
}

#[test]
fn pool_class_is_a_preference() {
    let class = Some(PoolClass::High);
    let state = cluster(&[(30, None), (20, None), (1, class)]);
    let of = |request| ids(place(&state, &Request { class, ..request }).unwrap());
    assert_eq!(of(request(1, 2)), [3, 1]);
    assert_eq!(of(request(50, 2)), [1, 2], "the pool of that class is too small");
    let near_2 = |pinned| Request { preferred: vec![NodeId(2)], pinned, ..request(1, 1) };
    assert_eq!((of(near_2(false)), of(near_2(true))), (vec![3], vec![2]));
}

#[test]
fn allowed_topology_is_a_requirement() {
    let mut state = cluster(&[(30, None), (20, None), (10, None)]);
    state.nodes.get_mut(&NodeId(2)).unwrap().zone = Some("b".into());
    let mut constraints = only(&["node3"]);
    for node in [None, Some("node1".into())] {
        constraints.allowed.insert(Segment { node, zone: Some("b".into()) });
    }
    assert!(create(&mut state, 1, 1, constraints.clone()).is_err());
    let two = Request { constraints, preferred: vec![NodeId(1)], ..request(1, 2) };
    assert_eq!(ids(place(&state, &two).unwrap()), [2, 3]);
    let few = PlacementError::TooFewNodes { replicas: 3, eligible: 2 };
    assert_eq!(place(&state, &Request { repl: 3, ..two }), Err(few));
}

#[test]
fn volumes_of_a_group_are_spread() {
    let mut state = cluster(&[(90, None), (20, None), (10, None)]);
    let mut next = |group: &str, exclusive| {
        let constraints = Constraints { group: Some(group.into()), exclusive, ..only(&[]) };
        let request = Request { constraints, preferred: vec![NodeId(1)], ..request(1, 1) };
        let node = place(&state, &request).ok()?[0].node.0;
        create(&mut state, node, 1, request.constraints).unwrap();
        Some(node)
    };
    assert_eq!([(); 5].map(|()| next("a", false)), [1, 2, 3, 1, 2].map(Some));
    assert_eq!([(); 4].map(|()| next("b", true)), [Some(1), Some(2), Some(3), None]);
}

#[test]
fn volumes_spread_although_free_space_caps_the_headroom() {
    let mut state = cluster(&[(10, None); 3]);
    let free: Free = state.pools().map(|(node, pool)| (node.location(pool), 9 * GIB)).collect();
    for expected in 1..=3 {
        assert_eq!(
            ids(place(&state, &Request { free: free.clone(), ..request(1, 1) }).unwrap()),
            [expected]
        );
        provision(&mut state, expected, 1);
    }
}

#[test]
fn pool_with_the_most_replicas_is_skipped() {
    let mut state = cluster(&[(120, None)]);
    (0..types::max_replicas(120 * GIB)).for_each(|_| provision(&mut state, 1, 1));
    assert!(
        place(&state, &request(1, 1)).is_err()
            && create(&mut state, 1, 1, Constraints::default()).is_err()
    );
    assert!(shortfalls(&state, &request(1, 1)).contains("the most replicas"));
}

#[test]
fn published_state_shares_its_unchanged_volumes() {
    let mut state = cluster(&[(10, None)]);
    provision(&mut state, 1, 1);
    let published = state.clone();
    provision(&mut state, 1, 1);
    assert!(
        published
            .volumes
            .values()
            .all(|volume| core::ptr::eq(volume, &state.volumes[&volume.volume]))
    );
    assert_eq!(state.changes_since(published.applied).unwrap().volumes.len(), 1);
}

/// The free bytes of the pools, in the order of their nodes.
fn free_space(state: &State, bytes: &[u64]) -> Free {
    state.pools().map(|(node, pool)| node.location(pool)).zip(bytes.iter().copied()).collect()
}

#[test]
fn nearly_full_pool_comes_last_even_with_the_most_free_space() {
    let state = cluster(&[(100, None), (5, None)]);
    for (free, expected) in [(16 * GIB, 1), (15 * GIB, 1), (15 * GIB - 1, 2)] {
        let wanted = Request { free: free_space(&state, &[free]), ..request(1, 1) };
        assert_eq!(ids(place(&state, &wanted).unwrap()), [expected], "{free} bytes are free");
    }
}

#[test]
fn pool_with_the_source_comes_before_the_preferred_node() {
    let state = cluster(&[(30, None), (10, None)]);
    let sharing = vec![PoolId(Uuid::from_u128(2))];
    let clone = Request { sharing, preferred: vec![NodeId(1)], ..request(1, 1) };
    assert_eq!(ids(place(&state, &clone).unwrap()), [2]);
}

#[test]
fn all_preferred_nodes_are_used_if_there_is_one_for_each_replica() {
    let state = cluster(&[(30, None), (20, None), (10, None)]);
    let wanted = Request { preferred: vec![NodeId(3), NodeId(2)], ..request(1, 2) };
    assert_eq!(ids(place(&state, &wanted).unwrap()), [3, 2]);
}

#[test]
fn node_at_either_end_of_a_broken_path_is_avoided() {
    let state = cluster(&[(30, None), (20, None), (10, None)]);
    let wanted = Request { broken_paths: [(NodeId(1), NodeId(2))].into(), ..request(1, 1) };
    assert_eq!(ids(place(&state, &wanted).unwrap()), [3]);
}

#[test]
fn shortfall_begins_beyond_the_overcommit_limit() {
    let state = cluster(&[(10, None)]);
    for (free, gib, expected) in [
        (vec![], 100, "node1: it has enough space"),
        (vec![], 101, "node1: only 102400 MiB more can be provisioned in its pool"),
        (vec![GIB], 10, "node1: it has enough space"),
        (vec![GIB], 11, "node1: its pool has 1024 MiB free for new volumes"),
    ] {
        let wanted = Request { free: free_space(&state, &free), ..request(gib, 1) };
        assert_eq!(shortfalls(&state, &wanted), expected);
    }
}

#[test]
fn each_replica_weighs_a_gibibyte_more_than_its_size() {
    assert_eq!(Load { replicas: 3, provisioned: 5 * GIB }.weight(), 8 * GIB);
}

#[test]
fn ratios_compare_like_fractions() {
    assert_eq!(ratio(1, 2), ratio(3, 6));
    assert!(ratio(1, 3) < ratio(1, 2));
    assert!(ratio(1, 2) < ratio(1, 0));
}
