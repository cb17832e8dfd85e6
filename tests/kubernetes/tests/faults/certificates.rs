//! Certificates are renewed, replaced after the loss of their CA, and reissued after they expire.

use super::support::metrics;
use kubernetes::fixture::{Fixture, Namespace, SYSTEM, now};
use kubernetes::postgres::{Postgres, Spec};
use kubernetes::{KUBECTL_TIMEOUT, TIMEOUT, poll};
use serde_json::{Value, json};
use std::time::Duration;

const NODES: &str = "daemonset/holdfast-node";
const CONTROLLERS: &str = "deployment/holdfast-controller";
const CA: &str = "deployment/holdfast-ca";
const REGISTRY: &str = "configmap/holdfast-registry";
const SECRET: &str = "secret/holdfast-ca";

fn system(cluster: &Fixture, arguments: &[&str]) {
    cluster.kubectl(&[arguments, &["-n", SYSTEM]].concat()).unwrap();
}

fn patch(cluster: &Fixture, object: &str, patch: &Value) {
    system(cluster, &["patch", object, "-p", &patch.to_string()]);
}

fn restart_all_nodes(cluster: &Fixture) {
    system(cluster, &["delete", "pods", "-l", "app.kubernetes.io/component=node"]);
}

fn rolled_out(cluster: &Fixture) {
    for object in [NODES, CONTROLLERS, CA] {
        system(cluster, &["rollout", "status", object, KUBECTL_TIMEOUT]);
    }
}

/// Waits until `holdfast cluster status` shows that all nodes have the TLS `mode` and satisfy
/// `condition`. Returns one node's entry.
fn all(cluster: &Fixture, mode: &str, condition: impl Fn(&Value) -> bool) -> Value {
    let node = cluster.nodes().unwrap().remove(0);
    let begun = now();
    let found = poll(TIMEOUT, || {
        let tls =
            cluster.holdfast(&node, &["--timeout", "5", "cluster", "status"]).ok()?["tls"].take();
        let all =
            tls.as_object()?.values().all(|status| status["mode"] == mode && condition(status));
        all.then(|| tls[&node].clone())
    });
    println!("after {:.0} s: {found:?}", now() - begun);
    found.expect(mode)
}

fn expiry(node: &Value) -> f64 {
    node["expires_unix_seconds"].as_f64().unwrap()
}

/// Checks that the current certificate in Prometheus' Secret can read the metrics.
fn metrics_are_read(cluster: &Fixture) {
    // A user's own cluster may not allow running commands on its nodes.
    if cluster.on_node(&cluster.nodes().unwrap()[0], "true").is_some() {
        let read =
            poll(TIMEOUT, || metrics(cluster)?.contains("holdfast_cluster_up 1").then_some(()));
        read.expect("metrics, with the Secret's certificate");
    }
}

/// Checks that the database keeps committing, without errors or restarts, while `what` runs.
fn under_load(postgres: &Postgres, what: impl FnOnce() + Send) {
    postgres.sql(0, "create table kept (n int)").unwrap();
    let before = postgres.pod(0).unwrap();
    std::thread::scope(|scope| {
        let happening = scope.spawn(what);
        while !happening.is_finished() {
            postgres.sql(0, "insert into kept values (1); select pg_sleep(1)").unwrap();
        }
    });
    let after = postgres.pod(0).unwrap();
    assert_eq!(after["metadata"]["uid"], before["metadata"]["uid"], "the same pod");
    assert_eq!(after["status"]["containerStatuses"][0]["restartCount"], 0);
}

#[test]
#[ignore = "only in `make prove`"]
fn cluster_recovers_from_lost_ca_and_expired_certificates() {
    let Some(cluster) =
        Fixture::with_faults("cluster_recovers_from_lost_ca_and_expired_certificates")
    else {
        return;
    };
    cluster.wait_healthy(TIMEOUT).unwrap();
    let namespace = Namespace::new(&cluster, "holdfast-e2e-ca").unwrap();
    let postgres = Postgres::start(&cluster, &namespace, &Spec::default()).unwrap();
    let registry = cluster.get(&[REGISTRY, "-n", SYSTEM]).unwrap();
    under_load(&postgres, || {
        let first = all(&cluster, "TLS only", |_| true);
        system(&cluster, &["delete", REGISTRY, SECRET]);
        let second = all(&cluster, "TLS only", |node| node["ca"] != first["ca"]);
        metrics_are_read(&cluster);
        patch(
            &cluster,
            SECRET,
            &json!({"data": {"ca.pem": null}, "stringData": {"lifetime-seconds": "60"}}),
        );
        all(&cluster, "TLS only", |node| node["ca"] != second["ca"]);
        let latest = now() + 60.0;
        all(&cluster, "TLS only", |node| (latest..latest + 3600.0).contains(&expiry(node)));
    });
    let rows = postgres.sql(0, "select count(*) from kept").unwrap();

    system(&cluster, &["scale", CA, "--replicas=0"]);
    system(&cluster, &["delete", "pods", "-l", "app.kubernetes.io/component=ca"]);
    // Wait until the last certificate that the CA can have issued has expired; this depends on the
    // clock, not on the machine's speed. Established connections are not affected.
    std::thread::sleep(Duration::from_secs(61));
    postgres.sql(0, "update kept set n = 2").unwrap();
    postgres.scale(0).unwrap();
    restart_all_nodes(&cluster);
    patch(&cluster, SECRET, &json!({"data": {"lifetime-seconds": null}}));
    system(&cluster, &["scale", CA, "--replicas=2"]);
    all(&cluster, "TLS only", |node| expiry(node) > now() + 86_400.0);
    postgres.scale(1).unwrap();
    assert_eq!(postgres.sql(0, "select count(*) from kept where n = 2").unwrap(), rows);
    rolled_out(&cluster);
    // A recreated registry leaves a gap in the node numbers, which later scenarios do not expect.
    patch(&cluster, REGISTRY, &json!({"data": registry["data"]}));
    cluster.wait_healthy(TIMEOUT).unwrap();
}
