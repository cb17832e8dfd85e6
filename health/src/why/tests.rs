#![allow(clippy::unwrap_used)]

use super::*;
use crate::kubernetes::LogTail;
use crate::testing::{as_gathered, healthy, report, share, silence, take_down};
use client::api::DeadMount;
use serde_json::{Value, json};

const CLAIM: &str = "PersistentVolumeClaim";

/// A [`Kubernetes`] whose objects are still as the API server sends them.
#[derive(Default)]
struct Fixture {
    objects: Vec<Value>,
    log_tails: Vec<LogTail>,
}

fn why(seen: &Observation, fixture: &Fixture, name: &str) -> Result<Answer, Error> {
    let objects = as_gathered(&fixture.objects);
    super::why(seen, &Kubernetes { objects, log_tails: fixture.log_tails.clone() }, name)
}

fn pod(name: &str, node: &str, phase: &str, claim: &str) -> Value {
    json!({
        "kind": "Pod",
        "metadata": { "namespace": "shop", "name": name, "uid": name },
        "spec": { "nodeName": node, "volumes": [{ "persistentVolumeClaim": { "claimName": claim } }] },
        "status": { "phase": phase },
    })
}

fn claim(name: &str, class: &str, volume: &str) -> Value {
    json!({
        "kind": CLAIM,
        "metadata": { "namespace": "shop", "name": name, "uid": name },
        "spec": { "storageClassName": class, "volumeName": volume, "resources": { "requests": { "storage": "20Gi" } } },
        "status": { "phase": if volume.is_empty() { "Pending" } else { "Bound" } },
    })
}

fn warning(uid: &str, second: u8, message: &str) -> Value {
    json!({
        "kind": "Event", "type": "Warning", "reason": "Failed", "message": message,
        "involvedObject": { "uid": uid }, "lastTimestamp": format!("2026-01-01T00:00:0{second}Z"),
    })
}

fn shop() -> Fixture {
    let objects = vec![
        json!({
            "kind": "StorageClass", "metadata": { "name": "two" }, "provisioner": DRIVER,
            "parameters": { "repl": "2" }, "volumeBindingMode": "WaitForFirstConsumer",
        }),
        json!({ "kind": "StorageClass", "metadata": { "name": "nfs" }, "provisioner": "nfs" }),
        json!({
            "kind": "PersistentVolume", "metadata": { "name": "pvc-1" },
            "spec": { "csi": { "driver": DRIVER, "volumeHandle": "v" } },
        }),
        json!({ "kind": "Node", "metadata": { "name": "n4" } }),
        claim("data-pg-0", "two", "pvc-1"),
        claim("large", "two", ""),
        claim("idle", "two", ""),
        claim("typo", "tow", ""),
        claim("shared", "nfs", ""),
        pod("pg-0", "n1", "Running", "data-pg-0"),
        pod("second", "n2", "Pending", "data-pg-0"),
        pod("beside", "n1", "Pending", "data-pg-0"),
        pod("large", "", "Pending", "large"),
        pod("orphan", "", "Pending", "gone"),
        warning("pg-0", 1, &ErrorCode::VolumeNotReady.tag("volume v is being created")),
        warning("beside", 2, &ErrorCode::FilesystemDamaged.tag("ext4 has errors")),
        warning("beside", 1, &ErrorCode::VolumeNotReady.tag("volume v is being created")),
        warning("large", 1, &ErrorCode::InsufficientCapacity.tag("no pool is large enough")),
    ];
    let log = ErrorCode::DeviceNotBlank.tag("the device holds ext4\nexiting");
    Fixture {
        objects,
        log_tails: vec![LogTail { node: "n4".into(), container: "node-x/join".into(), log }],
    }
}

#[test]
fn each_problem_gets_its_root_cause_and_remedy() {
    fn dead(seen: &mut Observation) {
        let mount =
            DeadMount { volume_id: "v".into(), pod_uid: "pg-0".into(), reason: "gone".into() };
        report(seen, 1).dead_mounts.push(mount);
    }
    type Damage = fn(&mut Observation);
    let cases: &[(&str, Damage, &str, &str)] = &[
        (
            "pvc/large",
            |_| {},
            "2 replicas need 2 nodes with capacity for 20Gi; n1 is full",
            "Free up",
        ),
        ("pod/large", |s| take_down(s, 2), "n2 is down", "Free up"),
        ("idle", |_| {}, "no pod uses it", "Start a pod"),
        ("typo", |_| {}, "\"tow\"", "storageclasses"),
        ("orphan", |_| {}, "claim shop/gone does not exist", "claimName"),
        ("second", |s| silence(s, 2), "attached to n1, used by pod shop/pg-0", "Delete the pod"),
        ("beside", |s| take_down(s, 2), "ext4 has errors", "e2fsck"),
        ("node/n1", dead, "pod shop/pg-0 has a dead mount of shop/data-pg-0", "Delete the pod"),
        ("pg-0", dead, "mount is dead", "Delete the pod"),
        ("pg-0", |s| take_down(s, 2), "shop/beside): node n2 is down", "Start n2"),
        ("pg-0", |s| s.leader_error = Some("none".into()), "no leader", "Repair the network"),
        ("pvc-1", |s| silence(s, 2), "n2 does not respond", "Check n2"),
        (
            "pvc-1",
            |s| (1..=2).for_each(|n| take_down(s, n)),
            "(n1 down, n2 down): node n1 is down",
            "Start n1",
        ),
        ("data-pg-0", |s| s.cluster.volumes.clear(), "volume does not exist", "Compare"),
        ("n4", |_| {}, "node-x/join is not ready", "wipefs"),
        ("RemoveNode: [NodeInUse] any wording", |_| {}, "remove", "drain"),
        ("NodeInUse", |_| {}, "remove", "drain"),
    ];
    for (name, damage, facts, next) in cases {
        let mut seen = healthy();
        damage(&mut seen);
        let found = why(&seen, &shop(), name).unwrap().finding.expect(name);
        assert!(found.facts.contains(facts) && found.next.contains(next), "{name}: {found:?}");
    }
}

#[test]
fn full_raft_disk_is_not_mistaken_for_a_full_pool() {
    let error = "write /var/lib/holdfast/raft/log: No space left on device (os error 28)";
    let message = ErrorCode::RaftLogOutOfSpace.tag(error);
    let mut seen = healthy();
    let mut kubernetes = shop();
    take_down(&mut seen, 2);
    let log = format!("{message}\n{error}");
    kubernetes.log_tails.push(LogTail { node: "n2".into(), container: "replicator".into(), log });
    for name in ["n2", &message] {
        let found = why(&seen, &kubernetes, name).unwrap().finding.unwrap();
        assert!(found.cause.contains("data directory"), "{found:?}");
        assert!(!found.next.to_lowercase().contains("delete volumes"), "{found:?}");
    }
}

#[test]
fn event_reason_counts_as_a_code() {
    let mut seen = healthy();
    let mut kubernetes = shop();
    take_down(&mut seen, 1);
    let mut event = warning("pg-0", 2, "any wording");
    event["reason"] = ErrorCode::FailoverBlocked.name().into();
    kubernetes.objects.push(event);
    let found = why(&seen, &kubernetes, "pg-0").unwrap().finding.unwrap();
    assert_eq!(found.cause, table::FAILOVER_HELD.cause);
}

#[test]
fn limits_of_a_healthy_volume_are_named() {
    let mut seen = healthy();
    let volume = &mut seen.cluster.volumes[0];
    volume.iops_limit = 100;
    volume.bandwidth_limit = 1 << 20;
    for name in ["shop/data-pg-0", "volume/pvc-1"] {
        let answer = why(&seen, &shop(), name).unwrap();
        assert!(answer.subject.contains("(limited to 100 IOPS and 1 MiB/s)"), "{answer:?}");
        assert_eq!(answer.finding, None);
    }
}

#[test]
fn old_events_and_unrelated_problems_are_ignored() {
    let mut seen = healthy();
    silence(&mut seen, 3);
    for name in ["pg-0", "shop/data-pg-0", "volume/pvc-1", "n1", "node/2", "shared"] {
        assert_eq!(why(&seen, &shop(), name).unwrap().finding, None, "{name}");
    }
}

#[test]
fn healthy_claim_names_the_pod_that_cannot_mount_it() {
    let mut unused = shop();
    unused
        .objects
        .retain(|object| object["kind"] != "Pod" || object["metadata"]["name"] == "beside");
    let mut shared = healthy();
    share(&mut shared);
    for (seen, kubernetes) in [(healthy(), unused), (shared, shop())] {
        for name in ["data-pg-0", "pvc-1"] {
            let facts = why(&seen, &kubernetes, name).unwrap().finding.expect(name).facts;
            assert!(facts.starts_with("pod shop/beside waits for its volumes on n1"), "{facts}");
            assert!(facts.contains("ext4 has errors"), "{facts}");
        }
    }
}

#[test]
fn ambiguous_and_unknown_names_are_errors() {
    let both = vec!["claim/shop/large".to_owned(), "pod/shop/large".to_owned()];
    assert_eq!(why(&healthy(), &shop(), "large"), Err(Error::Ambiguous(both)));
    assert_eq!(why(&healthy(), &shop(), "pod/n1"), Err(Error::Unknown("pod/n1".into())));
}

#[test]
fn missing_replacement_is_traced_to_the_operator() {
    let mut seen = healthy();
    let mut kubernetes = shop();
    take_down(&mut seen, 1);
    seen.cluster.volumes[0].fenced_node_name = "n1".into();
    let facts =
        |kubernetes: &Fixture| why(&seen, kubernetes, "data-pg-0").unwrap().finding.unwrap().facts;
    assert!(!facts(&kubernetes).contains("no new pod"));
    let mut data = claim("data-pg-0", "two", "pvc-1");
    let mut operator = pod("op", "n1", "Running", "none");
    data["metadata"]["labels"]["app.kubernetes.io/managed-by"] = "x".into();
    operator["metadata"]["labels"]["app.kubernetes.io/name"] = "x".into();
    kubernetes.objects.retain(|object| object["kind"] != "Pod" && object["kind"] != CLAIM);
    kubernetes.objects.extend([data, operator]);
    assert!(
        facts(&kubernetes).contains("no new pod uses it; its operator's pod shop/op was on n1")
    );
}

#[test]
fn manifests_for_portworx_are_understood() {
    let mut pod = pod("px", "", "Pending", "data-pg-0");
    let mut claim = claim("old", "", "");
    pod["spec"]["nodeName"].take();
    pod["spec"]["schedulerName"] = json!("stork");
    claim["metadata"]["annotations"][crate::kubernetes::CLASS_ANNOTATION] = json!("two");
    let mut kubernetes = shop();
    kubernetes.objects.extend([pod.clone(), claim]);
    pod["metadata"]["name"] = json!("first");
    pod["spec"]["volumes"][0]["persistentVolumeClaim"]["claimName"] = json!("idle");
    kubernetes.objects.push(pod);
    for (name, next) in [("px", "replaceStork"), ("first", "replaceStork"), ("old", "Start a pod")]
    {
        let found = why(&healthy(), &kubernetes, name).unwrap().finding.unwrap();
        assert!(found.next.contains(next), "{name}: {found:?}");
    }
}

#[test]
fn claim_that_waits_for_its_target_is_not_blamed_on_the_controller() {
    let mut kubernetes = shop();
    let mut waiting = claim("restored", "two", "");
    let message = "cannot restore yet: the target is unreachable";
    waiting["metadata"]["annotations"][crate::restores::PROGRESS_ANNOTATION] = json!(message);
    kubernetes.objects.extend([waiting, pod("app", "", "Pending", "restored")]);
    let found = why(&healthy(), &kubernetes, "app").unwrap().finding.unwrap();
    assert!(found.facts.contains(message) && found.next.contains("Do not remove"), "{found:?}");
}

#[test]
fn scheduler_is_blamed_only_while_the_claim_waits_for_a_node() {
    let restore = "cannot restore yet: the target is unreachable";
    let refusal = "0/3 nodes are available";
    for (mode, selected_node, expected) in [
        ("WaitForFirstConsumer", None, refusal),
        ("WaitForFirstConsumer", Some("n1"), restore),
        ("Immediate", None, restore),
    ] {
        let mut kubernetes = shop();
        kubernetes.objects[0]["volumeBindingMode"] = json!(mode);
        let mut waiting = claim("restored", "two", "");
        let annotations = &mut waiting["metadata"]["annotations"];
        annotations[crate::restores::PROGRESS_ANNOTATION] = json!(restore);
        if let Some(node) = selected_node {
            annotations["volume.kubernetes.io/selected-node"] = json!(node);
        }
        let mut pod = pod("app", "", "Pending", "restored");
        pod["status"]["conditions"] =
            json!([{ "type": "PodScheduled", "status": "False", "message": refusal }]);
        kubernetes.objects.extend([waiting, pod]);
        let found = why(&healthy(), &kubernetes, "app").unwrap().finding.unwrap();
        assert!(found.facts.contains(expected), "{mode}, {selected_node:?}: {found:?}");
    }
}

#[test]
fn pause_that_has_ended_is_not_a_problem() {
    for (code, shown) in [(ErrorCode::IoPaused, false), (ErrorCode::FilesystemDamaged, true)] {
        let mut seen = healthy();
        report(&mut seen, 1).notices.push(client::api::Notice {
            volume_id: "v".into(),
            reason: code.name().into(),
            warning: true,
            ..Default::default()
        });
        assert_eq!(why(&seen, &shop(), "pod/pg-0").unwrap().finding.is_some(), shown);
    }
}

#[test]
fn topology_that_no_node_satisfies_is_explained() {
    let mut kubernetes = shop();
    let mut pod = pod("far", "", "Pending", "data-pg-0");
    let message =
        "0/3 nodes are available: 1 node(s) didn't match PersistentVolume's node affinity";
    pod["status"]["conditions"] =
        json!([{ "type": "PodScheduled", "status": "False", "message": message }]);
    kubernetes.objects.push(pod);
    for (key, name, next) in [
        ("holdfast.dev/zone", "far", "one of those nodes"),
        ("holdfast.dev/zone", "idle", "Start a pod"),
        ("topology.kubernetes.io/zone", "idle", "Recreate the class"),
    ] {
        kubernetes.objects[0]["allowedTopologies"] =
            json!([{ "matchLabelExpressions": [{ "key": key }] }]);
        let found = why(&healthy(), &kubernetes, name).unwrap().finding.unwrap();
        assert!(found.next.contains(next), "{name}: {found:?}");
    }
}

#[test]
fn stalled_job_is_explained_with_its_last_error() {
    for state in [VolumeState::Attached, VolumeState::Populating] {
        let mut seen = healthy();
        let volume = &mut seen.cluster.volumes[0];
        volume.set_state(state);
        let name = volume.name.clone();
        seen.cluster.stalled_jobs = vec![client::api::StalledJob {
            volume_id: volume.volume_id.clone(),
            node: 2,
            last_error: "bad block".into(),
            ..Default::default()
        }];
        for name in [&name, "n2"] {
            let finding = why(&seen, &Fixture::default(), name).unwrap().finding.unwrap();
            assert!(finding.facts.contains("last error: bad block"), "{finding:?}");
        }
    }
}

#[test]
fn failing_schedules_and_targets_are_explained() {
    let seen = healthy();
    let claim = seen.cluster.volumes[0].claim.clone();
    let spec = json!({ "secretName": "s", "target": "t", "schedule": "@daily", "retention": {} });
    let object = |kind: &str, name: &str, status: Value| {
        let metadata = json!({ "name": name });
        json!({ "kind": kind, "metadata": metadata, "spec": spec, "status": status })
    };
    let step = json!({ "claims": { &claim: "id" }, "error": "no space" });
    let failing = json!({ "state": "Failing", "error": "no space", "steps": [step] });
    let objects = vec![
        object("BackupTarget", "offsite", json!({ "state": "Failing", "error": "wrong region" })),
        object("BackupSchedule", "nightly", failing),
        object("BackupSchedule", "new", Value::Null),
        object("SnapshotSchedule", "typo", json!({ "error": "spec.timeZone: unknown" })),
        object("SnapshotSchedule", "hourly", json!({ "state": "Idle", "error": "" })),
    ];
    let kubernetes = Fixture { objects, ..Fixture::default() };
    for (name, facts, next) in [
        ("backuptarget/offsite", "wrong region", "annotate backuptarget offsite"),
        ("nightly", "no space", "is repeated"),
        (&claim, "BackupSchedule nightly fails for it: no space", "is repeated"),
        ("backupschedule/new", "no controller", "pods are running"),
        ("typo", "spec.timeZone", "Correct the field"),
    ] {
        let found = why(&seen, &kubernetes, name).unwrap().finding.unwrap();
        assert!(found.facts.contains(facts) && found.next.contains(next), "{name}: {found:?}");
    }
    let idle = Answer { subject: "SnapshotSchedule hourly is idle".into(), finding: None };
    assert_eq!(why(&seen, &kubernetes, "hourly"), Ok(idle));
}

fn with_reason(reason: &str, mut event: Value) -> Value {
    event["reason"] = reason.into();
    event
}

#[test]
fn refused_expansion_is_reported_and_stale_events_are_not() {
    let refusal = ErrorCode::InsufficientCapacity.tag("n2 has no capacity");
    let condition = |kind: &str, message: &str| json!([{ "type": kind, "message": message }]);
    // The claim's capacity and conditions, an Event of the resizer, and parts of the facts and advice.
    let rows = [
        (
            "10Gi",
            condition("ControllerResizeError", &refusal),
            "",
            Some(("no capacity", "Free up")),
        ),
        ("10Gi", condition("Resizing", ""), &refusal, Some(("no capacity", "Free up"))),
        ("10Gi", json!([]), "any other error", Some(("any other error", "request a smaller size"))),
        ("10Gi", condition("Resizing", ""), "", Some(("from 10Gi to 20Gi", "are running"))),
        ("10Gi", condition("FileSystemResizePending", ""), &refusal, Some(("filesystem", "a pod"))),
        ("20Gi", condition("Resizing", ""), &refusal, None),
    ];
    for (capacity, conditions, error, expected) in rows {
        let mut kubernetes = shop();
        let data =
            kubernetes.objects.iter_mut().find(|object| object["metadata"]["uid"] == "data-pg-0");
        let status = &mut data.unwrap()["status"];
        status["capacity"]["storage"] = capacity.into();
        status["conditions"] = conditions;
        kubernetes.objects.push(with_reason("ReplicasMissing", warning("data-pg-0", 9, "1 of 2")));
        if !error.is_empty() {
            kubernetes
                .objects
                .push(with_reason("VolumeResizeFailed", warning("data-pg-0", 1, error)));
        }
        for name in ["pod/pg-0", "claim/data-pg-0", "volume/pvc-1"] {
            match (why(&healthy(), &kubernetes, name).unwrap().finding, expected) {
                (None, None) => {}
                (Some(found), Some((facts, next))) => {
                    assert!(found.facts.contains(facts) && found.next.contains(next), "{found:?}");
                    assert!(!found.facts.contains("ReplicasMissing"), "{found:?}");
                }
                (found, _) => panic!("{name}: expected {expected:?}, found {found:?}"),
            }
        }
    }
}

#[test]
fn error_whose_cause_is_over_gets_no_remedy_for_it() {
    for code in [ErrorCode::NoQuorum, ErrorCode::NodeDown, ErrorCode::NoReplicaAvailable] {
        let mut kubernetes = shop();
        kubernetes.objects.retain(|object| object["kind"] != "Event");
        for uid in ["beside", "large"] {
            kubernetes.objects.push(warning(uid, 1, &code.tag("earlier")));
        }
        for name in ["pod/beside", "claim/large"] {
            let found = why(&healthy(), &kubernetes, name).unwrap().finding.unwrap();
            assert_eq!(found.next, table::RESOLVED.next, "{code} {name}");
        }
    }
}

#[test]
fn notice_has_advice_unless_the_state_contradicts_it() {
    for (reason, expected) in [
        ("MetadataDiverged", None),
        ("FilesystemNearlyFull", None),
        ("PoolNotExpanded", Some(table::OWN_WARNING.next)),
    ] {
        let mut seen = healthy();
        let notice =
            client::api::Notice { reason: reason.into(), warning: true, ..Default::default() };
        report(&mut seen, 1).notices.push(notice);
        let found = why(&seen, &shop(), "n1").unwrap().finding;
        assert_eq!(found.map(|found| found.next).as_deref(), expected, "{reason}");
    }
}

#[test]
fn denied_user_is_told_which_roles_to_ask_for() {
    let leader_error = Some(ErrorCode::PermissionDenied.tag("nodes is forbidden"));
    let seen = Observation { leader_error, ..Observation::default() };
    assert_eq!(crate::diagnose(&seen, &Kubernetes::default()).health, Health::Unknown);
    for name in ["PermissionDenied", "n1"] {
        let next = why(&seen, &Fixture::default(), name).unwrap().finding.unwrap().next;
        assert!(next.contains("holdfast-administrator"), "{next}");
        assert!(!next.contains("socket") && !next.contains("replicators"), "{next}");
    }
}

#[test]
fn pod_does_not_wait_for_the_node_that_serves_its_shared_volume() {
    let mut seen = healthy();
    share(&mut seen);
    let mut fixture = shop();
    let subject = why(&seen, &fixture, "data-pg-0").unwrap().subject;
    assert!(subject.contains("is shared by n1 (server), n3 and"), "{subject}");
    assert_eq!(why(&seen, &fixture, "second").unwrap().finding, None);

    fixture.objects.push(warning("second", 1, &ErrorCode::NfsClientMissing.tag("no nfs4")));
    let finding = why(&seen, &fixture, "second").unwrap().finding.unwrap();
    assert!(finding.next.contains("modprobe nfsv4"), "{finding:?}");

    share(&mut seen).server_address.clear();
    let finding = why(&seen, &fixture, "pg-0").unwrap().finding.unwrap();
    assert_eq!(finding.cause, Condition::ShareNotServed.cause().cause);
    assert!(finding.facts.contains("n1 (starting to serve)"), "{finding:?}");
}

#[test]
fn failure_to_serve_is_the_cause_only_until_there_is_a_server() {
    let mut seen = healthy();
    report(&mut seen, 3).notices.push(client::api::Notice {
        volume_id: "v".into(),
        reason: ErrorCode::ShareUnavailable.name().into(),
        message: "the NFS server has exited".into(),
        warning: true,
        ..Default::default()
    });
    share(&mut seen).server_address.clear();
    let finding = why(&seen, &shop(), "data-pg-0").unwrap().finding.unwrap();
    assert!(finding.facts.contains("has exited"), "{finding:?}");
    share(&mut seen);
    let mut fixture = shop();
    fixture.objects.retain(|object| object["status"]["phase"] != "Pending");
    assert_eq!(why(&seen, &fixture, "data-pg-0").unwrap().finding, None);
}

#[test]
fn only_a_third_node_waits_for_a_migratable_volume() {
    let mut seen = healthy();
    seen.cluster.volumes[0].migratable = true;
    assert_eq!(why(&seen, &shop(), "second").unwrap().finding, None);

    seen.cluster.volumes[0].migration = Some(client::api::Migration {
        source_name: "n1".into(),
        target_name: "n4".into(),
        ..Default::default()
    });
    assert!(why(&seen, &shop(), "second").unwrap().finding.is_some());
    let subject = why(&seen, &shop(), "data-pg-0").unwrap().subject;
    assert!(subject.contains("migrating from n1 to n4"), "{subject}");
}

#[test]
fn lost_blocks_are_explained_for_a_volume_its_snapshot_and_a_deleted_volume() {
    let mut seen = healthy();
    seen.cluster.volumes[0].lost.push(client::api::LostBlocks {
        snapshot_id: "id".into(),
        snapshot_name: "monday".into(),
        offset: 4096,
        blocks: 1,
    });
    for remedy in ["accept-loss shop/data-pg-0", "then delete the snapshots"] {
        for name in ["pvc-1", "shop/data-pg-0", "monday"] {
            let finding = why(&seen, &Fixture::default(), name).unwrap().finding.unwrap();
            assert!(finding.facts.ends_with("at byte 4096 of snapshot monday"), "{finding:?}");
            assert!(finding.next.contains(remedy), "{finding:?}");
        }
        seen.cluster.deleted_volumes.append(&mut seen.cluster.volumes);
    }
}
