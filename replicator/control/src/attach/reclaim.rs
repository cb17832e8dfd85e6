//! Asks a node to end an internal attachment, so that the volume becomes available.

use super::part::Attacher;
use core::time::Duration;
use metadata::{Lifecycle, Volume};
use runtime::timeout;
use types::{NodeId, VolumeId};

/// Deadline of one YieldVolume call.
const YIELD_TIMEOUT: Duration = Duration::from_millis(500);

/// How long to wait for an internal attachment to end.
const RECLAIM_TIMEOUT: Duration = Duration::from_secs(5);

/// Asks `attached_node` to end its internal attachment of `volume`. The request can be lost, so repeat it
/// until the attachment has ended.
pub(super) async fn request_yield(attacher: &Attacher, volume: VolumeId, attached_node: NodeId) {
    if attached_node == attacher.node.config.node {
        return attacher.operations.want(volume);
    }
    let asked = match attacher.node.peer(attached_node, YIELD_TIMEOUT) {
        Ok(peer) => peer.yield_volume(&volume.to_string()).await.map_err(|e| e.to_string()),
        Err(status) => Err(status.message().to_owned()),
    };
    if let Err(error) = asked {
        tracing::info!(%volume, node = %attached_node, error, "cannot ask the node to release the volume");
    }
}

/// If `volume` has an internal attachment and is not being populated, asks for it until it is
/// detached, for at most [`RECLAIM_TIMEOUT`].
pub(crate) async fn reclaim(attacher: &Attacher, volume: VolumeId) {
    let mut applied = attacher.node.meta.watch();
    let detached = async {
        loop {
            // Mark before reading the state, so that no later change is missed and no earlier one
            // causes a wake-up.
            applied.borrow_and_update();
            let state = attacher.node.meta.state();
            let live = |record: &&Volume| record.internal && record.lifecycle == Lifecycle::Live;
            let record = state.volumes.get(&volume).filter(live);
            let Some(attached_node) = record.and_then(|record| record.attachment.attached_node())
            else {
                return;
            };
            request_yield(attacher, volume, attached_node).await;
            let _ = timeout(YIELD_TIMEOUT, applied.changed()).await;
        }
    };
    let _ = timeout(RECLAIM_TIMEOUT, detached).await;
}
