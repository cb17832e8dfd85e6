//! Asks csi-node, which mounts this node's filesystems, to sync them before a snapshot, to locate
//! lost blocks in them, and to finish running syncs before shutdown. If csi-node does not
//! respond in time, the daemon proceeds anyway.

use crate::events::Events;
use client::api::{ByteSpan, LocateLossResponse, Notice, SyncRequest, SyncResult};
use core::time::Duration;
use runtime::timeout;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};
use types::{ErrorCode, VolumeId};

/// How long a snapshot waits for its filesystem.
const SNAPSHOT_SYNC_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a snapshot of a shared volume waits for a client, before it waits for the filesystem.
const CLIENT_SYNC_TIMEOUT: Duration = Duration::from_secs(5);

/// How long shutdown waits for running syncs: half of the pod's termination grace period.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(15);

/// How long csi-node may take to locate lost blocks.
const LOCATE_TIMEOUT: Duration = Duration::from_secs(15);

/// Queue length for requests to csi-node. All members of a group snapshot ask at once.
const REQUEST_QUEUE: usize = 2 * metadata::MAX_GROUP_MEMBERS;

/// A connected csi-node.
#[derive(Debug)]
struct Listener {
    requests: mpsc::Sender<Result<SyncRequest, Status>>,
    /// The callers waiting for a result, by request id.
    waiting: BTreeMap<u64, oneshot::Sender<SyncResult>>,
}

#[derive(Debug, Default)]
struct State {
    /// The last request id. Ids are unique across connections.
    last: u64,
    listener: Option<Listener>,
}

/// The connection to csi-node.
#[derive(Debug, Default)]
pub(super) struct Filesystems(Mutex<State>);

impl Filesystems {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends `message` with a new request id, and waits for its result.
    async fn request(&self, message: SyncRequest, limit: Duration) -> Result<SyncResult, String> {
        let (answer, answered) = oneshot::channel();
        let request = {
            let mut state = self.state();
            state.last += 1;
            let request = state.last;
            let listener = state.listener.as_mut().ok_or("no csi-node is connected")?;
            let message = SyncRequest { request_id: request, ..message };
            listener
                .requests
                .try_send(Ok(message))
                .map_err(|_| "csi-node is not accepting requests")?;
            listener.waiting.insert(request, answer);
            request
        };
        let result = timeout(limit, answered).await;
        if let Some(listener) = &mut self.state().listener {
            listener.waiting.remove(&request);
        }
        match result {
            Ok(Ok(result)) if result.error.is_empty() => Ok(result),
            Ok(Ok(SyncResult { error, .. })) => Err(error),
            Ok(Err(_)) => Err("csi-node disconnected".to_owned()),
            Err(_) => Err(format!("not done after {} s", limit.as_secs())),
        }
    }

    /// Waits up to 15 s until no filesystem is being synced. A thread that is still syncing when
    /// the devices pause keeps its process, and so its pod, from exiting, which keeps the next
    /// daemon from starting.
    pub(super) async fn quiesce(&self) {
        if let Err(reason) = self.request(SyncRequest::default(), SHUTDOWN_TIMEOUT).await {
            tracing::info!(reason, "not waiting for running filesystem syncs");
        }
    }

    /// Syncs the filesystem on `volume`, which has a device here. If that fails, a notice warns
    /// that the snapshot is only crash-consistent.
    pub(super) async fn sync(&self, events: &Events, volume: VolumeId) {
        let request = SyncRequest { volume_id: volume.to_string(), ..SyncRequest::default() };
        if let Err(reason) = self.request(request, SNAPSHOT_SYNC_TIMEOUT).await {
            events.report(Notice {
                volume_id: volume.to_string(),
                reason: ErrorCode::SnapshotUnsynced.name().to_owned(),
                message: format!("the filesystem could not be synced, so the snapshot lacks data that applications had not synced themselves: {reason}"),
                warning: true,
                ..Notice::default()
            });
        }
    }

    /// Syncs this node's NFS mount of `volume`. The error is a clause for a notice.
    pub(super) async fn sync_share_mount(&self, volume: VolumeId) -> Result<(), String> {
        let volume_id = volume.to_string();
        let request = SyncRequest { volume_id, share_client: true, ..SyncRequest::default() };
        self.request(request, CLIENT_SYNC_TIMEOUT).await.map(drop)
    }

    /// Asks what the filesystem on `volume` uses the bytes `locate` for. The error is a clause.
    pub(super) async fn locate(
        &self,
        volume: VolumeId,
        locate: Vec<ByteSpan>,
    ) -> Result<LocateLossResponse, String> {
        let request = SyncRequest { volume_id: volume.to_string(), locate, ..Default::default() };
        let result = self.request(request, LOCATE_TIMEOUT).await?;
        result.located.ok_or_else(|| "csi-node is of an older release".to_owned())
    }

    /// Makes this caller the one that receives requests.
    pub(super) fn listen(
        self: &Arc<Self>,
        mut results: Streaming<SyncResult>,
    ) -> ReceiverStream<Result<SyncRequest, Status>> {
        let (requests, outbound) = mpsc::channel(REQUEST_QUEUE);
        let listener = Listener { requests: requests.clone(), waiting: BTreeMap::new() };
        self.state().listener = Some(listener);
        let filesystems = Arc::clone(self);
        runtime::spawn(async move {
            while let Ok(Some(result)) = results.message().await {
                let mut state = filesystems.state();
                let waiting = state.listener.as_mut().map(|listener| &mut listener.waiting);
                if let Some(answer) = waiting.and_then(|waiting| waiting.remove(&result.request_id))
                {
                    // The requester may have timed out.
                    let _ = answer.send(result);
                }
            }
            let mut state = filesystems.state();
            // A newer connection may have replaced this one.
            if state.listener.as_ref().is_some_and(|now| now.requests.same_channel(&requests)) {
                state.listener = None;
            }
        });
        ReceiverStream::new(outbound)
    }
}
