//! Background copying reserves its space, and yields it to volumes in use.

use super::support::{Attached, MIB, output, request, says};
use client::api::create_volume_request::Source;
use client::api::{CreateVolumeRequest, ModifyVolumeRequest, MoveReplicaRequest, RaftRole, Volume};
use e2e::{TIMEOUT, eventually, lab_with_pools, restart_replicator};
use lab::Lab;
use lab::net::Link;
use nix::sys::signal::Signal;
use tonic::Code;

/// A pool takes [`DATA`] MiB once, but not twice.
const POOL: u64 = 256 * MIB;
const DATA: u64 = 120;

async fn restore(
    lab: &Lab,
    name: &str,
    source: &Source,
    node: u64,
) -> Result<Volume, client::Error> {
    let request = CreateVolumeRequest { source: Some(source.clone()), ..request(name, &[node]) };
    lab.client(1).unwrap().with_deadline(TIMEOUT).create_volume(request).await
}

async fn snapshot(lab: &Lab, name: &str, volume: &Attached) -> Source {
    let snapshot = lab.client(1).unwrap().create_snapshot(name, &volume.id).await.unwrap();
    Source::SourceSnapshotId(snapshot.snapshot_id)
}

#[track_caller]
fn assert_refused(result: Result<Volume, client::Error>, figures: &str) {
    let error = result.unwrap_err();
    println!("{error}");
    assert!(
        error.code() == Code::ResourceExhausted && error.message().contains(figures),
        "{error}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn operation_that_does_not_fit_is_refused_with_the_figures() {
    let lab = lab_with_pools(2, POOL).await.unwrap();
    let client = lab.client(1).unwrap();
    let db = Attached::new(&lab, "db", &[1]).await;
    db.write(0..10);
    let small = snapshot(&lab, "small", &db).await;
    db.write(0..DATA);
    let large = snapshot(&lab, "large", &db).await;

    // Beside its source, a restore needs no space.
    restore(&lab, "shares", &large, 1).await.unwrap();
    let clone = Source::SourceVolumeId(db.id.clone());

    restore(&lab, "fits", &small, 2).await.unwrap();

    let (a, b) = tokio::join!(restore(&lab, "a", &large, 2), restore(&lab, "b", &large, 2));
    assert!(a.is_ok() != b.is_ok(), "exactly one fits: {a:?} {b:?}");
    assert_refused(a.and(b), "n2: needs 120 MiB");
    assert_refused(restore(&lab, "clone", &clone, 2).await, "n2: needs 120 MiB");

    // Another replica also gets the snapshots.
    let more =
        ModifyVolumeRequest { volume_id: db.id.clone(), repl: Some(2), ..Default::default() };
    assert_refused(client.modify_volume(more).await, "n2: needs 130 MiB");
    for to in [0, 2] {
        let request = MoveReplicaRequest { volume_id: db.id.clone(), from: 1, to };
        assert_refused(client.move_replica(request).await, "n2: needs 130 MiB");
    }
    let import = output(&lab, &format!("volume import image --repl 1 --input {}", db.device));
    assert!(import.contains("n2: needs 120 MiB"), "{import}");
    assert_eq!(client.get_cluster().await.unwrap().volumes.len(), 4, "nothing is left behind");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn reservation_outlasts_its_leader_and_yields_to_a_growing_neighbour() {
    let lab = lab_with_pools(3, POOL).await.unwrap();
    let client = lab.client(1).unwrap();
    let db = Attached::new(&lab, "db", &[1]).await;
    db.write(0..DATA);
    let source = snapshot(&lab, "s", &db).await;
    lab.set_link(3, Link { mbit: Some(10), ..Link::default() }).unwrap();
    let slow = restore(&lab, "slow", &source, 3).await.unwrap().volume_id;
    let leader = client.get_cluster().await.unwrap().leader;
    restart_replicator(&lab, leader, Signal::SIGTERM).await.unwrap();
    assert_refused(restore(&lab, "second", &source, 3).await, "for other restores");
    let neighbour = Attached::new(&lab, "neighbour", &[3]).await;
    neighbour.write(0..200);
    let yielded = async || {
        Ok(client.get_volume(&slow).await?.replicas.iter().all(|replica| replica.node != 3))
    };
    eventually("the incomplete replica is removed", yielded).await.unwrap();
    neighbour.delete(&lab).await;
    lab.set_link(3, Link::default()).unwrap();
    restore(&lab, "second", &source, 3).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn rebuild_is_held_back_until_there_is_space() {
    let lab = lab_with_pools(2, POOL).await.unwrap();
    let db = Attached::new(&lab, "db", &[1]).await;
    db.write(0..DATA);
    let neighbour = Attached::new(&lab, "neighbour", &[2]).await;
    lab.set_link(2, Link { mbit: Some(10), ..Link::default() }).unwrap();
    let more =
        ModifyVolumeRequest { volume_id: db.id.clone(), repl: Some(2), ..Default::default() };
    lab.client(1).unwrap().modify_volume(more).await.unwrap();
    neighbour.write(0..200);
    for command in ["status", "why volume/db"] {
        says(&lab, command, &["held back", "n2: needs 120 MiB"]).await;
    }
    lab.set_link(2, Link::default()).unwrap();
    neighbour.delete(&lab).await;
    db.ends_up_on(&lab, &[1, 2]).await;

    // A replica that returns to find no space for what it has missed is kept.
    let neighbour = Attached::new(&lab, "second", &[2]).await;
    neighbour.write(0..70);
    lab.local_client(2).unwrap().detach_volume(&neighbour.id).await.unwrap();
    let learner =
        async || Ok(lab.client(1)?.get_cluster().await?.nodes[1].raft_role() == RaftRole::Learner);
    eventually("the quorum does not need node 2", learner).await.unwrap();
    // After the cut, the leader knows only the free space of the last heartbeat.
    let reported = async || {
        let nodes = lab.client(1)?.get_cluster().await?.nodes;
        Ok(nodes[1].pool_free_bytes <= POOL - (DATA + 70) * MIB)
    };
    eventually("the leader knows of the neighbour's data", reported).await.unwrap();
    lab.cut(2).unwrap();
    db.write(DATA..200);
    says(&lab, "why volume/db", &["held back", "n2: needs"]).await;
    lab.heal(2).unwrap();
    says(&lab, "status", &["n2 stale"]).await;
    let pool = lab.local_client(2).unwrap().get_node().await.unwrap();
    assert!(pool.pool_free_bytes > pool.pool_reserve_bytes, "the resync filled the pool");
    neighbour.delete(&lab).await;
    db.ends_up_on(&lab, &[1, 2]).await;
}
