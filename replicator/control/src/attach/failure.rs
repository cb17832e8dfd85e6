//! Handles the failure of an attachment's engine or kernel device.

use super::device::Device;
use super::part::Attacher;
use client::api::EventKind;
use core::time::Duration;
use std::sync::Arc;
use types::{Epoch, VolumeId};

/// Delay before a dead connection is replaced, so that the kernel first notices that it is dead.
const RELINK_DELAY: Duration = Duration::from_millis(200);

/// Marks the attachment as failed, and makes sure that the next daemon does not resume its device:
/// the kernel drops the data that it could not write (R4). Returns false if it had already failed.
pub(super) fn fail(attacher: &Arc<Attacher>, volume: VolumeId, epoch: Epoch, reason: &str) -> bool {
    let has_failed = attacher.attachments.fail(volume, epoch, reason);
    if has_failed {
        runtime::spawn(disown(Arc::clone(attacher), volume, epoch));
    }
    has_failed
}

/// Keeps the next daemon from resuming the device of `epoch`.
pub(super) async fn disown(attacher: Arc<Attacher>, volume: VolumeId, epoch: Epoch) {
    // Wait, because the device may be in the middle of being handed to the fd store.
    let _operation = attacher.operations.begin_queued(volume).await;
    if let Some(device) = device_of(&attacher, volume, epoch) {
        device.disown().await;
    }
}

fn device_of(attacher: &Attacher, volume: VolumeId, epoch: Epoch) -> Option<Arc<dyn Device>> {
    let attachment = attacher.attachments.get(volume)?;
    attachment.device().filter(|_| attachment.epoch == epoch).cloned()
}

/// Handles an unexpectedly closed connection of a kernel device, which has `left` other
/// connections.
pub(super) async fn link_dead(
    attacher: Arc<Attacher>,
    volume: VolumeId,
    epoch: Epoch,
    left: usize,
) {
    runtime::sleep(RELINK_DELAY).await;
    // A running operation may be creating or removing the device.
    let _operation = attacher.operations.begin_queued(volume).await;
    let Some(device) = device_of(&attacher, volume, epoch) else { return };
    if device.relink(left).await {
        return;
    }
    let reason = "its kernel device was removed by another process";
    if fail(&attacher, volume, epoch, reason) {
        attacher.node.events.local(EventKind::AttachmentFailed, Some(volume), Some(epoch), reason);
    }
}
