//! Runs the scrub that the deletion of a surplus replica waits for (R37), on the node that has the
//! volume's engine. For a detached volume, the leader starts an offline rebuild to get one.

use super::scrub::{SCRUB_STEP, compare_alone};
use crate::attach::part::{Attacher, COMMAND_TIMEOUT};
use core::time::Duration;
use metadata::{Attachment, Command, Volume};
use policy::replace::{awaits_scrub, doubt_keeps_surplus};
use runtime::{JoinSet, sleep};
use std::collections::BTreeSet;
use std::sync::Arc;
use tonic::Status;
use types::{ReplicaId, VolumeId};

const RETRY_BACKOFF: Duration = Duration::from_secs(1);
/// The delay after a step that has left the replicas different, which the next attempt will probably do too.
const DIFFERENCE_BACKOFF: Duration = Duration::from_secs(60);

/// Runs forever.
pub(crate) async fn follow(attacher: Arc<Attacher>) {
    let mut applied = attacher.node.meta.watch();
    let mut running = BTreeSet::new();
    let mut tasks = JoinSet::new();
    loop {
        applied.borrow_and_update();
        let state = attacher.node.meta.state();
        for record in state.attached_to(attacher.node.config.node) {
            if awaits_scrub(&state, record) && running.insert(record.volume) {
                tasks.spawn(scrub(Arc::clone(&attacher), record.volume));
            }
        }
        tokio::select! {
            biased;
            Some(Ok(volume)) = tasks.join_next() => {
                running.remove(&volume);
            }
            changed = applied.changed() => if changed.is_err() {
                return;
            },
        }
    }
}

/// Returns `volume` when it no longer waits for a scrub, or another node has attached it.
///
/// The position outlasts an attachment, so that frequent snapshots of a detached volume cannot keep the
/// scrub from ending.
async fn scrub(attacher: Arc<Attacher>, volume: VolumeId) -> VolumeId {
    let here = attacher.node.config.node;
    let mut scrubbed_isr = BTreeSet::<ReplicaId>::new();
    let mut offset = 0;
    loop {
        let state = attacher.node.meta.state();
        let Some(record) = state.volumes.get(&volume) else { return volume };
        let is_elsewhere = record.attachment.attached_node().is_some_and(|node| node != here);
        if is_elsewhere || !awaits_scrub(&state, record) {
            return volume;
        }
        if !matches!(record.attachment, Attachment::Attached { .. }) {
            sleep(RETRY_BACKOFF).await;
            continue;
        }
        if scrubbed_isr != record.isr {
            scrubbed_isr.clone_from(&record.isr);
            offset = 0;
        }
        match step(&attacher, record, offset).await {
            Ok(Step::Next(next)) => offset = next,
            Ok(Step::Done) => return volume,
            Ok(Step::ReplicasDiffer) => sleep(DIFFERENCE_BACKOFF).await,
            Err(status) => {
                tracing::debug!(%volume, error = status.message(), "the scrub before a deletion is interrupted");
                sleep(RETRY_BACKOFF).await;
            }
        }
    }
}

enum Step {
    /// The scrub continues at this offset in bytes.
    Next(u64),
    Done,
    /// The repair of a replica that stays has failed, or no checksum says which replica is right. All of
    /// them are needed.
    ReplicasDiffer,
}

/// Scrubs the bytes from `offset` on, and tells Raft if they were the last ones.
async fn step(attacher: &Attacher, record: &Volume, offset: u64) -> Result<Step, Status> {
    let Volume { volume, epoch, isr_version, .. } = *record;
    let end = offset + SCRUB_STEP;
    let result = compare_alone(attacher, volume, offset..end).await?;
    if (result.replicas as usize) < record.isr.len() {
        return Err(Status::aborted("a replica has left the ISR"));
    }
    if doubt_keeps_surplus(record, &result.doubted) {
        return Ok(Step::ReplicasDiffer);
    }
    // The record of a loss is what keeps a replica outside the ISR once the scrub has ended.
    let state = attacher.node.meta.state();
    let losses = state.volumes.get(&volume).map(|record| &record.losses);
    if !result.lost.iter().all(|run| losses.is_some_and(|losses| losses.accounts_for(run))) {
        return Err(Status::unavailable("the lost blocks have not been recorded"));
    }
    if end < record.size {
        return Ok(Step::Next(end));
    }
    let command = Command::Scrubbed { volume, epoch, isr_version };
    attacher.node.proposer.propose(command, COMMAND_TIMEOUT).await?;
    Ok(Step::Done)
}
