//! What a move decides from objects alone. `tests/kubernetes` runs whole moves, and `tests/e2e` the script.
#![allow(clippy::unwrap_used)]

use super::record::{Details, Exchange, Record};
use super::refusals::{self, Target};
use super::{claims, manifests};
use crate::testing::decode;
use health::moves::{ANNOTATION, MoveStatus, Phase};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim as Claim, Pod};
use serde_json::{Value, json};

const GIB: u64 = 1 << 30;

/// The bound claim `shop/data-pg-0`, with further `metadata`.
pub fn claim(mut metadata: Value) -> Claim {
    metadata["namespace"] = "shop".into();
    metadata["name"] = "data-pg-0".into();
    metadata["uid"] = "u1".into();
    let spec = json!({
        "accessModes": ["ReadWriteOnce"],
        "resources": {"requests": {"storage": "1Gi"}},
        "volumeName": "old",
        "dataSource": {"kind": "PersistentVolumeClaim", "name": "seed"},
    });
    decode(json!({"metadata": metadata, "spec": spec, "status": {"phase": "Bound"}}))
}

fn volume(owner: &str) -> PersistentVolume {
    decode(json!({"metadata": {"name": "old"}, "spec": {"claimRef": {"uid": owner}}}))
}

fn owned_by(kind: &str) -> Value {
    let owner =
        json!({"apiVersion": "v1", "kind": kind, "name": "o", "uid": "u", "controller": true});
    json!({"name": "p", "ownerReferences": [owner]})
}

fn pod(metadata: &Value, phase: &str) -> Pod {
    decode(json!({"metadata": metadata, "status": {"phase": phase}}))
}

pub fn record(claim: &Claim, size: &str) -> Record {
    let exchange =
        Exchange { claim: claims::manifest(claim), new_volume: "new".into(), ..Default::default() };
    Record {
        status: MoveStatus {
            namespace: "shop".into(),
            claim: "data-pg-0".into(),
            from: "a".into(),
            to: "b".into(),
            phase: Phase::Exchanging,
        },
        details: Details { size: size.into(), exchange: Some(exchange), ..Default::default() },
        volume: volume("u1"),
    }
}

#[track_caller]
fn assert_refusal(found: Option<String>, expected: Option<&str>) {
    match (&found, expected) {
        (Some(found), Some(expected)) => assert!(found.contains(expected), "{found}"),
        _ => assert_eq!(found.as_deref(), expected),
    }
}

#[test]
fn claims_that_others_manage_are_refused() {
    for (metadata, expected) in [
        (json!({"finalizers": ["kubernetes.io/pvc-protection"]}), None),
        (owned_by("StatefulSet"), None),
        (owned_by("Cluster"), Some("belongs to Cluster o")),
        (json!({"finalizers": ["example.com/backup"]}), Some("finalizer example.com/backup")),
        (json!({"deletionTimestamp": "2027-01-01T00:00:00Z"}), Some("being deleted")),
    ] {
        assert_refusal(refusals::of_claim(&claim(metadata), &volume("u1"), &[]), expected);
    }
    let of_another = refusals::of_claim(&claim(json!({})), &volume("u2"), &[]);
    assert_refusal(of_another, Some("not bound"));
}

#[test]
fn pods_that_would_not_come_back_are_refused() {
    for (metadata, phase, expected) in [
        (owned_by("ReplicaSet"), "Running", None),
        (owned_by("Job"), "Succeeded", None),
        (owned_by("Job"), "Running", Some("wait until that has ended")),
        (owned_by("VirtualMachineInstance"), "Running", Some("may not recreate it")),
        (json!({"name": "p"}), "Pending", Some("has no controller")),
    ] {
        let pods = [pod(&metadata, phase)];
        assert_refusal(refusals::of_claim(&claim(json!({})), &volume("u1"), &pods), expected);
    }
}

#[test]
fn data_must_fit_beside_the_filesystem() {
    let claim = claim(json!({}));
    assert_refusal(refusals::of_size(&claim, GIB * 9 / 10, GIB), None);
    assert_refusal(refusals::of_size(&claim, GIB, GIB), Some("--size 2Gi"));
}

/// The class `b`, with the other fields of `class`.
fn target(class: &Value, volumes: &Value, capacities: &Value) -> Target {
    let mut class = class.clone();
    class["metadata"] = json!({"name": "b"});
    Target {
        class: decode(class),
        volumes: decode(volumes.clone()),
        capacities: decode(capacities.clone()),
    }
}

#[test]
fn a_static_volume_is_planned_for_one_claim_only() {
    let class = json!({"provisioner": "kubernetes.io/no-provisioner"});
    let free = json!([{"spec": {"storageClassName": "b", "capacity": {"storage": "2Gi"}, "accessModes": ["ReadWriteOnce"]}}]);
    let mut target = target(&class, &free, &json!([]));
    let claim = claim(json!({}));
    assert_refusal(target.take_volume(&claim, 3 * GIB), Some("no free PersistentVolume of 3 GiB"));
    assert_refusal(target.take_volume(&claim, GIB), None);
    assert_refusal(target.take_volume(&claim, GIB), Some("no free PersistentVolume"));
}

#[test]
fn a_class_that_cannot_provision_the_copy_is_refused() {
    let claim = claim(json!({}));
    let capacities = json!([{"storageClassName": "b", "capacity": "2Gi"}]);
    let mut small = target(&json!({"provisioner": "x"}), &json!([]), &capacities);
    assert_refusal(small.take_volume(&claim, 2 * GIB), None);
    assert_refusal(small.take_volume(&claim, 3 * GIB), Some("has space for 2 GiB"));
    let class = json!({"provisioner": "x", "parameters": {"secret": "${pvc.name}-key"}});
    let mut templated = target(&class, &json!([]), &json!([]));
    assert_refusal(templated.take_volume(&claim, GIB), Some("parameter secret"));
}

#[test]
fn new_claim_keeps_what_the_user_wrote_and_nothing_of_the_old_volume() {
    let original = claim(json!({
        "labels": {"app": "pg"},
        "finalizers": ["kubernetes.io/pvc-protection"],
        "annotations": {
            "team": "shop",
            "pv.kubernetes.io/bind-completed": "yes",
            "volume.kubernetes.io/selected-node": "n1",
            "volume.beta.kubernetes.io/storage-class": "a",
        },
    }));
    let record = record(&original, "2Gi");
    let new = json!(claims::on_new_volume(&record).unwrap());
    let annotations = json!({"team": "shop", ANNOTATION: record.notice()});
    assert_eq!(
        new["metadata"],
        json!({"namespace": "shop", "name": "data-pg-0", "labels": {"app": "pg"}, "annotations": annotations})
    );
    let size = json!({"requests": {"storage": "2Gi"}});
    assert_eq!(
        new["spec"],
        json!({"accessModes": ["ReadWriteOnce"], "resources": size, "storageClassName": "b", "volumeName": "new"})
    );

    let old = claims::on_old_volume(&record).unwrap();
    assert_eq!(old.spec, original.spec);
    assert_eq!(health::kubernetes::class_name(&old), "a");
}

#[test]
fn advice_names_the_template_that_created_the_claim() {
    let claim = claim(json!({}));
    let templates = json!({"volumeClaimTemplates": [{"metadata": {"name": "data"}}]});
    let sets = [("shop", "other"), ("blog", "pg"), ("shop", "pg")].map(|(namespace, name)| {
        decode(json!({"metadata": {"namespace": namespace, "name": name}, "spec": templates}))
    });
    let advice = manifests::advice(&record(&claim, "1Gi"), &sets);
    assert!(
        advice
            .starts_with("StatefulSet shop/pg: set storageClassName: b in the claim template data")
    );
    let advice = manifests::advice(&record(&claim, "2Gi"), &sets[..2]);
    assert!(advice.starts_with(
        "PersistentVolumeClaim shop/data-pg-0: set storageClassName: b and storage: 2Gi"
    ));
}
