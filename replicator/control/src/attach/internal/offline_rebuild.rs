//! Offline rebuild (R27). An engine without a device resyncs the replicas of a detached volume and
//! grows the ISR, until the volume has its desired replicas or another operation needs it.

use super::attachment::Internal;
use crate::attach::operations::Origin;
use crate::attach::part::Attacher;
use crate::node::Node;
use core::time::Duration;
use policy::replace::offline_rebuild_done;
use runtime::{Instant, timeout};
use std::sync::Arc;
use tokio::sync::oneshot;
use tonic::Status;
use types::VolumeId;

/// The engine stops after being idle this long. The leader adds the next replica sooner than that.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3);

/// Starts the rebuild, and returns once its engine is active.
///
/// # Errors
/// ABORTED while another operation on the volume is in flight here; otherwise as for an attach.
pub(crate) async fn rebuild_offline(
    attacher: &Arc<Attacher>,
    volume: VolumeId,
) -> Result<(), Status> {
    let operation = attacher.operations.begin(volume, Origin::Internal)?;
    let attacher = Arc::clone(attacher);
    let (begun, beginning) = oneshot::channel();
    // The rebuild continues after the call has returned or was cancelled.
    runtime::spawn(async move {
        let internal = match Internal::begin(&attacher, volume, operation).await {
            Ok(internal) => internal,
            Err(status) => return drop(begun.send(Err(status))),
        };
        let _ = begun.send(Ok(()));
        tokio::select! {
            biased;
            () = finished(&attacher.node, volume, &internal) => {}
            () = internal.wanted() => {
                tracing::info!(node = %attacher.node.config.node, %volume, "stopping the offline rebuild for another operation");
            }
        }
        internal.end().await;
    });
    beginning
        .await
        .unwrap_or_else(|_| Err(Status::internal("the offline rebuild ended unexpectedly")))
}

/// Completes after [`IDLE_TIMEOUT`] without work, or when this engine cannot continue because it was
/// superseded or failed, or the volume was expanded or is to be reverted.
async fn finished(node: &Node, volume: VolumeId, internal: &Internal<'_>) {
    let mut applied = node.meta.watch();
    let size = || node.meta.state().volumes.get(&volume).map(|record| record.size);
    let begun_with = size();
    let reverting = || {
        node.meta.state().volumes.get(&volume).is_some_and(|record| record.reverting_to().is_some())
    };
    let mut idle_since = None;
    loop {
        applied.borrow_and_update();
        // An engine without a device is never resized.
        if !internal.works() || size() != begun_with || reverting() {
            return;
        }
        // Unrelated changes of the state do not reset the timer.
        if !offline_rebuild_done(&node.meta.state(), volume) {
            idle_since = None;
        } else if idle_since.is_none() {
            idle_since = Some(Instant::now());
        }
        let idle = idle_since.map_or(Duration::ZERO, |since| since.elapsed());
        if idle >= IDLE_TIMEOUT {
            return;
        }
        // An engine failure does not change the state, so it must be polled for.
        if let Ok(Err(_)) = timeout(IDLE_TIMEOUT - idle, applied.changed()).await {
            return;
        }
    }
}
