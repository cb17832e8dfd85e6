//! Drains and reboots. `failover` has a drain that waits for a node that is down.

use kubernetes::drain::{Drain, GUARDS, wait_for_guards};
use kubernetes::fixture::{Fixture, Namespace, SYSTEM};
use kubernetes::postgres::{Postgres, Spec};
use kubernetes::{KUBECTL_TIMEOUT, TIMEOUT, poll};
use std::collections::BTreeSet;
use std::sync::mpsc::{self, Receiver, TryRecvError};

/// How often each node is rebooted.
const ROUNDS: usize = 2;

/// Commits numbered batches of rows until the sender of `stop` is dropped. Returns the numbers of the
/// acknowledged ones. The client is outside the cluster, because every node is rebooted.
fn write_until(postgres: &Postgres<'_>, stop: &Receiver<()>) -> BTreeSet<u64> {
    let mut acknowledged = BTreeSet::new();
    let mut batch = 0;
    while stop.try_recv() == Err(TryRecvError::Empty) {
        batch += 1;
        let insert = format!(
            "insert into batches select {batch}, md5(n::text) from generate_series(1, 2000) n"
        );
        if postgres.sql(0, &insert).is_ok() {
            acknowledged.insert(batch);
        } else {
            std::thread::sleep(std::time::Duration::from_millis(500));
        }
    }
    acknowledged
}

/// Checks that the other nodes are up and have an in-sync replica of every volume.
fn assert_dispensable(cluster: &Fixture, node: &str) {
    let status = cluster.holdfast(node, &["cluster", "status"]).unwrap();
    for other in status["nodes"].as_array().unwrap() {
        assert!(other["name"] == node || other["state"] == "up", "{node} was drained: {status}");
    }
    for volume in status["volumes"].as_array().unwrap() {
        let mut replicas = volume["replicas"].as_array().unwrap().iter();
        let survives =
            replicas.any(|replica| replica["in_sync"] == true && replica["node_name"] != node);
        assert!(survives, "{node} was drained: {volume}");
    }
}

#[test]
#[ignore = "only in `make prove`"]
fn database_survives_the_fastest_loop_of_drains_and_reboots() {
    let test = "database_survives_the_fastest_loop_of_drains_and_reboots";
    let Some(cluster) = Fixture::with_fault(test, "shutdown") else { return };
    cluster.wait_healthy(TIMEOUT).unwrap();
    wait_for_guards(&cluster).unwrap();
    let namespace = Namespace::new(&cluster, "holdfast-e2e-reboots").unwrap();
    let postgres = Postgres::start(&cluster, &namespace, &Spec::default()).unwrap();
    postgres.sql(0, "create table batches (batch bigint, filler text)").unwrap();
    let nodes = cluster.nodes().unwrap();

    let acknowledged = std::thread::scope(|scope| {
        let (running, stop) = mpsc::channel();
        let postgres = &postgres;
        let writer = scope.spawn(move || write_until(postgres, &stop));
        let mut cordons = cluster.cordons();
        for node in nodes.iter().cycle().take(ROUNDS * nodes.len()) {
            cordons.add(node).unwrap();
            Drain::start(&cluster, node, "").unwrap().finish().unwrap();
            assert_dispensable(&cluster, node);
            cluster.fault("shutdown", node).unwrap();
            cluster.fault("boot", node).unwrap();
            // The loop does not even wait until the node is ready.
            cordons.lift();
        }
        postgres.ready(0).unwrap();
        drop(running);
        writer.join().unwrap()
    });

    cluster.wait_healthy(TIMEOUT).unwrap();
    let complete = "select batch from batches group by batch having count(*) = 2000";
    let stored = poll(TIMEOUT, || postgres.sql(0, complete).ok()).unwrap();
    let stored: BTreeSet<u64> = stored.lines().map(|line| line.parse().unwrap()).collect();
    assert!(!acknowledged.is_empty());
    assert_eq!(&acknowledged - &stored, BTreeSet::new(), "acknowledged batches were lost");
    println!("{} batches acknowledged, none lost", acknowledged.len());
}

#[test]
#[ignore = "only in `make prove`"]
fn only_one_of_two_drains_goes_through_unless_the_controllers_are_down() {
    let test = "only_one_of_two_drains_goes_through_unless_the_controllers_are_down";
    let Some(cluster) = Fixture::with_faults(test) else { return };
    cluster.wait_healthy(TIMEOUT).unwrap();
    wait_for_guards(&cluster).unwrap();
    let nodes = cluster.nodes().unwrap();
    let mut cordons = cluster.cordons();
    for node in &nodes[..2] {
        cordons.add(node).unwrap();
    }
    let drains: Vec<Drain> =
        nodes[..2].iter().map(|node| Drain::start(&cluster, node, GUARDS).unwrap()).collect();
    let mut waiting = Vec::new();
    for mut drain in drains {
        if drain.says("was drained and is still cordoned").is_ok() {
            waiting.push(drain);
        }
    }
    assert_eq!(waiting.len(), 1);

    let webhooks = ["deployment/holdfast-web", "-n", SYSTEM];
    let replicas = cluster.get(&webhooks).unwrap()["spec"]["replicas"].to_string();
    let scale = |replicas: &str| {
        cluster.kubectl(&[&["scale", "--replicas", replicas], &webhooks[..]].concat()).unwrap()
    };
    scale("0");
    let finished = waiting.remove(0).finish();
    drop(cordons);
    scale(&replicas);
    finished.unwrap();
    cluster.kubectl(&[&["rollout", "status", KUBECTL_TIMEOUT], &webhooks[..]].concat()).unwrap();
    wait_for_guards(&cluster).unwrap();
}
