//! The Transfer service. It checks each request, and leaves the data to a task that outlives the call, so
//! that the task can clean up after a client that was killed. The data of backups and restores may also
//! pass through a node with a replica, and all else through the leader.

use super::snapshot_service::ready;
use super::validate::{self, NewVolume, RequestedSource};
use super::volumes::COMMAND_TIMEOUT;
use super::{Answer, ControlService, admission};
use crate::access::Caller;
use crate::access::audit;
use crate::attach;
use crate::attach::keys;
use crate::convert;
use crate::export::{Export, send_regions};
use crate::pools::catalog;
use crate::reports::job_reports;
use crate::snapshots::{Visibility, take};
use crate::status::{invalid, refused_status};
use client::api::export_request::Source;
use client::api::import_request::Part;
use client::api::transfer_server::Transfer;
use client::api::{
    DescribeSnapshotRequest, DescribeSnapshotResponse, ExportRequest, ExportResponse, ImageChunk,
    ImportRequest, Passphrases, ReadSnapshotRequest, RecordBackupRequest, RecordBackupResponse,
    ReportJobsRequest, ReportJobsResponse, RestoreBegin, Volume,
};
use core::time::Duration;
use encryption::Passphrase;
use metadata::{
    Attachment, Command, Lifecycle, Refused, Replica, Restore, Snapshot, SnapshotState, State,
};
use policy::jobs::Reporter;
use policy::snapshot::readable_replicas;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};
use types::{ErrorCode, REGION, SnapshotId, VolumeId};

/// Chunks that are read ahead of the client.
const READ_AHEAD: usize = 4;
/// After this time without a quorum, the client of a restore tries another node.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

#[tonic::async_trait]
impl Transfer for ControlService {
    type ExportImageStream = ReceiverStream<Result<ExportResponse, Status>>;
    type ReadSnapshotStream = ReceiverStream<Result<ImageChunk, Status>>;
    type RestoreVolumeStream = ReceiverStream<Result<Volume, Status>>;
    type ImportImageStream = ReceiverStream<Result<Volume, Status>>;

    async fn describe_snapshot(
        &self,
        request: Request<DescribeSnapshotRequest>,
    ) -> Answer<DescribeSnapshotResponse> {
        audit::about(&request, "snapshot", &request.get_ref().snapshot_id);
        let state = self.leader_state().await?;
        let snapshot = ready(&state, &request.get_ref().snapshot_id)?;
        Caller::of(&request)?.check_snapshot(snapshot)?;
        Ok(Response::new(DescribeSnapshotResponse {
            cluster_id: self.0.node.config.cluster.to_string(),
            snapshot: Some(convert::snapshot(&state, snapshot)),
            volume: state.volumes.get(&snapshot.volume).map(|record| self.volume(&state, record)),
            wrapped_key: state
                .keys
                .get(&snapshot.volume)
                .map(|key| key.bytes.clone())
                .unwrap_or_default(),
        }))
    }

    async fn read_snapshot(
        &self,
        request: Request<ReadSnapshotRequest>,
    ) -> Answer<Self::ReadSnapshotStream> {
        audit::about(&request, "snapshot", &request.get_ref().snapshot_id);
        let caller = Caller::of(&request)?;
        let ReadSnapshotRequest { snapshot_id, regions, bandwidth_limit, list_lost } =
            request.into_inner();
        let state = self.state_for_reading(&snapshot_id).await?;
        let record = ready(&state, &snapshot_id)?;
        caller.check_snapshot(record)?;
        let &Snapshot { snapshot, size, .. } = record;
        if let Some(beyond) = regions.iter().find(|region| u64::from(**region) >= size / REGION) {
            return Err(invalid("regions", beyond, &format!("less than {}", size / REGION)));
        }
        let (chunks, stream) = mpsc::channel(READ_AHEAD);
        let node = Arc::clone(&self.0.node);
        runtime::spawn(async move {
            if let Err(status) =
                send_regions(&node, snapshot, regions, bandwidth_limit, list_lost, &chunks).await
            {
                let _ = chunks.send(Err(status)).await;
            }
        });
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn restore_volume(
        &self,
        request: Request<Streaming<ImportRequest>>,
    ) -> Answer<Self::RestoreVolumeStream> {
        let entry = audit::Entry::of(&request);
        let caller = Caller::of(&request)?;
        let mut image = request.into_inner();
        let Some(Part::Restore(begin)) = image.message().await?.and_then(|first| first.part) else {
            return Err(invalid("restore", "", "the first message of a restore"));
        };
        let volume = validate::volume_id(&begin.volume_id)?;
        entry.about("volume", volume);
        caller.check_volume(volume)?;
        let Restored { size, from } =
            restored(&*self.state_for_restoring(volume).await?, volume, &begin)?;
        let (response, stream) = mpsc::channel(1);
        let service = self.clone();
        runtime::spawn(async move {
            let result = service.restore(volume, size, from, begin.wrapped_key, &mut image).await;
            let _ = response.send(result).await;
        });
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn record_backup(
        &self,
        request: Request<RecordBackupRequest>,
    ) -> Answer<RecordBackupResponse> {
        audit::about(&request, "volume", &request.get_ref().volume_id);
        let RecordBackupRequest { volume_id, last_unix_ms, due_unix_ms, sequence } =
            request.into_inner();
        let command = Command::RecordBackup {
            volume: validate::volume_id(&volume_id)?,
            last_unix_ms,
            due_unix_ms,
            sequence,
        };
        self.leader_state().await?;
        self.0.node.proposer.propose(command, COMMAND_TIMEOUT).await?;
        Ok(Response::new(RecordBackupResponse {}))
    }

    async fn report_jobs(&self, request: Request<ReportJobsRequest>) -> Answer<ReportJobsResponse> {
        self.leader_state().await?;
        let reports = job_reports::parse(&request.into_inner().jobs);
        self.0.heartbeats.record_jobs(Reporter::Controller, reports);
        Ok(Response::new(ReportJobsResponse {}))
    }

    async fn export_image(
        &self,
        request: Request<ExportRequest>,
    ) -> Answer<Self::ExportImageStream> {
        let entry = audit::Entry::of(&request);
        let ExportRequest { source, passphrases, skip_unreadable, dry_run } = request.into_inner();
        entry.skip_if(dry_run);
        let state = self.leader_state().await?;
        let Exported { volume, snapshot, size } = exported(&state, source)?;
        entry.about("volume", volume);
        let key = keys::unlock_for_reading(&state, volume, passphrases).await?;
        let (responses, stream) = mpsc::channel(READ_AHEAD);
        let node = Arc::clone(&self.0.node);
        let snapshots = Arc::clone(&self.0.snapshots);
        runtime::spawn(async move {
            let export = Export { node: &node, key, skip_unreadable, responses: &responses };
            let sent = match snapshot {
                _ if dry_run => export.announce(size).await,
                Some(snapshot) => export.run(snapshot).await,
                None => match take(&snapshots, volume, &Visibility::Hidden).await {
                    Ok((snapshot, _protection)) => export.run(snapshot).await,
                    Err(status) => Err(status),
                },
            };
            if let Err(status) = sent {
                tracing::warn!(%volume, error = status.message(), "an export did not finish");
                let _ = responses.send(Err(status)).await;
            }
        });
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn import_image(
        &self,
        request: Request<Streaming<ImportRequest>>,
    ) -> Answer<Self::ImportImageStream> {
        let entry = audit::Entry::of(&request);
        let mut image = request.into_inner();
        let Some(Part::Begin(begin)) = image.message().await?.and_then(|first| first.part) else {
            return Err(invalid("begin", "", "the first message of an import"));
        };
        let spec = imported(
            validate::new_volume(begin.volume.unwrap_or_default())?,
            begin.passphrases.as_ref(),
            begin.reserve_bytes,
        )?;
        entry.about("volume", &spec.name);
        entry.skip_if(begin.dry_run);
        let state = self.leader_state().await?;
        let unfinished = match state.volume_by_name(&spec.name) {
            Some(found) if !found.is_importing() => {
                return Err(Status::already_exists(ErrorCode::NameConflict.tag(format!(
                    "volume {:?} exists, and an import never overwrites one; use another name",
                    spec.name
                ))));
            }
            found => found.map(|found| found.volume),
        };
        let data = self.initial_data(&spec, Some(metadata::Source::Image)).await?;
        self.choose_nodes(&self.0.node.meta.state(), &spec, None, data)?;
        let (response, stream) = mpsc::channel(1);
        if !begin.dry_run {
            let service = self.clone();
            runtime::spawn(async move {
                let result = service.import(unfinished, spec, begin.passphrases, &mut image).await;
                let _ = response.send(result).await;
            });
        }
        Ok(Response::new(ReceiverStream::new(stream)))
    }
}

impl ControlService {
    /// A state that has the snapshot; a redirect if this node has no replica of it and is not the leader.
    /// A snapshot never changes, so the state need not be current, and reading needs no leader.
    async fn state_for_reading(&self, snapshot_id: &str) -> Result<Arc<State>, Status> {
        let state = self.0.node.meta.state();
        let is_local = ready(&state, snapshot_id)
            .is_ok_and(|snapshot| self.serves_any(readable_replicas(&state, snapshot)));
        if is_local { Ok(state) } else { self.leader_state().await }
    }

    /// The current state; a redirect if this node has no in-sync replica of `volume` and is not the leader.
    async fn state_for_restoring(&self, volume: VolumeId) -> Result<Arc<State>, Status> {
        let state = self.0.node.meta.state();
        let is_local = state.volumes.get(&volume).is_some_and(|record| {
            self.serves_any(record.isr.iter().filter_map(|id| record.replicas.get(id)))
        });
        if !is_local {
            return self.leader_state().await;
        }
        self.0.node.proposer.catch_up(CATCH_UP_TIMEOUT).await?;
        Ok(self.0.node.meta.state())
    }

    /// Whether one of `replicas` is on this node, and the node may act on its state (R32).
    fn serves_any<'r>(&self, mut replicas: impl Iterator<Item = &'r Replica>) -> bool {
        let node = &self.0.node;
        self.0.recovery.check_not_split().is_ok()
            && node.meta.raft_status().suspended.is_none()
            && replicas.any(|replica| replica.node == node.config.node)
    }

    async fn restore(
        &self,
        volume: VolumeId,
        size: u64,
        from: Restore,
        wrapped_key: Vec<u8>,
        image: &mut Streaming<ImportRequest>,
    ) -> Result<Volume, Status> {
        match attach::restore(&self.0.attacher, volume, size, from, wrapped_key, image).await {
            Ok(()) => self.populated(volume).await,
            Err(status) => {
                Err(admission::aborted(&self.0.node.meta.state(), volume).unwrap_or(status))
            }
        }
    }

    async fn import(
        &self,
        unfinished: Option<VolumeId>,
        spec: NewVolume,
        passphrases: Option<Passphrases>,
        image: &mut Streaming<ImportRequest>,
    ) -> Result<Volume, Status> {
        if let Some(volume) = unfinished {
            self.delete_and_free(volume, true).await?;
        }
        let size = spec.size;
        let volume = validate::volume_id(&self.create_as(spec).await?.volume_id)?;
        if let Err(status) =
            attach::import(&self.0.attacher, volume, size, passphrases, image).await
        {
            let status = admission::aborted(&self.0.node.meta.state(), volume).unwrap_or(status);
            let deleted = self.delete_and_free(volume, true).await.is_ok();
            tracing::warn!(%volume, error = status.message(), deleted, "an import did not finish");
            return Err(status);
        }
        self.populated(volume).await
    }

    async fn populated(&self, volume: VolumeId) -> Result<Volume, Status> {
        if let Err(error) = catalog::sync_pools_of(&self.0.pools, volume).await {
            tracing::warn!(%volume, %error, "no pool has recorded the end of the import yet");
        }
        let state = self.0.node.meta.state();
        let record = state.volumes.get(&volume).map(|record| self.volume(&state, record));
        record.ok_or_else(|| refused_status(&Refused::NoVolume { volume }))
    }
}

/// What an export reads.
struct Exported {
    volume: VolumeId,
    /// `None` for the volume's present data, of which a snapshot has yet to be taken.
    snapshot: Option<SnapshotId>,
    /// In bytes.
    size: u64,
}

fn exported(state: &State, source: Option<Source>) -> Result<Exported, Status> {
    match source {
        None => Err(invalid("source", "", "volume_id or snapshot_id")),
        Some(Source::VolumeId(text)) => exported_volume(state, validate::volume_id(&text)?),
        Some(Source::SnapshotId(text)) => exported_snapshot(state, validate::snapshot_id(&text)?),
    }
}

fn exported_volume(state: &State, volume: VolumeId) -> Result<Exported, Status> {
    let record = state.volumes.get(&volume).filter(|record| !record.is_deleted());
    let record = record.ok_or_else(|| refused_status(&Refused::NoVolume { volume }))?;
    if record.lifecycle != Lifecycle::Live {
        let message = format!("volume {volume} is not complete yet");
        return Err(Status::failed_precondition(ErrorCode::VolumeNotReady.tag(message)));
    }
    check_available(state, record)?;
    Ok(Exported { volume, snapshot: None, size: record.size })
}

fn exported_snapshot(state: &State, snapshot: SnapshotId) -> Result<Exported, Status> {
    let record = state.snapshots.get(&snapshot).filter(|record| record.is_visible());
    let record = record.ok_or_else(|| refused_status(&Refused::NoSnapshot { snapshot }))?;
    let volume = record.volume;
    if record.state != SnapshotState::Ready {
        return Err(refused_status(&Refused::SnapshotInProgress { snapshot, volume }));
    }
    Ok(Exported { volume, snapshot: Some(snapshot), size: record.size })
}

/// Refuses a volume of which no snapshot can be taken now.
fn check_available(state: &State, record: &metadata::Volume) -> Result<(), Status> {
    let name = &record.name;
    let message = if !state.has_live_replica(record) {
        ErrorCode::NoReplicaAvailable
            .tag(format!("no in-sync replica of {name} is up; run `holdfast why volume/{name}`"))
    } else if let Some(message) = crate::snapshots::attached_node_is_down(state, record) {
        message
    } else if matches!(record.attachment, Attachment::Fenced { sealed: None, .. }) {
        ErrorCode::FencingInProgress
            .tag(format!("volume {name} is being fenced; try again in a few seconds"))
    } else {
        return Ok(());
    };
    Err(Status::failed_precondition(message))
}

/// Turns the request for an empty volume into one for an import.
fn imported(
    spec: NewVolume,
    passphrases: Option<&Passphrases>,
    bytes: u64,
) -> Result<NewVolume, Status> {
    if spec.source.is_some() {
        return Err(invalid("source", "set", "none, because the image is the source"));
    }
    if spec.encrypted != passphrases.is_some() {
        return Err(invalid(
            "encrypted",
            spec.encrypted,
            "true if and only if there is a passphrase",
        ));
    }
    if let Some(Err(error)) = passphrases.map(|given| Passphrase::new(given.current.clone())) {
        return Err(Status::invalid_argument(error.to_string()));
    }
    Ok(NewVolume { source: Some(RequestedSource::Image(bytes.min(spec.size))), ..spec })
}

/// What a restore writes.
struct Restored {
    /// The size of the volume, in bytes.
    size: u64,
    /// Where the restore continues.
    from: Restore,
}

fn restored(state: &State, volume: VolumeId, begin: &RestoreBegin) -> Result<Restored, Status> {
    let record =
        state.volumes.get(&volume).ok_or_else(|| refused_status(&Refused::NoVolume { volume }))?;
    if !record.is_importing() {
        return Err(invalid("volume_id", &begin.volume_id, "a volume that awaits its restore"));
    }
    let backup = u64::from_str_radix(&begin.backup, 16)
        .map_err(|_| invalid("backup", &begin.backup, "16 hexadecimal digits"))?;
    let reached = record.restore.map_or(0, |restore| restore.offset);
    if begin.offset > reached {
        return Err(invalid("offset", begin.offset, &format!("at most {reached}")));
    }
    Ok(Restored { size: record.size, from: Restore { backup, offset: begin.offset } })
}
