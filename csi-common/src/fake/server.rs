//! The Control service over [`State`].

use super::LoopDevice;
use super::state::{State, no_snapshot, no_volume};
use client::api::NodeState;
use proto::control::control_server::{Control, ControlServer};
use proto::control::create_volume_request::Source;
use proto::control::*;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream, UnixListenerStream};
use tonic::transport::Server;
use tonic::{Request, Response, Status, Streaming};

/// The fake Control service. Clones share the state.
#[derive(Clone, Debug)]
pub struct FakeControl {
    state: Arc<Mutex<State>>,
    /// Calls wait here between [`FakeControl::hold`] and [`FakeControl::release`].
    gate: Arc<Semaphore>,
    /// Notified whenever a call arrives.
    arrivals: watch::Sender<()>,
    directory: PathBuf,
    files: PathBuf,
}

/// Serves a [`FakeControl`] until dropped.
#[derive(Debug)]
pub struct FakeServer {
    pub control: FakeControl,
    pub endpoint: String,
    task: tokio::task::JoinHandle<()>,
}

impl Drop for FakeServer {
    fn drop(&mut self) {
        self.task.abort();
        self.control.state().devices.clear();
        self.control.state().dead_devices.clear();
    }
}

const OPEN: usize = 1 << 20;

impl FakeControl {
    /// Fakes node 1, the leader of three nodes. The socket is created in `directory`, and the
    /// volumes' backing files in `files`.
    #[must_use]
    pub fn new(directory: PathBuf, files: PathBuf) -> Self {
        let nodes = (1..=3).map(|node| Node {
            node,
            name: format!("n{node}"),
            state: NodeState::Up.into(),
            ..Node::default()
        });
        let state = State { nodes: nodes.collect(), leader: 1, ready: true, ..State::default() };
        Self {
            state: Arc::new(Mutex::new(state)),
            gate: Arc::new(Semaphore::new(OPEN)),
            arrivals: watch::Sender::new(()),
            directory,
            files,
        }
    }

    /// Serves it on a Unix socket.
    pub async fn serve(self) -> FakeServer {
        let path = self.directory.join("control.sock");
        let listener = UnixListener::bind(&path).unwrap();
        let router = Server::builder().add_service(ControlServer::new(self.clone()));
        let serving = router.serve_with_incoming(UnixListenerStream::new(listener));
        let task = tokio::spawn(async move { serving.await.unwrap() });
        FakeServer { control: self, endpoint: format!("unix://{}", path.display()), task }
    }

    /// Serves it on a TCP port of 127.0.0.1: the endpoint is `IP:PORT`.
    pub async fn serve_tcp(self) -> FakeServer {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = listener.local_addr().unwrap().to_string();
        let router = Server::builder().add_service(ControlServer::new(self.clone()));
        let serving = router.serve_with_incoming(TcpListenerStream::new(listener));
        let task = tokio::spawn(async move { serving.await.unwrap() });
        FakeServer { control: self, endpoint, task }
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// Makes calls wait until [`FakeControl::release`].
    pub async fn hold(&self) {
        self.gate.acquire_many(OPEN as u32).await.unwrap().forget();
    }

    pub fn release(&self) {
        self.gate.add_permits(OPEN);
    }

    /// Waits until `call` has arrived `times` times.
    pub async fn arrived(&self, call: &str, times: usize) {
        let enough = |_: &()| self.state().calls.iter().filter(|c| **c == call).count() >= times;
        self.arrivals.subscribe().wait_for(enough).await.unwrap();
    }

    /// Adds a volume without the API; returns its id.
    pub fn add_volume(&self, name: &str, size_bytes: u64) -> String {
        let mut state = self.state();
        let volume_id = format!("00000000-0000-4000-8000-{:012x}", state.next_id());
        let volume = Volume {
            volume_id: volume_id.clone(),
            name: name.into(),
            size_bytes,
            requested_bytes: size_bytes,
            repl: 2,
            fs_type: "ext4".into(),
            state: VolumeState::Detached.into(),
            ..Volume::default()
        };
        state.volumes.insert(volume_id.clone(), volume);
        volume_id
    }

    /// Marks the attachment as failed, as a fence does. Its device stays.
    pub fn fail(&self, volume: &str) {
        self.state().attachments.get_mut(volume).unwrap().failed = true;
    }

    /// Asks the plugin to sync the filesystem of `volume`, or with `""` to pause its background
    /// jobs. Returns the plugin's error message, or `""` on success.
    pub async fn request_sync(&self, volume: &str) -> String {
        self.arrived("SyncFilesystems", 1).await;
        let (orders, mut results) = self.state().listener.take().unwrap();
        let request = SyncRequest { request_id: 7, volume_id: volume.into(), ..Default::default() };
        orders.send(Ok(request)).await.unwrap();
        let result = results.message().await.unwrap().unwrap();
        assert_eq!(result.request_id, 7);
        self.state().listener = Some((orders, results));
        result.error
    }

    async fn enter(&self, call: &'static str) -> Result<MutexGuard<'_, State>, Status> {
        self.state().calls.push(call);
        self.arrivals.send_replace(());
        drop(self.gate.acquire().await.unwrap());
        let state = self.state();
        match state.refuse.get(call) {
            Some((code, message)) => Err(Status::new(*code, message.clone())),
            None => Ok(state),
        }
    }
}

type Answer<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl Control for FakeControl {
    async fn create_volume(&self, request: Request<CreateVolumeRequest>) -> Answer<Volume> {
        let request = request.into_inner();
        {
            let mut state = self.enter("CreateVolume").await?;
            state.last_create = Some(request.clone());
            if let Some(volume) = state.volumes.values_mut().find(|v| v.name == request.name) {
                volume.state = VolumeState::Detached.into();
                return Ok(Response::new(volume.clone()));
            }
            state.check_source(request.source.as_ref(), request.size_bytes)?;
        }
        let id = self.add_volume(&request.name, request.size_bytes);
        let mut state = self.state();
        let volume = state.volumes.get_mut(&id).unwrap();
        if request.requested_bytes != 0 {
            volume.requested_bytes = request.requested_bytes;
        }
        volume.claim = request.claim;
        volume.repl = request.repl;
        volume.priority_io = request.priority_io;
        volume.placement = request.placement;
        volume.allowed = request.allowed;
        volume.group = request.group;
        volume.group_exclusive = request.group_exclusive;
        volume.fs_type = request.fs_type;
        match request.source {
            Some(Source::SourceSnapshotId(id)) => volume.source_snapshot_id = id,
            Some(Source::SourceVolumeId(id)) => volume.source_volume_id = id,
            Some(Source::SourceBackupBytes(_)) => volume.importing = true,
            None => {}
        }
        Ok(Response::new(volume.clone()))
    }

    async fn record_action(&self, _: Request<RecordActionRequest>) -> Answer<RecordActionResponse> {
        Err(Status::unimplemented("no CSI call needs it"))
    }

    async fn fence_volume(&self, _: Request<FenceVolumeRequest>) -> Answer<FenceVolumeResponse> {
        Err(Status::unimplemented("the CSI plugins do not fence"))
    }

    async fn record_failover(
        &self,
        request: Request<RecordFailoverRequest>,
    ) -> Answer<RecordFailoverResponse> {
        let mut state = self.enter("RecordFailover").await?;
        state.notes.push(request.into_inner());
        Ok(Response::new(RecordFailoverResponse {}))
    }

    async fn record_binding(
        &self,
        _: Request<RecordBindingRequest>,
    ) -> Answer<RecordBindingResponse> {
        drop(self.enter("RecordBinding").await?);
        Ok(Response::new(RecordBindingResponse {}))
    }

    async fn delete_volume(
        &self,
        request: Request<DeleteVolumeRequest>,
    ) -> Answer<DeleteVolumeResponse> {
        let id = request.into_inner().volume_id;
        self.enter("DeleteVolume").await?.volumes.remove(&id).ok_or_else(|| no_volume(&id))?;
        Ok(Response::new(DeleteVolumeResponse {}))
    }

    async fn get_volume(&self, request: Request<GetVolumeRequest>) -> Answer<Volume> {
        let state = self.enter("GetVolume").await?;
        let found = match request.into_inner().by {
            Some(get_volume_request::By::VolumeId(id)) => state.volumes.get(&id),
            Some(get_volume_request::By::Name(name)) => {
                state.volumes.values().find(|v| v.name == name)
            }
            None => None,
        };
        found.cloned().map(Response::new).ok_or_else(|| no_volume("asked for"))
    }

    async fn list_volumes(
        &self,
        request: Request<ListVolumesRequest>,
    ) -> Answer<ListVolumesResponse> {
        let ListVolumesRequest { max_entries, starting_after } = request.into_inner();
        let state = self.enter("ListVolumes").await?;
        let mut rest = state.volumes.values().filter(|v| v.volume_id > starting_after);
        let page = if max_entries == 0 { usize::MAX } else { max_entries as usize };
        let volumes: Vec<Volume> = rest.by_ref().take(page).cloned().collect();
        let next = match rest.next() {
            Some(_) => volumes.last().unwrap().volume_id.clone(),
            None => String::new(),
        };
        Ok(Response::new(ListVolumesResponse { volumes, next }))
    }

    async fn expand_volume(&self, request: Request<ExpandVolumeRequest>) -> Answer<Volume> {
        let ExpandVolumeRequest { volume_id, size_bytes } = request.into_inner();
        let mut state = self.enter("ExpandVolume").await?;
        let volume = state.volumes.get_mut(&volume_id).ok_or_else(|| no_volume(&volume_id))?;
        volume.size_bytes = volume.size_bytes.max(size_bytes.next_multiple_of(1 << 20));
        volume.requested_bytes = volume.requested_bytes.max(size_bytes);
        Ok(Response::new(volume.clone()))
    }

    async fn change_key(&self, _: Request<ChangeKeyRequest>) -> Answer<Volume> {
        Err(Status::unimplemented("no plugin calls ChangeKey"))
    }

    async fn modify_volume(&self, request: Request<ModifyVolumeRequest>) -> Answer<Volume> {
        let request = request.into_inner();
        let ModifyVolumeRequest { volume_id, repl, priority_io, .. } = request;
        let mut state = self.enter("ModifyVolume").await?;
        let volume = state.volumes.get_mut(&volume_id).ok_or_else(|| no_volume(&volume_id))?;
        volume.repl = repl.unwrap_or(volume.repl);
        if let Some(priority_io) = priority_io {
            volume.priority_io = priority_io;
        }
        volume.iops_limit = request.iops_limit.unwrap_or(volume.iops_limit);
        volume.bandwidth_limit = request.bandwidth_limit.unwrap_or(volume.bandwidth_limit);
        volume.io_timeout_seconds = request.io_timeout_seconds.unwrap_or(volume.io_timeout_seconds);
        volume.write_through = request.write_through.unwrap_or(volume.write_through);
        Ok(Response::new(volume.clone()))
    }

    async fn move_replica(&self, _: Request<MoveReplicaRequest>) -> Answer<Volume> {
        Err(Status::unimplemented("not part of the fake"))
    }

    async fn create_snapshot(&self, request: Request<CreateSnapshotRequest>) -> Answer<Snapshot> {
        let mut state = self.enter("CreateSnapshot").await?;
        state.take(request.into_inner()).map(Response::new)
    }

    async fn delete_snapshot(
        &self,
        request: Request<DeleteSnapshotRequest>,
    ) -> Answer<DeleteSnapshotResponse> {
        self.enter("DeleteSnapshot").await?.drop_snapshot(&request.into_inner().snapshot_id)?;
        Ok(Response::new(DeleteSnapshotResponse {}))
    }

    async fn revert_volume(&self, _: Request<RevertVolumeRequest>) -> Answer<Snapshot> {
        Err(Status::unimplemented("CSI has no revert"))
    }

    async fn get_snapshot(&self, request: Request<GetSnapshotRequest>) -> Answer<Snapshot> {
        let state = self.enter("GetSnapshot").await?;
        let found = state.find_snapshot(request.into_inner().by);
        found.cloned().map(Response::new).ok_or_else(|| no_snapshot("asked for"))
    }

    async fn list_snapshots(
        &self,
        request: Request<ListSnapshotsRequest>,
    ) -> Answer<ListSnapshotsResponse> {
        let state = self.enter("ListSnapshots").await?;
        Ok(Response::new(state.page_of_snapshots(request.get_ref())))
    }

    async fn get_capacity(
        &self,
        request: Request<GetCapacityRequest>,
    ) -> Answer<GetCapacityResponse> {
        let mut state = self.enter("GetCapacity").await?;
        state.last_capacity = Some(request.into_inner());
        Ok(Response::new(state.capacity))
    }

    async fn attach_volume(
        &self,
        request: Request<AttachVolumeRequest>,
    ) -> Answer<AttachVolumeResponse> {
        let AttachVolumeRequest { volume_id: id, migratable, .. } = request.into_inner();
        let file = self.files.join(&id);
        let mut state = self.enter("AttachVolume").await?;
        if let Some(attachment) = state.attachments.get(&id) {
            return Ok(Response::new(AttachVolumeResponse {
                attachment: Some(attachment.clone()),
            }));
        }
        let volume = state.volumes.get_mut(&id).ok_or_else(|| no_volume(&id))?;
        volume.epoch += 1;
        volume.migratable = migratable;
        let epoch = volume.epoch;
        let size_bytes = volume.size_bytes;
        let device = LoopDevice::attach(&file, size_bytes)?;
        let attachment = Attachment {
            volume_id: id.clone(),
            epoch,
            device: device.device.to_string_lossy().into_owned(),
            size_bytes,
            ..Attachment::default()
        };
        state.devices.insert(id.clone(), device);
        state.attachments.insert(id, attachment.clone());
        Ok(Response::new(AttachVolumeResponse { attachment: Some(attachment) }))
    }

    async fn detach_volume(
        &self,
        request: Request<DetachVolumeRequest>,
    ) -> Answer<DetachVolumeResponse> {
        let id = request.into_inner().volume_id;
        let mut state = self.enter("DetachVolume").await?;
        let failed = state.attachments.remove(&id).is_some_and(|a| a.failed);
        state.unlimited.remove(&id);
        let device = state.devices.remove(&id);
        if failed {
            // A dead device may stay in use indefinitely, so do not wait for its users.
            state.dead_devices.extend(device);
        }
        Ok(Response::new(DetachVolumeResponse {}))
    }

    async fn get_attachment(&self, request: Request<GetAttachmentRequest>) -> Answer<Attachment> {
        let id = request.into_inner().volume_id;
        let state = self.enter("GetAttachment").await?;
        state.attachments.get(&id).cloned().map(Response::new).ok_or_else(|| no_volume(&id))
    }

    async fn resize_device(
        &self,
        request: Request<ResizeDeviceRequest>,
    ) -> Answer<ResizeDeviceResponse> {
        let id = request.into_inner().volume_id;
        let mut state = self.enter("ResizeDevice").await?;
        let size_bytes = state.volumes.get(&id).ok_or_else(|| no_volume(&id))?.size_bytes;
        state.devices.get(&id).ok_or_else(|| no_volume(&id))?.expand(size_bytes)?;
        state.attachments.get_mut(&id).ok_or_else(|| no_volume(&id))?.size_bytes = size_bytes;
        Ok(Response::new(ResizeDeviceResponse { size_bytes }))
    }

    /// Tests write to the devices directly, so none is known to be empty.
    async fn is_empty(&self, _: Request<GetAttachmentRequest>) -> Answer<IsEmptyResponse> {
        Ok(Response::new(IsEmptyResponse { empty: false }))
    }

    async fn lift_limits(&self, request: Request<LiftLimitsRequest>) -> Answer<LiftLimitsResponse> {
        let LiftLimitsRequest { volume_id, lifted } = request.into_inner();
        let mut state = self.enter("LiftLimits").await?;
        state.attachments.get(&volume_id).ok_or_else(|| no_volume(&volume_id))?;
        if lifted {
            state.unlimited.insert(volume_id);
        } else {
            state.unlimited.remove(&volume_id);
        }
        Ok(Response::new(LiftLimitsResponse {}))
    }

    async fn get_node(&self, _: Request<GetNodeRequest>) -> Answer<GetNodeResponse> {
        let state = self.enter("GetNode").await?;
        Ok(Response::new(GetNodeResponse {
            node: 1,
            name: "n1".into(),
            leader: state.leader,
            ready: state.ready,
            zone: state.zone.clone(),
            notices: state.notices.clone(),
            attachments: state.attachments.values().cloned().collect(),
            dead_mounts: state.dead_mounts.clone(),
            ..GetNodeResponse::default()
        }))
    }

    async fn get_statistics(&self, _: Request<GetStatisticsRequest>) -> Answer<Statistics> {
        Err(Status::unimplemented("not part of the fake"))
    }

    async fn get_diagnostics(&self, _: Request<GetDiagnosticsRequest>) -> Answer<Diagnostics> {
        Err(Status::unimplemented("not part of the fake"))
    }

    async fn report_dead_mounts(
        &self,
        request: Request<ReportDeadMountsRequest>,
    ) -> Answer<ReportDeadMountsResponse> {
        self.enter("ReportDeadMounts").await?.dead_mounts = request.into_inner().dead_mounts;
        Ok(Response::new(ReportDeadMountsResponse {}))
    }

    async fn get_cluster(&self, _: Request<GetClusterRequest>) -> Answer<GetClusterResponse> {
        let state = self.enter("GetCluster").await?;
        Ok(Response::new(GetClusterResponse {
            leader: state.leader,
            nodes: state.nodes.clone(),
            removed_nodes: state.removed.clone(),
            ..GetClusterResponse::default()
        }))
    }

    async fn compare_replicas(
        &self,
        _: Request<CompareReplicasRequest>,
    ) -> Answer<CompareReplicasResponse> {
        Err(Status::unimplemented("not part of the fake"))
    }

    async fn finalize_upgrade(
        &self,
        _: Request<FinalizeUpgradeRequest>,
    ) -> Answer<FinalizeUpgradeResponse> {
        Err(Status::unimplemented("not part of the fake"))
    }

    async fn set_failure_timeout(
        &self,
        _: Request<SetFailureTimeoutRequest>,
    ) -> Answer<SetFailureTimeoutResponse> {
        Err(Status::unimplemented("not part of the fake"))
    }

    async fn add_node(&self, _: Request<AddNodeRequest>) -> Answer<AddNodeResponse> {
        Err(Status::unimplemented("not part of the fake"))
    }

    async fn replace_disk(&self, _: Request<ReplaceDiskRequest>) -> Answer<ReplaceDiskResponse> {
        Err(Status::unimplemented("ReplaceDisk"))
    }

    async fn remove_node(&self, _: Request<RemoveNodeRequest>) -> Answer<RemoveNodeResponse> {
        Err(Status::unimplemented("not part of the fake"))
    }

    type WatchEventsStream = tokio_stream::Empty<Result<Event, Status>>;
    type SyncFilesystemsStream = ReceiverStream<Result<SyncRequest, Status>>;

    async fn sync_filesystems(
        &self,
        request: Request<Streaming<SyncResult>>,
    ) -> Answer<Self::SyncFilesystemsStream> {
        let (orders, stream) = mpsc::channel(1);
        let listener = (orders, request.into_inner());
        self.enter("SyncFilesystems").await?.listener = Some(listener);
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn report(&self, request: Request<Notice>) -> Answer<ReportResponse> {
        self.enter("Report").await?.notices.push(request.into_inner());
        Ok(Response::new(ReportResponse {}))
    }

    async fn watch_events(
        &self,
        _: Request<WatchEventsRequest>,
    ) -> Answer<Self::WatchEventsStream> {
        Err(Status::unimplemented("not part of the fake"))
    }
}
