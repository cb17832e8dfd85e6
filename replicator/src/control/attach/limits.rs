//! Limits of I/O at the device of an attachment: those of the record, but for the time in which whoever prepares the volume
//! had them lifted. Then only their work is there, and somebody waits for it.

use crate::control::node::Node;
use metadata::{Limits, Volume};
use std::sync::Arc;
use tonic::Status;
use types::VolumeId;

/// Tells the engine of the limits that hold now. Under the lock, so that what is told last is what holds.
pub(super) fn tell(node: &Node, record: &Volume) {
    let locals = node.attachments.inner();
    let device = locals.get(&record.volume).and_then(|local| local.device.as_ref());
    let lifted = device.is_some_and(|device| device.limits_lifted);
    let limits = if lifted { Limits::default() } else { record.limits };
    node.data.set_limits(record.volume, limits);
}

/// Lifts the limits of `volume` here, or has them hold again; a successor of this daemon goes on with that. Idempotent.
pub(in crate::control) async fn lift(
    node: &Arc<Node>,
    volume: VolumeId,
    lifted: bool,
) -> Result<(), Status> {
    let _operation = node.attachments.begin_patiently(volume).await?;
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
    // Noted first where they are to hold: a successor must not let pods run ahead. A note of a failed device would let
    // it serve that again (R4).
    if let Some(path) = device.path().filter(|_| works) {
        device.note(node.host(), path.to_owned()).await;
    }
    if let Some(record) = node.meta.state().volumes.get(&volume) {
        tell(node, record);
    }
    Ok(())
}
