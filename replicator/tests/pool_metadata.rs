//! Damaged metadata of a pool under a complete daemon. The store's own tests try every block.

use crate::common::{Cluster, nbd, until, volume_of};
use client::api::CreateVolumeRequest;
use std::fs::File;
use std::os::unix::fs::FileExt;
use types::BLOCK;

const SIZE: u64 = 4 << 20;

/// Whether the first superblock has the flag of the redundant journal.
fn is_redundant(pool: &File) -> bool {
    const FEATURES_AT: u64 = (1 << 20) + 136;
    let mut flags = [0; 8];
    pool.read_exact_at(&mut flags, FEATURES_AT).unwrap();
    u64::from_le_bytes(flags) & store::PoolFeature::RedundantJournal as u64 != 0
}

/// Flips a bit in every other block of the logs, and so in one copy of each. Returns their number.
fn damage_logs(pool: &File) -> usize {
    let mut damaged = 0;
    for offset in (0..pool.metadata().unwrap().len()).step_by(2 * BLOCK as usize) {
        let mut start = [0; 64];
        pool.read_exact_at(&mut start, offset).unwrap();
        if start.starts_with(b"HFLG") {
            start[50] ^= 1;
            pool.write_all_at(&start, offset).unwrap();
            damaged += 1;
        }
    }
    pool.sync_data().unwrap();
    damaged
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_only_replica_survives_a_damaged_log() {
    let mut cluster = Cluster::start_with(1, |_| {}).await;
    let client = cluster.client(1);
    let pool = File::options().read(true).write(true).open(&cluster.node(1).pool).unwrap();
    until("the journal is redundant", async || is_redundant(&pool).then_some(())).await;
    let request = CreateVolumeRequest { repl: 1, preferred_nodes: vec![1], ..volume_of("v", SIZE) };
    let id = client.create_volume(request).await.unwrap().volume_id;
    let attached = client.attach_volume(&id, "nbd").await.unwrap();
    let device = nbd::Client::connect(attached.nbd_socket.as_ref(), SIZE);
    device.write(0, 7, BLOCK as usize).await.unwrap();
    device.flush().await.unwrap();
    client.detach_volume(&id).await.unwrap();

    cluster.node(1).stop().unwrap();
    assert!(damage_logs(&pool) > 0);
    cluster.node(1).start().unwrap();
    let attached =
        until("it is attached", async || client.attach_volume(&id, "nbd").await.ok()).await;
    let device = nbd::Client::connect(attached.nbd_socket.as_ref(), SIZE);
    assert_eq!(device.read(0, BLOCK as usize).await.unwrap(), [7; BLOCK as usize]);
    let node = cluster.node(1);
    let report = format!("a block of the log of the pool {} was damaged", node.pool.display());
    until("the repair is reported", async || node.log().contains(&report).then_some(())).await;
}
