//! Compares Holdfast's volumes with the PersistentVolumes in Kubernetes.

use crate::kubernetes::{DRIVER, csi_source};
use client::api::{GetClusterResponse, Volume, VolumeState};
use k8s_openapi::api::core::v1::{NodeSelectorRequirement, PersistentVolume};
use std::collections::BTreeSet;

/// The topology key with which a PersistentVolume is pinned to nodes.
pub const TOPOLOGY_NODE: &str = "holdfast.dev/node";
/// The topology key with which a PersistentVolume is pinned to zones.
pub const TOPOLOGY_ZONE: &str = "holdfast.dev/zone";

/// The id of the Holdfast volume of a PersistentVolume.
#[must_use]
pub fn handle(object: &PersistentVolume) -> Option<&str> {
    let source = csi_source(object).filter(|source| source.driver == DRIVER)?;
    Some(&source.volume_handle)
}

/// Whether the volume has been created completely and is not being deleted.
#[must_use]
pub fn is_live(volume: &Volume) -> bool {
    !matches!(
        volume.state(),
        VolumeState::Creating | VolumeState::Populating | VolumeState::Deleting
    )
}

/// Whether a PersistentVolume is pinned to nodes or zones of which none is in the cluster any more.
#[must_use]
pub fn is_stranded(object: &PersistentVolume, cluster: &GetClusterResponse) -> bool {
    let required =
        object.spec.as_ref().and_then(|spec| spec.node_affinity.as_ref()?.required.as_ref());
    let Some(required) = required else { return false };
    let terms = &required.node_selector_terms;
    let excludes_all = |rule: &NodeSelectorRequirement| {
        let lists = |name: &str| rule.values.iter().flatten().any(|value| value == name);
        rule.operator == "In"
            && !cluster.nodes.iter().any(|node| match rule.key.as_str() {
                TOPOLOGY_NODE => lists(&node.name),
                TOPOLOGY_ZONE => lists(&node.zone),
                _ => true,
            })
    };
    !terms.is_empty()
        && terms.iter().all(|term| term.match_expressions.iter().flatten().any(excludes_all))
}

/// The ids of the Holdfast volumes that pods can use through one of `objects`.
pub fn usable<'o>(
    objects: &'o [PersistentVolume],
    cluster: &GetClusterResponse,
) -> impl Iterator<Item = &'o str> {
    objects.iter().filter(|object| !is_stranded(object, cluster)).filter_map(handle)
}

/// Those of `volumes` that once had a PersistentVolume, and that pods can use through none of `objects`.
#[must_use]
pub fn unbound(
    volumes: &[Volume],
    objects: &[PersistentVolume],
    cluster: &GetClusterResponse,
) -> Vec<Volume> {
    let usable: BTreeSet<&str> = usable(objects, cluster).collect();
    let bound_once = volumes.iter().filter(|volume| is_live(volume) && !volume.binding.is_empty());
    bound_once.filter(|volume| !usable.contains(volume.volume_id.as_str())).cloned().collect()
}
