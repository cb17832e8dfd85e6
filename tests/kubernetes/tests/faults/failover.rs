//! The node of a PostgreSQL pod fails, alone or together with other parts of the cluster.
//!
//! Failover times are printed but not checked. That Holdfast moved the pod, and not Kubernetes'
//! eviction after five minutes, is shown by its taint and its Events.

use super::support::{event, why_says};
use kubernetes::drain::{Drain, GUARDS, wait_for_guards};
use kubernetes::fixture::{FaultGuard, Fixture, Namespace, SYSTEM, now};
use kubernetes::ledger::Ledger;
use kubernetes::postgres::{Postgres, Spec};
use kubernetes::{TIMEOUT, poll};
use std::time::Duration;

/// If a failover takes more seconds than this, the client's failed attempts are printed.
const SLOW_FAILOVER_SECONDS: f64 = 10.0;
/// The duration of an outage in which no failover is possible. It is twice the time after which an
/// isolated engine fails its device (R4).
const OUTAGE: Duration = Duration::from_secs(20);

/// Starts a database with a million rows, on `node` if given.
fn database<'a>(
    cluster: &'a Fixture,
    namespace: &'a Namespace,
    node: Option<String>,
) -> Postgres<'a> {
    cluster.wait_healthy(TIMEOUT).unwrap();
    let spec = Spec { node: node.clone(), ..Spec::default() };
    let postgres = Postgres::start(cluster, namespace, &spec).unwrap();
    if let Some(node) = node {
        assert_eq!(postgres.node(0).unwrap(), node, "the pod runs on its preferred node");
    }
    postgres.exec(0, &["pgbench", "-U", "postgres", "-i", "-q", "-s", "10"]).unwrap();
    postgres
}

fn is_fenced(cluster: &Fixture, node: &str) -> bool {
    cluster.taints(node).unwrap().contains(&"holdfast.dev/fenced:NoSchedule".to_owned())
}

/// Checks that the pod was replaced on another node than `before`, and has all of its rows.
fn assert_moved(postgres: &Postgres<'_>, uid: &serde_json::Value, before: &str) {
    let pod = postgres.ready(0).unwrap();
    assert_ne!(pod["metadata"]["uid"], *uid, "the pod was replaced");
    assert_ne!(pod["spec"]["nodeName"], before, "the pod is on another node");
    let rows = postgres.sql(0, "select count(*) from pgbench_accounts").unwrap();
    assert_eq!(rows, "1000000");
}

/// Where a database is before a fault is injected on its node.
struct Placed {
    before: String,
    uid: serde_json::Value,
    nodes: Vec<String>,
    /// Another node, for the client.
    client: String,
}

fn placed(cluster: &Fixture, postgres: &Postgres<'_>) -> Placed {
    let before = postgres.node(0).unwrap();
    let uid = postgres.pod(0).unwrap()["metadata"]["uid"].clone();
    let nodes = cluster.nodes().unwrap();
    let client = nodes.iter().find(|node| **node != before).unwrap().clone();
    Placed { before, uid, nodes, client }
}

fn fail_over(cluster: &Fixture, name: &str, fault: &str, undo: &'static str, node: Option<String>) {
    let namespace = Namespace::new(cluster, name).unwrap();
    let postgres = database(cluster, &namespace, node);
    let Placed { before, uid, client, .. } = placed(cluster, &postgres);
    let ledger = Ledger::start(cluster, &namespace, &client).unwrap();
    wait_for_guards(cluster).unwrap();

    let guard = FaultGuard(cluster, before.clone(), undo);
    let cut = cluster.fault(fault, &before).unwrap();
    let first = ledger.after(now(), TIMEOUT).unwrap() - cut;
    println!("{name}: {fault} of {before} to the first acknowledged row: {first:.2} s");
    if first > SLOW_FAILOVER_SECONDS {
        println!("cut at {cut:.3}; {}", ledger.failures().unwrap());
    }
    assert_moved(&postgres, &uid, &before);
    assert!(is_fenced(cluster, &before));
    assert_failover_events(cluster, &namespace, &before);
    // The pod may have run on a node without a replica.
    let degraded = is_degraded(cluster, &namespace, &client);
    if degraded {
        assert_labels(cluster, &namespace, "ReplicasMissing", "1-of-2");
        // The claim's owner learns the cause from an Event.
        let tenant = crate::everyday::tenant::kubeconfig(cluster, &namespace);
        let as_tenant = format!("data-pg-0 --kubeconfig={}", tenant.path().display());
        why_says(cluster, &as_tenant, &format!("down ({before})"));
    }

    // The drain selects only the guard, as on a node that has no other pod to evict.
    let survivor = node_in_sync(cluster, &namespace, &client);
    let mut cordons = cluster.cordons();
    cordons.add(&survivor).unwrap();
    let mut drain = Drain::start(cluster, &survivor, GUARDS).unwrap();
    let reason = if degraded { format!("{name}/data-pg-0") } else { "the quorum".to_owned() };
    drain.says(&reason).unwrap();
    drop(guard);
    drain.finish().unwrap();
    assert!(!is_degraded(cluster, &namespace, &client), "the drain waited for the resync");
    drop(cordons);

    cluster.wait_healthy(TIMEOUT).unwrap();
    if degraded {
        assert_labels(cluster, &namespace, "Healthy", "2-of-2");
        event(cluster, &namespace, "data-pg-0", "Healthy", "This is over");
    }
    let record = ledger.audit().unwrap();
    println!("{name}: {} rows acknowledged, 0 lost, 0 phantom", record.acknowledged.len());
}

/// The database's volume, as the replicator on `node` lists it.
fn volume(cluster: &Fixture, namespace: &Namespace, node: &str) -> serde_json::Value {
    let id = cluster.volume(&namespace.name, "data-pg-0").unwrap();
    let all = poll(TIMEOUT, || cluster.holdfast(node, &["volume", "list"]).ok()).unwrap();
    all.as_array().unwrap().iter().find(|volume| volume["volume_id"] == *id).unwrap().clone()
}

fn is_degraded(cluster: &Fixture, namespace: &Namespace, node: &str) -> bool {
    volume(cluster, namespace, node)["degraded"].as_bool().unwrap()
}

/// A node with an in-sync replica of the database's volume.
fn node_in_sync(cluster: &Fixture, namespace: &Namespace, node: &str) -> String {
    let volume = volume(cluster, namespace, node);
    let mut replicas = volume["replicas"].as_array().unwrap().iter();
    let replica = replicas.find(|replica| replica["in_sync"] == true).unwrap();
    replica["node_name"].as_str().unwrap().to_owned()
}

/// Waits until the health appears in the PersistentVolume's labels.
fn assert_labels(cluster: &Fixture, namespace: &Namespace, health: &str, replicas: &str) {
    let labels = format!("holdfast.dev/health={health},holdfast.dev/replicas={replicas}");
    let found = poll(TIMEOUT, || {
        let volumes = cluster.get(&["pv", "-l", &labels]).ok()?;
        let mut claims = volumes["items"].as_array()?.iter().map(|item| &item["spec"]["claimRef"]);
        claims.any(|claim| claim["namespace"] == *namespace.name).then_some(())
    });
    assert!(found.is_some(), "no volume with {labels}");
}

/// Checks that Holdfast reported the failover in Events of the pod, the claim and the node.
fn assert_failover_events(cluster: &Fixture, namespace: &Namespace, node: &str) {
    let events = |namespace: &str, kind: &str, name: &str| {
        let selector = format!("regarding.kind={kind},regarding.name={name},reason=FailedOver");
        let found = cluster.get(&[
            "events.v1.events.k8s.io",
            "-n",
            namespace,
            "--field-selector",
            &selector,
        ]);
        found.is_ok_and(|found| !found["items"].as_array().unwrap().is_empty())
    };
    for (namespace, kind, name) in [
        (namespace.name.as_str(), "Pod", "pg-0"),
        (namespace.name.as_str(), "PersistentVolumeClaim", "data-pg-0"),
        ("default", "Node", node),
    ] {
        let found = poll(TIMEOUT, || events(namespace, kind, name).then_some(()));
        assert!(found.is_some(), "no event about {kind} {name}");
    }
}

#[test]
fn a_cut_off_node_fails_over_without_data_loss() {
    let Some(cluster) = Fixture::with_faults("a_cut_off_node_fails_over_without_data_loss") else {
        return;
    };
    fail_over(&cluster, "holdfast-e2e-cut", "cut", "heal", None);
}

#[test]
#[ignore = "only in `make prove`"]
fn a_crashed_node_fails_over_without_data_loss() {
    let Some(cluster) = Fixture::with_faults("a_crashed_node_fails_over_without_data_loss") else {
        return;
    };
    fail_over(&cluster, "holdfast-e2e-crash", "crash", "boot", None);
}

#[test]
#[ignore = "only in `make prove`"]
fn a_node_with_link_down_fails_over_without_data_loss() {
    let test = "a_node_with_link_down_fails_over_without_data_loss";
    let Some(cluster) = Fixture::with_fault(test, "link-down") else { return };
    fail_over(&cluster, "holdfast-e2e-link", "link-down", "link-up", None);
}

#[test]
#[ignore = "only in `make prove`"]
fn a_shut_down_node_fails_over_without_data_loss() {
    let test = "a_shut_down_node_fails_over_without_data_loss";
    let Some(cluster) = Fixture::with_fault(test, "shutdown") else { return };
    fail_over(&cluster, "holdfast-e2e-shutdown", "shutdown", "boot", None);
}

#[test]
#[ignore = "only in `make prove`"]
fn failover_works_when_a_controllers_node_fails() {
    let test = "failover_works_when_a_controllers_node_fails";
    let Some(cluster) = Fixture::with_faults(test) else { return };
    // All controller instances are active. One of them is to fail together with the database.
    let label = "app.kubernetes.io/component=controller";
    let pods = cluster.get(&["pods", "-n", SYSTEM, "-l", label]).unwrap();
    let node = pods["items"][0]["spec"]["nodeName"].as_str().unwrap().to_owned();
    fail_over(&cluster, "holdfast-e2e-controller", "cut", "heal", Some(node));
}

#[test]
#[ignore = "only in `make prove`"]
fn failover_works_when_the_raft_leader_fails() {
    let Some(cluster) = Fixture::with_faults("failover_works_when_the_raft_leader_fails") else {
        return;
    };
    let nodes = cluster.nodes().unwrap();
    let status = cluster.holdfast(&nodes[0], &["cluster", "status"]).unwrap();
    let all = status["nodes"].as_array().unwrap();
    let leader = all.iter().find(|node| node["node"] == status["leader"]).unwrap();
    let leader = leader["name"].as_str().unwrap().to_owned();
    fail_over(&cluster, "holdfast-e2e-leader", "cut", "heal", Some(leader));
}

#[test]
#[ignore = "only in `make prove`"]
fn no_failover_without_quorum_until_a_node_returns() {
    let Some(cluster) = Fixture::with_faults("no_failover_without_quorum_until_a_node_returns")
    else {
        return;
    };
    let namespace = Namespace::new(&cluster, "holdfast-e2e-two").unwrap();
    let postgres = database(&cluster, &namespace, None);
    let Placed { before, uid, nodes, .. } = placed(&cluster, &postgres);
    assert_eq!(nodes.len(), 3, "two of three are a quorum");
    let others: Vec<_> = nodes.iter().filter(|node| **node != before).cloned().collect();
    let ledger = Ledger::start(&cluster, &namespace, &others[0]).unwrap();

    let guard = FaultGuard(&cluster, before.clone(), "heal");
    let second = FaultGuard(&cluster, others[1].clone(), "heal");
    cluster.fault("cut", &others[1]).unwrap();
    cluster.fault("cut", &before).unwrap();
    let cut = now();
    std::thread::sleep(OUTAGE);
    assert_eq!(postgres.pod(0).unwrap()["metadata"]["uid"], uid, "the pod is left alone");
    assert!(!is_fenced(&cluster, &before) && !is_fenced(&cluster, &others[1]));

    drop(second);
    let first = ledger.after(cut + OUTAGE.as_secs_f64(), TIMEOUT).unwrap();
    println!("two: first row {:.2} s after one node was back", first - cut - OUTAGE.as_secs_f64());
    assert_moved(&postgres, &uid, &before);
    drop(guard);
    cluster.wait_healthy(TIMEOUT).unwrap();
    ledger.audit().unwrap();
}

/// Without a quorum no node can be declared down. I/O waits, and continues when the network is back
/// (R4).
#[test]
#[ignore = "only in `make prove`"]
fn cluster_recovers_from_a_total_network_outage() {
    let test = "cluster_recovers_from_a_total_network_outage";
    let Some(cluster) = Fixture::with_faults(test) else { return };
    let namespace = Namespace::new(&cluster, "holdfast-e2e-switch").unwrap();
    let postgres = database(&cluster, &namespace, None);
    let Placed { uid, nodes, client, .. } = placed(&cluster, &postgres);
    let ledger = Ledger::start(&cluster, &namespace, &client).unwrap();

    let guard: Vec<_> =
        nodes.iter().map(|node| FaultGuard(&cluster, node.clone(), "heal")).collect();
    for node in &nodes {
        cluster.fault("cut", node).unwrap();
    }
    std::thread::sleep(OUTAGE);
    drop(guard);
    let back = now();
    let first = ledger.after(back, TIMEOUT).unwrap() - back;
    println!("switch: first row {first:.2} s after it was back");
    let pod = postgres.ready(0).unwrap();
    assert_eq!(pod["metadata"]["uid"], uid, "the pod was recreated");
    assert_eq!(pod["status"]["containerStatuses"][0]["restartCount"], 0);
    let rows = postgres.sql(0, "select count(*) from pgbench_accounts").unwrap();
    assert_eq!(rows, "1000000");
    cluster.wait_healthy(TIMEOUT).unwrap();
    ledger.audit().unwrap();
}

#[test]
#[ignore = "only in `make prove`"]
fn unreachable_api_server_only_delays_failover() {
    let test = "unreachable_api_server_only_delays_failover";
    let Some(cluster) = Fixture::with_fault(test, "api-cut") else { return };
    let namespace = Namespace::new(&cluster, "holdfast-e2e-api").unwrap();
    let postgres = database(&cluster, &namespace, None);
    let Placed { before, uid, client, .. } = placed(&cluster, &postgres);
    let ledger = Ledger::start(&cluster, &namespace, &client).unwrap();

    let guard = FaultGuard(&cluster, before.clone(), "heal");
    let answers = FaultGuard(&cluster, "all".to_owned(), "api-heal");
    cluster.fault("api-cut", "all").unwrap();
    let cut = cluster.fault("cut", &before).unwrap();
    std::thread::sleep(OUTAGE);
    drop(answers);
    let first = ledger.after(cut + OUTAGE.as_secs_f64(), TIMEOUT).unwrap();
    println!(
        "api: first row {:.2} s after the API server was back",
        first - cut - OUTAGE.as_secs_f64()
    );
    assert_moved(&postgres, &uid, &before);
    drop(guard);
    cluster.wait_healthy(TIMEOUT).unwrap();
    ledger.audit().unwrap();
}
