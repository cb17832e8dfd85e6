//! Lost and unverified blocks.

use crate::observation::Observation;
use client::api::{LostBlocks, Volume};

/// The most places that one sentence names.
const MAX_PLACES: usize = 3;

/// Says where the first of the `lost` blocks are.
#[must_use]
pub fn describe_lost(lost: &[LostBlocks]) -> String {
    let place = |run: &LostBlocks| {
        let blocks = format!(
            "{} at byte {}",
            types::format_size(u64::from(run.blocks) * types::BLOCK),
            run.offset
        );
        match (run.snapshot_id.as_str(), run.snapshot_name.as_str()) {
            ("", _) => blocks,
            (id, "") => format!("{blocks} of snapshot {id}"),
            (_, name) => format!("{blocks} of snapshot {name}"),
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
