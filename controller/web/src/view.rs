//! Converts the cluster's state to the JSON that the page reads. Health is assessed elsewhere.

use axum::body::Bytes;
use client::api::{Node, NodeState, Pool, Replica, Snapshot, Volume};
use client::backup::{BASE_PREFIX, MANUAL};
use core::cmp::Reverse;
use health::{Condition, Diagnosis, Health, Observation, Progress, abridged, in_sync, label};
use serde::Serialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The worst condition of each volume, by volume ID.
pub type Troubles = BTreeMap<String, Condition>;

pub fn to_json(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).expect("all keys are strings").into()
}

pub fn troubles(diagnosis: &Diagnosis) -> Troubles {
    let worst = diagnosis.worst_by_volume().into_iter();
    worst.map(|(id, finding)| (id.to_owned(), finding.condition)).collect()
}

/// The state that changes from second to second. Its size does not depend on the number of volumes.
pub fn overview(seen: &Observation, diagnosis: &Diagnosis) -> Value {
    let reasons = diagnosis.roots().map(|(index, root)| {
        let effects = diagnosis.consequences(index);
        let effects = effects.map(|effect| json!({"text": effect.text, "next": effect.next}));
        json!({
            "health": diagnosis.harm(index),
            "text": root.text,
            "cause": root.cause,
            "next": root.next,
            "claims": list(&root.claims),
            "pods": list(&root.pods),
            "consequences": Vec::from_iter(effects),
        })
    });
    let mut nodes: Vec<&Node> = seen.cluster.nodes.iter().collect();
    nodes.sort_by_key(|node| &node.name);
    let mut overview =
        json!({"health": diagnosis.health, "confirmed": seen.leader_error.is_none()});
    overview["reasons"] = reasons.collect();
    overview["nodes"] = nodes.into_iter().map(|one| node(one, seen, diagnosis)).collect();
    overview["backups"] = health::describe_backups(seen).into();
    overview["tasks"] = seen.progress.iter().map(task).collect();
    overview
}

/// `None` if there are no names.
fn list(names: &[String]) -> Option<String> {
    (!names.is_empty()).then(|| abridged(names.iter().map(String::as_str)))
}

fn node(node: &Node, seen: &Observation, diagnosis: &Diagnosis) -> Value {
    let reason = diagnosis.findings.iter().find(|reason| reason.node == Some(node.node));
    let report = seen.report(node.node);
    let pools: Vec<_> =
        node.pools_with(report).iter().map(|record| pool(record, report.is_some())).collect();
    json!({
        "node": node.node,
        "name": node.name,
        "state": if report.is_none() && node.state() == NodeState::Up { "not responding" } else { node.state().name() },
        "health": reason.map_or(Health::Healthy, |reason| reason.health),
        "role": if node.node == seen.cluster.leader { "leader" } else { node.raft_role().name() },
        "zone": node.zone,
        "pools": pools,
        "replicas": node.replica_count,
    })
}

fn pool(pool: &Pool, reported: bool) -> Value {
    json!({
        "path": pool.path,
        "class": pool.priority_io,
        "state": pool.state().name(),
        "mode": pool.mode().name(),
        "bytes": pool.bytes,
        "used_bytes": reported.then(|| pool.bytes.saturating_sub(pool.free_bytes)),
        "provisioned_bytes": pool.provisioned_bytes,
        "replicas": pool.replica_count,
    })
}

fn task(progress: &Progress) -> Value {
    let mut task = json!(progress.task);
    task["bytes_per_second"] = progress.bytes_per_second.into();
    task["seconds_left"] = progress.seconds_left().into();
    task
}

#[derive(Serialize)]
struct Lists<'a> {
    volumes: Vec<Row<'a>>,
    snapshots: Vec<SnapshotRow<'a>>,
}

#[derive(Serialize)]
struct SnapshotRow<'a> {
    #[serde(flatten)]
    snapshot: &'a Snapshot,
    /// The name that a user gave to the snapshot, or to what has taken it.
    label: &'a str,
    /// What the label is the name of; empty if it is the snapshot's own.
    origin: &'static str,
}

#[derive(Serialize)]
struct Row<'a> {
    id: &'a str,
    name: &'a str,
    label: &'a str,
    size_bytes: u64,
    state: &'static str,
    attached_node: u64,
    /// The nodes that use a shared volume, with their roles.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    clients: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    migration: Option<String>,
    desired: u32,
    in_sync: usize,
    /// 0: never.
    backup_unix_ms: u64,
    /// Any problem other than missing replicas.
    trouble: Option<&'static str>,
    replicas: Vec<Cell<'a>>,
}

#[derive(Serialize)]
struct Cell<'a> {
    node: u64,
    status: &'a str,
    leaving: bool,
}

/// Volumes are sorted by worst health, then those with a moving replica, then by name. Snapshots
/// are sorted newest first.
pub fn inventory(volumes: &[Volume], snapshots: &[Snapshot], troubles: &Troubles) -> Bytes {
    let trouble = |volume: &Volume| troubles.get(&volume.volume_id).copied();
    let mut volumes: Vec<&Volume> = volumes.iter().collect();
    volumes.sort_by_cached_key(|volume| {
        let moves = volume.replicas.iter().any(|replica| replica.leaving);
        (Reverse((trouble(volume).map(Condition::health), moves)), label(volume))
    });
    let volumes = volumes.into_iter().map(|volume| row(volume, trouble(volume))).collect();
    let mut snapshots: Vec<&Snapshot> = snapshots.iter().collect();
    snapshots.sort_by_key(|snapshot| Reverse(snapshot.created_unix_ms));
    to_json(&Lists { volumes, snapshots: snapshots.into_iter().map(snapshot_row).collect() })
}

fn snapshot_row(snapshot: &Snapshot) -> SnapshotRow<'_> {
    let group = snapshot.group_name.as_str();
    let series = |prefix: &str| Some(group.strip_prefix(prefix)?.split_once('/')?.0);
    let (label, origin) = if !snapshot.claim.is_empty() {
        (snapshot.claim.as_str(), "VolumeSnapshot")
    } else if let Some(owner) = series(BASE_PREFIX) {
        let label = if owner.starts_with(MANUAL) { "manual backup" } else { owner };
        (label, "kept for the next backup")
    } else if let Some(schedule) = series("schedule/") {
        (schedule, "SnapshotSchedule")
    } else if !group.is_empty() {
        (group, "group snapshot")
    } else {
        (snapshot.name.as_str(), "")
    };
    SnapshotRow { snapshot, label, origin }
}

fn row(volume: &Volume, trouble: Option<Condition>) -> Row<'_> {
    Row {
        id: &volume.volume_id,
        name: &volume.name,
        label: label(volume),
        size_bytes: volume.size_bytes,
        state: volume.state().name(),
        attached_node: volume.attached_node,
        clients: health::shares::clients(volume),
        migration: health::migration::describe(volume),
        desired: volume.repl,
        in_sync: in_sync(volume),
        backup_unix_ms: volume.backup_unix_ms,
        trouble: trouble
            .filter(|condition| {
                !matches!(condition, Condition::UnderReplicated | Condition::TooFewNodes)
            })
            .map(|condition| condition.cause().symptom),
        replicas: volume.replicas.iter().map(cell).collect(),
    }
}

fn cell(replica: &Replica) -> Cell<'_> {
    Cell { node: replica.node, status: replica.status().name(), leaving: replica.leaving }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use client::api::{ShareClient, StalledJob};

    #[test]
    fn snapshots_are_shown_under_the_names_that_users_gave() {
        for (claim, group, label) in [
            ("", "", "generated"),
            ("shop/monday", "", "shop/monday"),
            ("", "schedule/hourly/20260101-000000-0123abcd", "hourly"),
            ("", "holdfast-backup/nightly/20260101-023000-0123abcd", "nightly"),
            ("", "holdfast-backup/@0123abcd/20260101-120000.000001", "manual backup"),
            ("", "before-upgrade", "before-upgrade"),
        ] {
            let snapshot = Snapshot {
                name: "generated".into(),
                claim: claim.into(),
                group_name: group.into(),
                ..Snapshot::default()
            };
            assert_eq!(snapshot_row(&snapshot).label, label);
        }
    }

    #[test]
    fn stalled_job_is_shown_in_the_overview_and_at_its_volume() {
        let mut seen = Observation::default();
        seen.cluster.stalled_jobs = vec![StalledJob {
            kind: "move".into(),
            subject: "shop/data".into(),
            volume_id: "v".into(),
            stalled_seconds: 130,
            last_error: "bad block".into(),
            node: 0,
        }];
        let diagnosis = health::diagnose(&seen, &Default::default());
        let page = overview(&seen, &diagnosis);
        let text = "the move of shop/data has made no progress for 2 min; last error: bad block";
        let reasons = page["reasons"].as_array().unwrap();
        assert!(reasons.iter().any(|reason| reason["text"] == text), "{page}");

        let volume = Volume { volume_id: "v".into(), ..Volume::default() };
        let lists = inventory(&[volume], &[], &troubles(&diagnosis));
        let lists: Value = serde_json::from_slice(&lists).unwrap();
        assert_eq!(lists["volumes"][0]["trouble"], "a job makes no progress");
    }

    #[test]
    fn only_a_shared_volume_lists_clients() {
        let clients =
            |volume: &Volume| serde_json::to_value(row(volume, None)).unwrap()["clients"].take();
        let mut volume = Volume::default();
        assert!(clients(&volume).is_null());
        let client = ShareClient { node_name: "n2".into(), down: true, ..ShareClient::default() };
        volume.share.get_or_insert_default().clients.push(client);
        assert_eq!(clients(&volume)[0], "n2 (down)");
    }
}
