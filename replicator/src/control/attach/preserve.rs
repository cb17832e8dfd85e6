//! Background tasks that keep every device resumable by the next daemon (R14).

use crate::control::attachments::Local;
use crate::control::device::{KernelNbd, blocking};
use crate::control::node::Node;
use core::time::Duration;
use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::task::JoinSet;
use types::VolumeId;

/// How often a device's last-served time is updated. The next daemon may overestimate the outage by
/// this much.
const SERVED_UPDATE_INTERVAL: Duration = Duration::from_secs(1);

/// Hands all devices to the fd store whenever it has restarted or is missing some. Runs forever.
pub(in crate::control) async fn guard(node: Arc<Node>) {
    // One task per volume, so that a volume that is busy for hours (populating) does not block the
    // others.
    let waiting: Arc<Mutex<BTreeSet<VolumeId>>> = Arc::default();
    let preserve = |volume| {
        let node = Arc::clone(&node);
        let waiting = Arc::clone(&waiting);
        async move {
            // Lock the volume, or the fd store could be left with an outdated device.
            let _operation = node.attachments.begin_queued(volume).await;
            waiting.lock().unwrap_or_else(PoisonError::into_inner).remove(&volume);
            let device = match node.attachments.inner().get(&volume) {
                Some(Local { device, failed: None, .. }) => device.clone(),
                _ => None,
            };
            if let Some(device) = device {
                device.preserve(node.host()).await;
            }
        }
    };
    let mut tasks = JoinSet::new();
    loop {
        node.fd_store.lost().await;
        tracing::warn!(node = %node.config.node, "the fd store has exited or is missing devices");
        while tasks.try_join_next().is_some() {}
        for volume in node.attachments.volumes() {
            let is_new = waiting.lock().unwrap_or_else(PoisonError::into_inner).insert(volume);
            if is_new {
                tasks.spawn(preserve(volume));
            }
        }
    }
}

/// Periodically records that the kernel NBD devices are being served. Runs forever.
pub(in crate::control) async fn note_served(node: Arc<Node>) {
    loop {
        tokio::time::sleep(hostio::clock::until_next(SERVED_UPDATE_INTERVAL)).await;
        let served: Vec<KernelNbd> = {
            let locals = node.attachments.inner();
            locals
                .values()
                .filter_map(|local| local.device.as_ref()?.kernel_nbd().cloned())
                .filter(|device| !device.is_suspended())
                .collect()
        };
        if !served.is_empty() {
            let note = move || {
                for device in served {
                    // Fails for a device that is not preserved, which has no note.
                    let _ = device.note_served();
                }
                Ok::<_, io::Error>(())
            };
            let _ = blocking("record that devices are served", note).await;
        }
    }
}
