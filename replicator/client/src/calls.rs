//! One method a call; what each means is said in `control.proto`.

use crate::api::control_client::ControlClient;
use crate::api::peer_client::PeerClient;
use crate::api::{
    AddNodeRequest, AttachVolumeRequest, Attachment, ChangeKeyRequest, ClusterView,
    CompareReplicasRequest, CompareReplicasResponse, CreateSnapshotRequest, CreateVolumeRequest,
    DeadMount, DeleteSnapshotRequest, DeleteVolumeRequest, DetachVolumeRequest, Diagnostics, Event,
    ExpandVolumeRequest, FillVolumeRequest, GetAttachmentRequest, GetCapacityRequest,
    GetCapacityResponse, GetClusterRequest, GetClusterResponse, GetDiagnosticsRequest,
    GetNodeRequest, GetNodeResponse, GetSnapshotRequest, GetStatisticsRequest, GetVolumeRequest,
    HeartbeatRequest, HeartbeatResponse, LiftLimitsRequest, ListSnapshotsRequest,
    ListSnapshotsResponse, ListVolumesRequest, ListVolumesResponse, ModifyVolumeRequest,
    MoveReplicaRequest, NoteActionRequest, NoteDeadMountsRequest, NoteFailoverRequest, Notice,
    Passphrases, ProposeRequest, ProposeResponse, RemoveNodeRequest, ResizeDeviceRequest, Snapshot,
    Statistics, SyncOrder, SyncResult, TakeSnapshotRequest, TendVolumeRequest, Volume,
    WatchEventsRequest, YieldVolumeRequest, YieldVolumeResponse, get_snapshot_request,
    get_volume_request::By,
};
use crate::route::Scope;
use crate::{ATTACH_DEADLINE, Client, Error, MAX_MESSAGE, MAX_STATE};
use core::time::Duration;
use tokio::sync::mpsc::{self, Sender};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Request, Status, Streaming};

/// Answers to orders that may wait to be sent.
const ORDERS: usize = 16;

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

/// `$service.$method($request)` as a call with retries.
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

/// Calls that the leader answers, wherever they are sent.
///
/// # Errors
/// [`Error::Status`] with the leader's code, [`Error::Deadline`].
impl Client {
    /// Creates a volume; idempotent by name.
    pub async fn create_volume(&self, request: CreateVolumeRequest) -> Result<Volume, Error> {
        let encrypted = request.encrypted;
        let volume: Volume =
            call!(self, "CreateVolume", Leader, Duration::ZERO, control.create_volume, request)?;
        // An older leader does not know the field.
        if encrypted && !volume.encrypted {
            let message = format!(
                "volume {} was made without encryption: delete it, and update all nodes",
                volume.volume_id
            );
            let status = Box::new(Status::failed_precondition(message));
            return Err(Error::Status { call: "CreateVolume", endpoint: String::new(), status });
        }
        Ok(volume)
    }

    /// Deletes a volume; idempotent.
    pub async fn delete_volume(&self, volume_id: &str) -> Result<(), Error> {
        let request = DeleteVolumeRequest { volume_id: volume_id.to_owned() };
        call!(self, "DeleteVolume", Leader, Duration::ZERO, control.delete_volume, request)
            .map(|_| ())
    }

    /// A volume by its id; NOT_FOUND if there is none.
    pub async fn get_volume(&self, volume_id: &str) -> Result<Volume, Error> {
        self.get_volume_by(By::VolumeId(volume_id.to_owned())).await
    }

    /// A volume by its name; NOT_FOUND if there is none.
    pub async fn get_volume_by_name(&self, name: &str) -> Result<Volume, Error> {
        self.get_volume_by(By::Name(name.to_owned())).await
    }

    async fn get_volume_by(&self, by: By) -> Result<Volume, Error> {
        let request = GetVolumeRequest { by: Some(by) };
        call!(self, "GetVolume", Leader, Duration::ZERO, control.get_volume, request)
    }

    /// A volume whose text is its id or, failing that, its name or its claim: for people.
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

    /// Volumes made for the claim `namespace/name`, or for those of that name in any namespace.
    async fn volumes_of_claim(&self, text: &str) -> Result<Vec<Volume>, Error> {
        let (mut found, mut after) = (Vec::new(), String::new());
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

    /// Changes how many copies a volume has, and of which class.
    pub async fn modify_volume(&self, request: ModifyVolumeRequest) -> Result<Volume, Error> {
        call!(self, "ModifyVolume", Leader, Duration::ZERO, control.modify_volume, request)
    }

    /// Moves a copy of a volume to another node.
    pub async fn move_replica(&self, request: MoveReplicaRequest) -> Result<Volume, Error> {
        call!(self, "MoveReplica", Leader, Duration::ZERO, control.move_replica, request)
    }

    /// Grows a volume to at least `size_bytes` (R25).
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

    /// Deletes a snapshot; idempotent.
    pub async fn delete_snapshot(&self, snapshot_id: &str) -> Result<(), Error> {
        let request = DeleteSnapshotRequest { snapshot_id: snapshot_id.to_owned() };
        call!(self, "DeleteSnapshot", Leader, Duration::ZERO, control.delete_snapshot, request)
            .map(|_| ())
    }

    /// A snapshot by its id; NOT_FOUND if there is none.
    pub async fn get_snapshot(&self, snapshot_id: &str) -> Result<Snapshot, Error> {
        self.get_snapshot_by(get_snapshot_request::By::SnapshotId(snapshot_id.to_owned())).await
    }

    /// A snapshot by its name; NOT_FOUND if there is none.
    pub async fn get_snapshot_by_name(&self, name: &str) -> Result<Snapshot, Error> {
        self.get_snapshot_by(get_snapshot_request::By::Name(name.to_owned())).await
    }

    async fn get_snapshot_by(&self, by: get_snapshot_request::By) -> Result<Snapshot, Error> {
        let request = GetSnapshotRequest { by: Some(by) };
        call!(self, "GetSnapshot", Leader, Duration::ZERO, control.get_snapshot, request)
    }

    /// A snapshot whose text is its id or, failing that, its name: for people.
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
        let (starting_after, volume_id) = (starting_after.to_owned(), volume_id.to_owned());
        let request = ListSnapshotsRequest { max_entries, starting_after, volume_id };
        call!(self, "ListSnapshots", Leader, Duration::ZERO, control.list_snapshots, request)
    }

    /// Room for a new volume with these parameters.
    pub async fn get_capacity(
        &self,
        request: GetCapacityRequest,
    ) -> Result<GetCapacityResponse, Error> {
        call!(self, "GetCapacity", Leader, Duration::ZERO, control.get_capacity, request)
    }

    /// Nodes, Raft and volumes.
    pub async fn get_cluster(&self) -> Result<GetClusterResponse, Error> {
        self.view_cluster(ClusterView::Full).await
    }

    /// As [`Self::get_cluster`], with the volumes that `view` lists.
    pub async fn view_cluster(&self, view: ClusterView) -> Result<GetClusterResponse, Error> {
        let request = GetClusterRequest { view: view.into() };
        call!(self, "GetCluster", Leader, Duration::ZERO, control.get_cluster, request)
    }

    /// Adds a node to Raft.
    pub async fn add_node(&self, request: AddNodeRequest) -> Result<(), Error> {
        call!(self, "AddNode", Leader, Duration::ZERO, control.add_node, request).map(|_| ())
    }

    /// Removes a node from Raft.
    pub async fn remove_node(&self, node: u64) -> Result<(), Error> {
        let request = RemoveNodeRequest { node };
        call!(self, "RemoveNode", Leader, Duration::ZERO, control.remove_node, request).map(|_| ())
    }

    /// Remembers when a step of a failover was.
    pub async fn note_failover(&self, request: NoteFailoverRequest) -> Result<(), Error> {
        call!(self, "NoteFailover", Leader, Duration::ZERO, control.note_failover, request)
            .map(|_| ())
    }

    /// Records what a person asks for.
    pub async fn note_action(&self, request: NoteActionRequest) -> Result<(), Error> {
        call!(self, "NoteAction", Leader, Duration::ZERO, control.note_action, request).map(drop)
    }

    /// Between replicators: liveness of a node.
    pub async fn heartbeat(&self, request: HeartbeatRequest) -> Result<HeartbeatResponse, Error> {
        call!(self, "Heartbeat", Leader, Duration::ZERO, peer.heartbeat, request)
    }

    /// Between replicators: an encoded metadata command; answered once the leader applied it.
    pub async fn propose(&self, command: Vec<u8>) -> Result<ProposeResponse, Error> {
        let request = ProposeRequest { command };
        call!(self, "Propose", Leader, Duration::ZERO, peer.propose, request)
    }
}

/// Calls between replicators about the node of the first endpoint.
///
/// # Errors
/// [`Error::Status`] with the node's code, [`Error::Deadline`].
impl Client {
    /// Has it take a snapshot that Raft has as being taken. It is asked once only: a snapshot id is one
    /// attempt, and a second one would take it of other data.
    pub async fn take_snapshot(&self, volume_id: &str, snapshot_id: &str) -> Result<(), Error> {
        let (volume_id, snapshot_id) = (volume_id.to_owned(), snapshot_id.to_owned());
        let request = TakeSnapshotRequest { volume_id, snapshot_id };
        call!(self, "TakeSnapshot", Once, Duration::ZERO, peer.take_snapshot, request).map(|_| ())
    }

    /// Has it fill a new volume; that goes on if this gives up waiting.
    pub async fn fill_volume(&self, volume_id: &str) -> Result<(), Error> {
        let request = FillVolumeRequest { volume_id: volume_id.to_owned() };
        call!(self, "FillVolume", Local, Duration::ZERO, peer.fill_volume, request).map(|_| ())
    }

    /// Has it begin to bring the replicas of a detached volume up to date.
    pub async fn tend_volume(&self, volume_id: &str) -> Result<(), Error> {
        let request = TendVolumeRequest { volume_id: volume_id.to_owned() };
        call!(self, "TendVolume", Local, Duration::ZERO, peer.tend_volume, request).map(|_| ())
    }

    /// Has it end what it does with a detached volume by itself and can go on with later; says who uses one that is attached
    /// there.
    pub async fn yield_volume(&self, volume_id: &str) -> Result<YieldVolumeResponse, Error> {
        let request = YieldVolumeRequest { volume_id: volume_id.to_owned() };
        call!(self, "YieldVolume", Once, Duration::ZERO, peer.yield_volume, request)
    }
}

/// Calls about the node of the first endpoint.
///
/// # Errors
/// [`Error::Status`] with the node's code, [`Error::Deadline`].
impl Client {
    /// Attaches a volume there; `front_end` is `""`, `"fuse-loop"` or `"nbd"`. Takes at most the
    /// longer of the client's deadline and [`ATTACH_DEADLINE`].
    pub async fn attach_volume(
        &self,
        volume_id: &str,
        front_end: &str,
    ) -> Result<Attachment, Error> {
        self.attach_volume_patiently(volume_id, front_end, Duration::ZERO, None).await
    }

    /// Has the key of an encrypted volume wrapped by the current one of `passphrases`; idempotent.
    pub async fn change_key(
        &self,
        volume_id: &str,
        passphrases: Passphrases,
    ) -> Result<Volume, Error> {
        let request =
            ChangeKeyRequest { volume_id: volume_id.to_owned(), passphrases: Some(passphrases) };
        call!(self, "ChangeKey", Local, ATTACH_DEADLINE, control.change_key, request)
    }

    /// As [`Self::attach_volume`], waiting up to `patience`, in whole seconds, for another live node that has the volume
    /// and may give it back. An encrypted volume needs `passphrases`.
    pub async fn attach_volume_patiently(
        &self,
        volume_id: &str,
        front_end: &str,
        patience: Duration,
        passphrases: Option<Passphrases>,
    ) -> Result<Attachment, Error> {
        let request = AttachVolumeRequest {
            volume_id: volume_id.to_owned(),
            frontend: front_end.to_owned(),
            passphrases,
            patience_seconds: u32::try_from(patience.as_secs()).unwrap_or(u32::MAX),
        };
        let response =
            call!(self, "AttachVolume", Local, ATTACH_DEADLINE, control.attach_volume, request)?;
        response.attachment.ok_or_else(|| Error::Status {
            call: "AttachVolume",
            endpoint: String::new(),
            status: Box::new(Status::internal("the answer holds no attachment")),
        })
    }

    /// Detaches a volume; idempotent. FAILED_PRECONDITION while it is mounted there.
    pub async fn detach_volume(&self, volume_id: &str) -> Result<(), Error> {
        self.detach(volume_id, false).await
    }

    /// As [`Self::detach_volume`], also if it is mounted there: users that do not go soon are left with errors.
    pub async fn detach_volume_from_users(&self, volume_id: &str) -> Result<(), Error> {
        self.detach(volume_id, true).await
    }

    async fn detach(&self, volume_id: &str, force: bool) -> Result<(), Error> {
        let request = DetachVolumeRequest { volume_id: volume_id.to_owned(), force };
        call!(self, "DetachVolume", Local, ATTACH_DEADLINE, control.detach_volume, request)
            .map(|_| ())
    }

    /// The attachment there; NOT_FOUND if the volume is not attached there.
    pub async fn get_attachment(&self, volume_id: &str) -> Result<Attachment, Error> {
        let request = GetAttachmentRequest { volume_id: volume_id.to_owned() };
        call!(self, "GetAttachment", Local, Duration::ZERO, control.get_attachment, request)
    }

    /// Grows the attached device to the volume's committed size; returns it in bytes.
    pub async fn resize_device(&self, volume_id: &str) -> Result<u64, Error> {
        let request = ResizeDeviceRequest { volume_id: volume_id.to_owned() };
        call!(self, "ResizeDevice", Local, Duration::ZERO, control.resize_device, request)
            .map(|response| response.size_bytes)
    }

    /// Lifts the limits of the volume's I/O there, or has them hold again; NOT_FOUND if it is not attached there.
    pub async fn lift_limits(&self, volume_id: &str, lifted: bool) -> Result<(), Error> {
        let request = LiftLimitsRequest { volume_id: volume_id.to_owned(), lifted };
        call!(self, "LiftLimits", Local, Duration::ZERO, control.lift_limits, request).map(|_| ())
    }

    /// Compares all in-sync replicas of a volume attached there. Reads all of it: set a deadline.
    pub async fn compare_replicas(
        &self,
        volume_id: &str,
    ) -> Result<CompareReplicasResponse, Error> {
        let request = CompareReplicasRequest { volume_id: volume_id.to_owned() };
        call!(self, "CompareReplicas", Local, Duration::ZERO, control.compare_replicas, request)
    }

    /// Tells people something about a volume there, or about the node.
    pub async fn report(&self, notice: Notice) -> Result<(), Error> {
        call!(self, "Report", Local, Duration::ZERO, control.report, notice).map(|_| ())
    }

    /// The node.
    pub async fn get_node(&self) -> Result<GetNodeResponse, Error> {
        call!(self, "GetNode", Local, Duration::ZERO, control.get_node, GetNodeRequest {})
    }

    /// What the node has counted; [`Self::gather_statistics`] asks all nodes.
    pub async fn get_statistics(&self) -> Result<Statistics, Error> {
        let request = GetStatisticsRequest {};
        call!(self, "GetStatistics", Local, Duration::ZERO, control.get_statistics, request)
    }

    /// That node's recent log, configuration and versions.
    pub async fn get_diagnostics(&self) -> Result<Diagnostics, Error> {
        let request = GetDiagnosticsRequest {};
        call!(self, "GetDiagnostics", Local, Duration::ZERO, control.get_diagnostics, request)
    }

    /// What that replicator wants written out, as long as it lives, and where each order is answered.
    pub async fn sync_filesystems(
        &self,
    ) -> Result<(Streaming<SyncOrder>, Sender<SyncResult>), Error> {
        let attempt = |channel, _| async move {
            let (results, outbound) = mpsc::channel(ORDERS);
            let request = Request::new(ReceiverStream::new(outbound));
            let answer = control(channel).sync_filesystems(request).await?;
            Ok(answer.map(|orders| (orders, results)))
        };
        self.call("SyncFilesystems", Scope::Local, Duration::ZERO, attempt).await
    }

    /// Tells it which of its pods have dead mounts: all of them.
    pub async fn note_dead_mounts(&self, dead_mounts: Vec<DeadMount>) -> Result<(), Error> {
        let request = NoteDeadMountsRequest { dead_mounts };
        call!(self, "NoteDeadMounts", Local, Duration::ZERO, control.note_dead_mounts, request)
            .map(drop)
    }
}

/// Calls that any member answers.
///
/// # Errors
/// [`Error::Status`], [`Error::Deadline`].
impl Client {
    /// Events after index `after` (0: all that are still remembered), then as they happen, as
    /// seen by the first endpoint that answers. The stream itself has no deadline; when it
    /// breaks, call again with the last index.
    pub async fn watch_events(
        &self,
        after: u64,
        volume_id: &str,
    ) -> Result<Streaming<Event>, Error> {
        let request = WatchEventsRequest { after, volume_id: volume_id.to_owned(), last: 0 };
        call!(self, "WatchEvents", Any, Duration::ZERO, control.watch_events, request)
    }

    /// At most `last` of the newest events that a node remembers, the oldest first; of one volume unless `volume_id` is empty.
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
