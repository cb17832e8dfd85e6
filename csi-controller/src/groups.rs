//! The CSI GroupController service: snapshots of several volumes at one moment.

use crate::check::check_name;
use crate::controller::{Answer, ControllerService, client_for};
use crate::snapshot_limit::SnapshotLimiter;
use crate::snapshots;
use client::{Client, api};
use csi_common::{RequestError, from_client, non_empty, volume_id_in};
use proto::csi::group_controller_server::GroupController;
use proto::csi::group_controller_service_capability::{Rpc, Type, rpc};
use proto::csi::{
    CreateVolumeGroupSnapshotRequest, CreateVolumeGroupSnapshotResponse,
    DeleteVolumeGroupSnapshotRequest, DeleteVolumeGroupSnapshotResponse,
    GetVolumeGroupSnapshotRequest, GetVolumeGroupSnapshotResponse,
    GroupControllerGetCapabilitiesRequest, GroupControllerGetCapabilitiesResponse,
    GroupControllerServiceCapability, VolumeGroupSnapshot,
};
use std::collections::BTreeSet;
use tonic::{Code, Request, Response, Status};
use types::GroupSnapshotId;

/// Implements the GroupController service. The leader refuses concurrent calls for one name.
pub struct GroupService {
    client: Client,
    limiter: SnapshotLimiter,
}

impl GroupService {
    /// Its snapshots count towards the same limits as those of `controller`.
    #[must_use]
    pub fn new(client: &Client, controller: &ControllerService) -> Self {
        Self { client: client.clone(), limiter: controller.snapshot_limiter.clone() }
    }
}

#[tonic::async_trait]
impl GroupController for GroupService {
    async fn group_controller_get_capabilities(
        &self,
        _: Request<GroupControllerGetCapabilitiesRequest>,
    ) -> Answer<GroupControllerGetCapabilitiesResponse> {
        let calls = Rpc { r#type: rpc::Type::CreateDeleteGetVolumeGroupSnapshot.into() };
        let capabilities =
            vec![GroupControllerServiceCapability { r#type: Some(Type::Rpc(calls)) }];
        Ok(Response::new(GroupControllerGetCapabilitiesResponse { capabilities }))
    }

    async fn create_volume_group_snapshot(
        &self,
        request: Request<CreateVolumeGroupSnapshotRequest>,
    ) -> Answer<CreateVolumeGroupSnapshotResponse> {
        let client = client_for(&self.client, &request);
        let request = request.get_ref();
        check_name(&request.name)?;
        let limit = snapshots::check_parameters(&request.parameters)?;
        let mut admitted = Vec::new();
        for id in &request.source_volume_ids {
            volume_id_in("source_volume_ids", id)?;
            admitted.push(self.limiter.admit(&client, &request.name, id, limit).await?);
        }
        let group = client.create_group_snapshot(&request.name, &request.source_volume_ids).await;
        let group_snapshot = Some(to_csi(group.map_err(|e| from_client(&e))?));
        Ok(Response::new(CreateVolumeGroupSnapshotResponse { group_snapshot }))
    }

    async fn delete_volume_group_snapshot(
        &self,
        request: Request<DeleteVolumeGroupSnapshotRequest>,
    ) -> Answer<DeleteVolumeGroupSnapshotResponse> {
        let client = client_for(&self.client, &request);
        let request = request.get_ref();
        match find(&client, &request.group_snapshot_id, &request.snapshot_ids).await {
            Err(status) if status.code() == Code::NotFound => {}
            found => {
                client.delete_group_snapshot(&found?.group_id).await.map_err(|e| from_client(&e))?
            }
        }
        Ok(Response::new(DeleteVolumeGroupSnapshotResponse {}))
    }

    async fn get_volume_group_snapshot(
        &self,
        request: Request<GetVolumeGroupSnapshotRequest>,
    ) -> Answer<GetVolumeGroupSnapshotResponse> {
        let client = client_for(&self.client, &request);
        let request = request.get_ref();
        let group = find(&client, &request.group_snapshot_id, &request.snapshot_ids).await?;
        Ok(Response::new(GetVolumeGroupSnapshotResponse { group_snapshot: Some(to_csi(group)) }))
    }
}

/// Finds a group, and checks the caller's list of its members unless that is empty.
async fn find(client: &Client, id: &str, listed: &[String]) -> Result<api::GroupSnapshot, Status> {
    non_empty("group_snapshot_id", id)?;
    id.parse::<GroupSnapshotId>()
        .map_err(|error| Status::not_found(types::ErrorCode::NotFound.tag(error)))?;
    let group = client.find_group_snapshot(id).await.map_err(|e| from_client(&e))?;
    let members: BTreeSet<_> = group.snapshots.iter().map(|member| &member.snapshot_id).collect();
    let expected = BTreeSet::from_iter(listed);
    // The caller does not know of a lost member, and must still be able to delete the others.
    if listed.is_empty() || members == expected || (!group.complete && members.is_subset(&expected))
    {
        return Ok(group);
    }
    let accepted = format!("the members of the group, {members:?}");
    Err(RequestError::invalid("snapshot_ids", &listed.join(", "), accepted).into())
}

fn to_csi(group: api::GroupSnapshot) -> VolumeGroupSnapshot {
    let snapshots: Vec<_> = group.snapshots.iter().map(snapshots::to_csi).collect();
    VolumeGroupSnapshot {
        group_snapshot_id: group.group_id,
        creation_time: snapshots.first().and_then(|first| first.creation_time),
        snapshots,
        ready_to_use: group.complete,
    }
}
