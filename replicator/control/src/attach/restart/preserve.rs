//! Keeps every device resumable by the next daemon (R14).

use crate::attach::part::Attacher;
use futures::FutureExt;
use runtime::JoinSet;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use types::VolumeId;

/// The volumes for which a task waits to preserve the device.
type Waiting = Arc<Mutex<BTreeSet<VolumeId>>>;

/// Hands all devices to the fd store whenever it has restarted or is missing some. Runs forever.
pub(crate) async fn keep_preserved(attacher: Arc<Attacher>) {
    // One task per volume, so that a volume that is busy for hours (populating) does not block the
    // others.
    let mut tasks = JoinSet::new();
    let waiting = Waiting::default();
    loop {
        attacher.devices.fd_store_lost().await;
        tracing::warn!(node = %attacher.node.config.node, "the fd store has exited or is missing devices");
        while let Some(Some(_)) = tasks.join_next().now_or_never() {}
        for volume in attacher.attachments.volumes() {
            let is_new = waiting.lock().unwrap_or_else(PoisonError::into_inner).insert(volume);
            if is_new {
                tasks.spawn(preserve(Arc::clone(&attacher), volume, Arc::clone(&waiting)));
            }
        }
    }
}

async fn preserve(attacher: Arc<Attacher>, volume: VolumeId, waiting: Waiting) {
    // Lock the volume, or the fd store could be left with an outdated device.
    let _operation = attacher.operations.begin_queued(volume).await;
    waiting.lock().unwrap_or_else(PoisonError::into_inner).remove(&volume);
    if let Some(device) = attacher.attachments.writable_device(volume) {
        device.preserve().await;
    }
}
