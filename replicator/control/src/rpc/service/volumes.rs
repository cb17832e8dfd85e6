//! Leader calls that create, list, expand and delete volumes.

use super::validate::RequestedSource;
use super::{ControlService, admission, validate};
use crate::attach;
use crate::node::new_replica;
use crate::reports::SnapshotProtection;
use crate::snapshots::{Visibility, take};
use crate::status::{CommandError, invalid, placement_status, propose_status, refused_status};
use client::api;
use client::api::get_volume_request::By;
use core::time::Duration;
use metadata::{
    Command, Done, Lifecycle, Location, ProposeError, Refused, Replica, ReplicaState,
    SnapshotState, Source, State, Volume, placement,
};
use policy::targets::Data;
use std::sync::Arc;
use tonic::Status;
use types::{ErrorCode, NodeId, SnapshotId, VolumeId};

/// How long one command may take.
pub(super) const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a creation tries to place its replicas when concurrent changes invalidate the
/// placement.
const PLACEMENT_ATTEMPTS: u32 = 8;
/// Default and maximum page size, chosen so that a page fits in one message.
const PAGE: usize = 1000;

/// The source of a new volume, as Raft records it.
#[derive(Default)]
struct ResolvedSource<'s> {
    source: Option<Source>,
    /// Keeps the hidden snapshot of a clone until the volume references it.
    protection: Option<SnapshotProtection<'s>>,
}

impl ResolvedSource<'_> {
    const fn unprotected(source: Source) -> Self {
        Self { source: Some(source), protection: None }
    }
}

impl ControlService {
    pub(super) async fn create(
        &self,
        request: api::CreateVolumeRequest,
    ) -> Result<api::Volume, Status> {
        self.create_as(validate::new_volume(request)?).await
    }

    /// Returns when the volume is usable or, if its source is an image, ready to receive it.
    pub(super) async fn create_as(&self, spec: validate::NewVolume) -> Result<api::Volume, Status> {
        let ResolvedSource { source, protection } = self.resolve_source(&spec).await?;
        let data = self.initial_data(&spec, source).await?;
        self.leader_state().await?;
        // Volumes are often created at once, and each must see where the others went.
        let admission = self.begin_admission().await;
        let volume = self.place_and_propose(&spec, source, data).await?;
        // From here on the volume references the snapshot, and reserves its space.
        drop(protection);
        drop(admission);
        let wanted =
            if source == Some(Source::Image) { Lifecycle::Populating } else { Lifecycle::Live };
        self.await_creation(volume, wanted).await
    }

    /// Records the new volume with a placement that Raft accepts. The caller holds the admission lock.
    async fn place_and_propose(
        &self,
        spec: &validate::NewVolume,
        source: Option<Source>,
        data: Option<Data>,
    ) -> Result<VolumeId, Status> {
        let mut left = PLACEMENT_ATTEMPTS;
        loop {
            let state = self.0.node.meta.state();
            left -= 1;
            let nodes = self.choose_nodes(&state, spec, source, data)?;
            match self.propose_volume(nodes, spec, source, data).await {
                Err(CommandError::Refused(
                    Refused::OutOfSpace { .. } | Refused::BadPlacement { .. },
                )) if left > 0 => {
                    // Another volume took the space, or a node went down: place again.
                }
                Ok(volume) => return Ok(volume),
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Waits until the replicas of a new volume exist, which must leave it in the `wanted` lifecycle.
    async fn await_creation(
        &self,
        volume: VolumeId,
        wanted: Lifecycle,
    ) -> Result<api::Volume, Status> {
        let created = self.until(volume, |record| {
            let meta = &self.0.node.meta;
            record.is_none_or(|r| r.lifecycle != Lifecycle::Creating || failed(&meta.state(), r))
        });
        let state = created.await?;
        match state.volumes.get(&volume) {
            Some(record) if record.lifecycle == wanted => Ok(self.volume(&state, record)),
            Some(record) if failed(&state, record) => {
                // Delete the partial volume, so that the caller can retry, possibly on other nodes.
                let delete = Command::DeleteVolume { volume, only_if_incomplete: true };
                self.0.node.proposer.propose(delete, COMMAND_TIMEOUT).await?;
                Err(Status::resource_exhausted(
                    ErrorCode::ReplicaCreationFailed.tag("a node went down or could not create its replica; nothing was created, see the events"),
                ))
            }
            _ => Err(admission::aborted(&state, volume).unwrap_or_else(|| {
                Status::aborted(format!("volume {volume} was deleted meanwhile"))
            })),
        }
    }

    /// Resolves a new volume's source. For a clone, takes the hidden snapshot now.
    async fn resolve_source(
        &self,
        spec: &validate::NewVolume,
    ) -> Result<ResolvedSource<'_>, Status> {
        let volume = match spec.source {
            None => return Ok(ResolvedSource::default()),
            Some(RequestedSource::Image(_)) => {
                return Ok(ResolvedSource::unprotected(Source::Image));
            }
            Some(RequestedSource::Snapshot(snapshot)) => {
                return Ok(ResolvedSource::unprotected(Source::Snapshot(snapshot)));
            }
            Some(RequestedSource::Volume(volume)) => volume,
        };
        let state = self.leader_state().await?;
        if state.volume_by_name(&spec.name).is_some() {
            // The volume exists, so the command only compares its source volume.
            let snapshot = SnapshotId::default();
            return Ok(ResolvedSource::unprotected(Source::Clone { volume, snapshot }));
        }
        let record = state.volumes.get(&volume).filter(|record| !record.is_deleted());
        let record = record.ok_or_else(|| refused_status(&Refused::NoVolume { volume }))?;
        if spec.size < record.size {
            let size = spec.size;
            let source_size = record.size;
            return Err(refused_status(&Refused::SmallerThanSource { size, source_size }));
        }
        let (snapshot, protection) = take(&self.0.snapshots, volume, &Visibility::Hidden).await?;
        let source = Source::Clone { volume, snapshot };
        Ok(ResolvedSource { source: Some(source), protection: Some(protection) })
    }

    /// What will be copied into the replicas that cannot share it; `None` if there are none.
    pub(super) async fn initial_data(
        &self,
        spec: &validate::NewVolume,
        source: Option<Source>,
    ) -> Result<Option<Data>, Status> {
        let Some(source) = source else { return Ok(None) };
        if let Some(snapshot) = source.snapshot() {
            let state = self.leader_state().await?;
            if let Ok(locations) = self.choose_nodes(&state, spec, Some(source), None)
                && locations.iter().all(|at| state.clone_source(snapshot, *at).is_some())
            {
                return Ok(None);
            }
        }
        self.await_reports().await?;
        Ok(match (spec.source, source.snapshot()) {
            (Some(RequestedSource::Image(bytes)), _) => {
                Some(Data { bytes, sender: self.0.node.config.node })
            }
            (_, Some(snapshot)) => self.measure(snapshot).await,
            (_, None) => None,
        })
    }

    pub(super) fn choose_nodes(
        &self,
        state: &State,
        spec: &validate::NewVolume,
        source: Option<Source>,
        data: Option<Data>,
    ) -> Result<Vec<Location>, Status> {
        if state.volume_by_name(&spec.name).is_some() {
            // The volume exists, so the command only compares parameters and must not fail for lack
            // of space.
            return Ok(Vec::new());
        }
        let request = placement::Request {
            size: spec.size,
            repl: spec.repl,
            class: spec.class,
            preferred: spec.preferred.clone(),
            claim: spec.claim.clone(),
            pinned: spec.pinned,
            constraints: spec.constraints.clone(),
            ..placement::Request::default()
        };
        let Some(snapshot) = source.and_then(|source| source.snapshot()) else {
            return self.place(state, request, data);
        };
        // The command refuses a snapshot that is not ready.
        let ready =
            state.snapshots.get(&snapshot).filter(|record| record.state == SnapshotState::Ready);
        let Some(snapshot) = ready else { return Ok(Vec::new()) };
        let placed = self
            .0
            .heartbeats
            .with_targets(state, |targets| targets.place_clone(request, snapshot, data));
        placed.map_err(|refusal| placement_status(&refusal))
    }

    async fn propose_volume(
        &self,
        nodes: Vec<Location>,
        spec: &validate::NewVolume,
        source: Option<Source>,
        data: Option<Data>,
    ) -> Result<VolumeId, CommandError> {
        let create = Command::CreateVolume {
            volume: VolumeId(runtime::new_uuid()),
            name: spec.name.clone(),
            size: spec.size,
            requested_size: spec.requested,
            claim: spec.claim.clone(),
            repl: spec.repl,
            class: spec.class,
            fs_type: spec.fs_type,
            encrypted: spec.encrypted,
            pinned: spec.pinned,
            constraints: spec.constraints.clone(),
            source,
            source_bytes: data.map_or(0, |data| data.bytes),
            replicas: nodes.into_iter().map(new_replica).collect(),
        };
        match self.0.node.proposer.propose(create, COMMAND_TIMEOUT).await? {
            Done::Volume { volume, .. } => Ok(volume),
            other => Err(CommandError::Unknown { reason: format!("unexpected outcome {other:?}") }),
        }
    }

    pub(super) async fn delete(&self, volume: VolumeId) -> Result<(), Status> {
        self.leader_state().await?;
        attach::reclaim(&self.0.attacher, volume).await;
        self.delete_and_free(volume, false).await?;
        // The bases of its next backups would keep all its data.
        let state = self.0.node.meta.state();
        let groups = state.snapshots_of(volume).filter_map(|snapshot| snapshot.group.as_ref());
        let bases = Vec::from_iter(
            groups
                .filter(|group| group.name.starts_with(client::backup::BASE_PREFIX))
                .map(|group| group.id),
        );
        for group in bases {
            self.0.node.proposer.propose(Command::DeleteGroup { group }, COMMAND_TIMEOUT).await?;
        }
        Ok(())
    }

    /// Returns when the volume's space is freed on every node that is up.
    pub(super) async fn delete_and_free(
        &self,
        volume: VolumeId,
        only_if_incomplete: bool,
    ) -> Result<(), Status> {
        let delete = Command::DeleteVolume { volume, only_if_incomplete };
        self.0.node.proposer.propose(delete, COMMAND_TIMEOUT).await?;
        let meta = &self.0.node.meta;
        let freed = self.until(volume, |record| {
            let state = meta.state();
            record.is_none_or(|record| {
                let kept = record.lifecycle == Lifecycle::SnapshotsOnly;
                kept || record.replicas.values().all(|replica| state.is_unavailable(replica))
            })
        });
        freed.await.map(drop)
    }

    pub(super) async fn get(&self, request: api::GetVolumeRequest) -> Result<api::Volume, Status> {
        let state = self.leader_state().await?;
        let record = match request.by {
            None => return Err(invalid("by", "", "volume_id or name")),
            Some(By::VolumeId(text)) => {
                let volume = validate::volume_id(&text)?;
                let record = state.volumes.get(&volume).filter(is_shown);
                record.ok_or_else(|| {
                    Status::not_found(
                        ErrorCode::NotFound.tag(format!("there is no volume {volume}")),
                    )
                })?
            }
            Some(By::Name(name)) => {
                let name = validate::volume_name(name)?;
                let record = state.volume_by_name(&name);
                record.ok_or_else(|| {
                    Status::not_found(
                        ErrorCode::NotFound.tag(format!("there is no volume {name:?}")),
                    )
                })?
            }
        };
        Ok(self.volume(&state, record))
    }

    pub(super) async fn list(
        &self,
        request: api::ListVolumesRequest,
    ) -> Result<api::ListVolumesResponse, Status> {
        let after = match request.starting_after.as_str() {
            "" => None,
            text => Some(text.parse::<VolumeId>().map_err(|_| validate::token(text))?),
        };
        let state = self.leader_state().await?;
        let records = state.volumes.after(after).filter(is_shown);
        let page = Page::first(records, request.max_entries);
        let next = page.continues_after.map(|last| last.volume.to_string());
        let volumes = page.records.into_iter().map(|record| self.volume(&state, record)).collect();
        Ok(api::ListVolumesResponse { volumes, next: next.unwrap_or_default() })
    }

    pub(super) async fn expand(
        &self,
        request: api::ExpandVolumeRequest,
    ) -> Result<api::Volume, Status> {
        let volume = validate::volume_id(&request.volume_id)?;
        let size = validate::size(request.size_bytes)?;
        self.leader_state().await?;
        let command = Command::ExpandBegin { volume, size, requested_size: request.size_bytes };
        let begun = self.0.node.proposer.propose(command, COMMAND_TIMEOUT).await;
        if let Err(CommandError::Refused(refused @ Refused::OutOfSpace { node, .. })) = &begun {
            return Err(Status::resource_exhausted(ErrorCode::InsufficientCapacity.tag(format!(
                "{refused}. `holdfast replica move {volume} --from {node}` moves that replica to a node with free space"
            ))));
        }
        begun?;
        let expanded = self.until(volume, |record| record.is_none_or(|record| record.size >= size));
        let state = expanded.await?;
        match state.volumes.get(&volume) {
            Some(record) => Ok(self.volume(&state, record)),
            None => Err(refused_status(&Refused::NoVolume { volume })),
        }
    }

    pub(super) async fn capacity(
        &self,
        request: api::GetCapacityRequest,
    ) -> Result<api::GetCapacityResponse, Status> {
        let repl = validate::repl(if request.repl == 0 { 1 } else { request.repl })?;
        let node = Some(NodeId(request.node)).filter(|node| node.0 != 0);
        let state = self.leader_state().await?;
        let capacity = placement::capacity(&state, repl, node, &self.0.heartbeats.free());
        Ok(api::GetCapacityResponse {
            available_bytes: capacity.available,
            maximum_volume_bytes: capacity.maximum_volume.min(types::MAX_VOLUME),
        })
    }

    /// Waits, without a timeout of its own, until the applied record of `volume` satisfies
    /// `condition`. Returns that state.
    pub(super) async fn until(
        &self,
        volume: VolumeId,
        condition: impl Fn(Option<&Volume>) -> bool,
    ) -> Result<Arc<State>, Status> {
        let mut applied = self.0.node.meta.watch();
        loop {
            applied.borrow_and_update();
            let state = self.0.node.meta.state();
            if condition(state.volumes.get(&volume)) {
                return Ok(state);
            }
            if applied.changed().await.is_err() {
                let here = self.0.node.config.node;
                return Err(propose_status(&ProposeError::Shutdown, &state, here));
            }
        }
    }
}

/// Whether a creation has failed: a replica failed or its node is down.
fn failed(state: &State, record: &Volume) -> bool {
    record.lifecycle == Lifecycle::Creating
        && record.replicas.values().any(|replica| cannot_be_created(state, replica))
}

fn cannot_be_created(state: &State, replica: &Replica) -> bool {
    match replica.state {
        ReplicaState::Failed => true,
        ReplicaState::Creating => state.is_unavailable(replica),
        ReplicaState::Ready | ReplicaState::Deleting => false,
    }
}

/// A deleted volume that only keeps its snapshots does not exist for callers.
pub(super) fn is_shown(record: &&Volume) -> bool {
    record.lifecycle != Lifecycle::SnapshotsOnly
}

/// One page of a listing.
pub(super) struct Page<'r, R> {
    pub(super) records: Vec<&'r R>,
    /// The last of `records`, if more follow.
    pub(super) continues_after: Option<&'r R>,
}

impl<'r, R> Page<'r, R> {
    /// The first page of `all`. A `max_entries` of 0, or above [`PAGE`], means [`PAGE`].
    pub(super) fn first(mut all: impl Iterator<Item = &'r R>, max_entries: u32) -> Self {
        let limit = match usize::try_from(max_entries) {
            Ok(entries @ 1..=PAGE) => entries,
            _ => PAGE,
        };
        let records: Vec<_> = all.by_ref().take(limit).collect();
        let continues_after = if all.next().is_some() { records.last().copied() } else { None };
        Self { records, continues_after }
    }
}
