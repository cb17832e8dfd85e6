//! Serves the replicator's requests to sync a filesystem (before a snapshot), to locate its lost blocks,
//! or to pause background jobs (before the replicator exits). Only this process has the filesystems mounted.

use crate::Error;
use crate::maintenance::PauseGuard;
use crate::service::NodeService;
use client::api::{SyncRequest, SyncResult};
use core::time::Duration;
use nix::unistd::syncfs;
use tokio::time::{sleep, timeout};
use types::VolumeId;

/// Delay between attempts to reach the replicator.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Timeout for one sync. The replicator does not wait longer.
const SYNC_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a pause waits for running jobs.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(20);

impl NodeService {
    /// Serves sync requests forever, reconnecting when the replicator restarts. Spawn it once.
    pub async fn serve_sync_requests(self) {
        // The pause lasts until a replicator is reachable again.
        let mut paused: Option<PauseGuard> = None;
        loop {
            match self.client.sync_filesystems().await {
                Ok((mut orders, results)) => {
                    drop(paused.take());
                    while let Ok(Some(request)) = orders.message().await {
                        let this = self.clone();
                        let results = results.clone();
                        if request.volume_id.is_empty() {
                            paused = this.pause().await;
                            let mut result =
                                SyncResult { request_id: request.request_id, ..Default::default() };
                            if paused.is_none() {
                                result.error = "jobs are still waiting for a device".to_owned();
                            }
                            // The replicator may have timed out and exited.
                            let _ = results.send(result).await;
                            continue;
                        }
                        tokio::spawn(async move {
                            let _ = results.send(this.answer(request).await).await;
                        });
                    }
                }
                Err(error) => {
                    tracing::debug!(%error, "cannot receive sync requests from the replicator")
                }
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Carries out a request about one volume.
    async fn answer(&self, request: SyncRequest) -> SyncResult {
        let SyncRequest { request_id, volume_id, share_client, locate } = request;
        let mut result = SyncResult { request_id, ..SyncResult::default() };
        let Ok(volume) = volume_id.parse() else { return result };
        if locate.is_empty() {
            match timeout(SYNC_TIMEOUT, self.sync_filesystem(volume, share_client)).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => result.error = error.to_string(),
                Err(_) => result.error = "the device does not answer".to_owned(),
            }
        } else {
            match self.locate_lost_blocks(volume, locate).await {
                Ok(located) => result.located = Some(located),
                Err(error) => result.error = error.to_string(),
            }
        }
        result
    }

    /// Waits for running syncs and trims, and blocks new ones until the guard is dropped. Returns
    /// `None` on timeout, which means that a device does not answer.
    pub async fn pause(&self) -> Option<PauseGuard> {
        timeout(DRAIN_TIMEOUT, self.maintenance.pause()).await.ok()
    }

    /// Syncs the filesystem of volume `id`, if it is mounted. With `share_client`, syncs this node's
    /// NFS mount of it instead.
    async fn sync_filesystem(&self, id: VolumeId, share_client: bool) -> Result<(), Error> {
        if share_client {
            return Ok(self.shares()?.sync(id, SYNC_TIMEOUT).await?);
        }
        // The volume may have been staged before this process started, and not be discovered yet.
        if let Some(attachment) = self.attachment(id).await? {
            self.maintain(id, &attachment).await;
        }
        let Some((staged, access)) = self.maintenance.lock(id).await else { return Ok(()) };
        let work = move || {
            let point = &staged.point;
            let synced = staged
                .open()
                .map_err(Error::io("open", point))
                .and_then(|root| syncfs(root).map_err(Error::system("syncfs", point)));
            drop(access);
            synced
        };
        self.bounded.run("syncfs", SYNC_TIMEOUT, work).await
    }
}
