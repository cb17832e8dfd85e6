//! Scrubs a volume on request, whether it is attached or not.

use super::accept_loss;
use super::attachment::Internal;
use crate::attach::damage;
use crate::attach::operations::{Operation, Origin, run_to_completion};
use crate::attach::part::Attacher;
use crate::node::Node;
use crate::status::data_status;
use core::ops::Range;
use engine::CompareResult;
use metadata::{Attachment, Lifecycle};
use std::sync::Arc;
use tonic::Status;
use types::{ErrorCode, VolumeId};

/// A scrub in the background that is interrupted repeats at most this many bytes.
pub(super) const SCRUB_STEP: u64 = 1 << 30;

/// What a scrub does about the blocks that no replica can read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OnLoss {
    Report,
    /// Those of the volume are overwritten with zeros. Those of snapshots stay unreadable, but are no longer
    /// reported. This is refused while a replica that may have them is absent (R37).
    Accept,
    /// Like `Accept`, whatever an absent replica may have.
    ForceAccept,
}

/// Scrubs a volume that is attached here, or detached. The work continues if the call is cancelled.
pub(crate) async fn scrub(
    attacher: &Arc<Attacher>,
    volume: VolumeId,
    on_loss: OnLoss,
) -> Result<CompareResult, Status> {
    let attacher = Arc::clone(attacher);
    run_to_completion("the scrub", async move {
        let work = compare(&attacher, volume, 0..u64::MAX, on_loss);
        let is_patrolled = attacher.operations.running(volume) == Some(Origin::Patrol);
        if attacher.attachments.get(volume).is_some() && !is_patrolled {
            return work.await;
        }
        // A request that will be refused must not displace other work.
        check_detached(&attacher.node, volume)?;
        let operation =
            attacher.operations.begin_after_background(volume, Origin::Internal).await?;
        while_detached(&attacher, volume, operation, work).await
    })
    .await
}

/// Runs `work` with an internal attachment of a detached volume, until another operation needs the volume.
pub(super) async fn while_detached<T>(
    attacher: &Attacher,
    volume: VolumeId,
    operation: Operation,
    work: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    check_detached(&attacher.node, volume)?;
    let internal = Internal::begin(attacher, volume, operation).await?;
    let result = tokio::select! {
        biased;
        result = work => result,
        () = internal.wanted() => Err(stopped()),
        () = outdated(&attacher.node, volume) => Err(stopped()),
    };
    internal.end().await;
    result
}

/// NOT_FOUND unless the volume is complete, and has at most an internal attachment.
fn check_detached(node: &Node, volume: VolumeId) -> Result<(), Status> {
    let state = node.meta.state();
    let is_available = state.volumes.get(&volume).is_some_and(|record| {
        let is_free = record.attachment == Attachment::Detached || record.internal;
        is_free && record.lifecycle != Lifecycle::Populating && record.reverting_to().is_none()
    });
    if !is_available {
        return Err(Status::not_found(format!(
            "volume {volume} is neither attached to this node nor detached"
        )));
    }
    Ok(())
}

fn stopped() -> Status {
    let message = "the scrub was stopped, because another operation needs the volume; repeat it";
    Status::aborted(ErrorCode::ConcurrentOperation.tag(message))
}

/// Completes when the volume is to be reverted or has been expanded. An internal engine does neither.
async fn outdated(node: &Node, volume: VolumeId) {
    let mut applied = node.meta.watch();
    let size = node.meta.state().volumes.get(&volume).map(|record| record.size);
    loop {
        let state = node.meta.state();
        let is_current = state
            .volumes
            .get(&volume)
            .is_some_and(|record| Some(record.size) == size && record.reverting_to().is_none());
        drop(state);
        if !is_current || applied.changed().await.is_err() {
            return;
        }
    }
}

/// Compares whole regions with the volume's engine, and records what is lost in them.
pub(super) async fn compare(
    attacher: &Attacher,
    volume: VolumeId,
    bytes: Range<u64>,
    on_loss: OnLoss,
) -> Result<CompareResult, Status> {
    let turn = attacher.comparisons.of(volume);
    let _shared = turn.read().await;
    compare_now(attacher, volume, bytes, on_loss).await
}

/// Like [`compare`], but waits for the other comparisons of the volume, and makes them wait. An engine
/// refuses a second one, which an administrator should not see for work that was not requested.
pub(super) async fn compare_alone(
    attacher: &Attacher,
    volume: VolumeId,
    bytes: Range<u64>,
) -> Result<CompareResult, Status> {
    let turn = attacher.comparisons.of(volume);
    let _exclusive = turn.write().await;
    compare_now(attacher, volume, bytes, OnLoss::Report).await
}

async fn compare_now(
    attacher: &Attacher,
    volume: VolumeId,
    bytes: Range<u64>,
    on_loss: OnLoss,
) -> Result<CompareResult, Status> {
    let compared = attacher.data.compare(volume, bytes.clone()).await;
    let result = compared.map_err(|error| data_status("comparing replicas", &error))?;
    let size =
        attacher.node.meta.state().volumes.get(&volume).map_or(u64::MAX, |record| record.size);
    if result.different > 0 || result.bytes >= size {
        damage::record_comparison(&attacher.node, volume, result.different).await;
    }
    let mut lost = result.lost.clone();
    if on_loss != OnLoss::Report && !lost.is_empty() {
        // Only recorded losses of snapshots can be accepted.
        damage::record_loss(&attacher.node, volume, bytes.clone(), &lost).await;
        if on_loss == OnLoss::Accept {
            accept_loss::check_all_present(&attacher.node, volume, result.replicas).await?;
        }
        accept_loss::accept(attacher, volume, &lost).await?;
        // The losses that the comparison has left out remain, and so must their record.
        if lost.len() >= CompareResult::MAX_LISTED {
            return Ok(result);
        }
        lost.retain(|run| run.snapshot.is_some());
    }
    damage::record_loss(&attacher.node, volume, bytes, &lost).await;
    Ok(result)
}
