//! Applies a volume's I/O limits to its engine. csi-node lifts them while it prepares the volume,
//! because no other I/O is running then and a pod is waiting.

use super::operations::Origin;
use super::part::Attacher;
use metadata::{Limits, Volume};
use std::sync::PoisonError;
use tonic::Status;
use types::VolumeId;

/// Sends the effective limits and the length of leases to the engine.
pub(super) fn apply(attacher: &Attacher, record: &Volume) {
    let _sending = attacher.sending_limits.lock().unwrap_or_else(PoisonError::into_inner);
    let device = attacher.attachments.device(record.volume);
    let lifted = device.is_some_and(|device| device.limits_lifted());
    let limits = if lifted {
        Limits { iops: None, bandwidth: None, ..record.limits }
    } else {
        record.limits
    };
    attacher.data.set_limits(record.volume, limits);
    attacher.data.set_lease_length(record.volume, attacher.node.meta.state().pace().lease());
}

/// Suspends or restores the limits of `volume`. The setting survives a restart of the daemon.
/// Idempotent.
pub(crate) async fn lift_limits(
    attacher: &Attacher,
    volume: VolumeId,
    lifted: bool,
) -> Result<(), Status> {
    let _operation = attacher.operations.begin_after_background(volume, Origin::Request).await?;
    let device = attacher.attachments.device(volume).ok_or_else(|| {
        Status::not_found(format!("volume {volume} is not attached to this node"))
    })?;
    if device.limits_lifted() == lifted {
        return Ok(());
    }
    device.set_limits_lifted(lifted);
    // Save the note first, so that the next daemon cannot run pods without their limits. Never save
    // one for a failed device, which the next daemon would then resume (R4).
    if attacher.attachments.writable_device(volume).is_some() {
        device.save_note().await;
    }
    if let Some(record) = attacher.node.meta.state().volumes.get(&volume) {
        apply(attacher, record);
    }
    Ok(())
}
