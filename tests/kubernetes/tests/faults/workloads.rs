//! Workloads other than PostgreSQL survive the failure of a node.

use kubernetes::deployment::{deployment, pods, rolled_out};
use kubernetes::fixture::{FaultGuard, Fixture, Namespace, now};
use kubernetes::{TIMEOUT, poll, services};
use std::time::Duration;

/// The time from a new service's pods being ready to the node failure. It covers several of
/// Holdfast's periodic syncs (one per second), but not the kernel's own writeback (after 30 s).
const UPTIME: Duration = Duration::from_secs(5);

/// Consul does not sync its node id or its list of peers, so it depends on Holdfast's periodic
/// sync.
#[test]
#[ignore = "only in `make prove`"]
fn consul_survives_node_failure_right_after_startup() {
    let test = "consul_survives_node_failure_right_after_startup";
    let Some(cluster) = Fixture::with_image(test, "localhost/consul:lab") else { return };
    let Some(_) = Fixture::with_faults(test) else { return };
    cluster.wait_healthy(TIMEOUT).unwrap();
    let namespace = Namespace::new(&cluster, "holdfast-e2e-consul-cut").unwrap();
    let consul = services::consul(&cluster, &namespace).unwrap();
    std::thread::sleep(UPTIME);
    let node = consul.node(0).unwrap();
    let guard = FaultGuard(&cluster, node.clone(), "heal");
    cluster.fault("cut", &node).unwrap();
    let moved = poll(TIMEOUT, || (consul.node(0).ok()? != node).then_some(()));
    moved.expect("the pod runs on another node");
    services::consul_has_value(&consul).unwrap();
    drop(guard);
    cluster.wait_healthy(TIMEOUT).unwrap();
}

/// When its node is shut down, a Deployment's pod restarts elsewhere with its data.
#[test]
#[ignore = "only in `make prove`"]
fn deployment_survives_node_shutdown() {
    let test = "deployment_survives_node_shutdown";
    let Some(cluster) = Fixture::with_fault(test, "shutdown") else { return };
    cluster.wait_healthy(TIMEOUT).unwrap();
    let namespace = Namespace::new(&cluster, "holdfast-e2e-ends").unwrap();
    namespace.apply(&deployment(&cluster.postgres, "{}")).unwrap();
    rolled_out(&cluster, &namespace).unwrap();
    let node =
        pods(&cluster, &namespace).unwrap()[0]["spec"]["nodeName"].as_str().unwrap().to_owned();
    let guard = FaultGuard(&cluster, node.clone(), "boot");
    let begun = cluster.fault("shutdown", &node).unwrap();
    let elsewhere = poll(TIMEOUT, || {
        let pods = pods(&cluster, &namespace).ok()?;
        let moved = |pod: &&serde_json::Value| {
            pod["spec"]["nodeName"] != node.as_str()
                && pod["status"]["containerStatuses"][0]["ready"] == true
        };
        pods.iter().find(moved)?["metadata"]["name"].as_str().map(str::to_owned)
    });
    let pod = elsewhere.expect("the pod runs on another node");
    println!("{test}: {:.1} s", now() - begun);
    let log = ["exec", "-n", &namespace.name, &pod, "--", "cat", "/data/log"];
    let log = poll(TIMEOUT, || cluster.kubectl(&log).ok());
    assert_eq!(log.as_deref(), Some("start\nstart\n"));
    drop(guard);
    cluster.wait_healthy(TIMEOUT).unwrap();
}
