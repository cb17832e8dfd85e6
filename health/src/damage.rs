//! Lost and unverified blocks.

use crate::condition::Condition;
use crate::observation::Observation;
use client::api::{LostBlocks, Volume};
use std::collections::BTreeSet;

/// The most places that one sentence names.
const MAX_PLACES: usize = 3;

/// The remedy for lost blocks of deleted volumes, which no command can address.
pub(crate) const DELETE_SNAPSHOTS: &str = "Restore what you still need from these snapshots into new volumes, and then \
    delete the snapshots.";
/// The remedy if the current contents are intact.
const DELETE_OR_ACCEPT: &str = "Only snapshots have these blocks. Delete the snapshots, or keep them with `holdfast \
    volume accept-loss VOLUME`, which ends this report. A snapshot that is kept for the next backup is replaced by \
    that backup.";

/// The condition of `volume`, given that no in-sync replica can read some of its blocks.
pub(crate) fn loss_condition(volume: &Volume) -> Condition {
    if volume.replicas.iter().any(|replica| replica.former_member) {
        Condition::BlocksUnreadable
    } else {
        Condition::BlocksLost
    }
}

/// What to do about the lost blocks of `volumes`, which all have the same [`loss_condition`].
pub(crate) fn remedy(seen: &Observation, volumes: &[&Volume]) -> String {
    let replicas = volumes.iter().flat_map(|volume| &volume.replicas);
    let former = replicas.filter(|replica| replica.former_member);
    let nodes: BTreeSet<&str> = former.map(|replica| replica.node_name.as_str()).collect();
    if !nodes.is_empty() {
        let nodes = Vec::from_iter(nodes).join(" and ");
        return Condition::BlocksUnreadable.cause().next.replace("NODE", &nodes);
    }
    let mut live = volumes.to_vec();
    live.retain(|volume| !seen.cluster.deleted_volumes.contains(volume));
    if live.is_empty() {
        DELETE_SNAPSHOTS.to_owned()
    } else if live.iter().all(|volume| volume.has_lost_only_in_snapshots()) {
        DELETE_OR_ACCEPT.to_owned()
    } else {
        Condition::BlocksLost.cause().next.to_owned()
    }
}

/// Says where the first lost blocks of `volume` are, and names its other damaged snapshots.
#[must_use]
pub fn describe_losses(volume: &Volume) -> String {
    if volume.lost.is_empty() {
        return "blocks that are not listed yet".to_owned();
    }
    let mut text = describe_lost(&volume.lost);
    if volume.lost_unlisted && volume.lost.len() <= MAX_PLACES {
        text += ", and possibly more";
    }
    let mut snapshots: Vec<&str> = volume.lost.iter().filter_map(snapshot_of).collect();
    snapshots.dedup();
    if volume.lost.len() > MAX_PLACES && !snapshots.is_empty() {
        text += &format!(" (damaged snapshots: {})", snapshots.join(", "));
    }
    text
}

/// The name of the snapshot that `run` is in, or else its id.
pub(crate) fn snapshot_of(run: &LostBlocks) -> Option<&str> {
    [run.snapshot_name.as_str(), run.snapshot_id.as_str()].into_iter().find(|name| !name.is_empty())
}

/// Says where the first of the `lost` blocks are.
#[must_use]
pub fn describe_lost(lost: &[LostBlocks]) -> String {
    let place = |run: &LostBlocks| {
        let blocks = format!(
            "{} at byte {}",
            types::format_size(u64::from(run.blocks) * types::BLOCK),
            run.offset
        );
        match snapshot_of(run) {
            Some(name) => format!("{blocks} of snapshot {name}"),
            None => blocks,
        }
    };
    let first: Vec<String> = lost.iter().take(MAX_PLACES).map(place).collect();
    let more = if lost.len() > MAX_PLACES { ", and more" } else { "" };
    format!("{}{more}", first.join(", "))
}

/// Whether all in-sync replicas of `volume` that could be asked have unverified blocks. Otherwise another
/// replica is read in their place.
pub(crate) fn is_unverified(seen: &Observation, volume: &Volume) -> bool {
    let in_sync = volume.replicas.iter().filter(|replica| replica.in_sync);
    let mut reports = in_sync.filter_map(|replica| seen.report(replica.node)).peekable();
    reports.peek().is_some()
        && reports.all(|report| report.unverified_bytes.contains_key(&volume.volume_id))
}
