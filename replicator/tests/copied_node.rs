//! R34 and R11 with complete daemons: a copy of a node runs beside it or in its place.

use crate::common::{Cluster, nbd, until, volume_of};
use client::Client;
use client::api::{CreateVolumeRequest, NodeState};
use health::{Condition, Health, Observer, diagnose};
use kit::daemon::Daemon;

const SIZE: u64 = 16 << 20;
const OLD: u8 = 1;
const NEW: u8 = 2;

/// Node 1 uses a volume whose only replica is on node 2.
/// Returns the volume's id and device, and a copy of node 2 that lacks the last flushed write.
async fn copy_and_overwrite(cluster: &mut Cluster) -> (String, nbd::Client, Daemon) {
    let one = cluster.client(1);
    let request = CreateVolumeRequest {
        repl: 1,
        preferred_nodes: vec![2],
        placement: "local".into(),
        ..volume_of("v", SIZE)
    };
    let id = one.create_volume(request).await.unwrap().volume_id;
    let attached = until("it is attached", async || one.attach_volume(&id, "nbd").await.ok()).await;
    let disk = nbd::Client::connect(attached.nbd_socket.as_ref(), SIZE);
    disk.write(0, OLD, 4096).await.unwrap();
    cluster.node(2).stop().unwrap();
    let copy = cluster.node(2).copy().unwrap();
    cluster.node(2).start().unwrap();
    cluster.ready(2).await;
    disk.write(0, NEW, 4096).await.unwrap();
    (id, disk, copy)
}

fn address(node: &Daemon) -> String {
    node.control_address.clone()
}

async fn node_2_is_up_at(client: &Client, address: &str) {
    until("node 2 is up at that address", async || {
        let nodes = client.get_cluster().await.ok()?.nodes;
        let two = nodes.into_iter().find(|node| node.node == 2)?;
        (two.control_address == address && two.state() == NodeState::Up).then_some(())
    })
    .await;
}

/// Starts `second`, waits until `status` reports it, and returns once it has been stopped.
async fn is_refused(client: &Client, second: &mut Daemon, running_at: &str) {
    second.start().unwrap();
    let mut observer = Observer::new(client.clone());
    let reason = until("the duplicate is reported", async || {
        let reasons = diagnose(&observer.observe().await, &Default::default()).findings;
        reasons.into_iter().find(|reason| reason.condition == Condition::NodeDuplicated)
    })
    .await;
    assert!(reason.text.contains(running_at) && reason.text.contains(&address(second)));
    until("the duplicate has shut down", async || (!second.socket().exists()).then_some(())).await;
    let error = second.stop().unwrap_err().to_string();
    assert!(error.contains(&format!("already running at {running_at}")), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn running_node_keeps_its_identity_and_may_still_move() {
    let mut cluster = Cluster::start().await;
    let one = cluster.client(1);
    let (_, disk, mut copy) = copy_and_overwrite(&mut cluster).await;
    let original = address(cluster.node(2));

    is_refused(&one, &mut copy, &original).await;
    assert_eq!(disk.read(0, 4096).await.unwrap(), [NEW; 4096]);
    let events = one.last_events(100, "").await.unwrap();
    assert!(!events.iter().any(|event| event.message.contains("rejoined")), "{events:?}");
    node_2_is_up_at(&one, &original).await;

    cluster.node(2).kill().unwrap();
    cluster.node(2).readdress();
    cluster.node(2).start().unwrap();
    node_2_is_up_at(&one, &address(cluster.node(2))).await;
    assert_eq!(disk.read(0, 4096).await.unwrap(), [NEW; 4096]);
    let mut observer = Observer::new(one);
    until("the cluster is healthy", async || {
        (diagnose(&observer.observe().await, &Default::default()).health == Health::Healthy)
            .then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn io_waits_while_an_older_copy_runs_in_the_place_of_a_node() {
    let mut cluster = Cluster::start().await;
    let one = cluster.client(1);
    let (id, disk, mut copy) = copy_and_overwrite(&mut cluster).await;

    cluster.node(2).stop().unwrap();
    copy.start().unwrap();
    node_2_is_up_at(&one, &address(&copy)).await;
    let read = tokio::spawn(async move { disk.read(0, 4096).await.unwrap() });
    until("the engine has recognised the older image", async || {
        assert!(!read.is_finished(), "the copy was read");
        one.get_attachment(&id).await.ok()?.paused.contains("older image").then_some(())
    })
    .await;

    // The original's own record has its own address, so only the other nodes can refuse it.
    is_refused(&one, cluster.node(2), &address(&copy)).await;
    copy.stop().unwrap();
    cluster.node(2).start().unwrap();
    assert_eq!(read.await.unwrap(), [NEW; 4096]);
}

/// It could elect itself, so no leader would refuse it.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn copy_of_the_only_voter_does_not_start_beside_it() {
    let mut cluster = Cluster::start_with(1, |_| {}).await;
    cluster.node(1).stop().unwrap();
    let mut copy = cluster.node(1).copy().unwrap();
    cluster.node(1).start().unwrap();
    cluster.ready(1).await;

    copy.start().unwrap();
    let refusal = format!("already running at {}", address(cluster.node(1)));
    until("the copy is refused", async || {
        let log = copy.log();
        assert!(!log.contains("this node is now the leader"), "the copy leads");
        log.contains(&refusal).then_some(())
    })
    .await;
}
