//! GetCapacity: the available capacity, as reported to Kubernetes' scheduler.
//!
//! The scheduler skips a node whose `maximum_volume_size` is below the claim's size, and reports
//! only that nodes lack free storage. A Holdfast volume can be used from every node, whichever
//! pools store it, so the choice of node does not affect whether it fits. This module therefore
//! reports the largest possible size, and lets CreateVolume report the real problem on the claim,
//! such as a full pool or an invalid class. A node's own capacity matters only with `placement:
//! local`.

use crate::convert::to_wire;
use crate::create::check_use;
use crate::parameters::{Parameters, Placement};
use crate::topology;
use client::{Client, api};
use csi_common::{Capability, FsType, RequestError, VOLUME_UNIT, capability, from_client};
use proto::csi::{GetCapacityRequest, GetCapacityResponse};
use tonic::Status;
use types::MAX_VOLUME;

/// Returns the StorageClass parameters and the minimum volume size in bytes.
fn parse(request: &GetCapacityRequest) -> Result<(Parameters, u64), RequestError> {
    let parameters = Parameters::parse(&request.parameters)?;
    let capabilities: Vec<Capability> = request
        .volume_capabilities
        .iter()
        .map(|one| capability(Some(one)))
        .collect::<Result<_, _>>()?;
    let fs_type = check_use(&parameters, &capabilities)?.fs_type(None);
    Ok((parameters, fs_type.map_or(VOLUME_UNIT, FsType::min_volume_size)))
}

/// Returns the bytes that can still be provisioned and the largest possible volume, with the first
/// replica on `node` (0 for any node).
async fn capacity(client: &Client, class: &Parameters, node: u64) -> Result<(i64, i64), Status> {
    let request = api::GetCapacityRequest { repl: class.repl, node };
    let capacity = client.get_capacity(request).await.map_err(|e| from_client(&e))?;
    Ok((to_wire(capacity.available_bytes), to_wire(capacity.maximum_volume_bytes.min(MAX_VOLUME))))
}

/// Handles GetCapacity. A request without a topology gets the cluster's real capacity.
pub async fn get(
    client: &Client,
    request: &GetCapacityRequest,
) -> Result<GetCapacityResponse, Status> {
    let answer = |available: i64, maximum: i64, minimum: u64| GetCapacityResponse {
        available_capacity: available,
        maximum_volume_size: Some(maximum),
        minimum_volume_size: Some(to_wire(minimum)),
    };
    let spec = parse(request);
    let Some(segment) = request.accessible_topology.as_ref().and_then(topology::segment) else {
        let (class, minimum) = spec?;
        let (available, maximum) = capacity(client, &class, 0).await?;
        return Ok(answer(available, maximum, minimum));
    };
    let cluster = client.get_cluster().await.map_err(|e| from_client(&e))?;
    let nodes = topology::nodes([&segment], &cluster.nodes);
    // A volume cannot be used on a node outside the cluster.
    if nodes.is_empty() {
        return Ok(answer(0, 0, VOLUME_UNIT));
    }
    let any = to_wire(MAX_VOLUME);
    let Ok((class, minimum)) = spec else { return Ok(answer(0, any, VOLUME_UNIT)) };
    if class.placement == Placement::Anywhere {
        let (available, _) = capacity(client, &class, 0).await?;
        return Ok(answer(available, any, minimum));
    }
    // For several nodes, report the best one. Their sum would depend on where the other replicas
    // go.
    let mut best_available = 0;
    let mut best_maximum = 0;
    for node in nodes {
        let (available, maximum) = capacity(client, &class, node).await?;
        best_available = available.max(best_available);
        best_maximum = maximum.max(best_maximum);
    }
    if best_maximum == 0 {
        let (_, maximum_anywhere) = capacity(client, &class, 0).await?;
        if maximum_anywhere == 0 {
            best_maximum = any;
        }
    }
    Ok(answer(best_available, best_maximum, minimum))
}
