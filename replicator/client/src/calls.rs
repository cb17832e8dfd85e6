//! One method per RPC. `control.proto` documents their semantics.

use crate::api::control_client::ControlClient;
use crate::api::peer_client::PeerClient;
use crate::api::recovery_client::RecoveryClient;
use crate::api::{
    AddNodeRequest, AttachVolumeRequest, Attachment, ChangeKeyRequest, ClusterView,
    CompareReplicasRequest, CompareReplicasResponse, CreateSnapshotRequest, CreateVolumeRequest,
    DeadMount, DeleteSnapshotRequest, DeleteVolumeRequest, DetachVolumeRequest, Diagnostics, Event,
    ExpandVolumeRequest, FenceVolumeRequest, FinalizeUpgradeRequest, FinishRevertRequest,
    GetAttachmentRequest, GetCapacityRequest, GetCapacityResponse, GetClusterRequest,
    GetClusterResponse, GetDiagnosticsRequest, GetNodeRequest, GetNodeResponse, GetSnapshotRequest,
    GetStatisticsRequest, GetVolumeRequest, HeartbeatRequest, HeartbeatResponse, LiftLimitsRequest,
    ListSnapshotsRequest, ListSnapshotsResponse, ListVolumesRequest, ListVolumesResponse,
    ModifyVolumeRequest, MoveReplicaRequest, Notice, Passphrases, ProposeRequest, ProposeResponse,
    RebuildOfflineRequest, RecordActionRequest, RecordBindingRequest, RecordFailoverRequest,
    RemoveNodeRequest, ReplaceDiskRequest, ReplaceDiskResponse, ReportDeadMountsRequest,
    ResizeDeviceRequest, RevertVolumeRequest, SetFailureTimeoutRequest, Snapshot, Statistics,
    SyncRequest, SyncResult, TakeSnapshotRequest, Volume, WatchEventsRequest, YieldVolumeRequest,
    YieldVolumeResponse, get_snapshot_request, get_volume_request::By,
};
use crate::api::{
    AwaitBarrierRequest, ClaimIdentityRequest, ForwardReadRequest, GetInventoryRequest,
    GetInventoryResponse, HandOverVolumeRequest, RecoverClusterRequest, RecoveryPlan,
    RejoinRequest, RejoinResponse, SyncShareRequest,
};
use crate::channel::Channel;
use crate::route::Scope;
use crate::{ATTACH_DEADLINE, Client, Error, MAX_MESSAGE, MAX_STATE};
use core::time::Duration;
use tokio::sync::mpsc::{self, Sender};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Status, Streaming};

/// Queue length for results that have not been sent to the replicator yet.
const SYNC_RESULT_QUEUE: usize = 16;

fn control(channel: Channel) -> ControlClient<Channel> {
    ControlClient::new(channel)
        .max_decoding_message_size(MAX_STATE)
        .max_encoding_message_size(MAX_MESSAGE)
}

fn peer(channel: Channel) -> PeerClient<Channel> {
    PeerClient::new(channel)
        .max_decoding_message_size(MAX_STATE)
        .max_encoding_message_size(MAX_MESSAGE)
}

/// Calls `$service.$method($request)` with retries. `$least` is the minimum deadline.
macro_rules! call {
    ($self:ident, $name:literal, $scope:ident, $least:expr, $service:ident.$method:ident, $request:expr) => {{
        let request = $request;
        $self
            .call($name, Scope::$scope, $least, |channel, left| {
                let request = $self.request(request.clone(), left);
                async move { $service(channel).$method(request).await }
            })
            .await
    }};
}

mod losses;
mod migrations;
mod pools;
mod salvage;
mod shares;
mod snapshots;

/// Calls that are routed to the Raft leader.
///
/// # Errors
/// [`Error::Status`] with the leader's code, [`Error::Deadline`].
impl Client {
    /// Creates a volume; idempotent by name.
    pub async fn create_volume(&self, request: CreateVolumeRequest) -> Result<Volume, Error> {
        call!(self, "CreateVolume", Leader, Duration::ZERO, control.create_volume, request)
    }

    /// Deletes a volume; idempotent.
    pub async fn delete_volume(&self, volume_id: &str) -> Result<(), Error> {
        let request = DeleteVolumeRequest { volume_id: volume_id.to_owned() };
        call!(self, "DeleteVolume", Leader, Duration::ZERO, control.delete_volume, request)
            .map(|_| ())
    }

    /// Returns the volume with this id, or NOT_FOUND.
    pub async fn get_volume(&self, volume_id: &str) -> Result<Volume, Error> {
        self.get_volume_by(By::VolumeId(volume_id.to_owned())).await
    }

    /// Returns the volume with this name, or NOT_FOUND.
    pub async fn get_volume_by_name(&self, name: &str) -> Result<Volume, Error> {
        self.get_volume_by(By::Name(name.to_owned())).await
    }

    async fn get_volume_by(&self, by: By) -> Result<Volume, Error> {
        let request = GetVolumeRequest { by: Some(by) };
        call!(self, "GetVolume", Leader, Duration::ZERO, control.get_volume, request)
    }

    /// Resolves user input to a volume: first as an id, then as a name, then as a claim.
    pub async fn find_volume(&self, text: &str) -> Result<Volume, Error> {
        match self.get_volume(text).await {
            Err(error) if matches!(error.code(), Code::NotFound | Code::InvalidArgument) => {}
            other => return other,
        }
        let unknown = match self.get_volume_by_name(text).await {
            Err(error) if matches!(error.code(), Code::NotFound | Code::InvalidArgument) => error,
            other => return other,
        };
        let mut found = self.volumes_of_claim(text).await?;
        match found.pop() {
            Some(volume) if found.is_empty() => Ok(volume),
            _ => Err(unknown),
        }
    }

    /// Returns the volumes of the claim `namespace/name`, or of claims called `name` in any
    /// namespace.
    async fn volumes_of_claim(&self, text: &str) -> Result<Vec<Volume>, Error> {
        let mut found = Vec::new();
        let mut after = String::new();
        loop {
            let page = self.list_volumes(0, &after).await?;
            found.extend(page.volumes.into_iter().filter(|volume| {
                let name = volume.claim.split_once('/').map(|(_, name)| name);
                !text.is_empty() && (volume.claim == text || name == Some(text))
            }));
            if page.next.is_empty() {
                return Ok(found);
            }
            after = page.next;
        }
    }

    /// One page of volumes, ordered by id.
    pub async fn list_volumes(
        &self,
        max_entries: u32,
        starting_after: &str,
    ) -> Result<ListVolumesResponse, Error> {
        let starting_after = starting_after.to_owned();
        let request = ListVolumesRequest { max_entries, starting_after };
        call!(self, "ListVolumes", Leader, Duration::ZERO, control.list_volumes, request)
    }

    /// Changes a volume's replica count, pool class or I/O limits.
    pub async fn modify_volume(&self, request: ModifyVolumeRequest) -> Result<Volume, Error> {
        call!(self, "ModifyVolume", Leader, Duration::ZERO, control.modify_volume, request)
    }

    /// Moves a replica to another node.
    pub async fn move_replica(&self, request: MoveReplicaRequest) -> Result<Volume, Error> {
        call!(self, "MoveReplica", Leader, Duration::ZERO, control.move_replica, request)
    }

    /// Expands a volume to at least `size_bytes` (R25).
    pub async fn expand_volume(&self, volume_id: &str, size_bytes: u64) -> Result<Volume, Error> {
        let request = ExpandVolumeRequest { volume_id: volume_id.to_owned(), size_bytes };
        call!(self, "ExpandVolume", Leader, Duration::ZERO, control.expand_volume, request)
    }

    /// Takes a snapshot of a volume; idempotent by name.
    pub async fn create_snapshot(&self, name: &str, volume_id: &str) -> Result<Snapshot, Error> {
        let request =
            CreateSnapshotRequest { name: name.to_owned(), volume_id: volume_id.to_owned() };
        call!(self, "CreateSnapshot", Leader, Duration::ZERO, control.create_snapshot, request)
    }

    /// Records how Kubernetes refers to a volume or snapshot; idempotent.
    pub async fn record_binding(&self, request: RecordBindingRequest) -> Result<(), Error> {
        call!(self, "RecordBinding", Leader, Duration::ZERO, control.record_binding, request)
            .map(drop)
    }

    /// Formats the blank disk of this node in the place of its dead pool.
    pub async fn replace_disk(
        &self,
        device: &str,
        dry_run: bool,
    ) -> Result<ReplaceDiskResponse, Error> {
        let request = ReplaceDiskRequest { dry_run, device: device.to_owned() };
        call!(self, "ReplaceDisk", Once, Duration::ZERO, control.replace_disk, request)
    }

    /// Deletes a snapshot; idempotent.
    pub async fn delete_snapshot(&self, snapshot_id: &str) -> Result<(), Error> {
        let request = DeleteSnapshotRequest { snapshot_id: snapshot_id.to_owned() };
        call!(self, "DeleteSnapshot", Leader, Duration::ZERO, control.delete_snapshot, request)
            .map(|_| ())
    }

    /// Puts a detached volume back to one of its snapshots, and returns the snapshot of the replaced data.
    pub async fn revert_volume(&self, request: RevertVolumeRequest) -> Result<Snapshot, Error> {
        call!(self, "RevertVolume", Leader, Duration::ZERO, control.revert_volume, request)
    }

    /// Returns the snapshot with this id, or NOT_FOUND.
    pub async fn get_snapshot(&self, snapshot_id: &str) -> Result<Snapshot, Error> {
        self.get_snapshot_by(get_snapshot_request::By::SnapshotId(snapshot_id.to_owned())).await
    }

    /// Returns the snapshot with this name, or NOT_FOUND.
    pub async fn get_snapshot_by_name(&self, name: &str) -> Result<Snapshot, Error> {
        self.get_snapshot_by(get_snapshot_request::By::Name(name.to_owned())).await
    }

    async fn get_snapshot_by(&self, by: get_snapshot_request::By) -> Result<Snapshot, Error> {
        let request = GetSnapshotRequest { by: Some(by) };
        call!(self, "GetSnapshot", Leader, Duration::ZERO, control.get_snapshot, request)
    }

    /// Resolves user input to a snapshot: first as an id, then as a name.
    pub async fn find_snapshot(&self, id_or_name: &str) -> Result<Snapshot, Error> {
        match self.get_snapshot(id_or_name).await {
            Err(error) if matches!(error.code(), Code::NotFound | Code::InvalidArgument) => {
                self.get_snapshot_by_name(id_or_name).await
            }
            other => other,
        }
    }

    /// One page of snapshots, ordered by id; of one volume, or of all if `volume_id` is empty.
    pub async fn list_snapshots(
        &self,
        max_entries: u32,
        starting_after: &str,
        volume_id: &str,
    ) -> Result<ListSnapshotsResponse, Error> {
        let starting_after = starting_after.to_owned();
        let volume_id = volume_id.to_owned();
        let request = ListSnapshotsRequest { max_entries, starting_after, volume_id };
        call!(self, "ListSnapshots", Leader, Duration::ZERO, control.list_snapshots, request)
    }

    /// Returns the capacity available to a new volume with these parameters.
    pub async fn get_capacity(
        &self,
        request: GetCapacityRequest,
    ) -> Result<GetCapacityResponse, Error> {
        call!(self, "GetCapacity", Leader, Duration::ZERO, control.get_capacity, request)
    }

    /// Returns the nodes, the Raft state and all volumes.
    pub async fn get_cluster(&self) -> Result<GetClusterResponse, Error> {
        self.view_cluster(ClusterView::Full).await
    }

    /// Like [`Self::get_cluster`], but lists only the volumes that `view` selects.
    pub async fn view_cluster(&self, view: ClusterView) -> Result<GetClusterResponse, Error> {
        let request = GetClusterRequest { view: view.into(), since: None };
        call!(self, "GetCluster", Leader, Duration::ZERO, control.get_cluster, request)
    }

    /// Like [`Self::get_cluster`], but omits the volumes that are known to be unchanged `since`.
    pub async fn cluster_changes(
        &self,
        since: crate::api::ClusterVersion,
    ) -> Result<GetClusterResponse, Error> {
        let request = GetClusterRequest { view: ClusterView::Changes.into(), since: Some(since) };
        call!(self, "GetCluster", Leader, Duration::ZERO, control.get_cluster, request)
    }

    /// Sets how long a node may be silent before it is down. With `None`, the nodes' own setting applies.
    pub async fn set_failure_timeout(
        &self,
        timeout: Option<types::FailureTimeout>,
    ) -> Result<(), Error> {
        let request = SetFailureTimeoutRequest { seconds: timeout.map_or(0, |timeout| timeout.0) };
        call!(
            self,
            "SetFailureTimeout",
            Leader,
            Duration::ZERO,
            control.set_failure_timeout,
            request
        )
        .map(drop)
    }

    /// Raises the cluster version. With `dry_run`, only checks that this is possible.
    pub async fn finalize_upgrade(&self, version: u32, dry_run: bool) -> Result<(), Error> {
        let request = FinalizeUpgradeRequest { version, dry_run };
        call!(self, "FinalizeUpgrade", Leader, Duration::ZERO, control.finalize_upgrade, request)
            .map(|_| ())
    }

    /// Adds a node to Raft.
    pub async fn add_node(&self, request: AddNodeRequest) -> Result<(), Error> {
        call!(self, "AddNode", Leader, Duration::ZERO, control.add_node, request).map(|_| ())
    }

    /// Removes a node from Raft.
    pub async fn remove_node(&self, node: u64) -> Result<(), Error> {
        self.remove_node_with(RemoveNodeRequest { node, ..RemoveNodeRequest::default() }).await
    }

    /// Like [`Self::remove_node`], with options.
    pub async fn remove_node_with(&self, request: RemoveNodeRequest) -> Result<(), Error> {
        call!(self, "RemoveNode", Leader, Duration::ZERO, control.remove_node, request).map(drop)
    }

    /// Records the time of a failover step.
    pub async fn record_failover(&self, request: RecordFailoverRequest) -> Result<(), Error> {
        call!(self, "RecordFailover", Leader, Duration::ZERO, control.record_failover, request)
            .map(|_| ())
    }

    /// Ends the attachment with this `epoch`, whose node must be down.
    pub async fn fence_volume(&self, volume_id: &str, epoch: u64) -> Result<(), Error> {
        let request = FenceVolumeRequest { volume_id: volume_id.to_owned(), epoch };
        call!(self, "FenceVolume", Leader, Duration::ZERO, control.fence_volume, request)
            .map(|_| ())
    }

    /// Records an operator's action in the event log.
    pub async fn record_action(&self, request: RecordActionRequest) -> Result<(), Error> {
        call!(self, "RecordAction", Leader, Duration::ZERO, control.record_action, request)
            .map(drop)
    }

    /// Sends a node's heartbeat. For replicators only.
    pub async fn heartbeat(&self, request: HeartbeatRequest) -> Result<HeartbeatResponse, Error> {
        call!(self, "Heartbeat", Leader, Duration::ZERO, peer.heartbeat, request)
    }

    /// Proposes an encoded metadata command and returns once the leader has applied it. For
    /// replicators only.
    pub async fn propose(&self, command: Vec<u8>) -> Result<ProposeResponse, Error> {
        let request = ProposeRequest { command };
        call!(self, "Propose", Leader, Duration::ZERO, peer.propose, request)
    }
}

/// Calls from one replicator to another, sent to the first endpoint.
///
/// # Errors
/// [`Error::Status`] with the node's code, [`Error::Deadline`].
impl Client {
    /// Asks the node to take a snapshot that has been begun in Raft. Never retried: a snapshot id
    /// stands for one attempt, and a second attempt would capture different data.
    pub async fn take_snapshot(
        &self,
        volume_id: &str,
        snapshot_id: &str,
        coordinator: Option<u64>,
    ) -> Result<(), Error> {
        let volume_id = volume_id.to_owned();
        let snapshot_id = snapshot_id.to_owned();
        let request = TakeSnapshotRequest { volume_id, snapshot_id, coordinator };
        call!(self, "TakeSnapshot", Once, Duration::ZERO, peer.take_snapshot, request).map(|_| ())
    }

    /// Waits until all members of a group snapshot have reached a barrier.
    pub async fn await_barrier(&self, request: AwaitBarrierRequest) -> Result<(), Error> {
        call!(self, "AwaitBarrier", Once, Duration::ZERO, peer.await_barrier, request).map(drop)
    }

    /// Asks the node to revert a volume. The work continues if this call times out.
    pub async fn finish_revert(&self, volume_id: &str) -> Result<(), Error> {
        let request = FinishRevertRequest { volume_id: volume_id.to_owned() };
        call!(self, "FinishRevert", Local, Duration::ZERO, peer.finish_revert, request).map(|_| ())
    }

    /// Asks the node to start resyncing the replicas of a detached volume.
    pub async fn rebuild_offline(&self, volume_id: &str) -> Result<(), Error> {
        let request = RebuildOfflineRequest { volume_id: volume_id.to_owned() };
        call!(self, "RebuildOffline", Local, Duration::ZERO, peer.rebuild_offline, request)
            .map(|_| ())
    }

    /// Asks the node to stop its resumable background work on a volume. If the volume has a device
    /// there, the response names its users.
    pub async fn yield_volume(&self, volume_id: &str) -> Result<YieldVolumeResponse, Error> {
        let request = YieldVolumeRequest { volume_id: volume_id.to_owned() };
        call!(self, "YieldVolume", Once, Duration::ZERO, peer.yield_volume, request)
    }

    /// Has the source of a migration release the volume; idempotent.
    pub async fn hand_over_volume(&self, request: HandOverVolumeRequest) -> Result<(), Error> {
        call!(self, "HandOverVolume", Once, Duration::ZERO, peer.hand_over_volume, request)
            .map(drop)
    }

    /// Reads through the engine of the other node of a migration.
    pub async fn forward_read(&self, request: ForwardReadRequest) -> Result<Vec<u8>, Error> {
        Ok(call!(self, "ForwardRead", Once, Duration::ZERO, peer.forward_read, request)?.data)
    }

    /// Has the node sync its NFS mount of a shared volume.
    pub async fn sync_share(&self, volume_id: &str) -> Result<(), Error> {
        let request = SyncShareRequest { volume_id: volume_id.to_owned() };
        call!(self, "SyncShare", Once, Duration::ZERO, peer.sync_share, request).map(drop)
    }
}

/// Calls that concern the node at the first endpoint.
///
/// # Errors
/// [`Error::Status`] with the node's code, [`Error::Deadline`].
impl Client {
    /// Attaches a volume to the node. `front_end` is as in `AttachVolumeRequest`; `""` selects the
    /// node's default. Takes at most the longer of the client's deadline and [`ATTACH_DEADLINE`].
    pub async fn attach_volume(
        &self,
        volume_id: &str,
        front_end: &str,
    ) -> Result<Attachment, Error> {
        self.attach_volume_waiting(volume_id, front_end, Duration::ZERO, None).await
    }

    /// Wraps the key of an encrypted volume with the current passphrase; idempotent.
    pub async fn change_key(
        &self,
        volume_id: &str,
        passphrases: Passphrases,
    ) -> Result<Volume, Error> {
        let request =
            ChangeKeyRequest { volume_id: volume_id.to_owned(), passphrases: Some(passphrases) };
        call!(self, "ChangeKey", Leader, ATTACH_DEADLINE, control.change_key, request)
    }

    /// Like [`Self::attach_volume`], but waits up to `max_wait` (whole seconds) for another node to
    /// release the volume. An encrypted volume needs `passphrases`.
    pub async fn attach_volume_waiting(
        &self,
        volume_id: &str,
        front_end: &str,
        max_wait: Duration,
        passphrases: Option<Passphrases>,
    ) -> Result<Attachment, Error> {
        let request = AttachVolumeRequest {
            volume_id: volume_id.to_owned(),
            frontend: front_end.to_owned(),
            passphrases,
            max_wait_seconds: u32::try_from(max_wait.as_secs()).unwrap_or(u32::MAX),
            migratable: false,
        };
        self.send_attach(request).await
    }

    async fn send_attach(&self, request: AttachVolumeRequest) -> Result<Attachment, Error> {
        let response =
            call!(self, "AttachVolume", Local, ATTACH_DEADLINE, control.attach_volume, request)?;
        response.attachment.ok_or_else(|| Error::Status {
            call: "AttachVolume",
            endpoint: String::new(),
            status: Box::new(Status::internal("the response contains no attachment")),
        })
    }

    /// Detaches a volume; idempotent. FAILED_PRECONDITION while it is mounted on the node.
    pub async fn detach_volume(&self, volume_id: &str) -> Result<(), Error> {
        self.detach(volume_id, false).await
    }

    /// Like [`Self::detach_volume`], even if the volume is mounted. Users that do not close the
    /// device in time get I/O errors.
    pub async fn force_detach_volume(&self, volume_id: &str) -> Result<(), Error> {
        self.detach(volume_id, true).await
    }

    async fn detach(&self, volume_id: &str, force: bool) -> Result<(), Error> {
        let request = DetachVolumeRequest { volume_id: volume_id.to_owned(), force };
        call!(self, "DetachVolume", Local, ATTACH_DEADLINE, control.detach_volume, request)
            .map(|_| ())
    }

    /// Returns the attachment, or NOT_FOUND if the volume is not attached to the node.
    pub async fn get_attachment(&self, volume_id: &str) -> Result<Attachment, Error> {
        let request = GetAttachmentRequest { volume_id: volume_id.to_owned() };
        call!(self, "GetAttachment", Local, Duration::ZERO, control.get_attachment, request)
    }

    /// Resizes the attached device to the volume's committed size, and returns that size in bytes.
    pub async fn resize_device(&self, volume_id: &str) -> Result<u64, Error> {
        let request = ResizeDeviceRequest { volume_id: volume_id.to_owned() };
        call!(self, "ResizeDevice", Local, Duration::ZERO, control.resize_device, request)
            .map(|response| response.size_bytes)
    }

    /// Whether the volume has no allocated extent. It must be attached to the node.
    pub async fn is_empty(&self, volume_id: &str) -> Result<bool, Error> {
        let request = GetAttachmentRequest { volume_id: volume_id.to_owned() };
        call!(self, "IsEmpty", Local, Duration::ZERO, control.is_empty, request)
            .map(|response| response.empty)
    }

    /// Suspends or restores the volume's I/O limits. NOT_FOUND if it is not attached to the node.
    pub async fn lift_limits(&self, volume_id: &str, lifted: bool) -> Result<(), Error> {
        let request = LiftLimitsRequest { volume_id: volume_id.to_owned(), lifted };
        call!(self, "LiftLimits", Local, Duration::ZERO, control.lift_limits, request).map(|_| ())
    }

    /// Checks, compares and repairs all in-sync replicas of a volume that is attached here, or detached.
    /// This reads the whole volume and its snapshots, so set a long enough deadline.
    pub async fn compare_replicas(
        &self,
        volume_id: &str,
    ) -> Result<CompareReplicasResponse, Error> {
        let request = CompareReplicasRequest {
            volume_id: volume_id.to_owned(),
            accept_loss: false,
            force: false,
        };
        call!(self, "CompareReplicas", Local, Duration::ZERO, control.compare_replicas, request)
    }

    /// Like [`Self::compare_replicas`], but also overwrites the volume's lost blocks with zeros, and stops
    /// reporting those of its snapshots. Without `force`, that is refused while a replica that may have
    /// those blocks is not in sync.
    pub async fn accept_loss(
        &self,
        volume_id: &str,
        force: bool,
    ) -> Result<CompareReplicasResponse, Error> {
        let request =
            CompareReplicasRequest { volume_id: volume_id.to_owned(), accept_loss: true, force };
        call!(self, "CompareReplicas", Local, Duration::ZERO, control.compare_replicas, request)
    }

    /// Publishes a notice about the node or a volume on it.
    pub async fn report(&self, notice: Notice) -> Result<(), Error> {
        call!(self, "Report", Local, Duration::ZERO, control.report, notice).map(|_| ())
    }

    /// Returns the node's identity, pool and attachments.
    pub async fn get_node(&self) -> Result<GetNodeResponse, Error> {
        call!(self, "GetNode", Local, Duration::ZERO, control.get_node, GetNodeRequest {})
    }

    /// Returns the node's counters; [`Self::gather_statistics`] queries all nodes.
    pub async fn get_statistics(&self) -> Result<Statistics, Error> {
        let request = GetStatisticsRequest {};
        call!(self, "GetStatistics", Local, Duration::ZERO, control.get_statistics, request)
    }

    /// Returns the node's recent log, configuration and versions.
    pub async fn get_diagnostics(&self) -> Result<Diagnostics, Error> {
        let request = GetDiagnosticsRequest {};
        call!(self, "GetDiagnostics", Local, Duration::ZERO, control.get_diagnostics, request)
    }

    /// Opens the stream of the replicator's requests to sync filesystems, and a channel for their
    /// results. Both end when the replicator exits.
    pub async fn sync_filesystems(
        &self,
    ) -> Result<(Streaming<SyncRequest>, Sender<SyncResult>), Error> {
        let attempt = |channel, _| async move {
            let (results, outbound) = mpsc::channel(SYNC_RESULT_QUEUE);
            let request = Request::new(ReceiverStream::new(outbound));
            let answer = control(channel).sync_filesystems(request).await?;
            Ok(answer.map(|requests| (requests, results)))
        };
        self.call("SyncFilesystems", Scope::Local, Duration::ZERO, attempt).await
    }

    /// Reports all dead mounts on the node, replacing the previous report.
    pub async fn report_dead_mounts(&self, dead_mounts: Vec<DeadMount>) -> Result<(), Error> {
        let request = ReportDeadMountsRequest { dead_mounts };
        call!(self, "ReportDeadMounts", Local, Duration::ZERO, control.report_dead_mounts, request)
            .map(drop)
    }
}

/// Calls for nodes and clusters that have lost their Raft logs.
///
/// # Errors
/// [`Error::Status`], [`Error::Deadline`].
impl Client {
    /// Asks the leader for a state to replace the caller's Raft log with.
    pub async fn rejoin(&self, request: RejoinRequest) -> Result<RejoinResponse, Error> {
        call!(self, "Rejoin", Leader, Duration::ZERO, peer.rejoin, request)
    }

    /// Tells the first endpoint that another process wants to run as a node. Not retried.
    pub async fn claim_identity(&self, request: ClaimIdentityRequest) -> Result<(), Error> {
        call!(self, "ClaimIdentity", Once, Duration::ZERO, peer.claim_identity, request).map(drop)
    }

    /// Returns all that the first endpoint's node knows about the cluster.
    pub async fn get_inventory(&self) -> Result<GetInventoryResponse, Error> {
        call!(
            self,
            "GetInventory",
            Local,
            Duration::ZERO,
            peer.get_inventory,
            GetInventoryRequest {}
        )
    }

    /// Plans a forced recovery on the first endpoint that responds, or carries out a confirmed plan.
    pub async fn recover_cluster(
        &self,
        request: RecoverClusterRequest,
    ) -> Result<RecoveryPlan, Error> {
        let recovery = |channel| RecoveryClient::new(channel).max_decoding_message_size(MAX_STATE);
        if request.keep.is_empty() {
            call!(self, "RecoverCluster", Any, Duration::ZERO, recovery.recover_cluster, request)
        } else {
            // The other nodes redirect to the one that is kept, as they would to a leader.
            call!(self, "RecoverCluster", Leader, Duration::ZERO, recovery.recover_cluster, request)
        }
    }
}

/// Calls that any member answers.
///
/// # Errors
/// [`Error::Status`], [`Error::Deadline`].
impl Client {
    /// Streams the events after index `after` (0: all that are retained), then new events, from the
    /// first endpoint that responds. The stream has no deadline; if it breaks, call again with the
    /// last index.
    pub async fn watch_events(
        &self,
        after: u64,
        volume_id: &str,
    ) -> Result<Streaming<Event>, Error> {
        let request = WatchEventsRequest { after, volume_id: volume_id.to_owned(), last: 0 };
        call!(self, "WatchEvents", Any, Duration::ZERO, control.watch_events, request)
    }

    /// Returns up to `last` recent events, oldest first, for one volume or, if `volume_id` is
    /// empty, for all.
    pub async fn last_events(&self, last: u32, volume_id: &str) -> Result<Vec<Event>, Error> {
        if last == 0 {
            return Ok(Vec::new());
        }
        let attempt = |channel, left| async move {
            let request = WatchEventsRequest { after: 0, volume_id: volume_id.to_owned(), last };
            let mut stream =
                control(channel).watch_events(self.request(request, left)).await?.into_inner();
            let mut events = Vec::new();
            while let Some(event) = stream.message().await? {
                events.push(event);
            }
            Ok(tonic::Response::new(events))
        };
        self.call("WatchEvents", Scope::Any, Duration::ZERO, attempt).await
    }
}
