//! Applies a volume's I/O limits to its engine. csi-node lifts them while it prepares the volume,
//! because no other I/O is running then and a pod is waiting.

use crate::control::node::Node;
use metadata::{Limits, Volume};
use std::sync::Arc;
use tonic::Status;
use types::VolumeId;

/// Sends the effective limits to the engine. The lock orders concurrent calls, so that the latest
/// limits win.
pub(super) fn apply(node: &Node, record: &Volume) {
    let locals = node.attachments.inner();
    let device = locals.get(&record.volume).and_then(|local| local.device.as_ref());
    let lifted = device.is_some_and(|device| device.limits_lifted);
    let limits = if lifted {
        Limits { iops: None, bandwidth: None, ..record.limits }
    } else {
        record.limits
    };
    node.data.set_limits(record.volume, limits);
}

/// Suspends or restores the limits of `volume`. The setting survives a restart of the daemon.
/// Idempotent.
pub(in crate::control) async fn lift(
    node: &Arc<Node>,
    volume: VolumeId,
    lifted: bool,
) -> Result<(), Status> {
    let _operation = node.attachments.begin_after_background(volume).await?;
    let (device, works) = {
        let mut locals = node.attachments.inner();
        let works = locals.get(&volume).is_some_and(|local| local.failed.is_none());
        let device = locals.get_mut(&volume).and_then(|local| local.device.as_mut());
        let device = device.ok_or_else(|| {
            Status::not_found(format!("volume {volume} is not attached to this node"))
        })?;
        if device.limits_lifted == lifted {
            return Ok(());
        }
        device.limits_lifted = lifted;
        (device.clone(), works)
    };
    // Save the note first, so that the next daemon cannot run pods without their limits. Never save
    // one for a failed device, which the next daemon would then resume (R4).
    if works && let Some(path) = device.path() {
        device.note(node.host(), path.to_owned()).await;
    }
    if let Some(record) = node.meta.state().volumes.get(&volume) {
        apply(node, record);
    }
    Ok(())
}
