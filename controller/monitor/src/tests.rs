//! Which Events follow from a series of observations.

use crate::announcer::Announcer;
use crate::installation::Suspects;
use crate::messages::{Subject, speaker};
use crate::report::Report;
use client::api::{
    GetNodeResponse, Node, NodeState, Replica, ReplicaState, ReplicaStatus, Volume, VolumeState,
};
use core::time::Duration;
use health::Observation;
use health::kubernetes::{Kubernetes, decodable};
use serde_json::json;
use tokio::time::Instant;

/// Two nodes with a replica of each of `claims`.
fn healthy(claims: &[String]) -> Observation {
    let mut seen = Observation::default();
    let mut replicas = Vec::new();
    for node in 1..=2 {
        let state = NodeState::Up.into();
        seen.cluster.nodes.push(Node { node, name: format!("n{node}"), state, ..Node::default() });
        seen.reports.insert(node, Ok(GetNodeResponse { node, ready: true, ..Default::default() }));
        replicas.push(Replica {
            node,
            in_sync: true,
            state: ReplicaState::Ready.into(),
            status: ReplicaStatus::InSync.into(),
            ..Replica::default()
        });
    }
    for claim in claims {
        seen.cluster.volumes.push(Volume {
            volume_id: claim.clone(),
            claim: claim.clone(),
            repl: 2,
            state: VolumeState::Detached.into(),
            replicas: replicas.clone(),
            ..Volume::default()
        });
    }
    seen
}

fn with_n2_down(claims: &[String]) -> Observation {
    let mut seen = healthy(claims);
    seen.cluster.nodes[1].set_state(NodeState::Down);
    seen.reports.insert(2, Err("no answer".into()));
    for volume in &mut seen.cluster.volumes {
        volume.degraded = true;
        volume.replicas[1].set_status(ReplicaStatus::Down);
    }
    seen
}

/// Plays one round, and returns its Events as `subject reason: text`.
fn round(announcer: &mut Announcer, seen: &Observation, now: Instant) -> Vec<String> {
    let mut events = Vec::new();
    for (subject, message) in announcer.due(&Report::new(seen.clone(), Kubernetes::default()), now)
    {
        let name = match &subject {
            Subject::Cluster(_) => "cluster",
            Subject::Node(name) | Subject::Claim(name) => name,
        };
        events.push(format!("{name} {}: {}", message.reason(), message.text));
        announcer.record(subject, &message, now);
    }
    events
}

#[test]
fn finding_is_announced_once_it_has_lasted_and_so_is_its_end() {
    let claims = ["shop/db".to_owned()];
    let up = healthy(&claims);
    let down = with_n2_down(&claims);
    let leaderless = Observation { leader_error: Some("no quorum".into()), ..healthy(&[]) };
    let outage = ["n2 NodeDown", "shop/db NodeDown"];
    let rounds: [(&Observation, u64, &[&str]); 13] = [
        (&down, 0, &[]),
        (&up, 0, &[]),
        (&up, 0, &[]),
        (&down, 0, &[]),
        (&down, 0, &outage),
        (&down, 29, &[]),
        (&down, 30, &outage),
        (&leaderless, 30, &[]),
        (&leaderless, 30, &["cluster NoLeader"]),
        (&leaderless, 30, &[]),
        (&up, 30, &["n2 Healthy", "shop/db Healthy"]),
        (&up, 30, &["cluster Healthy"]),
        (&up, 90, &[]),
    ];
    let mut announcer = Announcer::default();
    let start = Instant::now();
    for (number, (seen, minutes, expected)) in rounds.into_iter().enumerate() {
        let events = round(&mut announcer, seen, start + Duration::from_secs(60 * minutes));
        let heads = Vec::from_iter(events.iter().filter_map(|event| event.split(':').next()));
        assert_eq!(heads, expected, "round {number}: {events:?}");
    }
}

#[test]
fn pod_that_takes_over_announces_the_end_of_what_another_pod_has_reported() {
    let written = [
        ("PersistentVolumeClaim", "db", "NodeDown", 3),
        ("PersistentVolumeClaim", "db", "Healthy", 2),
        ("PersistentVolumeClaim", "old", "Healthy", 2),
        ("PersistentVolumeClaim", "old", "NodeDown", 1),
        ("Node", "n2", "NodeDown", 1),
    ];
    let events = written.map(|(kind, name, reason, second)| {
        let event = json!({
            "metadata": {},
            "involvedObject": { "kind": kind, "namespace": "shop", "name": name },
            "reason": reason,
            "eventTime": format!("2026-01-01T00:00:0{second}.000000Z"),
        });
        serde_json::from_value(event).expect("an Event")
    });
    let claims = ["shop/db".to_owned()];
    for (seen, reason) in [(healthy(&claims), "Healthy"), (with_n2_down(&claims), "NodeDown")] {
        let mut announcer = Announcer::continuing(events.to_vec(), Instant::now());
        let said = [(); 3].map(|()| round(&mut announcer, &seen, Instant::now())).concat();
        let heads = Vec::from_iter(said.iter().filter_map(|event| event.split(':').next()));
        assert_eq!(heads, [format!("n2 {reason}"), format!("shop/db {reason}")]);
    }
}

#[test]
fn each_claim_hears_of_its_cause_and_of_no_other_claim() {
    let claims = Vec::from_iter((100..170).map(|tenant| format!("tenant{tenant}/db")));
    let seen = with_n2_down(&claims);
    let mut announcer = Announcer::default();
    let rounds = [(); 4].map(|()| round(&mut announcer, &seen, Instant::now()));
    assert_eq!(rounds.each_ref().map(Vec::len), [0, 50, 21, 0]);
    let events = rounds.concat();
    assert!(events[0].starts_with("n2 NodeDown") && events[0].contains("Start n2"), "{events:?}");
    for event in &events[1..] {
        assert!(event.contains("in sync") && event.ends_with("a node is down (n2)"), "{event}");
        assert_eq!(event.matches("tenant").count(), 1, "{event}");
    }
}

#[test]
fn claim_hears_of_its_own_worst_finding() {
    let mut seen = with_n2_down(&["a/only-on-n2".to_owned(), "b/failed".to_owned()]);
    seen.cluster.volumes[0].replicas.remove(0);
    seen.cluster.volumes[1].failed = true;
    let mut announcer = Announcer::default();
    round(&mut announcer, &seen, Instant::now());
    let events = round(&mut announcer, &seen, Instant::now());
    for head in ["a/only-on-n2 NodeDown: no in-sync replica", "b/failed VolumeFailed"] {
        assert!(events.iter().any(|event| event.starts_with(head)), "{head}: {events:?}");
    }
}

#[test]
fn web_pod_on_a_silent_node_does_not_write_the_events() {
    let pods = [("a", "n2"), ("b", "n1")].map(|(name, node)| {
        let labels =
            json!({ "app.kubernetes.io/name": "holdfast", "app.kubernetes.io/component": "web" });
        json!({
            "kind": "Pod",
            "metadata": { "name": name, "labels": labels },
            "spec": { "nodeName": node },
            "status": { "conditions": [{ "type": "Ready", "status": "True" }] },
        })
    });
    let kubernetes = Kubernetes { objects: decodable(pods.into()), ..Kubernetes::default() };
    for (seen, expected) in [(healthy(&[]), "a"), (with_n2_down(&[]), "b")] {
        let report = Report::new(seen, kubernetes.clone());
        assert_eq!(speaker(&report).map(resources::meta::name), Some(expected));
    }
}

#[test]
fn volume_without_a_persistent_volume_is_reported_in_the_second_round() {
    let mut seen = healthy(&["shop/db".to_owned()]);
    seen.cluster.volumes[0].binding = "{}".into();
    let mut suspects = Suspects::default();
    for expected in [0, 1, 1] {
        suspects.confirm(&mut seen, &Kubernetes::default());
        assert_eq!(seen.unbound.len(), expected);
    }
}
