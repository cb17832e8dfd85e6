//! Scrubs a volume on request, whether it is attached or not, and accepts the loss of its unreadable blocks.

use super::attachment::{COMMAND_TIMEOUT, Internal, internally};
use crate::attach::damage;
use crate::attach::part::Attacher;
use crate::node::Node;
use crate::status::{data_status, written};
use core::ops::Range;
use engine::{CompareResult, LostAction};
use metadata::{Attachment, Command, Lifecycle};
use std::collections::BTreeSet;
use std::sync::Arc;
use tonic::Status;
use types::{BlockOp, ErrorCode, LostBlocks, SnapshotId, VolumeId};

/// What a scrub does about the blocks that no replica can read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OnLoss {
    Report,
    /// Those of the volume are overwritten with zeros. Those of snapshots stay unreadable, but are no longer
    /// reported.
    Accept,
}

/// Scrubs a volume that is attached here, or detached. The work continues if the call is cancelled.
pub(crate) async fn scrub(
    attacher: &Arc<Attacher>,
    volume: VolumeId,
    on_loss: OnLoss,
) -> Result<CompareResult, Status> {
    let attacher = Arc::clone(attacher);
    let work = runtime::spawn(async move {
        let work = compare(&attacher, volume, 0..u64::MAX, on_loss);
        if attacher.attachments.inner().contains_key(&volume) {
            return work.await;
        }
        while_detached(&attacher, volume, work).await
    });
    work.await.unwrap_or_else(|_| Err(Status::internal("the scrub ended unexpectedly")))
}

/// Runs `work` with an internal attachment of a detached volume, until another operation needs the volume.
pub(super) async fn while_detached<T>(
    attacher: &Attacher,
    volume: VolumeId,
    work: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    let state = attacher.node.meta.state();
    let is_available = state.volumes.get(&volume).is_some_and(|record| {
        let is_free = record.attachment == Attachment::Detached || record.internal;
        is_free && record.lifecycle != Lifecycle::Populating && record.reverting_to().is_none()
    });
    if !is_available {
        return Err(Status::not_found(format!(
            "volume {volume} is neither attached to this node nor detached"
        )));
    }
    let internal = Internal::begin(attacher, volume, internally(attacher, volume)?).await?;
    let stopped = || {
        let message =
            "the scrub was stopped, because another operation needs the volume; repeat it";
        Err(Status::aborted(ErrorCode::ConcurrentOperation.tag(message)))
    };
    let result = tokio::select! {
        biased;
        result = work => result,
        () = internal.wanted() => stopped(),
        () = outdated(&attacher.node, volume) => stopped(),
    };
    let clean = internal.stop().await;
    internal.release(clean).await;
    result
}

/// Completes when the volume is to be reverted or has been expanded. An internal engine does neither.
async fn outdated(node: &Node, volume: VolumeId) {
    let mut applied = node.meta.watch();
    let situation = || {
        node.meta.state().volumes.get(&volume).map(|record| (record.size, record.reverting_to()))
    };
    let begun_with = situation().map(|(size, _)| (size, None));
    while situation() == begun_with && applied.changed().await.is_ok() {}
}

/// Compares whole regions with the volume's engine, and records what is lost in them.
pub(super) async fn compare(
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
    if on_loss == OnLoss::Accept && !lost.is_empty() {
        // Only recorded losses of snapshots can be accepted.
        damage::record_loss(&attacher.node, volume, bytes.clone(), &lost).await;
        accept(attacher, volume, &lost).await?;
        // The losses that the comparison has left out remain, and so must their record.
        if lost.len() >= CompareResult::MAX_LISTED {
            return Ok(result);
        }
        lost.retain(|run| run.snapshot.is_some());
    }
    damage::record_loss(&attacher.node, volume, bytes, &lost).await;
    Ok(result)
}

async fn accept(attacher: &Attacher, volume: VolumeId, lost: &[LostBlocks]) -> Result<(), Status> {
    // This comes first, because it is refused before cluster version 3.
    let snapshots: BTreeSet<SnapshotId> = lost.iter().filter_map(|run| run.snapshot).collect();
    attacher
        .node
        .proposer
        .propose(Command::AcceptLoss { volume, snapshots }, COMMAND_TIMEOUT)
        .await?;

    let what = "overwriting the lost blocks";
    let mut blocks = 0;
    let mut regions = BTreeSet::new();
    for run in lost.iter().filter(|run| run.snapshot.is_none()) {
        for offset in run.offsets() {
            written(what, attacher.data.lost(volume, offset, LostAction::Accept).await)?;
            blocks += 1;
            regions.insert((offset / types::REGION) as u32);
        }
    }
    // The engine counts the blocks as lost until it has checked them again.
    for region in regions {
        let _ = attacher.data.recheck(volume, region).await;
    }
    written(what, attacher.data.io(volume, BlockOp::Flush).await)?;

    let message =
        format!("the loss was accepted, and {blocks} blocks of 4 KiB were overwritten with zeros");
    attacher
        .node
        .proposer
        .propose(Command::RecordAction { volume: Some(volume), message }, COMMAND_TIMEOUT)
        .await?;
    Ok(())
}
