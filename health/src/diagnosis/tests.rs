//! Faults that the lab cannot inject below Kubernetes, or only slowly. tests/e2e/tests/catalogue has the others.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::Condition::{self, *};
use crate::kubernetes::{DRIVER, LogTail};
use crate::testing::{as_gathered, healthy, report, silence, take_down};
use client::api::{
    Event, Latency, Link, Pool, PoolMode, PoolState, ReplicaProgress, ReplicaRole, ReplicaStatus,
    Tls, VolumeState,
};
use serde_json::{Value, json};
use types::ErrorCode;

const DAY_MS: u64 = 86_400_000;
const NOW_MS: u64 = 20_000 * DAY_MS;

/// A healthy cluster on Kubernetes, whose volume the pod shop/pg-0 uses.
struct World {
    seen: Observation,
    objects: Vec<Value>,
    log_tails: Vec<LogTail>,
}

fn own_pod(component: &str, node: &str) -> Value {
    let labels =
        json!({"app.kubernetes.io/name": "holdfast", "app.kubernetes.io/component": component});
    json!({
        "kind": "Pod",
        "metadata": {"namespace": "holdfast-system", "name": format!("{component}-{node}"), "labels": labels},
        "spec": {"nodeName": node},
        "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]},
    })
}

fn claim(name: &str, class: &str, volume: &str) -> Value {
    json!({
        "kind": "PersistentVolumeClaim",
        "metadata": {"namespace": "shop", "name": name, "uid": name},
        "spec": {"storageClassName": class, "volumeName": volume},
    })
}

fn pod(name: &str, node: &str, phase: &str) -> Value {
    json!({
        "kind": "Pod",
        "metadata": {"namespace": "shop", "name": name, "uid": name},
        "spec": {"nodeName": node, "volumes": [{"persistentVolumeClaim": {"claimName": "data-pg-0"}}]},
        "status": {"phase": phase},
    })
}

fn warning(uid: &str, message: &str) -> Value {
    json!({"kind": "Event", "type": "Warning", "message": message, "involvedObject": {"uid": uid}})
}

impl World {
    fn new() -> Self {
        let mut seen = healthy();
        seen.unix_ms = NOW_MS;
        let member =
            |node| ReplicaProgress { node, role: ReplicaRole::Member.into(), ..Default::default() };
        report(&mut seen, 1).attachments[0].replicas = vec![member(1), member(2)];
        let source = json!({"driver": DRIVER, "volumeHandle": "v"});
        let mut objects = vec![
            json!({"kind": "StorageClass", "metadata": {"name": "two"}, "provisioner": DRIVER}),
            json!({"kind": "PersistentVolume", "metadata": {"name": "pvc-1"}, "spec": {"csi": source}}),
            claim("data-pg-0", "two", "pvc-1"),
            pod("pg-0", "n1", "Running"),
        ];
        objects.extend(["controller", "ca", "web"].map(|component| own_pod(component, "n1")));
        for number in 1..=3 {
            report(&mut seen, number).unix_ms = NOW_MS;
            let name = format!("n{number}");
            let status = json!({"conditions": [{"type": "Ready", "status": "True"}]});
            objects.push(json!({"kind": "Node", "metadata": {"name": name}, "status": status}));
            objects.extend([own_pod("node", &name), own_pod("guard", &name)]);
        }
        Self { seen, objects, log_tails: Vec::new() }
    }

    fn object(&mut self, name: &str) -> &mut Value {
        self.objects.iter_mut().find(|object| object["metadata"]["name"] == name).unwrap()
    }

    fn delete(&mut self, name: &str) {
        self.objects.retain(|object| object["metadata"]["name"] != name);
    }

    fn kubernetes(&self) -> Kubernetes {
        Kubernetes { objects: as_gathered(&self.objects), log_tails: self.log_tails.clone() }
    }

    fn diagnose(&self) -> Diagnosis {
        diagnose(&self.seen, &self.kubernetes())
    }
}

fn all_certificates_expired(world: &mut World) {
    world.seen.leader_error = Some("no leader".into());
    for node in 1..=3 {
        let expires_unix_seconds = (NOW_MS - 30 * DAY_MS) / 1000;
        let report = report(&mut world.seen, node);
        report.tls = Some(Tls { expires_unix_seconds, ..Tls::default() });
        report.ready = false;
    }
}

fn clock_is_months_ahead(world: &mut World) {
    let report = report(&mut world.seen, 2);
    report.unix_ms += 90 * DAY_MS;
    report.tls = Some(Tls { expires_unix_seconds: NOW_MS / 1000, ..Tls::default() });
}

fn disk_has_stalled(world: &mut World) {
    let replica = &mut world.seen.cluster.volumes[0].replicas[1];
    replica.in_sync = false;
    replica.set_status(ReplicaStatus::Rebuilding);
    report(&mut world.seen, 2).pools[0].latency =
        Some(Latency { stalled_us: 15_000_000, ..Latency::default() });
}

fn draining_disk_hangs(world: &mut World, replica_count: u64) {
    let pool = &mut report(&mut world.seen, 3).pools[0];
    pool.path = "/dev/sdb".into();
    pool.latency = Some(Latency { waiting_us: 7_000_000, ..Latency::default() });
    pool.set_mode(PoolMode::Draining);
    let listed = Pool { replica_count, ..pool.clone() };
    world.seen.cluster.nodes[2].pools = vec![listed];
}

fn disk_has_another_name(world: &mut World) {
    world.seen.cluster.volumes[0].replicas.truncate(1);
    world.seen.cluster.volumes[0].replicas[0].set_status(ReplicaStatus::Down);
    let pool = &mut report(&mut world.seen, 1).pools[0];
    pool.set_state(PoolState::Foreign);
    pool.found_at = "/dev/sdc".into();
}

fn data_directories_are_empty(world: &mut World) {
    world.seen.leader_error = Some("no leader".into());
    for node in 2..=3 {
        let report = report(&mut world.seen, node);
        report.suspended = "its Raft log is missing".into();
        report.pools[0].bytes = 0;
        report.pools[0].set_state(PoolState::Blank);
    }
}

fn node_is_not_selected(world: &mut World) {
    take_down(&mut world.seen, 2);
    world.delete("node-n2");
}

fn all_node_pods_are_deleted(world: &mut World) {
    world.seen = Observation::default();
    for name in ["node-n1", "node-n2", "node-n3"] {
        world.delete(name);
    }
    world.object("controller-n1")["status"] = json!({"phase": "Pending"});
}

fn replicator_keeps_crashing(world: &mut World) {
    take_down(&mut world.seen, 2);
    let state = json!({"waiting": {"reason": "CrashLoopBackOff"}});
    world.object("node-n2")["status"]["containerStatuses"] = json!([{"state": state}]);
    let log = ErrorCode::RaftLogOutOfSpace.tag("cannot write");
    world.log_tails.push(LogTail {
        node: "n2".into(),
        container: "node-n2/replicator".into(),
        log,
    });
}

fn node_is_drained(world: &mut World) {
    world.object("n2")["spec"]["unschedulable"] = true.into();
    world.delete("guard-n2");
}

fn class_has_a_wrong_parameter(world: &mut World) {
    let error = ErrorCode::InvalidParameter.tag("repl: 7 is not accepted\x1b[2J");
    world.objects.extend([claim("new", "two", ""), warning("new", &error)]);
}

fn target_fails(world: &mut World) {
    let status = json!({"state": "Failing", "error": "wrong region"});
    let spec = json!({"secretName": "s"});
    world.objects.push(
        json!({"kind": "BackupTarget", "metadata": {"name": "offsite"}, "spec": spec, "status": status}),
    );
}

fn link_is_far(world: &mut World) {
    let link = |node, round_trip_us| Link {
        node,
        round_trip_us,
        best_round_trip_us: round_trip_us,
        ..Link::default()
    };
    report(&mut world.seen, 1).links = vec![link(2, 60_000), link(3, 200)];
}

fn node_dies_during_its_update(world: &mut World) {
    take_down(&mut world.seen, 2);
    world.object("n2")["status"]["conditions"][0]["status"] = "Unknown".into();
    world.object("node-n2")["status"] = json!({"phase": "Pending"});
}

struct Row {
    fault: fn(&mut World),
    cause: Condition,
    evidence: &'static str,
    advice: &'static str,
}

const fn row(
    fault: fn(&mut World),
    cause: Condition,
    evidence: &'static str,
    advice: &'static str,
) -> Row {
    Row { fault, cause, evidence, advice }
}

const ROWS: &[Row] = &[
    row(all_certificates_expired, CertificateInvalid, "n1 expired 30 days ago", "start the CA"),
    row(clock_is_months_ahead, ClockWrong, "n2 is 90 days ahead", "Set the clock of n2"),
    row(disk_has_stalled, DiskStalled, "n2 stalled for 15.0 s", "kernel log on n2"),
    row(|world| draining_disk_hangs(world, 1), DiskStalled, "for 7.0 s", "pool drain n3 /dev/sdb"),
    row(|world| draining_disk_hangs(world, 0), DiskStalled, "for 7.0 s", "pool remove n3 /dev/sdb"),
    row(disk_has_another_name, PoolMoved, "now at /dev/sdc", "`holdfast pool add n1 /dev/sdc`"),
    row(data_directories_are_empty, DataMissing, "n2 has neither", "are mounted"),
    row(node_is_not_selected, NodePodMissing, "n2 is ready in Kubernetes", "describe node n2"),
    row(
        all_node_pods_are_deleted,
        NodePodMissing,
        "no holdfast-node pod exists",
        "Apply the chart",
    ),
    row(replicator_keeps_crashing, PodNotStarted, "cannot write", "filesystem on n2"),
    row(node_dies_during_its_update, NodeDown, "n2 is down", "Start n2"),
    row(node_is_drained, NodeDrained, "n2 was drained", "`kubectl uncordon n2`"),
    row(|world| world.delete("controller-n1"), DeploymentDown, "holdfast-controller", "the chart"),
    row(class_has_a_wrong_parameter, ClaimStuck, "repl: 7 is not accepted [2J", "must recreate it"),
    row(
        |world| world.objects.push(claim("typo", "holdfast-replicatd", "")),
        ClaimStuck,
        "does not exist",
        "storageclasses",
    ),
    row(
        |world| world.objects.push(pod("second", "n2", "Pending")),
        PodStuck,
        "attached to n1, used by pod shop/pg-0",
        "Delete the pod",
    ),
    row(target_fails, TargetFailing, "wrong region", "annotate backuptarget offsite"),
    row(link_is_far, LinkSlow, "takes 60 ms for a round trip", "route to n2"),
    row(
        |world| report(&mut world.seen, 1).attachments[0].volume_bytes = 1 << 30,
        DeviceNotExpanded,
        "shop/data-pg-0",
        "volume expand",
    ),
];

#[test]
fn root_cause_comes_first_with_its_evidence_and_its_step() {
    for Row { fault, cause, evidence, advice } in ROWS {
        let mut world = World::new();
        fault(&mut world);
        let diagnosis = world.diagnose();
        let first = diagnosis.findings.first().unwrap_or_else(|| panic!("{cause:?}: healthy"));
        assert_eq!(first.condition, *cause, "{diagnosis:#?}");
        assert!(first.text.contains(evidence) && first.next.contains(advice), "{first:#?}");
        assert!(diagnosis.roots().all(|(_, root)| root.condition == *cause), "{diagnosis:#?}");
    }
}

#[test]
fn what_is_normal_is_no_finding() {
    let harmless: &[fn(&mut World)] = &[
        |_| {},
        // Cordoned, but not drained.
        |world| world.object("n2")["spec"]["unschedulable"] = true.into(),
        // The observer's own clock is wrong.
        |world| world.seen.unix_ms += DAY_MS,
        // The distance is intended.
        |world| {
            link_is_far(world);
            world.seen.cluster.nodes[1].zone = "far".into();
        },
        // A stall is over, and has left nothing behind.
        |world| {
            disk_has_stalled(world);
            world.seen.cluster.volumes = healthy().cluster.volumes;
        },
        |world| world.objects.push(claim("foreign", "nfs", "")),
        |world| world.objects.push(claim("no-error-yet", "two", "")),
        // A rollout, whose old pod is still stopping.
        |world| {
            world.objects.push(pod("second", "n2", "Pending"));
            world.object("second")["metadata"]["creationTimestamp"] = "2024-10-03T23:59:30Z".into();
        },
    ];
    for (row, change) in harmless.iter().enumerate() {
        let mut world = World::new();
        change(&mut world);
        assert_eq!(world.diagnose().findings, [], "row {row}");
    }
}

#[test]
fn root_cause_names_the_claims_and_pods_of_its_consequences() {
    let mut world = World::new();
    node_is_not_selected(&mut world);
    let diagnosis = world.diagnose();
    let root = &diagnosis.findings[0];
    assert_eq!(root.claims, ["shop/data-pg-0"]);
    assert_eq!(root.pods, ["shop/pg-0"]);
    let effects = Vec::from_iter(diagnosis.consequences(0).map(|effect| effect.condition));
    assert_eq!(effects, [NodeDown, UnderReplicated, QuorumAtRisk]);
    assert!(diagnosis.consequences(0).all(|effect| effect.next.is_empty()));
}

#[test]
fn why_gives_the_step_of_the_first_finding() {
    for fault in [disk_has_stalled, disk_has_another_name, node_is_not_selected, link_is_far] {
        let mut world = World::new();
        fault(&mut world);
        let answer = why::why(&world.seen, &world.kubernetes(), "pod/pg-0").unwrap();
        assert_eq!(answer.finding.unwrap().next, world.diagnose().findings[0].next);
    }
}

#[test]
fn restart_of_a_node_only_asks_to_wait() {
    let mut world = World::new();
    silence(&mut world.seen, 2);
    world.seen.cluster.nodes[1].restarting = true;
    let replica = &mut world.seen.cluster.volumes[0].replicas[1];
    replica.in_sync = false;
    replica.set_status(ReplicaStatus::Rebuilding);

    let findings = world.diagnose().findings;
    assert_eq!(findings[0].text, "node n2 is restarting");
    assert!(findings[0].next.starts_with("Wait"));
    assert!(findings[1..].iter().all(|effect| effect.next.is_empty()), "{findings:?}");
}

#[test]
fn unrelated_problems_stay_apart() {
    let mut world = World::new();
    disk_has_stalled(&mut world);
    silence(&mut world.seen, 3);
    let roots = Vec::from_iter(world.diagnose().roots().map(|(_, root)| root.condition));
    assert_eq!(roots, [DiskStalled, NodeUnresponsive]);
}

#[test]
fn events_of_a_tenant_choose_no_harmful_advice() {
    let mut world = World::new();
    world.objects.extend([claim("new", "two", ""), warning("new", "")]);
    for code in ErrorCode::ALL {
        world.objects.last_mut().unwrap()["message"] = code.tag("text").into();
        for Finding { next, .. } in world.diagnose().findings {
            assert!(!next.contains("--force") && !next.contains("wipefs"), "{next}");
        }
    }

    all_node_pods_are_deleted(&mut world);
    world.objects.push(json!({
        "kind": "Event",
        "metadata": {"namespace": "shop"},
        "reason": "FailedCreate",
        "involvedObject": {"name": "holdfast-node"},
        "message": "violates PodSecurity",
    }));
    assert_eq!(world.diagnose().findings[0].condition, NodePodMissing);
}

#[test]
fn failed_device_is_a_finding_only_if_its_volume_has_not_gone_elsewhere() {
    for (state, expected) in
        [(VolumeState::Attached, vec![]), (VolumeState::Detached, vec![DeviceSuperseded])]
    {
        let mut seen = healthy();
        seen.cluster.volumes[0].set_state(state);
        report(&mut seen, 1).attachments[0].failed = true;
        let findings = diagnose(&seen, &Kubernetes::default()).findings;
        assert_eq!(Vec::from_iter(findings.iter().map(|finding| finding.condition)), expected);
        assert!(findings.iter().all(|finding| finding.next.contains("shop/data-pg-0 --on n1")));
    }
}

#[test]
fn paused_volume_is_named_without_a_leader_and_gets_no_advice_that_needs_one() {
    let mut seen = healthy();
    seen.leader_error = Some("no answer".into());
    seen.cluster.volumes.clear();
    seen.events.push(Event { volume_id: "v".into(), volume: "db".into(), ..Event::default() });
    report(&mut seen, 1).attachments[0].paused = "n2 is unreachable".into();
    let findings = diagnose(&seen, &Kubernetes::default()).findings;
    let paused =
        findings.iter().find(|finding| finding.condition == ReplicasNotResponding).unwrap();
    assert_eq!((paused.text.as_str(), paused.next.as_str()), ("I/O is paused: db", ""));
}
