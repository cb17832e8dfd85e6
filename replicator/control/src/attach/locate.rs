//! Has csi-node say which files the lost blocks of an attached volume belong to.

use super::part::Attacher;
use crate::convert;
use client::api::LocateLossResponse;
use metadata::ByteRanges;
use std::collections::BTreeSet;
use tonic::Status;
use types::{REGION, VolumeId};

/// Locates the listed lost blocks of the volume's current contents.
///
/// # Errors
/// NOT_FOUND if the volume is not attached here. FAILED_PRECONDITION, with the reason, if csi-node
/// cannot examine its filesystem.
pub(crate) async fn locate_loss(
    attacher: &Attacher,
    volume: VolumeId,
) -> Result<LocateLossResponse, Status> {
    let state = attacher.node.meta.state();
    let here = Some(attacher.node.config.node);
    let record = state.volumes.get(&volume).filter(|record| record.user() == here);
    let record = record.ok_or_else(|| {
        Status::not_found(format!("volume {volume} is not attached to this node"))
    })?;
    let lost = Vec::from_iter(state.lost_blocks(record).filter(|run| run.snapshot.is_none()));
    if lost.is_empty() {
        return Ok(LocateLossResponse::default());
    }
    let spans = convert::byte_spans(&ByteRanges::of(lost.iter().copied()));
    let mut located =
        attacher.filesystems.locate(volume, spans).await.map_err(Status::failed_precondition)?;
    located.truncated |= !record.losses.unlisted.is_empty();

    // csi-node has discarded the free blocks, so their entries can go.
    for region in BTreeSet::from_iter(lost.iter().map(|run| (run.offset / REGION) as u32)) {
        let _ = attacher.data.recheck(volume, region).await;
    }
    Ok(located)
}
