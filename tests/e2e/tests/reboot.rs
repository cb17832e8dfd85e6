//! Power loss with a real kernel. Node 2 runs under user-mode Linux, so killing it loses its
//! processes, page cache and boot id.

use client::Client;
use e2e::{
    Stamped, Stamper, TestLab, differing_blocks, eventually, in_sync, lab_with_machines, skipped,
    volume,
};
use lab::daemons::REPLICATOR;
use nix::sys::signal::Signal;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::sleep;

const BLOCKS: u64 = 16_384;
const SIZE: u64 = 128 << 20;
/// Blocks that writers of sectors share.
const SHARED: u64 = 24;
/// A flush interval that no test reaches, so that only the storage layer itself flushes.
const NEVER: u64 = u64::MAX;

/// Starts a lab with node 2 under user-mode Linux, or reports the test as skipped.
async fn lab_or_skip(test: &str) -> Option<TestLab> {
    if let Some(missing) = lab::machine::missing() {
        skipped(test, &missing);
        return None;
    }
    Some(lab_with_machines(3, [2]).await.unwrap())
}

async fn boot_id(lab: &TestLab, node: u64) -> String {
    lab.local_client(node).unwrap().get_node().await.unwrap().boot_id
}

async fn attach(client: &Client, id: &str) -> PathBuf {
    eventually("attached", || async { Ok(client.attach_volume(id, "").await.is_ok()) })
        .await
        .unwrap();
    PathBuf::from(client.get_attachment(id).await.unwrap().device)
}

async fn writes_beyond(stamper: &Stamper, number: u64) {
    eventually("more writes", || async { Ok(stamper.writes() > number) }).await.unwrap();
}

/// Records the most bytes that any resync of node 2's replica compared. The last value is not
/// enough: a replica whose disk stalls leaves the ISR again and rejoins without a comparison.
struct Comparison {
    most: Arc<AtomicU64>,
    watcher: JoinHandle<()>,
}

impl Comparison {
    fn watch(engine: &Client, id: &str) -> Self {
        let most = Arc::new(AtomicU64::new(0));
        let seen = most.clone();
        let engine = engine.clone();
        let id = id.to_owned();
        let watcher = tokio::spawn(async move {
            loop {
                if let Ok(attachment) = engine.get_attachment(&id).await {
                    let replica = attachment.replicas.iter().find(|replica| replica.node == 2);
                    let compared = replica.map_or(0, |replica| replica.resync_compared_bytes);
                    seen.fetch_max(compared, Ordering::Relaxed);
                }
                sleep(Duration::from_millis(20)).await;
            }
        });
        Self { most, watcher }
    }

    /// A replica that lost power must be compared before it is trusted.
    fn assert_happened(self) {
        self.watcher.abort();
        assert!(
            self.most.load(Ordering::Relaxed) > 0,
            "the replica was trusted without a comparison"
        );
    }
}

/// Cuts the power of node 2 and kills node 1 at the same moment, so that neither can record the
/// other's failure.
fn cut_power_of_2_and_kill_1(lab: &TestLab) {
    for node in [2, 1] {
        lab.signal(node, REPLICATOR, Signal::SIGKILL, None).unwrap();
    }
    lab.kill(2).unwrap();
    lab.crash(1).unwrap();
}

/// Checks that all replicas are identical and contain every acknowledged write.
async fn verify(lab: &TestLab, engine: &Client, id: &str, stamped: &Stamped, device: &Path) {
    assert_eq!(stamped.error, None);
    stamped.check(device).unwrap();
    assert_eq!(differing_blocks(lab, 3, engine, id, 2).await.unwrap(), 0);
    engine.detach_volume(id).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn writes_continue_when_a_replica_loses_power_and_it_is_resynced() {
    let name = "writes_continue_when_a_replica_loses_power_and_it_is_resynced";
    let Some(lab) = lab_or_skip(name).await else { return };
    let id = volume(&lab, "powerless", SIZE).await.unwrap().volume_id;
    let engine = lab.local_client(1).unwrap();
    let device = attach(&engine, &id).await;
    let stamper = Stamper::start(&device, BLOCKS, Stamped::default()).unwrap();
    writes_beyond(&stamper, 1_000).await;
    let before = boot_id(&lab, 2).await;

    lab.kill(2).unwrap();
    eventually("the volume is degraded", || async {
        let volume = lab.client(1)?.get_volume(&id).await;
        Ok(volume.is_ok_and(|volume| volume.degraded))
    })
    .await
    .unwrap();
    writes_beyond(&stamper, stamper.writes() + 1_000).await;

    let comparison = Comparison::watch(&engine, &id);
    lab.start(2).unwrap();
    lab.wait_ready([2]).await.unwrap();
    assert_ne!(boot_id(&lab, 2).await, before);
    in_sync(&lab, 1, &id).await.unwrap();
    comparison.assert_happened();
    let stamped = stamper.stop().unwrap();
    println!("longest stall: {} ms", stamped.longest_stall_ms);
    verify(&lab, &engine, &id, &stamped, &device).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn replica_that_reboots_unnoticed_is_dropped_and_resynced() {
    let name = "replica_that_reboots_unnoticed_is_dropped_and_resynced";
    let Some(lab) = lab_or_skip(name).await else { return };
    let id = volume(&lab, "quick", SIZE).await.unwrap().volume_id;
    let engine = lab.local_client(1).unwrap();
    let device = attach(&engine, &id).await;
    let stamper = Stamper::flushing_every(NEVER, &device, BLOCKS, Stamped::default()).unwrap();
    writes_beyond(&stamper, 2_000).await;
    let stamped = stamper.stop().unwrap();
    // A machine that was starved under load leaves the ISR (R4), which is not what this test is
    // about.
    in_sync(&lab, 1, &id).await.unwrap();
    let before = lab.client(3).unwrap().get_volume(&id).await.unwrap();

    let comparison = Comparison::watch(&engine, &id);
    // Pause the other nodes during the reboot, so that they do not notice it.
    for node in [1, 3] {
        lab.signal(node, REPLICATOR, Signal::SIGSTOP, None).unwrap();
    }
    lab.kill(2).unwrap();
    lab.start(2).unwrap();
    let second = lab.local_client(2).unwrap().with_deadline(Duration::from_secs(1));
    eventually("node 2 is up", || async { Ok(second.get_node().await.is_ok()) }).await.unwrap();
    for node in [1, 3] {
        lab.signal(node, REPLICATOR, Signal::SIGCONT, None).unwrap();
    }

    let stamper = Stamper::flushing_every(NEVER, &device, BLOCKS, stamped).unwrap();
    // One change of the ISR to leave it, one to come back (R9).
    eventually("node 2 left and came back", || async {
        let volume = lab.client(3)?.get_volume(&id).await;
        Ok(volume.is_ok_and(|volume| volume.isr_version >= before.isr_version + 2))
    })
    .await
    .unwrap();
    in_sync(&lab, 1, &id).await.unwrap();
    comparison.assert_happened();
    let stamped = stamper.stop().unwrap();
    verify(&lab, &engine, &id, &stamped, &device).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn replica_with_same_boot_is_the_source_when_the_other_lost_power() {
    let name = "replica_with_same_boot_is_the_source_when_the_other_lost_power";
    let Some(lab) = lab_or_skip(name).await else { return };
    let id = volume(&lab, "truth", SIZE).await.unwrap().volume_id;
    let device = attach(&lab.local_client(1).unwrap(), &id).await;
    let stamper = Stamper::flushing_every(NEVER, &device, BLOCKS, Stamped::default()).unwrap();
    writes_beyond(&stamper, 2_000).await;
    cut_power_of_2_and_kill_1(&lab);
    let stamped = stamper.stop().unwrap();
    assert!(stamped.error.is_some(), "a device without its daemon fails, it does not hang");

    lab.start(2).unwrap();
    lab.start(1).unwrap();
    lab.wait_ready([1, 2, 3]).await.unwrap();
    // The volume was not fenced, so it may still be attached to node 1.
    lab.local_client(1).unwrap().detach_volume(&id).await.unwrap();
    // Neither replica is local to the engine, so only their boot ids decide the source.
    let engine = lab.local_client(3).unwrap();
    let device = attach(&engine, &id).await;
    stamped.check(&device).unwrap();
    let comparison = Comparison::watch(&engine, &id);
    let stamper = Stamper::start(&device, BLOCKS, stamped).unwrap();
    in_sync(&lab, 3, &id).await.unwrap();
    comparison.assert_happened();
    let stamped = stamper.stop().unwrap();
    verify(&lab, &engine, &id, &stamped, &device).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn flushed_writes_survive_on_the_replica_that_lost_power() {
    let name = "flushed_writes_survive_on_the_replica_that_lost_power";
    let Some(lab) = lab_or_skip(name).await else { return };
    let id = volume(&lab, "flushed", SIZE).await.unwrap().volume_id;
    let device = attach(&lab.local_client(1).unwrap(), &id).await;
    let stamper = Stamper::start(&device, BLOCKS, Stamped::default()).unwrap();
    writes_beyond(&stamper, 2_000).await;
    let flushed = stamper.stop().unwrap();
    assert_eq!(flushed.error, None);
    let stamper = Stamper::flushing_every(NEVER, &device, BLOCKS, flushed).unwrap();
    writes_beyond(&stamper, 1_000).await;
    // On a second volume, eight writers each own one sector of every block.
    let shared = volume(&lab, "sectors", SIZE).await.unwrap().volume_id;
    let device = attach(&lab.local_client(1).unwrap(), &shared).await;
    let start = |sector| Stamper::in_sector(sector, &device, SHARED).unwrap();
    let neighbours: Vec<Stamper> = (0..8).map(start).collect();
    for neighbour in &neighbours {
        writes_beyond(neighbour, 200).await;
    }
    // A starved machine may have left the ISR (R4), and could then not serve alone.
    in_sync(&lab, 1, &id).await.unwrap();
    in_sync(&lab, 1, &shared).await.unwrap();
    cut_power_of_2_and_kill_1(&lab);
    let stamped = stamper.stop().unwrap();
    let neighbours: Vec<Stamped> = neighbours.into_iter().map(|n| n.stop().unwrap()).collect();

    // Node 1 stays down, so the replica that lost power is the only source (R22).
    lab.start(2).unwrap();
    lab.wait_ready([2, 3]).await.unwrap();
    let engine = lab.local_client(3).unwrap();
    let device = attach(&engine, &id).await;
    let lost = stamped.check_flushed(&device).unwrap();
    println!("{} blocks were not flushed, {lost} lost a write", stamped.unflushed());
    engine.detach_volume(&id).await.unwrap();
    let device = attach(&engine, &shared).await;
    for neighbour in neighbours {
        neighbour.check_flushed(&device).unwrap();
    }
    engine.detach_volume(&shared).await.unwrap();
}
