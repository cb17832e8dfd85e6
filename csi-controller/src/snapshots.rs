//! The CSI snapshot calls. The replicators take and store the snapshots (R26).

use crate::check::{check_name, check_page};
use crate::convert::to_wire;
use crate::snapshot_limit::{SNAPSHOTS_PER_VOLUME, SnapshotLimiter};
use client::{Client, api};
use core::num::NonZeroUsize;
use csi_common::{RequestError, from_client, snapshot_id_in, volume_id_in};
use prost_types::Timestamp;
use proto::csi::list_snapshots_response::Entry;
use proto::csi::{
    CreateSnapshotRequest, DeleteSnapshotRequest, GetSnapshotRequest, ListSnapshotsRequest,
    ListSnapshotsResponse, Snapshot,
};
use std::collections::HashMap;
use tonic::{Code, Status};
use types::{SnapshotId, VolumeId};

/// Prefix of the parameters that csi-snapshotter adds (`volumesnapshot/name`, …).
const SNAPSHOTTER_PREFIX: &str = "csi.storage.k8s.io/";

/// A validated CreateSnapshot request.
#[derive(Clone, Debug)]
pub struct Spec {
    pub name: String,
    pub volume: VolumeId,
    /// `namespace/name` of the VolumeSnapshot, if the caller is csi-snapshotter.
    pub claim: Option<String>,
    /// See [`SNAPSHOTS_PER_VOLUME`].
    pub limit: Option<NonZeroUsize>,
}

/// Checks the parameters of a VolumeSnapshotClass or a VolumeGroupSnapshotClass, and returns its limit.
pub fn check_parameters(
    parameters: &HashMap<String, String>,
) -> Result<Option<NonZeroUsize>, RequestError> {
    // Portworx's local snapshots are what Holdfast takes.
    let local =
        |key: &str| key == "csi.openstorage.org/snapshot-type" && parameters[key] == "local";
    let foreign = parameters.keys().filter(|key| {
        !key.starts_with(SNAPSHOTTER_PREFIX) && !local(key) && *key != SNAPSHOTS_PER_VOLUME
    });
    // Report the smallest key, so that the same request always gets the same error.
    if let Some(key) = foreign.min() {
        return Err(RequestError::invalid("parameter", key, SNAPSHOTS_PER_VOLUME));
    }
    let Some(text) = parameters.get(SNAPSHOTS_PER_VOLUME) else { return Ok(None) };
    let field = format!("parameter {SNAPSHOTS_PER_VOLUME}");
    text.parse().map(Some).map_err(|_| RequestError::invalid(field, text, "1 or more"))
}

pub fn check_create(request: &CreateSnapshotRequest) -> Result<Spec, RequestError> {
    check_name(&request.name)?;
    let limit = check_parameters(&request.parameters)?;
    if request.accessibility_requirements.is_some() {
        return Err(RequestError::Unsupported {
            what: "accessibility_requirements".into(),
            instead: "omit it: a snapshot can be restored on any node",
        });
    }
    let volume = volume_id_in("source_volume_id", &request.source_volume_id)?;
    let part = |key| request.parameters.get(&format!("{SNAPSHOTTER_PREFIX}volumesnapshot/{key}"));
    let claim =
        part("namespace").zip(part("name")).map(|(namespace, name)| format!("{namespace}/{name}"));
    Ok(Spec { name: request.name.clone(), volume, claim, limit })
}

/// Returns `None` for an invalid ID. Such a snapshot cannot exist, so it counts as deleted.
pub fn check_delete(request: &DeleteSnapshotRequest) -> Result<Option<SnapshotId>, RequestError> {
    match snapshot_id_in("snapshot_id", &request.snapshot_id) {
        Ok(snapshot) => Ok(Some(snapshot)),
        Err(RequestError::NoSnapshot { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Converts a snapshot. The topology is empty, since it can be restored on any node.
pub fn to_csi(snapshot: &api::Snapshot) -> Snapshot {
    let seconds = snapshot.created_unix_ms / 1000;
    let ms = snapshot.created_unix_ms % 1000;
    Snapshot {
        // The requested size, so that a claim of the source's size can restore it: csi-provisioner
        // rejects a claim that is even one byte smaller.
        size_bytes: to_wire(snapshot.requested_bytes),
        snapshot_id: snapshot.snapshot_id.clone(),
        source_volume_id: snapshot.volume_id.clone(),
        creation_time: Some(Timestamp {
            seconds: i64::try_from(seconds).unwrap_or(i64::MAX),
            nanos: i32::try_from(ms * 1_000_000).unwrap_or(0),
        }),
        ready_to_use: snapshot.ready,
        group_snapshot_id: snapshot.group_id.clone(),
        accessible_topology: Vec::new(),
    }
}

/// Takes a snapshot, and returns when every in-sync replica has it.
pub async fn create(
    client: &Client,
    limiter: &SnapshotLimiter,
    spec: &Spec,
) -> Result<Snapshot, Status> {
    let volume = spec.volume.to_string();
    let _admitted = limiter.admit(client, &spec.name, &volume, spec.limit).await?;
    let snapshot = client.create_snapshot(&spec.name, &volume).await;
    let snapshot = snapshot.map_err(|e| from_client(&e))?;
    if let Some(claim) = spec.claim.clone().filter(|claim| *claim != snapshot.claim) {
        let snapshot_id = snapshot.snapshot_id.clone();
        let request = api::RecordBindingRequest { snapshot_id, claim, ..Default::default() };
        client.record_binding(request).await.map_err(|e| from_client(&e))?;
    }
    Ok(to_csi(&snapshot))
}

pub async fn delete(client: &Client, snapshot: SnapshotId) -> Result<(), Status> {
    match client.delete_snapshot(&snapshot.to_string()).await {
        Err(error) if error.code() != Code::NotFound => Err(from_client(&error)),
        _ => Ok(()),
    }
}

pub async fn get(client: &Client, request: &GetSnapshotRequest) -> Result<Snapshot, Status> {
    let snapshot = snapshot_id_in("snapshot_id", &request.snapshot_id)?;
    let snapshot = client.get_snapshot(&snapshot.to_string()).await;
    snapshot.map(|snapshot| to_csi(&snapshot)).map_err(|e| from_client(&e))
}

/// Returns one page. A filter that matches nothing, including an invalid ID, gives an empty page.
pub async fn list(
    client: &Client,
    request: ListSnapshotsRequest,
) -> Result<ListSnapshotsResponse, Status> {
    let ListSnapshotsRequest { max_entries, starting_token, source_volume_id, snapshot_id, .. } =
        request;
    let max_entries = check_page::<SnapshotId>(max_entries, &starting_token)?;
    let impossible = |text: &str, is_id: bool| !text.is_empty() && !is_id;
    if impossible(&source_volume_id, source_volume_id.parse::<VolumeId>().is_ok())
        || impossible(&snapshot_id, snapshot_id.parse::<SnapshotId>().is_ok())
    {
        return Ok(ListSnapshotsResponse::default());
    }
    let (snapshots, next_token) = if snapshot_id.is_empty() {
        let page = client.list_snapshots(max_entries, &starting_token, &source_volume_id).await;
        let page = page.map_err(|e| from_client(&e))?;
        (page.snapshots, page.next)
    } else {
        let one = match client.get_snapshot(&snapshot_id).await {
            Err(error) if error.code() == Code::NotFound => None,
            other => Some(other.map_err(|e| from_client(&e))?),
        };
        let fits = |found: &api::Snapshot| {
            (source_volume_id.is_empty() || found.volume_id == source_volume_id)
                && found.snapshot_id > starting_token
        };
        (one.into_iter().filter(fits).collect(), String::new())
    };
    let entries = snapshots.iter().map(|one| Entry { snapshot: Some(to_csi(one)) }).collect();
    Ok(ListSnapshotsResponse { entries, next_token })
}
