//! Applies a volume's I/O limits to its engine. csi-node lifts them while it prepares the volume,
//! because no other I/O is running then and a pod is waiting.

use super::part::Attacher;
use metadata::{Limits, Volume};
use std::sync::Arc;
use tonic::Status;
use types::VolumeId;

/// Sends the effective limits and the length of leases to the engine. The lock orders concurrent calls, so
/// that the latest win.
pub(super) fn apply(attacher: &Attacher, record: &Volume) {
    let locals = attacher.attachments.inner();
    let device = locals.get(&record.volume).and_then(|local| local.device.as_ref());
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
    let _operation = attacher.attachments.begin_after_background(volume).await?;
    let (device, works) = {
        let locals = attacher.attachments.inner();
        let works = locals.get(&volume).is_some_and(|local| local.failed.is_none());
        let device = locals.get(&volume).and_then(|local| local.device.as_ref());
        let device = device.ok_or_else(|| {
            Status::not_found(format!("volume {volume} is not attached to this node"))
        })?;
        if device.limits_lifted() == lifted {
            return Ok(());
        }
        device.set_limits_lifted(lifted);
        (Arc::clone(device), works)
    };
    // Save the note first, so that the next daemon cannot run pods without their limits. Never save
    // one for a failed device, which the next daemon would then resume (R4).
    if works {
        device.save_note().await;
    }
    if let Some(record) = attacher.node.meta.state().volumes.get(&volume) {
        apply(attacher, record);
    }
    Ok(())
}
