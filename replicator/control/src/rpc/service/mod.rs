//! The Control service. It validates each call and dispatches it to the responsible module.

mod admission;
mod binding;
mod listing;
mod local;
mod loss_service;
mod migration_service;
mod nodes;
mod replicas;
mod revert;
mod share_service;
mod snapshot_service;
mod snapshots;
mod transfer;
mod validate;
mod volumes;
mod waiting;

use super::handles::Handles;
use crate::access::Caller;
use crate::access::audit;
use crate::attach::keys;
use crate::attach::{self, Users};
use crate::convert;
use crate::status::{propose_status, refused_status};
use client::api::control_server::Control;
use client::api::*;
use core::time::Duration;
use metadata::{Refused, State};
use runtime::timeout;
use std::sync::Arc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

/// Serves [`Control`].
#[derive(Clone)]
pub(super) struct ControlService(pub(super) Handles);

impl ControlService {
    /// The state with everything committed before this call (R6); a redirect if this node is not the leader.
    async fn leader_state(&self) -> Result<Arc<State>, Status> {
        let node = &self.0.node;
        self.0.recovery.check_not_split()?;
        node.proposer
            .leader_state()
            .await
            .map_err(|error| propose_status(&error, &node.meta.state(), node.config.node))
    }

    /// Runs `work` for at most `limit`. On timeout, returns UNAVAILABLE with the explanation from
    /// `why`. Work that was already committed continues, and the caller retries.
    async fn within<T>(
        &self,
        limit: Duration,
        work: impl Future<Output = Result<T, Status>>,
        why: impl FnOnce(&State) -> String,
    ) -> Answer<T> {
        match timeout(limit, work).await {
            Ok(done) => done.map(Response::new),
            Err(_) => Err(Status::unavailable(why(&self.0.node.meta.state()))),
        }
    }

    /// Converts a volume, adding what only the leader knows.
    fn volume(&self, state: &State, record: &metadata::Volume) -> Volume {
        let attached = record.attachment.attached_node();
        let failed = attached.is_some_and(|node| self.0.heartbeats.has_failed(node, record.volume));
        let in_sync = record.isr.iter().filter_map(|id| record.replicas.get(id));
        let full = in_sync
            .filter(|replica| self.0.heartbeats.is_full(replica.location()))
            .map(|replica| replica.node);
        let full_nodes = full.map(|node| convert::node_name(state, node)).collect();
        Volume { full_nodes, ..convert::volume(state, record, failed) }
    }
}

type Answer<T> = Result<Response<T>, Status>;

/// The default and maximum time for a call.
const MAX_CALL_TIME: Duration = Duration::from_secs(30);

fn limit<T>(request: &Request<T>) -> Duration {
    client::time_to_respond(request).map_or(MAX_CALL_TIME, |time| time.min(MAX_CALL_TIME))
}

#[tonic::async_trait]
impl Control for ControlService {
    type WatchEventsStream = ReceiverStream<Result<Event, Status>>;
    type SyncFilesystemsStream = ReceiverStream<Result<SyncRequest, Status>>;

    async fn create_volume(&self, request: Request<CreateVolumeRequest>) -> Answer<Volume> {
        audit::about(&request, "volume", &request.get_ref().name);
        let limit = limit(&request);
        let request = request.into_inner();
        let name = request.name.clone();
        self.within(limit, self.create(request), |state| waiting::creation(state, &name)).await
    }

    async fn delete_volume(
        &self,
        request: Request<DeleteVolumeRequest>,
    ) -> Answer<DeleteVolumeResponse> {
        audit::about(&request, "volume", &request.get_ref().volume_id);
        let limit = limit(&request);
        let volume = validate::volume_id(&request.into_inner().volume_id)?;
        let work = async { self.delete(volume).await.map(|()| DeleteVolumeResponse {}) };
        self.within(limit, work, |state| waiting::deletion(state, volume)).await
    }

    async fn get_volume(&self, request: Request<GetVolumeRequest>) -> Answer<Volume> {
        let caller = Caller::of(&request)?;
        let volume = self.get(request.into_inner()).await?;
        caller.check_volume(validate::volume_id(&volume.volume_id)?)?;
        Ok(Response::new(volume))
    }

    async fn list_volumes(
        &self,
        request: Request<ListVolumesRequest>,
    ) -> Answer<ListVolumesResponse> {
        self.list(request.into_inner()).await.map(Response::new)
    }

    async fn expand_volume(&self, request: Request<ExpandVolumeRequest>) -> Answer<Volume> {
        audit::about(&request, "volume", &request.get_ref().volume_id);
        let limit = limit(&request);
        let request = request.into_inner();
        let volume = validate::volume_id(&request.volume_id)?;
        let size = request.size_bytes;
        self.within(limit, self.expand(request), |state| waiting::expansion(state, volume, size))
            .await
    }

    async fn modify_volume(&self, request: Request<ModifyVolumeRequest>) -> Answer<Volume> {
        audit::about(&request, "volume", &request.get_ref().volume_id);
        let limit = limit(&request);
        let request = request.into_inner();
        let what = format!("the change of volume {}", request.volume_id);
        self.within(limit, self.modify(request), |_| waiting::decision(&what)).await
    }

    async fn record_binding(
        &self,
        request: Request<RecordBindingRequest>,
    ) -> Answer<RecordBindingResponse> {
        audit::about(&request, "volume", &request.get_ref().volume_id);
        let limit = limit(&request);
        self.bind(request.into_inner(), limit).await?;
        Ok(Response::new(RecordBindingResponse {}))
    }

    async fn replace_disk(
        &self,
        request: Request<ReplaceDiskRequest>,
    ) -> Answer<ReplaceDiskResponse> {
        audit::about(&request, "node", self.0.node.config.node);
        audit::Entry::of(&request).skip_if(request.get_ref().dry_run);
        // A task of its own, so that a caller who goes away does not interrupt it.
        let task = runtime::spawn(crate::pools::replace_disk(
            Arc::clone(&self.0.pools),
            request.into_inner(),
        ));
        let replaced = task.await.map_err(|error| Status::internal(error.to_string()))?;
        Ok(Response::new(replaced?))
    }

    async fn move_replica(&self, request: Request<MoveReplicaRequest>) -> Answer<Volume> {
        audit::about(&request, "volume", &request.get_ref().volume_id);
        let limit = limit(&request);
        let request = request.into_inner();
        let what = format!("the move of a replica of volume {}", request.volume_id);
        self.within(limit, self.move_replica_of(request), |_| waiting::decision(&what)).await
    }

    async fn create_snapshot(&self, request: Request<CreateSnapshotRequest>) -> Answer<Snapshot> {
        audit::about(&request, "volume", &request.get_ref().volume_id);
        let limit = limit(&request);
        let request = request.into_inner();
        let name = request.name.clone();
        let volume = request.volume_id.clone();
        let why =
            |_: &State| format!("snapshot {name:?} of volume {volume} is still being taken; retry");
        self.within(limit, self.create_snapshot_of(request), why).await
    }

    async fn delete_snapshot(
        &self,
        request: Request<DeleteSnapshotRequest>,
    ) -> Answer<DeleteSnapshotResponse> {
        audit::about(&request, "snapshot", &request.get_ref().snapshot_id);
        let limit = limit(&request);
        let snapshot = validate::snapshot_id(&request.into_inner().snapshot_id)?;
        let work =
            async { self.delete_snapshot_by(snapshot).await.map(|()| DeleteSnapshotResponse {}) };
        let why = |_: &State| waiting::decision(&format!("the deletion of snapshot {snapshot}"));
        self.within(limit, work, why).await
    }

    async fn revert_volume(&self, request: Request<RevertVolumeRequest>) -> Answer<Snapshot> {
        audit::about(&request, "volume", &request.get_ref().volume_id);
        let limit = limit(&request);
        let request = request.into_inner();
        let volume = validate::volume_id(&request.volume_id)?;
        self.within(limit, self.revert(request), |state| waiting::revert(state, volume)).await
    }

    async fn get_snapshot(&self, request: Request<GetSnapshotRequest>) -> Answer<Snapshot> {
        self.get_snapshot_by(request.into_inner()).await.map(Response::new)
    }

    async fn list_snapshots(
        &self,
        request: Request<ListSnapshotsRequest>,
    ) -> Answer<ListSnapshotsResponse> {
        self.list_snapshots_by(request.into_inner()).await.map(Response::new)
    }

    async fn get_capacity(
        &self,
        request: Request<GetCapacityRequest>,
    ) -> Answer<GetCapacityResponse> {
        self.capacity(request.into_inner()).await.map(Response::new)
    }

    async fn attach_volume(
        &self,
        request: Request<AttachVolumeRequest>,
    ) -> Answer<AttachVolumeResponse> {
        audit::about(&request, "volume", &request.get_ref().volume_id);
        self.0.recovery.check_not_split()?;
        let request = request.into_inner();
        let volume = validate::volume_id(&request.volume_id)?;
        let front_end = validate::front_end(&request.frontend)?;
        let max_wait = Duration::from_secs(request.max_wait_seconds.into());
        let (key, rewrapped) = match request.passphrases {
            Some(given) => {
                let (key, rewrapped) =
                    keys::unlock_for_attach(&self.0.attacher, volume, given).await?;
                (Some(key), rewrapped)
            }
            None => (None, None),
        };
        let attachment = if request.migratable {
            attach::attach_migratable(&self.0.attacher, volume, front_end, key, max_wait).await?
        } else {
            attach::attach(&self.0.attacher, volume, front_end, key, max_wait).await?
        };
        // Only the attached node may replace a key.
        if let Some(rewrapped) = rewrapped
            && !attachment.migration_target
        {
            keys::store(&self.0.attacher, volume, rewrapped).await?;
        }
        Ok(Response::new(AttachVolumeResponse { attachment: Some(attachment) }))
    }

    async fn change_key(&self, request: Request<ChangeKeyRequest>) -> Answer<Volume> {
        audit::about(&request, "volume", &request.get_ref().volume_id);
        let ChangeKeyRequest { volume_id, passphrases } = request.into_inner();
        let volume = validate::volume_id(&volume_id)?;
        self.leader_state().await?;
        keys::unlock(&self.0.attacher, volume, passphrases.unwrap_or_default()).await?;
        let state = self.0.node.meta.state();
        let record = state
            .volumes
            .get(&volume)
            .ok_or_else(|| refused_status(&Refused::NoVolume { volume }))?;
        Ok(Response::new(self.volume(&state, record)))
    }

    async fn detach_volume(
        &self,
        request: Request<DetachVolumeRequest>,
    ) -> Answer<DetachVolumeResponse> {
        audit::about(&request, "volume", &request.get_ref().volume_id);
        let DetachVolumeRequest { volume_id, force } = request.into_inner();
        let volume = validate::volume_id(&volume_id)?;
        let users = if force { Users::EvictAll } else { Users::EvictUnlessMounted };
        attach::detach(&self.0.attacher, volume, users).await?;
        Ok(Response::new(DetachVolumeResponse {}))
    }

    async fn get_attachment(&self, request: Request<GetAttachmentRequest>) -> Answer<Attachment> {
        let volume = validate::volume_id(&request.into_inner().volume_id)?;
        self.attachment(volume).await.map(Response::new)
    }

    async fn resize_device(
        &self,
        request: Request<ResizeDeviceRequest>,
    ) -> Answer<ResizeDeviceResponse> {
        audit::about(&request, "volume", &request.get_ref().volume_id);
        let volume = validate::volume_id(&request.into_inner().volume_id)?;
        let size_bytes = crate::attach::resize(&self.0.attacher, volume).await?;
        Ok(Response::new(ResizeDeviceResponse { size_bytes }))
    }

    async fn is_empty(&self, request: Request<GetAttachmentRequest>) -> Answer<IsEmptyResponse> {
        let volume = validate::volume_id(&request.into_inner().volume_id)?;
        Ok(Response::new(IsEmptyResponse {
            empty: crate::attach::is_empty(&self.0.attacher, volume).await?,
        }))
    }

    async fn lift_limits(&self, request: Request<LiftLimitsRequest>) -> Answer<LiftLimitsResponse> {
        audit::about(&request, "volume", &request.get_ref().volume_id);
        let LiftLimitsRequest { volume_id, lifted } = request.into_inner();
        let volume = validate::volume_id(&volume_id)?;
        crate::attach::lift_limits(&self.0.attacher, volume, lifted).await?;
        Ok(Response::new(LiftLimitsResponse {}))
    }

    async fn compare_replicas(
        &self,
        request: Request<CompareReplicasRequest>,
    ) -> Answer<CompareReplicasResponse> {
        audit::about(&request, "volume", &request.get_ref().volume_id);
        let CompareReplicasRequest { volume_id, accept_loss, force } = request.into_inner();
        self.compare(validate::volume_id(&volume_id)?, accept_loss, force).await.map(Response::new)
    }

    async fn get_node(&self, _: Request<GetNodeRequest>) -> Answer<GetNodeResponse> {
        self.this_node().await.map(Response::new)
    }

    async fn get_statistics(&self, _: Request<GetStatisticsRequest>) -> Answer<Statistics> {
        self.statistics().await.map(Response::new)
    }

    async fn get_diagnostics(&self, _: Request<GetDiagnosticsRequest>) -> Answer<Diagnostics> {
        let gather = Arc::clone(&self.0.diagnostics);
        let diagnostics = runtime::spawn_blocking(move || gather()).await;
        diagnostics.map(Response::new).map_err(|error| Status::internal(error.to_string()))
    }

    async fn report_dead_mounts(
        &self,
        request: Request<ReportDeadMountsRequest>,
    ) -> Answer<ReportDeadMountsResponse> {
        self.set_dead_mounts(request.into_inner().dead_mounts)?;
        Ok(Response::new(ReportDeadMountsResponse {}))
    }

    async fn get_cluster(&self, request: Request<GetClusterRequest>) -> Answer<GetClusterResponse> {
        self.cluster(&Caller::of(&request)?, request.into_inner()).await.map(Response::new)
    }

    async fn finalize_upgrade(
        &self,
        request: Request<FinalizeUpgradeRequest>,
    ) -> Answer<FinalizeUpgradeResponse> {
        audit::Entry::of(&request).skip_if(request.get_ref().dry_run);
        self.finalize(request.into_inner()).await?;
        Ok(Response::new(FinalizeUpgradeResponse {}))
    }

    async fn set_failure_timeout(
        &self,
        request: Request<SetFailureTimeoutRequest>,
    ) -> Answer<SetFailureTimeoutResponse> {
        let seconds = request.get_ref().seconds;
        match seconds {
            0 => audit::about(&request, "the", "default"),
            _ => audit::about(&request, "a timeout of", format_args!("{seconds} s")),
        }
        self.change_failure_timeout(seconds).await?;
        Ok(Response::new(SetFailureTimeoutResponse {}))
    }

    async fn add_node(&self, request: Request<AddNodeRequest>) -> Answer<AddNodeResponse> {
        audit::about(&request, "node", request.get_ref().node);
        self.add(&Caller::of(&request)?, request.into_inner()).await?;
        Ok(Response::new(AddNodeResponse {}))
    }

    async fn remove_node(&self, request: Request<RemoveNodeRequest>) -> Answer<RemoveNodeResponse> {
        audit::about(&request, "node", request.get_ref().node);
        audit::Entry::of(&request).skip_if(request.get_ref().dry_run);
        self.remove(request.into_inner()).await?;
        Ok(Response::new(RemoveNodeResponse {}))
    }

    async fn record_action(
        &self,
        request: Request<RecordActionRequest>,
    ) -> Answer<RecordActionResponse> {
        self.record_action(&Caller::of(&request)?, request.into_inner()).await?;
        Ok(Response::new(RecordActionResponse {}))
    }

    async fn fence_volume(
        &self,
        request: Request<FenceVolumeRequest>,
    ) -> Answer<FenceVolumeResponse> {
        audit::about(&request, "volume", &request.get_ref().volume_id);
        self.fence(request.into_inner()).await?;
        Ok(Response::new(FenceVolumeResponse {}))
    }

    async fn record_failover(
        &self,
        request: Request<RecordFailoverRequest>,
    ) -> Answer<RecordFailoverResponse> {
        self.note(request.into_inner()).await?;
        Ok(Response::new(RecordFailoverResponse {}))
    }

    async fn report(&self, request: Request<Notice>) -> Answer<ReportResponse> {
        self.0.node.events.report(validate::notice(request.into_inner())?);
        Ok(Response::new(ReportResponse {}))
    }

    async fn sync_filesystems(
        &self,
        request: Request<Streaming<SyncResult>>,
    ) -> Answer<Self::SyncFilesystemsStream> {
        Ok(Response::new(self.0.attacher.listen_for_syncs(request.into_inner())))
    }

    async fn watch_events(
        &self,
        request: Request<WatchEventsRequest>,
    ) -> Answer<Self::WatchEventsStream> {
        let WatchEventsRequest { after, volume_id, last } = request.into_inner();
        if !volume_id.is_empty() {
            validate::volume_id(&volume_id)?;
        }
        Ok(Response::new(self.watch(after, volume_id, last)))
    }
}
