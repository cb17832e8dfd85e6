//! Rendering of synthetic responses. tests/e2e/tests/metrics.rs tests with a cluster and
//! Prometheus.

use super::scrape::Scrape;
use client::api::{
    Event, EventKind, FailoverStep, GetClusterResponse, IoStatistics, Node, NodeState,
    OperationStatistics, PoolStatistics, Replica, ReplicaStatistics, ReplicaStatus, Snapshot,
    Statistics, Usage, Volume, VolumeState, VolumeStatistics,
};
use client::record::learn;
use health::Observation;
use monitor::Report;
use std::sync::Arc;

/// Three nodes and the volume `name` at epoch 5. Each (node, epoch) in `engines` responds with an
/// engine of that epoch, which has counted `epoch` reads.
fn scrape(name: &str, engines: &[(u64, u64)]) -> Scrape {
    let node = |node| Node { node, name: format!("n{node}"), ..Node::default() };
    let replica = |status: ReplicaStatus| Replica { status: status.into(), ..Replica::default() };
    let volume = Volume {
        name: name.into(),
        epoch: 5,
        replicas: vec![replica(ReplicaStatus::InSync), replica(ReplicaStatus::Down)],
        ..Volume::default()
    };
    let namesake = Volume { state: VolumeState::Deleting.into(), ..volume.clone() };
    let cluster = GetClusterResponse {
        nodes: [1, 2, 3].map(node).into(),
        volumes: vec![volume, namesake],
        ..GetClusterResponse::default()
    };
    let answer = |&(node, epoch): &(u64, u64)| {
        let buckets = vec![epoch - 3, 2, 1];
        let read = OperationStatistics { count: epoch, seconds: 2.5, buckets, errors: 0, bytes: 0 };
        let io = Some(IoStatistics { read: Some(read), ..IoStatistics::default() });
        let volumes = vec![VolumeStatistics { epoch, io, ..VolumeStatistics::default() }];
        let latency_bounds_seconds = vec![0.001, 1.0];
        (node, Statistics { node, volumes, latency_bounds_seconds, ..Statistics::default() })
    };
    let report = Report::new(Observation::default(), Default::default());
    Scrape {
        cluster: Arc::new(cluster),
        has_leader: true,
        snapshots: Vec::new(),
        answers: engines.iter().map(answer).collect(),
        report: Some(Arc::new(report)),
    }
}

#[test]
fn findings_are_exported_with_their_root_causes() {
    let mut scrape = scrape("v", &[]);
    let mut seen = Observation { cluster: (*scrape.cluster).clone(), ..Observation::default() };
    seen.refused_pods.insert("guard".into(), "quota".into());
    seen.refused_pods.insert("mover".into(), "quota".into());
    seen.cluster.nodes.truncate(2);
    seen.cluster.nodes[0].set_state(NodeState::Up);
    seen.cluster.nodes[1].set_state(NodeState::Down);
    seen.reports.insert(1, Ok(Default::default()));
    seen.cluster.volumes.truncate(1);
    let volume = &mut seen.cluster.volumes[0];
    volume.volume_id = "id".into();
    volume.claim = "shop/db".into();
    volume.set_state(VolumeState::Detached);
    volume.repl = 2;
    volume.degraded = true;
    for (replica, node) in volume.replicas.iter_mut().zip(1..) {
        replica.node = node;
    }
    scrape.report = Some(Arc::new(Report::new(seen, Default::default())));

    let text = scrape.render(&[]);
    assert_eq!(lines(&text, "health "), ["1"]);
    let findings = lines(&text, "finding{");
    let count = |part: &str| findings.iter().filter(|line| line.contains(part)).count();
    assert_eq!(count(r#"node="n2",condition="NodeDown",health="degraded""#), 1, "{text}");
    assert_eq!(count(r#"next="Start n2"#), 1, "{text}");
    assert_eq!(count(r#"caused_by="NodeDown""#), 1, "{text}");
    assert_eq!(count("PodsRefused"), 1, "a series must be unique");
    let of_volume = lines(&text, "volume_finding{");
    assert!(matches!(of_volume[..], [line] if line.contains(r#"persistentvolumeclaim="db""#)));
}

/// The rest of each line that begins with that name.
fn lines<'t>(text: &'t str, name: &str) -> Vec<&'t str> {
    text.lines().filter_map(|line| line.strip_prefix("holdfast_")?.strip_prefix(name)).collect()
}

#[test]
fn histogram_buckets_are_cumulative() {
    let text = scrape("v", &[(1, 5)]).render(&[]);
    let expected = [
        r#"_bucket{volume="v",operation="read",le="0.001"} 2"#,
        r#"_bucket{volume="v",operation="read",le="1"} 4"#,
        r#"_bucket{volume="v",operation="read",le="+Inf"} 5"#,
        r#"_sum{volume="v",operation="read"} 2.5"#,
        r#"_count{volume="v",operation="read"} 5"#,
    ];
    assert_eq!(lines(&text, "volume_request_duration_seconds"), expected);
}

#[test]
fn space_of_a_snapshot_is_exported_with_its_names() {
    let mut scrape = scrape("v", &[(1, 5)]);
    scrape.snapshots.push(Snapshot {
        snapshot_id: "id".into(),
        name: "s".into(),
        claim: "a/b".into(),
        ..Snapshot::default()
    });
    let snapshots = [("id".into(), Usage { used_bytes: 8, exclusive_bytes: 3 })].into();
    let replicas = vec![ReplicaStatistics { in_sync: true, snapshots, ..Default::default() }];
    scrape.answers.insert(
        2,
        Statistics {
            pools: vec![PoolStatistics { replicas, ..Default::default() }],
            ..Default::default()
        },
    );
    let text = scrape.render(&[]);
    for (name, bytes) in [("used", 8), ("shared", 5), ("exclusive", 3)] {
        let expected =
            format!(r#"{{snapshot="s",volume="v",namespace="a",volumesnapshot="b"}} {bytes}"#);
        assert_eq!(lines(&text, &format!("snapshot_{name}_bytes")), [expected]);
    }
}

#[test]
fn only_shared_volumes_have_share_metrics() {
    let mut scrape = scrape("v", &[]);
    assert_eq!(lines(&scrape.render(&[]), "volume_share_"), [""; 0]);
    let share = Arc::make_mut(&mut scrape.cluster).volumes[0].share.get_or_insert_default();
    share.clients.resize_with(2, Default::default);
    let expected = [r#"clients{volume="v"} 2"#, r#"unserved{volume="v"} 1"#];
    assert_eq!(lines(&scrape.render(&[]), "volume_share_"), expected);
}

#[test]
fn label_values_are_escaped() {
    let text = scrape("a\"b\\c\n", &[]).render(&[]);
    assert_eq!(lines(&text, "volume_replicas_in_sync"), [r#"{volume="a\"b\\c\n"} 1"#]);
}

#[test]
fn only_the_newest_unfenced_engine_is_exported() {
    for (engines, expected) in
        [(&[(1, 3)][..], &[][..]), (&[(1, 3), (2, 5)], &["5"]), (&[(1, 7), (2, 5)], &["7"])]
    {
        let text = scrape("v", engines).render(&[]);
        assert_eq!(
            lines(&text, r#"volume_requests_total{volume="v",operation="read"} "#),
            expected
        );
    }
}

#[test]
fn without_a_leader_only_node_metrics_are_exported() {
    let text = Scrape { has_leader: false, ..scrape("v", &[(2, 5)]) }.render(&[]);
    assert_eq!(lines(&text, "cluster_up "), ["0"]);
    for old in ["volumes", "node_up", "volume_replicas_in_sync"] {
        assert_eq!(lines(&text, old), [""; 0], "{old}");
    }
    let answered = [r#"{node="n1"} 0"#, r#"{node="n2"} 1"#, r#"{node="n3"} 0"#];
    assert_eq!(lines(&text, "node_scrape_success"), answered);
    assert_eq!(lines(&text, "volume_requests_total").len(), 1);
}

#[test]
fn each_failover_step_is_exported() {
    let mut all = Vec::new();
    for (epoch, step, ms) in
        [(2, "node_down", 1000), (2, "sealed", 1250), (4, "node_down", 9000), (4, "sealed", 9500)]
    {
        let kind = EventKind::Failover.into();
        let message = ms.to_string();
        let step = FailoverStep::from_name(step).expect("a valid step").into();
        learn(&mut all, &Event { kind, step, message, epoch, ..Event::default() });
    }
    let text = Scrape::default().render(&all);
    assert_eq!(lines(&text, "failovers "), ["2"]);
    assert_eq!(lines(&text, r#"failover_step_seconds_sum{step="sealed"} "#), ["0.75"]);
    assert_eq!(lines(&text, r#"failover_step_seconds_count{step="first_write"} "#), ["0"]);
    let last = [r#"{step="node_down"} 0"#, r#"{step="sealed"} 0.5"#];
    assert_eq!(lines(&text, "failover_last_step_seconds"), last);
}

#[test]
fn lost_bytes_cover_unlisted_losses_and_the_snapshots_of_a_deleted_volume() {
    let mut scrape = scrape("v", &[]);
    let cluster = Arc::make_mut(&mut scrape.cluster);
    let lost = vec![client::api::LostBlocks { blocks: 2, ..Default::default() }];
    let deleted = Volume { volume_id: "id".into(), lost, ..cluster.volumes[0].clone() };
    cluster.deleted_volumes.push(deleted);
    cluster.volumes[0].lost_unlisted = true;
    let expected = [r#"{volume="v"} 4096"#, r#"{volume="v",deleted_volume_id="id"} 8192"#];
    assert_eq!(lines(&scrape.render(&[]), "volume_lost_bytes"), expected);
}
