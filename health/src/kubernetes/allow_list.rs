//! Reduces Kubernetes objects to the fields that a diagnosis needs.
//!
//! Each object is rebuilt from the allowed fields, because commands, environments and annotations can
//! contain application secrets, and so can any field that Kubernetes adds later.

use super::{
    CLASS_ANNOTATION, DRIVER, MANAGER_LABEL, NAME_LABEL, Object, SELECTED_NODE, csi_source,
    has_own_label,
};
use k8s_openapi::api::core::v1::{
    CSIPersistentVolumeSource, EphemeralVolumeSource, Event, Node, NodeSpec, NodeStatus,
    PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimTemplate, PersistentVolumeSpec,
    Pod, PodSpec, PodStatus, Volume,
};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use resources::{BackupSchedule, BackupTarget, SnapshotSchedule, TargetSpec};
use std::collections::BTreeMap;

/// The allowed part of `object`; `None` for a kind that no diagnosis needs.
#[must_use]
pub fn reduce(object: Object, own_namespace: Option<&str>) -> Option<Object> {
    let mut metadata = reduce_metadata(object.metadata().clone());
    Some(match object {
        Object::Pod(pod) => reduce_pod(*pod, metadata, own_namespace).into(),
        Object::PersistentVolumeClaim(claim) => {
            metadata.labels = only(claim.metadata.labels, |key| key == MANAGER_LABEL);
            PersistentVolumeClaim { metadata, spec: claim.spec, status: claim.status }.into()
        }
        Object::PersistentVolume(volume) => reduce_volume(*volume, metadata).into(),
        Object::StorageClass(class) => reduce_class(*class, metadata).into(),
        Object::Node(node) => reduce_node(*node, metadata).into(),
        Object::Event(event) => reduce_event(*event, metadata).into(),
        Object::BackupSchedule(schedule) => BackupSchedule { metadata, ..*schedule }.into(),
        Object::SnapshotSchedule(schedule) => SnapshotSchedule { metadata, ..*schedule }.into(),
        Object::BackupTarget(target) => {
            let spec = TargetSpec { secret_name: target.spec.secret_name, ..Default::default() };
            BackupTarget { metadata, spec, status: target.status }.into()
        }
        Object::Namespace(_) | Object::VolumeSnapshot(_) | Object::VolumeSnapshotContent(_) => {
            return None;
        }
    })
}

/// The labels or annotations whose key is allowed.
fn only(
    entries: Option<BTreeMap<String, String>>,
    is_allowed: fn(&str) -> bool,
) -> Option<BTreeMap<String, String>> {
    let mut entries = entries?;
    entries.retain(|key, _| is_allowed(key));
    Some(entries)
}

fn reduce_metadata(all: ObjectMeta) -> ObjectMeta {
    ObjectMeta {
        name: all.name,
        namespace: all.namespace,
        uid: all.uid,
        creation_timestamp: all.creation_timestamp,
        deletion_timestamp: all.deletion_timestamp,
        finalizers: all.finalizers,
        owner_references: all.owner_references,
        annotations: only(all.annotations, |key| {
            key.starts_with("holdfast.dev/") || [CLASS_ANNOTATION, SELECTED_NODE].contains(&key)
        }),
        ..Default::default()
    }
}

fn reduce_pod(pod: Pod, mut metadata: ObjectMeta, own_namespace: Option<&str>) -> Pod {
    let is_labelled_as_own = has_own_label(&pod);
    if is_labelled_as_own && metadata.namespace.as_deref() == own_namespace {
        metadata.labels = pod.metadata.labels;
        let spec = pod.spec.map(|spec| PodSpec { node_name: spec.node_name, ..Default::default() });
        return Pod { metadata, spec, status: pod.status };
    }
    // A tenant's pod must not pass for one of Holdfast, whose logs are collected.
    if !is_labelled_as_own {
        metadata.labels = only(pod.metadata.labels, |key| key == NAME_LABEL);
    }
    let spec = pod.spec.map(|spec| PodSpec {
        node_name: spec.node_name,
        scheduler_name: spec.scheduler_name,
        volumes: spec.volumes.map(|volumes| volumes.into_iter().map(reduce_pod_volume).collect()),
        ..Default::default()
    });
    let status = pod.status.map(|status| PodStatus {
        phase: status.phase,
        conditions: status.conditions,
        ..Default::default()
    });
    Pod { metadata, spec, status }
}

fn reduce_pod_volume(volume: Volume) -> Volume {
    let ephemeral = volume.ephemeral.map(|source| EphemeralVolumeSource {
        volume_claim_template: source
            .volume_claim_template
            .map(|template| PersistentVolumeClaimTemplate { metadata: None, spec: template.spec }),
    });
    Volume {
        name: volume.name,
        persistent_volume_claim: volume.persistent_volume_claim,
        ephemeral,
        ..Default::default()
    }
}

fn reduce_volume(volume: PersistentVolume, metadata: ObjectMeta) -> PersistentVolume {
    if csi_source(&volume).is_some_and(|source| source.driver == DRIVER) {
        return PersistentVolume { metadata, ..volume };
    }
    let csi = csi_source(&volume).map(|source| CSIPersistentVolumeSource {
        driver: source.driver.clone(),
        ..Default::default()
    });
    let spec = PersistentVolumeSpec { csi, ..Default::default() };
    PersistentVolume { metadata, spec: Some(spec), status: None }
}

fn reduce_class(class: StorageClass, metadata: ObjectMeta) -> StorageClass {
    let named = StorageClass { metadata, provisioner: class.provisioner, ..Default::default() };
    if named.provisioner != DRIVER {
        return named;
    }
    StorageClass {
        parameters: class.parameters,
        mount_options: class.mount_options,
        volume_binding_mode: class.volume_binding_mode,
        reclaim_policy: class.reclaim_policy,
        allowed_topologies: class.allowed_topologies,
        ..named
    }
}

fn reduce_node(node: Node, metadata: ObjectMeta) -> Node {
    let spec = node.spec.map(|spec| NodeSpec {
        taints: spec.taints,
        unschedulable: spec.unschedulable,
        ..Default::default()
    });
    let status = node.status.map(|status| NodeStatus {
        conditions: status.conditions,
        node_info: status.node_info,
        ..Default::default()
    });
    Node { metadata, spec, status }
}

fn reduce_event(event: Event, metadata: ObjectMeta) -> Event {
    Event {
        metadata,
        type_: event.type_,
        reason: event.reason,
        message: event.message,
        count: event.count,
        involved_object: event.involved_object,
        last_timestamp: event.last_timestamp,
        event_time: event.event_time,
        series: event.series,
        reporting_component: event.reporting_component,
        ..Default::default()
    }
}
