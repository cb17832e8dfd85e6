//! Compares Holdfast's volumes with the PersistentVolumes in Kubernetes.

use crate::kubernetes::{DRIVER, items, text};
use client::api::{GetClusterResponse, Volume, VolumeState};
use serde_json::Value;

/// The topology key with which a PersistentVolume is pinned to nodes.
pub const TOPOLOGY_NODE: &str = "holdfast.dev/node";
/// The topology key with which a PersistentVolume is pinned to zones.
pub const TOPOLOGY_ZONE: &str = "holdfast.dev/zone";

/// The id of the Holdfast volume of a PersistentVolume.
#[must_use]
pub fn handle(object: &Value) -> Option<&str> {
    (text(object, "/spec/csi/driver") == DRIVER).then(|| text(object, "/spec/csi/volumeHandle"))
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
pub fn is_stranded(object: &Value, cluster: &GetClusterResponse) -> bool {
    let terms = items(object, "/spec/nodeAffinity/required/nodeSelectorTerms");
    let excludes_all = |rule: &Value| {
        let lists = |name: &str| items(rule, "/values").iter().any(|value| value == name);
        rule["operator"] == "In"
            && !cluster.nodes.iter().any(|node| match text(rule, "/key") {
                TOPOLOGY_NODE => lists(&node.name),
                TOPOLOGY_ZONE => lists(&node.zone),
                _ => true,
            })
    };
    !terms.is_empty()
        && terms.iter().all(|term| items(term, "/matchExpressions").iter().any(excludes_all))
}

/// The ids of the Holdfast volumes that pods can use through one of `objects`.
pub fn usable<'o>(
    objects: &'o [Value],
    cluster: &GetClusterResponse,
) -> impl Iterator<Item = &'o str> {
    objects.iter().filter(|object| !is_stranded(object, cluster)).filter_map(handle)
}
