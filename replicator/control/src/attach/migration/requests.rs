//! Serves the requests of a device that has no engine. Nothing is cached: each read is answered by
//! an engine under its leases (R8), so none is stale.

use crate::attach::failure;
use crate::attach::part::Attacher;
use crate::attach::state::{Event, Role, Route};
use client::Client;
use client::api::{EventKind, ForwardReadRequest};
use core::time::Duration;
use data::Diversion;
use encryption::{DataKey, SectorCipher};
use metadata::Migration;
use policy::migration::Demand;
use runtime::{Instant, sleep, timeout_at};
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::{mpsc, watch};
use tonic::{Code, Status};
use types::plant::{Bug, planted};
use types::{BlockOp, BlockResult, Buf, EngineInstance, Epoch, IoError, NodeId, VolumeId};

/// Deadline of one call to the other node.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// What the tasks of a device without an engine share.
pub(super) struct Forwarder {
    pub(super) attacher: Arc<Attacher>,
    pub(super) volume: VolumeId,
    /// Of the local attachment.
    epoch: Epoch,
    /// See [`Migration::id`].
    pub(super) id: EngineInstance,
    pub(super) role: Role,
    /// What the device's requests are waiting for.
    pub(super) demand: watch::Sender<Demand>,
    pub(super) key: Option<DataKey>,
    /// The other node of the migration.
    pub(super) other: NodeId,
    connection: Mutex<Option<Arc<Client>>>,
}

impl Forwarder {
    pub(super) fn new(
        attacher: &Arc<Attacher>,
        volume: VolumeId,
        epoch: Epoch,
        migration: Migration,
        role: Role,
        key: Option<DataKey>,
    ) -> Arc<Self> {
        Arc::new(Self {
            attacher: Arc::clone(attacher),
            volume,
            epoch,
            id: migration.id,
            role,
            demand: watch::Sender::default(),
            key,
            other: match role {
                Role::Source => migration.target,
                Role::Target => migration.source,
            },
            connection: Mutex::default(),
        })
    }

    /// Whether the device still works without an engine.
    pub(super) fn is_migrating(&self) -> bool {
        let attachment = self.attacher.attachments.get(self.volume);
        attachment.is_some_and(|attachment| attachment.migration() == Some(self.id))
    }

    pub(super) fn route(&self) -> Route {
        self.attacher.attachments.route(self.volume, self.id)
    }

    /// Completes once the route is no longer `route`.
    pub(super) async fn route_changed(&self, route: Route) {
        self.attacher.attachments.route_changed(self.volume, self.id, route).await;
    }

    /// Diverts the requests of a device of `size` bytes, and serves them until the diversion ends.
    pub(super) fn divert(self: &Arc<Self>, size: u64) {
        let (sender, mut requests) = mpsc::unbounded_channel();
        let diversion = Diversion { epoch: self.epoch, size, requests: sender };
        let responder = Arc::new(self.attacher.data.divert(self.volume, diversion));
        let forwarder = Arc::clone(self);
        runtime::spawn(async move {
            while let Some((id, op)) = requests.recv().await {
                let forwarder = Arc::clone(&forwarder);
                let responder = Arc::clone(&responder);
                runtime::spawn(async move {
                    let result = forwarder.serve(op).await;
                    responder.complete(id, result);
                });
            }
        });
    }

    /// A client of the other node.
    pub(super) fn peer(&self) -> Result<Arc<Client>, Status> {
        let mut connection = self.connection.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(client) = connection.as_ref() {
            return Ok(Arc::clone(client));
        }
        let client = Arc::new(self.attacher.node.peer(self.other, CALL_TIMEOUT)?);
        *connection = Some(Arc::clone(&client));
        Ok(client)
    }

    /// Called after a failed call, because the other node may have a new address.
    pub(super) fn disconnect(&self) {
        *self.connection.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }

    /// Fails all requests from now on. A target that has just taken over is not affected.
    pub(super) fn fail(&self, reason: &str) {
        let end = Event::EndMigration { migration: self.id, reason: reason.to_owned() };
        if self.attacher.attachments.apply(self.volume, end).is_none() {
            return;
        }
        // A source was disowned when it handed over.
        if self.role == Role::Target {
            runtime::spawn(failure::disown(Arc::clone(&self.attacher), self.volume, self.epoch));
        }
        let events = &self.attacher.node.events;
        events.local(EventKind::AttachmentFailed, Some(self.volume), Some(self.epoch), reason);
    }

    fn io_timeout(&self) -> Duration {
        let node = &self.attacher.node;
        let seconds =
            node.meta.state().volumes.get(&self.volume).and_then(|record| record.limits.io_timeout);
        seconds.map_or(node.config.timeouts.io, Duration::from_secs)
    }

    async fn serve(&self, op: BlockOp) -> BlockResult {
        let deadline = Instant::now() + self.io_timeout();
        loop {
            let route = self.route();
            match route {
                Route::Fail => return Err(IoError::Fenced),
                Route::Engine => {
                    let result = self.attacher.data.io(self.volume, op).await;
                    return result.unwrap_or(Err(IoError::Io));
                }
                Route::Wait => {}
                Route::Forward { flushed } => {
                    if let Some(result) = self.forward(&op, flushed, deadline).await {
                        return result;
                    }
                }
            }
            if timeout_at(deadline, self.route_changed(route)).await.is_err() {
                self.fail("a request timed out during the migration");
                self.route_changed(route).await;
            }
        }
    }

    /// Returns `None` if the request needs another route, or has timed out.
    async fn forward(&self, op: &BlockOp, flushed: bool, deadline: Instant) -> Option<BlockResult> {
        match *op {
            BlockOp::Read { offset, len } => {
                self.demand.send_modify(|demand| demand.reads += 1);
                let result = tokio::select! {
                    biased;
                    () = self.route_changed(Route::Forward { flushed }) => None,
                    result = timeout_at(deadline, self.read(offset, len)) => result.ok(),
                };
                self.demand.send_modify(|demand| demand.reads -= 1);
                result
            }
            // It is always correct to report no hole.
            BlockOp::Allocation { .. } => Some(Ok(Some(Buf::copy_of(&[1])))),
            BlockOp::Flush if flushed => Some(Ok(None)),
            BlockOp::Flush => Some(Err(IoError::Io)),
            BlockOp::Write { .. } | BlockOp::Discard { .. } | BlockOp::WriteZeroes { .. } => {
                match self.role {
                    Role::Source if planted(Bug::AckAfterHandOver) => Some(Ok(None)),
                    Role::Source => Some(Err(IoError::Fenced)),
                    Role::Target => {
                        self.demand.send_modify(|demand| demand.write = true);
                        None
                    }
                }
            }
        }
    }

    /// Retries until the other node's engine has answered.
    async fn read(&self, offset: u64, length: u32) -> BlockResult {
        let request = ForwardReadRequest {
            volume_id: self.volume.to_string(),
            migration_id: self.id.to_string(),
            offset,
            length,
        };
        loop {
            if let Ok(peer) = self.peer() {
                match peer.forward_read(request.clone()).await {
                    Ok(data) if data.len() == length as usize => {
                        return Ok(Some(match &self.key {
                            Some(key) => SectorCipher::new(key).decrypt(offset, &data),
                            None => Buf::copy_of(&data),
                        }));
                    }
                    Err(error) if error.code() != Code::DataLoss => self.disconnect(),
                    Ok(_) | Err(_) => return Err(IoError::Io),
                }
            }
            sleep(RETRY_INTERVAL).await;
        }
    }
}
