//! Checks that the volume has lost nothing that any replica had (R37).
//!
//! No fault of the soak test damages a block on more than one node, so no block may ever be lost. The ledger
//! shows that only for the blocks that PostgreSQL reads.

use super::pod::Pod;
use crate::cluster::Lab;
use crate::witness::Witness;
use anyhow::{Context as _, Result, ensure};
use std::path::PathBuf;
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

const SCRUB_TIMEOUT: Duration = Duration::from_secs(600);
const RETRY_BACKOFF: Duration = Duration::from_secs(1);

fn witness_file(pod: &Pod) -> PathBuf {
    pod.postgres.layout().target_path(pod.node, &pod.volume.volume_id).join("witness")
}

/// Overwrites the file that bad sectors are aimed at.
pub(super) async fn write_witness(pod: &Pod, stamp: u64) -> Result<Witness> {
    let witness = Witness { stamp };
    let path = witness_file(pod);
    spawn_blocking(move || witness.write(&path)).await?.context("writing the witness")?;
    Ok(witness)
}

pub(super) async fn check_witness(pod: &Pod, witness: Witness) -> Result<()> {
    let path = witness_file(pod);
    let read = spawn_blocking(move || witness.unreadable_blocks(&path)).await?;
    let unreadable = read.context("reading the witness")?;
    ensure!(unreadable.is_empty(), "the blocks {unreadable:?} of the witness cannot be read");
    Ok(())
}

/// Scrubs until both replicas are intact and equal. A bad sector may stall its replica out of the ISR, and
/// so fail a scrub.
pub(super) async fn scrub(lab: &Lab, pod: &Pod) -> Result<()> {
    let client = lab.local_client(pod.node)?.with_deadline(SCRUB_TIMEOUT);
    let end = Instant::now() + SCRUB_TIMEOUT;
    loop {
        let outcome = client.compare_replicas(&pod.volume.volume_id).await;
        if let Ok(found) = &outcome
            && found.replicas >= 2
        {
            ensure!(
                found.unrepairable_blocks == 0 && found.different_blocks == 0,
                "the scrub has found lost or differing blocks: {found:?}"
            );
            if found.repaired_blocks == 0 {
                return Ok(());
            }
        }
        ensure!(Instant::now() < end, "no clean scrub within {SCRUB_TIMEOUT:?}: {outcome:?}");
        tracing::info!(?outcome, "the scrub is repeated");
        sleep(RETRY_BACKOFF).await;
    }
}
