//! Converts the control API's types to CSI's.

use crate::parameters::Placement;
use crate::source::Source;
use crate::topology;
use client::api;
use csi_common::CONTEXT_FS_TYPE;
use proto::csi::Volume;
use std::collections::HashMap;

/// Converts a size to csi.proto's signed type. No volume comes near the limit.
pub(crate) fn to_wire(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

/// Converts a volume. It reports the requested size, not the rounded one, because Kubernetes
/// compares the sizes of claims, volumes and snapshots exactly. The topology is the allowed one
/// (empty for every node) or, with `placement: local`, the nodes of the replicas.
pub(crate) fn to_csi(volume: &api::Volume) -> Volume {
    let mut volume_context = HashMap::new();
    if !volume.fs_type.is_empty() {
        volume_context.insert(CONTEXT_FS_TYPE.to_owned(), volume.fs_type.clone());
    }
    Volume {
        capacity_bytes: to_wire(volume.requested_bytes),
        volume_id: volume.volume_id.clone(),
        volume_context,
        content_source: Source::of(volume).map(Source::to_csi),
        accessible_topology: match Placement::of(&volume.placement) {
            Placement::Anywhere => volume.allowed.iter().map(topology::of_segment).collect(),
            Placement::Local => {
                let replicas = volume.replicas.iter().filter(|replica| !replica.leaving);
                replicas
                    .map(|replica| topology::of_segment(&topology::node(&replica.node_name)))
                    .collect()
            }
        },
    }
}
