//! Adding, removing and moving replicas, and I/O limits. A new replica is in sync before an old one
//! is removed.

use client::Client;
use client::api::{ModifyVolumeRequest, MoveReplicaRequest, ReplicaStatus, Volume};
use e2e::{
    Stamped, Stamper, TestLab, differing_blocks, eventually, lab, lab_with_replacement, volume,
};
use lab::rpc;
use nix::sys::signal::Signal;
use proto::csi::ControllerModifyVolumeRequest;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

const BLOCKS: u64 = 16_384;
const SIZE: u64 = 128 << 20;

/// A volume under write load on node 1, with a task that watches its number of in-sync replicas.
struct InUse {
    lab: TestLab,
    client: Client,
    id: String,
    device: PathBuf,
    stamper: Stamper,
    least: Arc<AtomicUsize>,
    watcher: JoinHandle<()>,
}

/// Waits until the volume has replicas on exactly `nodes`, all in sync.
async fn wait_for_replicas(client: &Client, id: &str, nodes: &[u64]) {
    eventually(&format!("replicas on {nodes:?} and nowhere else"), || async {
        let Ok(volume) = client.get_volume(id).await else { return Ok(false) };
        let mut found: Vec<u64> = volume.replicas.iter().map(|r| r.node).collect();
        found.sort_unstable();
        let healthy = !volume.degraded && volume.replicas.iter().all(|r| r.in_sync);
        Ok(healthy && found == nodes)
    })
    .await
    .unwrap();
}

impl InUse {
    async fn new(name: &str) -> Self {
        let lab = lab(3).await.unwrap();
        let id = volume(&lab, name, SIZE).await.unwrap().volume_id;
        let client = lab.client(1).unwrap();
        let local = lab.local_client(1).unwrap();
        let device = PathBuf::from(local.attach_volume(&id, "").await.unwrap().device);
        let stamper = Stamper::start(&device, BLOCKS, Stamped::default()).unwrap();
        eventually("some writes", || async { Ok(stamper.writes() > 1_000) }).await.unwrap();
        let least = Arc::new(AtomicUsize::new(usize::MAX));
        let watcher = tokio::spawn({
            let client = client.clone();
            let id = id.clone();
            let least = Arc::clone(&least);
            async move {
                loop {
                    if let Ok(volume) = client.get_volume(&id).await {
                        let good =
                            volume.replicas.iter().filter(|r| r.status() == ReplicaStatus::InSync);
                        least.fetch_min(good.count(), Ordering::Relaxed);
                    }
                    sleep(Duration::from_millis(20)).await;
                }
            }
        });
        Self { lab, client, id, device, stamper, least, watcher }
    }

    /// Waits until the volume has in-sync replicas on exactly `nodes` and writes continue.
    async fn wait_for_replicas(&self, nodes: &[u64]) {
        wait_for_replicas(&self.client, &self.id, nodes).await;
        let before = self.stamper.writes();
        eventually("writes continue", || async { Ok(self.stamper.writes() > before + 500) })
            .await
            .unwrap();
    }

    /// The lowest number of in-sync replicas seen since the last call.
    fn least(&self) -> usize {
        self.least.swap(usize::MAX, Ordering::Relaxed)
    }

    /// Checks that no write failed or was lost, and that all replicas are identical.
    async fn end(self, replicas: u32) {
        self.watcher.abort();
        let stamped = self.stamper.stop().unwrap();
        assert_eq!(stamped.error, None);
        println!("longest stall: {} ms", stamped.longest_stall_ms);
        stamped.check(&self.device).unwrap();
        let local = self.lab.local_client(1).unwrap();
        assert_eq!(differing_blocks(&self.lab, 1, &local, &self.id, replicas).await.unwrap(), 0);
        local.detach_volume(&self.id).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn volume_attributes_class_changes_replica_count_under_load() {
    let used = InUse::new("modified").await;
    let modify = async |repl: &str| {
        let layout = &used.lab.layout;
        let mut controller = rpc::csi_controller(layout, used.lab.controller_node).await.unwrap();
        let request = ControllerModifyVolumeRequest {
            volume_id: used.id.clone(),
            mutable_parameters: [("repl".to_owned(), repl.to_owned())].into(),
            ..ControllerModifyVolumeRequest::default()
        };
        controller.controller_modify_volume(request).await
    };
    modify("3").await.unwrap();
    used.wait_for_replicas(&[1, 2, 3]).await;
    assert_eq!(used.least(), 2, "never fewer than it had");
    modify("1").await.unwrap();
    used.wait_for_replicas(&[1]).await;
    used.least();
    modify("2").await.unwrap();
    modify("2").await.unwrap();
    eventually("two replicas", || async {
        let volume = used.client.get_volume(&used.id).await;
        Ok(volume.is_ok_and(|v| !v.degraded && v.repl == 2 && v.replicas.len() == 2))
    })
    .await
    .unwrap();
    assert_eq!(modify("4").await.unwrap_err().code(), tonic::Code::InvalidArgument);
    used.end(2).await;
}

/// A limited volume completes no more writes than the rate and the burst allow. Without the limit
/// it completes more.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn iops_limit_applies_until_it_is_lifted() {
    let used = InUse::new("limited").await;
    let limit = async |iops: u64| {
        let request = ModifyVolumeRequest {
            volume_id: used.id.clone(),
            iops_limit: Some(iops),
            ..ModifyVolumeRequest::default()
        };
        used.client.modify_volume(request).await
    };
    limit(100).await.unwrap();
    // The limit reaches the engine asynchronously, so the first measurement may exceed it.
    eventually("writes stay within the limit", async || {
        let begun = Instant::now();
        let before = used.stamper.writes();
        sleep(Duration::from_secs(3)).await;
        let passed = used.stamper.writes() - before;
        let took = begun.elapsed();
        println!("{passed} writes in {took:?}");
        Ok(passed > 0 && passed <= (took.as_secs_f64() * 100.0) as u64 + 12)
    })
    .await
    .unwrap();
    let exceeds_limit = async || {
        let begun = Instant::now();
        let before = used.stamper.writes();
        let allowed = || (begun.elapsed().as_secs_f64() * 100.0) as u64 + 500;
        let exceeded = async || Ok(used.stamper.writes() > before + allowed());
        eventually("more writes than the limit allows", exceeded).await.unwrap();
    };
    assert_eq!(used.client.get_volume(&used.id).await.unwrap().iops_limit, 100);
    // Limits are lifted while a volume is being staged, and stay lifted across a restart of the
    // daemon.
    used.lab.local_client(1).unwrap().lift_limits(&used.id, true).await.unwrap();
    e2e::restart_replicator(&used.lab, 1, Signal::SIGKILL).await.unwrap();
    exceeds_limit().await;
    limit(0).await.unwrap();
    exceeds_limit().await;
    assert_eq!(limit(99).await.unwrap_err().code(), tonic::Code::InvalidArgument);
    used.end(2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_moves_under_load_without_losing_redundancy() {
    let used = InUse::new("moved").await;
    let move_replica = async |arguments: &[&str]| {
        let args = [&["replica", "move", "moved", "--wait", "180"], arguments].concat();
        tokio::task::block_in_place(|| e2e::holdfast(&used.lab, &args))
    };
    move_replica(&["--from", "2"]).await.unwrap();
    used.wait_for_replicas(&[1, 3]).await;
    // Move the engine's local replica too, so that all I/O goes over the network.
    move_replica(&["--from", "1", "--to", "2"]).await.unwrap();
    used.wait_for_replicas(&[2, 3]).await;
    assert_eq!(used.least(), 2, "two replicas at every moment");
    // Invalid moves are rejected with a reason.
    for (arguments, part) in [
        (&["--from", "1"] as &[&str], "no replica on node n1"),
        (&["--from", "2", "--to", "3"], "already has a replica of the volume"),
        (&["--from", "2", "--to", "9"], "[NotFound]"),
    ] {
        let error = move_replica(arguments).await.unwrap_err().to_string();
        assert!(error.contains(part), "{arguments:?}: {error}");
    }
    used.end(2).await;
}

/// A detached volume is rebuilt offline, and can be attached while that is in progress.
#[tokio::test(flavor = "multi_thread")]
async fn replicas_of_a_detached_volume_are_replaced_moved_and_resynced() {
    const REPLACE_AFTER: u64 = 5;
    let lab = lab_with_replacement(4, REPLACE_AFTER).await.unwrap();
    let id = volume(&lab, "idle", 1 << 30).await.unwrap().volume_id;
    let local = lab.local_client(1).unwrap();
    let device = PathBuf::from(local.attach_volume(&id, "").await.unwrap().device);
    let stamper = Stamper::start(&device, BLOCKS, Stamped::default()).unwrap();
    eventually("some writes", || async { Ok(stamper.writes() > 3_000) }).await.unwrap();
    let stamped = stamper.stop().unwrap();
    local.detach_volume(&id).await.unwrap();

    let client = lab.client(1).unwrap();
    wait_for_replicas(&client, &id, &[1, 2]).await;
    let move_replica = async |from, to| {
        let request = MoveReplicaRequest { volume_id: id.clone(), from, to };
        client.move_replica(request).await.unwrap();
    };
    move_replica(2, 3).await;
    wait_for_replicas(&client, &id, &[1, 3]).await;
    lab.crash(3).unwrap();
    let gone = async || {
        let volume = client.get_volume(&id).await;
        // The replica on node 3 is deleted when that node returns.
        let good = |v: &Volume| v.replicas.iter().filter(|r| r.node != 3 && r.in_sync).count();
        Ok(volume.is_ok_and(|v| good(&v) == 2 && !v.degraded))
    };
    eventually("the replica on the down node is replaced", gone).await.unwrap();
    lab.start(3).unwrap();
    lab.wait_ready([3]).await.unwrap();
    let forgotten = async || {
        let volume = client.get_volume(&id).await;
        Ok(volume.is_ok_and(|v| v.replicas.iter().all(|r| r.node != 3)))
    };
    eventually("the old replica is deleted", forgotten).await.unwrap();

    // Attach the volume during a rebuild.
    let volume = client.get_volume(&id).await.unwrap();
    let other = volume.replicas.iter().find(|r| r.node != 1).unwrap().node;
    move_replica(1, 3).await;
    eventually("the new replica exists", || async {
        let volume = client.get_volume(&id).await?;
        let rebuilding =
            volume.replicas.iter().any(|r| r.node == 3 && r.status() == ReplicaStatus::Rebuilding);
        Ok(rebuilding || volume.replicas.iter().any(|r| r.node == 3 && r.in_sync))
    })
    .await
    .unwrap();
    let user = lab.local_client(2).unwrap();
    let begun = Instant::now();
    let device = PathBuf::from(user.attach_volume(&id, "").await.unwrap().device);
    println!("the attach took {:?}", begun.elapsed());
    stamped.check(&device).unwrap();
    let mut nodes = vec![other, 3];
    nodes.sort_unstable();
    wait_for_replicas(&client, &id, &nodes).await;
    assert_eq!(differing_blocks(&lab, 2, &user, &id, 2).await.unwrap(), 0);
    user.detach_volume(&id).await.unwrap();
    client.delete_volume(&id).await.unwrap();
}
