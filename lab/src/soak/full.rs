//! Fills a node's pool, using a single-replica volume that takes all of the remaining space.

use super::pod::Pod;
use crate::cluster::Lab;
use crate::exec::run_async;
use crate::state::State;
use anyhow::{Context as _, Result, ensure};
use client::api::CreateVolumeRequest;
use std::time::Duration;
use tokio::process::Command;
use tokio::time::{Instant, sleep, timeout};

/// Size of each pool in a soak test: larger than its volume, but small enough to fill in seconds.
pub(super) const POOL_BYTES: u64 = 1536 << 20;
/// Size of one write, in bytes.
const WRITE_BYTES: u64 = 1 << 20;
/// The maximum number of writes between two checks of the free space.
const BATCH: u64 = 256;
const BATCH_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for each call, and for the leader to report that the pool is full.
const STEP_TIMEOUT: Duration = Duration::from_secs(300);
/// How long the database attempts to write to a full pool. Expiry counts as being blocked.
const BLOCKED_WRITE_TIME: Duration = Duration::from_secs(15);
/// The table is committed before it is filled, so that a crash leaves no orphaned files. The
/// checkpoint unlinks the files of the dropped table.
const CREATE_TABLE: [&str; 3] =
    ["DROP TABLE IF EXISTS stuffing", "CREATE TABLE stuffing (filler text)", "CHECKPOINT"];
/// Writes 96 MB, and about as much WAL.
const FILL_TABLE: [&str; 2] = [
    "INSERT INTO stuffing
        SELECT repeat(md5(number::text), 60) FROM generate_series(1, 50000) AS number",
    "CHECKPOINT",
];

fn name(node: u64) -> String {
    format!("stuffing-{node}")
}

/// Writes to a filler volume until the pool of `node` is out of space.
pub(super) async fn fill(lab: &Lab, node: u64) -> Result<()> {
    let state = State::load(&lab.layout.dir)?.context("the lab no longer exists")?;
    let request = CreateVolumeRequest {
        name: name(node),
        // Larger than the pool, so the writes never reach the end.
        size_bytes: 2 * state.pool_bytes,
        repl: 1,
        preferred_nodes: vec![node],
        placement: "local".into(),
        ..CreateVolumeRequest::default()
    };
    let volume = lab.client(node)?.with_deadline(STEP_TIMEOUT).create_volume(request).await?;
    let local = lab.local_client(node)?.with_deadline(STEP_TIMEOUT);
    let device = local.attach_volume(&volume.volume_id, "").await?.device;
    let mut written = 0;
    let mut end = Instant::now() + STEP_TIMEOUT;
    loop {
        // Writing more than this would block until space is freed.
        let available = local.get_attachment(&volume.volume_id).await?.available_bytes;
        let count = available.map_or(0, |bytes| bytes / WRITE_BYTES).min(BATCH);
        if available.is_some() && count == 0 {
            return Ok(());
        }
        ensure!(Instant::now() < end, "the pool of node {node} is not full after {written} MiB");
        if count > 0 {
            match write(&device, written, count).await {
                // Progress restarts the timeout, so a slow disk cannot fail the test.
                Ok(()) => (written, end) = (written + count, Instant::now() + STEP_TIMEOUT),
                // On a busy machine the free space figure can be stale, and the pool already full.
                Err(error) => tracing::info!("writing to the filler volume failed: {error:#}"),
            }
        }
        // The leader's figure lags by a few heartbeats.
        sleep(BATCH_INTERVAL).await;
    }
}

/// Writes `count` units of [`WRITE_BYTES`], starting at unit `from`.
async fn write(device: &str, from: u64, count: u64) -> Result<()> {
    let mut dd = Command::new("dd");
    dd.args(["if=/dev/urandom", "oflag=direct", "conv=notrunc", "status=none"]);
    dd.args([format!("of={device}"), format!("bs={WRITE_BYTES}")]);
    dd.args([format!("seek={from}"), format!("count={count}")]);
    run_async(dd).await.map(drop)
}

/// Deletes the filler volume, which frees its space.
pub(super) async fn empty(lab: &Lab, node: u64) -> Result<()> {
    let client = lab.client(node)?.with_deadline(STEP_TIMEOUT);
    let volume = client.get_volume_by_name(&name(node)).await?;
    lab.local_client(node)?.with_deadline(STEP_TIMEOUT).detach_volume(&volume.volume_id).await?;
    client.delete_volume(&volume.volume_id).await?;
    Ok(())
}

/// Discards the filesystem's unused blocks, so that the database's next writes need new space.
pub(super) async fn trim(pod: &Pod) -> Result<()> {
    execute(pod, &CREATE_TABLE).await?;
    let mount = pod.postgres.layout().target_path(pod.node, &pod.volume.volume_id);
    // syncfs(2) reports each error once. Consume those left by an earlier full pool.
    let mut sync = Command::new("sync");
    sync.arg("--file-system").arg(&mount);
    if let Err(error) = run_async(sync).await {
        tracing::info!("sync reported an error from an earlier round: {error:#}");
    }
    let mut fstrim = Command::new("fstrim");
    fstrim.arg(&mount);
    run_async(fstrim).await.map(drop)
}

/// Makes the database write more than a full pool can hold, and checks that it does not succeed.
pub(super) async fn write_until_full(pod: &Pod) -> Result<()> {
    // The filesystem may either fail the write or block on it.
    let written = timeout(BLOCKED_WRITE_TIME, execute(pod, &FILL_TABLE)).await;
    ensure!(
        !matches!(written, Ok(Ok(()))),
        "all of the database's writes succeeded on a full pool"
    );
    Ok(())
}

/// Executes each statement in its own transaction.
async fn execute(pod: &Pod, statements: &[&str]) -> Result<()> {
    let client = pod.postgres.connect().await?;
    for statement in statements {
        client.batch_execute(statement).await?;
    }
    Ok(())
}
