//! Tells a volume's owner about damaged blocks, and records the lost ones in Raft
//! (docs/internals/decisions/lost-blocks.md).

use super::part::COMMAND_TIMEOUT;
use crate::node::Node;
use client::api::{EventKind, Notice};
use core::ops::Range;
use data::DataEvent;
use engine::CompareResult;
use metadata::{ByteRanges, ClusterVersion, Command, LossReport, Losses, State, Volume};
use policy::authorization::has_data_of;
use types::{ErrorCode, LostBlocks, REGION, VolumeId};

/// The notice for `event`, if it is about a repair. The text has no counts, so that a
/// steadily failing disk is deduplicated to one notice in ten minutes. The counts are in the node's events
/// and metrics.
pub(super) fn notice(event: &DataEvent) -> Option<Notice> {
    match event {
        DataEvent::Repaired { volume, .. } => Some(warning(
            *volume,
            ErrorCode::BlocksRepaired.name(),
            "Unreadable or corrupt blocks on one replica were rewritten from another; no data was lost. \
             If this recurs, a disk is failing: `holdfast events` names the replica",
        )),
        _ => None,
    }
}

fn warning(volume: VolumeId, reason: &str, message: &str) -> Notice {
    Notice {
        volume_id: volume.to_string(),
        reason: reason.into(),
        message: message.into(),
        warning: true,
        ..Notice::default()
    }
}

/// Reports the `lost` blocks of a volume, unless they are known. They are all that the volume and its
/// snapshots have lost within the bytes `checked`, which may be none.
pub(crate) async fn record_loss(
    node: &Node,
    volume: VolumeId,
    checked: Range<u64>,
    lost: &[LostBlocks],
) {
    let state = node.meta.state();
    let Some(record) = state.volumes.get(&volume) else { return };
    let mut report = LossReport::new(checked.clone(), lost);
    // A comparison lists no more than this, and its regions complete in any order.
    if lost.len() >= CompareResult::MAX_LISTED {
        report.unlisted = report.checked.clone();
    }
    let losses = state.losses_after(record, &report);
    if losses == state.losses_after(record, &LossReport::default()) {
        return;
    }
    announce(node, &state, record, &losses);

    // The command has only the entries that the record will keep.
    let (listed, mut others): (Vec<LostBlocks>, Vec<LostBlocks>) =
        lost.iter().partition(|run| losses.blocks.contains(run));
    if state.version >= ClusterVersion::LAST_COPY {
        others.retain(|run| !losses.is_accepted(run));
        let unlisted = report.unlisted.with(&ByteRanges::of(&others));
        report.unlisted = unlisted.coarsened(Losses::MAX_LISTED);
        report_loss(node, volume, LossReport { lost: listed, ..report }).await;
    } else {
        let command = Command::RecordLoss {
            volume,
            checked_from: checked.start,
            checked_to: checked.end,
            lost: listed,
        };
        if let Err(error) = node.proposer.propose(command, COMMAND_TIMEOUT).await {
            tracing::warn!(%volume, %error, "cannot record the lost blocks");
        }
    }
}

/// Raises an event and a notice if `losses` has entries that `record` lacks.
fn announce(node: &Node, state: &State, record: &Volume, losses: &Losses) {
    let mut new =
        losses.blocks.difference(&record.losses.blocks).filter(|run| !losses.is_accepted(run));
    let Some(first) = new.next() else { return };
    let volume = record.volume;
    let place = match first.snapshot.and_then(|snapshot| state.snapshots.get(&snapshot)) {
        Some(snapshot) => format!("snapshot {}", snapshot.name),
        None => "the volume".to_owned(),
    };
    let message = format!(
        "no in-sync replica can read {} blocks of 4 KiB at byte {} of {place}; {} further places were found with it",
        first.blocks,
        first.offset,
        new.count()
    );
    node.events.local(EventKind::BlocksLost, Some(volume), Some(record.epoch), &message);
    node.events.report(warning(
        volume,
        "BlocksLost",
        "Some blocks are unreadable or corrupt on every in-sync replica, and reading them returns an I/O \
         error. `holdfast why` lists them",
    ));
}

/// Has `region` checked even if the present engine ends first.
pub(super) async fn record_suspicion(node: &Node, volume: VolumeId, region: u32) {
    let state = node.meta.state();
    let start = u64::from(region) * REGION;
    let is_new = state.volumes.get(&volume).is_some_and(|record| {
        let is_listed = state.lost_blocks(record).any(|run| run.offset / REGION == start / REGION);
        !is_listed && !record.losses.suspected.contains(start)
    });
    if is_new && state.version >= ClusterVersion::LAST_COPY {
        let suspected = ByteRanges::from(start..start + REGION);
        report_loss(node, volume, LossReport { suspected, ..LossReport::default() }).await;
    }
}

/// Commits `report`, or else leaves its losses to [`record_again`].
async fn report_loss(node: &Node, volume: VolumeId, report: LossReport) {
    let lost = ByteRanges::of(&report.lost).with(&report.unlisted);
    let command = Command::ReportLoss { volume, report };
    if let Err(error) = node.proposer.propose(command, COMMAND_TIMEOUT).await {
        tracing::warn!(%volume, %error, "cannot record the lost blocks yet");
        node.unrecorded_losses.add(volume, &lost);
    }
}

/// Reports the losses that could not be recorded. Their entries may be outdated by now, so they are
/// reported as unlisted, and checked again.
pub(super) async fn record_again(node: &Node) {
    for (volume, unlisted) in node.unrecorded_losses.take() {
        if !unlisted.is_empty() && has_data_of(&node.meta.state(), node.config.node, volume) {
            report_loss(node, volume, LossReport { unlisted, ..LossReport::default() }).await;
        }
    }
}

/// Reports that the in-sync replicas of a volume differ in this many blocks of 64 KiB. Zero ends the report,
/// and must be the result for the whole volume.
pub(super) async fn record_comparison(node: &Node, volume: VolumeId, blocks: u64) {
    let state = node.meta.state();
    let Some(record) = state.volumes.get(&volume) else { return };
    let replicas_differ = blocks > 0;
    if replicas_differ {
        let message = format!(
            "in-sync replicas differ in {blocks} blocks of 64 KiB: a disk has not kept a \
             repair, or no checksum identifies the correct data"
        );
        node.events.local(EventKind::ReplicasDiffer, Some(volume), Some(record.epoch), &message);
        node.events.report(warning(
            volume,
            "ReplicasDiffer",
            "The replicas differ in some blocks: a disk has not kept a repair, or no checksum \
             identifies the correct data. Have the application check its data",
        ));
    }
    if replicas_differ == record.losses.replicas_differ {
        return;
    }
    let command = Command::RecordComparison { volume, replicas_differ };
    if let Err(error) = node.proposer.propose(command, COMMAND_TIMEOUT).await {
        tracing::warn!(%volume, %error, "cannot record the comparison of the replicas");
    }
}
