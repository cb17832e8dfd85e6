//! Placement, drains and rebuilds on a node with two pools.
#![allow(clippy::unwrap_used)]

use crate::replace::{Action, plan};
use crate::targets::Targets;
use crate::testing::{Cluster, VOLUME, incarnation, info, location, pool, replica};
use metadata::placement::{Request, place};
use metadata::{Command, Location, NewReplica, PoolClass, PoolInfo, PoolMode};

/// The number of the second pool of node 1, and of a replica there.
const SECOND: u64 = 11;

fn second() -> Location {
    Location { pool: pool(SECOND), ..location(1) }
}

fn new(Location { node, pool }: Location) -> NewReplica {
    NewReplica {
        replica: replica(SECOND),
        incarnation: incarnation(SECOND),
        node,
        pool,
        seed: None,
    }
}

/// Gives node 1 a second pool, and its first one this size.
fn register(cluster: &mut Cluster, first_bytes: u64) {
    let mut info = info(1);
    info.pools.push(PoolInfo {
        id: pool(SECOND),
        bytes: 1 << 30,
        class: PoolClass::Low,
        ..info.pools[0].clone()
    });
    info.pools[0].bytes = first_bytes;
    cluster.done(Command::RegisterNode(info));
}

/// Carries out the next action.
fn step(cluster: &mut Cluster, gone: &[Location]) -> Option<Action> {
    let action =
        plan(&cluster.state, gone, &Targets::new(&cluster.state, &cluster.pools(), &[].into()))
            .pop()?;
    cluster.done(action.command(new).unwrap());
    Some(action)
}

fn rebuild(cluster: &mut Cluster) {
    cluster.done(Command::ReplicaReady { replica: replica(SECOND) });
    cluster.grow(SECOND);
}

#[test]
fn placement_takes_one_pool_per_node_by_class_and_mode() {
    let mut cluster = Cluster::new();
    register(&mut cluster, 10 << 30);
    let low =
        |repl| Request { size: 1 << 20, repl, class: Some(PoolClass::Low), ..Request::default() };
    assert_eq!(place(&cluster.state, &low(3)).unwrap(), [second(), location(2), location(3)]);
    assert!(place(&cluster.state, &low(4)).is_err());
    cluster.done(Command::SetPoolMode { at: second(), mode: PoolMode::Cordoned });
    register(&mut cluster, 20 << 30);
    assert!(!place(&cluster.state, &low(3)).unwrap().contains(&second()));
}

#[test]
fn drain_stays_on_the_node_and_its_two_ends_count_as_one() {
    let mut cluster = Cluster::attached(&[1, 2]);
    register(&mut cluster, 10 << 30);
    assert!(
        cluster
            .apply(Command::AddReplica { volume: VOLUME, added: 0, replica: new(second()) })
            .is_err()
    );
    cluster.done(Command::SetPoolMode { at: location(1), mode: PoolMode::Draining });
    assert!(matches!(step(&mut cluster, &[]), Some(Action::Move { to, .. }) if to == second()));
    rebuild(&mut cluster);
    cluster.shrink(2);
    assert!(cluster.state.volumes[&VOLUME].degraded());
    assert_eq!(step(&mut cluster, &[]), None, "node 2 is still needed");
    cluster.grow(2);
    assert!(cluster.apply(Command::RemovePool { at: location(1) }).is_err());
    assert!(
        matches!(step(&mut cluster, &[]), Some(Action::Release { replica: released, .. }) if released == replica(1))
    );
    cluster.done(Command::RemovePool { at: location(1) });
    assert!(cluster.state.volumes[&VOLUME].replicas.keys().eq(&[replica(2), replica(SECOND)]));
}

#[test]
fn replica_of_a_dead_disk_is_rebuilt_on_its_neighbour() {
    let mut cluster = Cluster::attached(&[1, 2, 3]);
    register(&mut cluster, 0);
    cluster.shrink(1);
    assert_eq!(step(&mut cluster, &[]), None);
    assert!(
        matches!(step(&mut cluster, &[location(1)]), Some(Action::Add { to, .. }) if to == second())
    );
    assert!(
        cluster.state.volumes[&VOLUME].replicas[&replica(1)].leaving,
        "if it returns, it must not count"
    );
    rebuild(&mut cluster);
    assert!(matches!(step(&mut cluster, &[location(1)]), Some(Action::Remove { .. })));
}
