//! Has the clients of a shared volume write their caches to the server before a snapshot.

use crate::attach::Attacher;
use crate::convert::node_name;
use crate::node::Node;
use client::api::Notice;
use core::time::Duration;
use futures::future::join_all;
use types::{ErrorCode, NodeId, VolumeId};

/// Deadline of one SyncShare call. The client's node stops waiting for its csi-node earlier.
const CALL_TIMEOUT: Duration = Duration::from_secs(6);

/// Why a client's mount was not synced.
#[derive(Debug, thiserror::Error)]
enum SyncError {
    #[error("the node is down")]
    ClientDown,
    #[error("the volume has no server")]
    NoServer,
    #[error("the leader is shutting down")]
    Stopping,
    /// The message of the client's node, or of the call to it.
    #[error("{0}")]
    Failed(String),
}

/// Asks all clients of `volume` at once. A client that fails or is down only causes a warning. Only the
/// leader may call this.
pub(crate) async fn sync_clients(node: &Node, attacher: &Attacher, volume: VolumeId) {
    let state = node.meta.state();
    let Some(record) = state.volumes.get(&volume) else { return };
    let clients: Vec<NodeId> = record.share.active().map(|(_, client)| client).collect();
    let syncs = clients.iter().map(|client| async {
        tokio::select! {
            biased;
            reason = becomes_impossible(node, volume, *client) => Err(reason),
            result = sync(node, attacher, volume, *client) => result,
        }
    });
    let results = join_all(syncs).await;
    for (client, result) in clients.iter().zip(results) {
        let Err(reason) = result else { continue };
        node.events.report(Notice {
            volume_id: volume.to_string(),
            reason: ErrorCode::SnapshotUnsynced.name().to_owned(),
            message: format!(
                "the mount on {} could not be synced, so the snapshot lacks data that applications there \
                 had not synced themselves: {reason}",
                node_name(&state, *client)
            ),
            warning: true,
            ..Notice::default()
        });
    }
}

async fn sync(
    node: &Node,
    attacher: &Attacher,
    volume: VolumeId,
    client: NodeId,
) -> Result<(), SyncError> {
    if client == node.config.node {
        return attacher.sync_share_mount(volume).await.map_err(SyncError::Failed);
    }
    let peer = node
        .peer(client, CALL_TIMEOUT)
        .map_err(|status| SyncError::Failed(status.message().to_owned()))?;
    peer.sync_share(&volume.to_string()).await.map_err(|error| SyncError::Failed(error.message()))
}

/// Completes with the reason when waiting for `client` is pointless.
async fn becomes_impossible(node: &Node, volume: VolumeId, client: NodeId) -> SyncError {
    let mut applied = node.meta.watch();
    loop {
        applied.borrow_and_update();
        let state = node.meta.state();
        if state.is_down(client) {
            return SyncError::ClientDown;
        }
        let server = state.volumes.get(&volume).and_then(|record| record.share.server);
        if server.is_none_or(|server| state.is_down(server.node)) {
            return SyncError::NoServer;
        }
        if applied.changed().await.is_err() {
            return SyncError::Stopping;
        }
    }
}
