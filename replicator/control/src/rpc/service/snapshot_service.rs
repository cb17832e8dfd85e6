//! The Snapshots service: group snapshots, and the allocated and changed ranges of a snapshot.

use super::volumes::COMMAND_TIMEOUT;
use super::{ControlService, validate};
use crate::access::Caller;
use crate::access::audit;
use crate::convert;
use crate::export::SnapshotReader;
use crate::pools::catalog;
use crate::snapshots::{attached_node_is_down, check_slots, take_group};
use crate::status::{invalid, refused_status};
use client::api::snapshots_server::Snapshots;
use client::api::{
    ByteRange, CreateGroupSnapshotRequest, DeleteGroupSnapshotRequest, DeleteSnapshotResponse,
    GetGroupSnapshotRequest, GroupSnapshot, ListRangesRequest, ListRangesResponse,
};
use futures::future::join_all;
use metadata::{Command, MAX_GROUP_MEMBERS, Refused, Snapshot, SnapshotState, State};
use tonic::{Request, Response, Status};
use types::{ErrorCode, GroupSnapshotId, REGION, VolumeId};

type Answer<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl Snapshots for ControlService {
    async fn create_group_snapshot(
        &self,
        request: Request<CreateGroupSnapshotRequest>,
    ) -> Answer<GroupSnapshot> {
        audit::about(&request, "group", &request.get_ref().name);
        let CreateGroupSnapshotRequest { name, volume_ids } = request.into_inner();
        let name = validate::volume_name(name)?;
        let volumes = sorted_members(&volume_ids)?;
        // Spawned, so that a cancelled call leaves no member waiting at a barrier.
        let service = self.clone();
        let work = runtime::spawn(async move { service.create_group(&name, &volumes).await });
        work.await.map_err(|_| Status::internal("the call ended unexpectedly"))?.map(Response::new)
    }

    async fn get_group_snapshot(
        &self,
        request: Request<GetGroupSnapshotRequest>,
    ) -> Answer<GroupSnapshot> {
        let text = validate::volume_name(request.into_inner().id_or_name)?;
        let state = self.leader_state().await?;
        let mut ids = text.parse().into_iter().chain(state.group_by_name(&text));
        ids.find_map(|id| describe(&state, id)).map(Response::new).ok_or_else(|| {
            Status::not_found(
                ErrorCode::NotFound.tag(format!("there is no group snapshot {text:?}")),
            )
        })
    }

    async fn delete_group_snapshot(
        &self,
        request: Request<DeleteGroupSnapshotRequest>,
    ) -> Answer<DeleteSnapshotResponse> {
        audit::about(&request, "group", &request.get_ref().group_id);
        let text = request.into_inner().group_id;
        let group = text.parse().map_err(|_| invalid("group_id", &text, "a lower-case UUID"))?;
        self.leader_state().await?;
        self.0.node.proposer.propose(Command::DeleteGroup { group }, COMMAND_TIMEOUT).await?;
        Ok(Response::new(DeleteSnapshotResponse {}))
    }

    async fn list_ranges(&self, request: Request<ListRangesRequest>) -> Answer<ListRangesResponse> {
        let caller = Caller::of(&request)?;
        let ListRangesRequest { snapshot_id, base_snapshot_id, offset } = request.into_inner();
        let state = self.leader_state().await?;
        let record = ready(&state, &snapshot_id)?;
        // The base is in an earlier group. It must be of the same volume, and none of its data are returned.
        caller.check_snapshot(record)?;
        let &Snapshot { snapshot, volume, size, .. } = record;
        let base = match base_snapshot_id.as_str() {
            "" => None,
            id => Some(ready(&state, id)?),
        };
        if base.is_some_and(|base| base.volume != volume) {
            let accepted = format!("a snapshot of the same volume, {volume}");
            return Err(invalid("base_snapshot_id", base_snapshot_id, &accepted));
        }
        if offset > size {
            let message =
                format!("offset {offset} is beyond the end of the snapshot; accepted: 0 to {size}");
            return Err(Status::out_of_range(ErrorCode::InvalidParameter.tag(message)));
        }
        let mut reader = SnapshotReader::new(&self.0.node, snapshot);
        let page = reader.regions(base.map(|base| base.snapshot), (offset / REGION) as u32).await?;
        Ok(Response::new(ListRangesResponse {
            size_bytes: size,
            ranges: byte_ranges(&page.regions),
            next: page.next.map(|region| u64::from(region) * REGION),
        }))
    }
}

impl ControlService {
    async fn create_group(
        &self,
        name: &str,
        volumes: &[VolumeId],
    ) -> Result<GroupSnapshot, Status> {
        let _naming = self.0.snapshots.lock_name(name)?;
        let state = self.leader_state().await?;
        let group = match state.group_by_name(name) {
            Some(group) => {
                check_same(&state, group, name, volumes)?;
                group
            }
            None => {
                for volume in volumes {
                    check_member(&state, *volume)?;
                    if !name.starts_with(client::backup::BASE_PREFIX) {
                        check_slots(&self.0.snapshots, &state, *volume)?;
                    }
                }
                take_group(&self.0.snapshots, name, volumes).await?
            }
        };
        let state = self.leader_state().await?;
        let synced =
            join_all(volumes.iter().map(|volume| catalog::sync_pools_of(&self.0.pools, *volume)))
                .await;
        if let Some(error) = synced.into_iter().find_map(Result::err) {
            tracing::warn!(%group, %error, "no pool has recorded a member's name yet");
        }
        describe(&state, group).ok_or_else(|| {
            Status::aborted(format!("group snapshot {name:?} was deleted meanwhile"))
        })
    }
}

/// Joins each run of consecutive `regions` into one range.
fn byte_ranges(regions: &[u32]) -> Vec<ByteRange> {
    let runs = regions.chunk_by(|region, next| region.checked_add(1) == Some(*next));
    runs.map(|run| ByteRange {
        offset: u64::from(run[0]) * REGION,
        length: run.len() as u64 * REGION,
    })
    .collect()
}

fn sorted_members(ids: &[String]) -> Result<Vec<VolumeId>, Status> {
    if !(1..=MAX_GROUP_MEMBERS).contains(&ids.len()) {
        return Err(invalid(
            "volume_ids",
            format!("{} volumes", ids.len()),
            &format!("1 to {MAX_GROUP_MEMBERS}"),
        ));
    }
    let mut volumes =
        ids.iter().map(|id| validate::volume_id(id)).collect::<Result<Vec<_>, _>>()?;
    volumes.sort_unstable();
    match volumes.windows(2).find(|pair| pair[0] == pair[1]) {
        Some(pair) => Err(invalid("volume_ids", pair[0].to_string(), "each volume only once")),
        None => Ok(volumes),
    }
}

/// Finds the predictable failures of a member before the other volumes are disturbed.
fn check_member(state: &State, volume: VolumeId) -> Result<(), Status> {
    let record = state.volumes.get(&volume).filter(|record| !record.is_deleted());
    let record = record.ok_or_else(|| refused_status(&Refused::NoVolume { volume }))?;
    if let Some(message) = attached_node_is_down(state, record) {
        return Err(Status::unavailable(message));
    }
    Ok(())
}

/// ALREADY_EXISTS unless `group` consists of snapshots of the sorted `volumes`.
fn check_same(
    state: &State,
    group: GroupSnapshotId,
    name: &str,
    volumes: &[VolumeId],
) -> Result<(), Status> {
    let mut found: Vec<_> = state.group_members(group).map(|member| member.volume).collect();
    found.sort_unstable();
    if found == volumes {
        return Ok(());
    }
    let [existing, requested] =
        [&found, volumes].map(|ids| Vec::from_iter(ids.iter().map(ToString::to_string)).join(", "));
    Err(refused_status(&Refused::Conflict {
        name: name.into(),
        field: "volumes".into(),
        existing,
        requested,
    }))
}

fn describe(state: &State, id: GroupSnapshotId) -> Option<GroupSnapshot> {
    let group = state.group_members(id).next()?.group.as_ref()?;
    let snapshots: Vec<_> =
        state.group_members(id).map(|member| convert::snapshot(state, member)).collect();
    let complete = snapshots.len() == group.members;
    Some(GroupSnapshot { group_id: id.to_string(), name: group.name.clone(), snapshots, complete })
}

pub(super) fn ready<'s>(state: &'s State, id: &str) -> Result<&'s Snapshot, Status> {
    let snapshot = validate::snapshot_id(id)?;
    let record = state
        .snapshots
        .get(&snapshot)
        .filter(|record| record.is_visible() && record.state == SnapshotState::Ready);
    record.ok_or_else(|| refused_status(&Refused::NoSnapshot { snapshot }))
}
