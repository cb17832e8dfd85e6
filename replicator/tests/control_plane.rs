//! Three complete daemons, with real Raft, file pools and loopback sockets, driven through their
//! control sockets.

use crate::common::{Cluster, HANG_TIMEOUT, nbd, until, volume_of};
use client::api::{
    AddNodeRequest, Attachment, CreateVolumeRequest, ModifyVolumeRequest, RaftRole, Volume,
};
use client::{Client, Error};
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use tonic::Code;

const SIZE: u64 = 32 << 20;

fn request(name: &str) -> CreateVolumeRequest {
    volume_of(name, SIZE)
}

fn code<T: std::fmt::Debug>(result: Result<T, Error>) -> Code {
    result.unwrap_err().code()
}

async fn in_sync(client: &Client, volume: &Volume) -> Volume {
    until("all replicas are in sync", async || {
        let volume = client.get_volume(&volume.volume_id).await.ok()?;
        (!volume.degraded).then_some(volume)
    })
    .await
}

async fn write_mebibytes(device: &nbd::Client, count: u64) {
    for at in 0..count {
        device.write((at << 20) % SIZE, 7, 1 << 20).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn volume_lifecycle() {
    let mut cluster = Cluster::start().await;
    let client = cluster.client(2);

    let volume = client.create_volume(request("v")).await.unwrap();
    assert_eq!((volume.size_bytes, volume.replicas.len(), volume.degraded), (SIZE, 2, false));
    assert!(volume.replicas.iter().any(|replica| replica.node == 1), "the preferred node");
    let again = cluster.client(3).create_volume(request("v")).await.unwrap();
    assert_eq!(again.volume_id, volume.volume_id, "idempotent by name, through any node");
    let other = CreateVolumeRequest { size_bytes: 2 * SIZE, ..request("v") };
    assert_eq!(code(client.create_volume(other).await), Code::AlreadyExists);
    let huge = CreateVolumeRequest { size_bytes: 1 << 40, ..request("huge") };
    assert_eq!(code(client.create_volume(huge).await), Code::ResourceExhausted);

    client.create_volume(request("w")).await.unwrap();
    let page = client.list_volumes(1, "").await.unwrap();
    assert_eq!(page.volumes.len(), 1);
    let rest = client.list_volumes(0, &page.next).await.unwrap();
    assert_eq!((rest.volumes.len(), rest.next.as_str()), (1, ""));
    assert_ne!(page.volumes[0].volume_id, rest.volumes[0].volume_id);

    let id = volume.volume_id.as_str();
    let one = cluster.client(1);
    let attached = one.attach_volume(id, "nbd").await.unwrap();
    assert!(!attached.failed && attached.device.is_empty() && attached.epoch == 1);
    assert!(PathBuf::from(&attached.nbd_socket).exists());
    let same = one.attach_volume(id, "nbd").await.unwrap();
    assert_eq!(same.epoch, attached.epoch, "a healthy attachment is returned");
    let refused = client.attach_volume(id, "nbd").await.unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition);
    assert!(refused.message().contains("node node-1"), "{refused}");
    assert_eq!(code(client.delete_volume(id).await), Code::FailedPrecondition);
    assert_eq!(code(client.get_attachment(id).await), Code::NotFound);

    let grown = client.expand_volume(id, 2 * SIZE).await.unwrap();
    assert_eq!(grown.size_bytes, 2 * SIZE);
    assert_eq!(one.resize_device(id).await.unwrap(), 2 * SIZE);
    assert_eq!(one.get_attachment(id).await.unwrap().size_bytes, 2 * SIZE);
    let compared = one.compare_replicas(id).await.unwrap();
    assert_eq!((compared.replicas, compared.different_blocks), (2, 0));

    // I/O limits apply from the attach on, unless they are lifted.
    let slow = ModifyVolumeRequest {
        volume_id: id.to_owned(),
        bandwidth_limit: Some(1 << 20),
        ..ModifyVolumeRequest::default()
    };
    client.modify_volume(slow).await.unwrap();
    let device = nbd::Client::connect(attached.nbd_socket.as_ref(), 2 * SIZE);
    // Under the limit of 1 MiB/s, these writes would outlast the timeout.
    one.lift_limits(id, true).await.unwrap();
    one.lift_limits(id, true).await.unwrap();
    let unlimited = write_mebibytes(&device, HANG_TIMEOUT.as_secs() + 8);
    timeout(HANG_TIMEOUT, unlimited).await.expect("the limit is lifted");
    one.lift_limits(id, false).await.unwrap();
    one.lift_limits(id, false).await.unwrap();
    let begun = Instant::now();
    write_mebibytes(&device, 4).await;
    assert!(begun.elapsed() >= Duration::from_secs(2), "the limit applies again");
    drop(device);
    assert_eq!(code(client.lift_limits(id, true).await), Code::NotFound);

    one.detach_volume(id).await.unwrap();
    one.detach_volume(id).await.unwrap();
    assert!(!PathBuf::from(&attached.nbd_socket).exists());
    for event in one.last_events(100, id).await.unwrap() {
        assert_ne!(event.reason, types::ErrorCode::UsersLeftBehind.name());
    }
    let moved = client.attach_volume(id, "nbd").await.unwrap();
    assert_eq!(moved.epoch, 2);

    // A graceful shutdown detaches the volume.
    cluster.node(2).stop().unwrap();
    let released = until("the stopped node's volume is free", async || {
        let volume = one.get_volume(id).await.ok()?;
        (volume.attached_node == 0).then_some(volume)
    });
    released.await;
    one.delete_volume(id).await.unwrap();
    one.delete_volume(id).await.unwrap();
    let names: Vec<String> =
        one.list_volumes(0, "").await.unwrap().volumes.into_iter().map(|v| v.name).collect();
    assert!(names.contains(&"w".to_owned()));
    for node in [1, 3] {
        cluster.node(node).stop().unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn volume_fails_over_when_its_node_dies() {
    let mut cluster = Cluster::start().await;
    let volume = cluster.client(1).create_volume(request("v")).await.unwrap();
    let id = volume.volume_id.clone();
    let before = cluster.client(1).attach_volume(&id, "nbd").await.unwrap();
    let survivor = volume.replicas.iter().map(|replica| replica.node).find(|node| *node != 1);
    let survivor = usize::try_from(survivor.unwrap()).unwrap();
    let client = cluster.client(survivor);

    client.fence_volume(&id, before.epoch).await.expect_err("the node is up");
    cluster.node(1).kill().unwrap();
    let killed = Instant::now();
    until("node 1 is down", async || {
        let nodes = client.get_cluster().await.ok()?.nodes;
        nodes
            .into_iter()
            .find(|member| member.node == 1 && member.state() == client::api::NodeState::Down)
    })
    .await;
    let down = killed.elapsed();
    assert!(
        down > Duration::from_secs(2),
        "a node is down after 3 s of silence, not after {down:?}"
    );

    // A call that waits for the down node says so before its deadline. On a busy machine that
    // response can be late, so the call is repeated.
    let hurried = client.with_deadline(Duration::from_secs(3));
    let waiting = until("the leader explains the wait", async || {
        let error = hurried.expand_volume(&id, 2 * SIZE).await.unwrap_err();
        error.message().contains("waiting for its replicas on").then_some(error)
    })
    .await;
    assert_eq!(waiting.code(), Code::Unavailable);
    assert!(waiting.message().contains("(down)"), "{waiting}");

    assert_eq!(
        client.get_volume(&id).await.unwrap().epoch,
        before.epoch,
        "fenced without a request"
    );
    let after = client.attach_volume(&id, "nbd").await.unwrap();
    assert!(after.epoch > before.epoch + 1, "fence and attach each take an epoch");
    let record = client.get_volume(&id).await.unwrap();
    assert_eq!(record.attached_node, survivor as u64);
    assert!(record.degraded, "one replica is missing");

    // The node returns: it is up again, its replica is resynced, and it has no attachment.
    cluster.node(1).start().unwrap();
    cluster.ready(1).await;
    in_sync(&client, &volume).await;
    let one = cluster.client(1);
    one.detach_volume(&id).await.unwrap();
    assert_eq!(code(one.attach_volume(&id, "nbd").await), Code::FailedPrecondition);
    let compared = client.compare_replicas(&id).await.unwrap();
    assert_eq!((compared.replicas, compared.different_blocks), (2, 0));
    let attachment: Attachment = client.get_attachment(&id).await.unwrap();
    assert!(!attachment.failed);
}

/// A dead node still counts as up for a few seconds. A volume that is placed there meanwhile must
/// not wait for its return.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn volume_placed_on_a_dead_node_is_created_elsewhere() {
    let mut cluster = Cluster::start().await;
    let client = cluster.client(1);
    let leader = until("a leader", async || {
        let leader = client.get_cluster().await.ok()?.leader;
        (leader != 0).then_some(leader)
    });
    // Spare the leader: the node would be marked down during the election.
    let dying = if leader.await == 3 { 2 } else { 3 };
    cluster.node(dying).kill().unwrap();
    let dying = dying as u64;
    let wanted = CreateVolumeRequest { preferred_nodes: vec![dying], ..request("v") };
    let volume = until("a volume", async || match client.create_volume(wanted.clone()).await {
        Ok(volume) => Some(volume),
        // The attempt on the dead node is aborted.
        Err(error) => {
            assert_eq!(error.code(), Code::ResourceExhausted, "{error}");
            None
        }
    })
    .await;
    assert!(volume.replicas.iter().all(|replica| replica.node != dying));
}

/// All hosts return with new addresses, which only their configurations have. Raft's records change
/// only once there is a leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn nodes_find_each_other_at_new_addresses() {
    let mut cluster = Cluster::start().await;
    let volume = cluster.client(2).create_volume(request("v")).await.unwrap();
    for daemon in &mut cluster.nodes {
        daemon.kill().unwrap();
    }
    cluster.readdress();
    for daemon in &mut cluster.nodes {
        daemon.start().unwrap();
    }
    for node in 1..=3 {
        cluster.ready(node).await;
    }
    let found = cluster.client(3).get_volume(&volume.volume_id).await.unwrap();
    assert_eq!(found.name, "v");
    assert!(!in_sync(&cluster.client(1), &volume).await.degraded);
}

/// R14: a new run of the daemon attaches again at the next epoch, without any fence.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_restarted_daemon_attaches_again() {
    let mut cluster = Cluster::start().await;
    let volume = cluster.client(1).create_volume(request("v")).await.unwrap();
    let id = volume.volume_id.as_str();
    let first = cluster.client(1).attach_volume(id, "nbd").await.unwrap();
    cluster.node(1).kill().unwrap();
    cluster.node(1).start().unwrap();
    cluster.ready(1).await;
    assert_eq!(code(cluster.client(1).get_attachment(id).await), Code::NotFound);
    assert!(!PathBuf::from(&first.nbd_socket).exists(), "the previous daemon's socket is removed");
    let second = cluster.client(1).attach_volume(id, "nbd").await.unwrap();
    assert!(second.epoch > first.epoch && !second.failed);
}

/// A new node is a learner first, and a voter once it has caught up. It can only be removed when it
/// has no replicas.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_node_joins_serves_votes_and_leaves() {
    let mut cluster = Cluster::start().await;
    let control = cluster.add().control_address.clone();
    cluster.node(4).start().unwrap();
    let client = cluster.client(1);
    // Use the name that the node registers with, which may happen between the two calls.
    let add = AddNodeRequest { node: 4, name: "node-4".into(), control_address: control };
    client.add_node(add.clone()).await.unwrap();
    client.add_node(add).await.unwrap();
    let role = async || {
        let nodes = client.get_cluster().await.ok()?.nodes;
        Some(nodes.into_iter().find(|node| node.node == 4).map(|node| node.raft_role()))
    };
    until("the new node votes", async || (role().await? == Some(RaftRole::Voter)).then_some(()))
        .await;
    cluster.ready(4).await;

    let wanted = CreateVolumeRequest { preferred_nodes: vec![4], ..request("v") };
    let volume = client.create_volume(wanted).await.unwrap();
    assert!(volume.replicas.iter().any(|replica| replica.node == 4), "its pool is used");
    let refused = client.remove_node(4).await.unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition);
    assert!(refused.message().contains("1 replicas"), "{refused}");

    client.delete_volume(&volume.volume_id).await.unwrap();
    until("the node is removed", async || {
        match client.remove_node(4).await {
            Ok(()) => Some(()),
            // Its replica is deleted shortly after the volume.
            Err(error) => {
                assert_eq!(error.code(), Code::FailedPrecondition, "{error}");
                None
            }
        }
    })
    .await;
    client.remove_node(4).await.unwrap();
    assert_eq!(role().await, Some(None));
    client.create_volume(request("w")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn leader_can_be_removed() {
    let cluster = Cluster::start().await;
    let leader = cluster.client(1).get_cluster().await.unwrap().leader;
    let client = cluster.client(if leader == 1 { 2 } else { 1 });
    client.remove_node(leader).await.unwrap();
    let left = client.get_cluster().await.unwrap();
    assert!(left.leader != leader && left.nodes.iter().all(|node| node.node != leader));
}

/// Two clusters may know the same address, as one node's old address and another's new one.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn call_from_another_cluster_is_rejected() {
    let cluster = Cluster::start().await;
    let nothing = metadata::Command::AbortSnapshot { snapshot: types::SnapshotId::default() };
    let nothing = metadata::encode(&nothing).unwrap();
    let client = cluster.client(1);
    let own = client.get_cluster().await.unwrap().cluster_id;
    client.in_cluster(&own).propose(nothing.clone()).await.unwrap();
    let other = client.in_cluster("0b51f6cc-6a3b-4c53-9e0f-2f6f4bd1a3de");
    let other = other.with_deadline(Duration::from_secs(1));
    // On a busy machine the rejection can arrive after the deadline, so the call is repeated.
    until("the rejection names the cluster", async || {
        let refused = other.propose(nothing.clone()).await.unwrap_err();
        refused.to_string().contains(&own).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn replicas_are_spread_across_zones_and_pinned_on_request() {
    let zones = |daemon: &mut kit::daemon::Daemon| {
        daemon.set("zone", if daemon.node == 3 { "b" } else { "a" });
    };
    let cluster = Cluster::start_with(3, zones).await;
    let client = cluster.client(1);
    let known = client.get_cluster().await.unwrap().nodes;
    let zone = |node: u64| known.iter().find(|n| n.node == node).unwrap().zone.clone();
    assert_eq!([zone(1), zone(2), zone(3)], ["a", "a", "b"]);
    assert_eq!(client.get_node().await.unwrap().zone, "a");
    let nodes = |volume: &Volume| {
        let mut nodes: Vec<u64> = volume.replicas.iter().map(|replica| replica.node).collect();
        nodes.sort_unstable();
        nodes
    };
    for (number, first) in [1, 2].into_iter().enumerate() {
        let wanted =
            CreateVolumeRequest { preferred_nodes: vec![first], ..request(&format!("v{number}")) };
        let volume = client.create_volume(wanted).await.unwrap();
        assert_eq!(nodes(&volume), [first, 3]);
    }
    let pinned = |preferred_nodes| CreateVolumeRequest {
        placement: "local".to_owned(),
        preferred_nodes,
        ..request("pinned")
    };
    let refused = client.create_volume(pinned(vec![9])).await;
    assert_eq!(code(refused), Code::ResourceExhausted);
    let volume = client.create_volume(pinned(vec![2])).await.unwrap();
    assert_eq!((nodes(&volume), volume.placement.as_str()), (vec![2, 3], "local"));
    assert_eq!(code(client.create_volume(request("pinned")).await), Code::AlreadyExists);

    // An impossible change is rejected and has no effect.
    let modify = |repl, class: Option<&str>| ModifyVolumeRequest {
        volume_id: volume.volume_id.clone(),
        repl,
        priority_io: class.map(str::to_owned),
        ..ModifyVolumeRequest::default()
    };
    for (request, wanted) in [
        (modify(Some(4), None), Code::InvalidArgument),
        (modify(None, Some("fast")), Code::InvalidArgument),
        (
            ModifyVolumeRequest { volume_id: "x".into(), ..modify(Some(1), None) },
            Code::InvalidArgument,
        ),
    ] {
        assert_eq!(code(client.modify_volume(request).await), wanted);
    }
    let now = client.get_volume(&volume.volume_id).await.unwrap();
    assert_eq!((now.repl, now.priority_io.as_str(), now.isr_version), (2, "", volume.isr_version));
    // Node 1 has no replica to move. Reducing the replica count is always possible.
    let move_request = |from, to| client::api::MoveReplicaRequest {
        volume_id: volume.volume_id.clone(),
        from,
        to,
    };
    assert_eq!(code(client.move_replica(move_request(1, 0)).await), Code::NotFound);
    client.modify_volume(modify(Some(1), None)).await.unwrap();
    until("one replica is left", async || {
        let volume = client.get_volume(&volume.volume_id).await.ok()?;
        (volume.replicas.len() == 1 && !volume.degraded).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn constraints_govern_creation_and_later_changes() {
    use client::api::{MoveReplicaRequest, Segment, Segments};
    let cluster = Cluster::start().await;
    let client = cluster.client(1);
    let member = |name| {
        let group = "db".into();
        let priority_io = "low".into();
        client.create_volume(CreateVolumeRequest { repl: 1, group, priority_io, ..request(name) })
    };
    let members = tokio::try_join!(member("a"), member("b"), member("c")).unwrap();
    let mut homes = <[Volume; 3]>::from(members).map(|mut volume| volume.replicas.remove(0));
    homes.sort_by_key(|replica| replica.node);
    assert_eq!(homes.each_ref().map(|replica| replica.node), [1, 2, 3]);

    let all = homes.map(|replica| Segment { node: replica.node_name, zone: String::new() });
    let restricted = CreateVolumeRequest { allowed: all[1..].to_vec(), ..request("v") };
    let Volume { volume_id, replicas, .. } = client.create_volume(restricted).await.unwrap();
    assert!(replicas.iter().all(|replica| replica.node != 1));
    assert_eq!(code(client.create_volume(request("v")).await), Code::AlreadyExists);
    for to in [0, 1] {
        let request = MoveReplicaRequest { volume_id: volume_id.clone(), from: 2, to };
        let error = client.move_replica(request).await.unwrap_err().message();
        assert!(error.contains("outside the allowed topology"), "{error}");
    }
    let three = |allowed: Option<&[Segment]>| {
        client.modify_volume(ModifyVolumeRequest {
            volume_id: volume_id.clone(),
            repl: Some(3),
            allowed: allowed.map(|segments| Segments { segments: segments.to_vec() }),
            ..ModifyVolumeRequest::default()
        })
    };
    assert_eq!(code(three(None).await), Code::ResourceExhausted);
    assert_eq!(code(three(Some(&all[..2])).await), Code::InvalidArgument);
    assert_eq!(three(Some(&all)).await.unwrap().allowed, all);
}
