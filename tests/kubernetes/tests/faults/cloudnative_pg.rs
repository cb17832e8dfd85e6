//! The examples for CloudNativePG, under the real operator from `scripts/cloudnative-pg`.

use super::support::{event, why_says};
use kubernetes::fixture::{FaultGuard, Fixture, Namespace, now};
use kubernetes::ledger::{Ledger, Server};
use kubernetes::{KUBECTL_TIMEOUT, TIMEOUT, poll};
use serde_json::{Value, json};

const ONE_INSTANCE: &str = include_str!("../../../../examples/cloudnative-pg.yaml");
const STANDBYS: &str = include_str!("../../../../examples/cloudnative-pg-standbys.yaml");
const PRIMARY: Server = Server { pod: "pg-1", host: "pg-rw" };
const DEPLOYMENT: &str = "deployment/cnpg-controller-manager";
const IN_ITS_NAMESPACE: &str = "--namespace=cnpg-system";

/// The operator, as its release installs it. It is removed when this is dropped.
struct Operator {
    cluster: Fixture,
    manifest: String,
    /// The lab's PostgreSQL image, tagged with its major version as the operator requires.
    image: String,
    /// The node of the operator's only pod, and another node.
    node: String,
    other: String,
}

impl Operator {
    fn install(test: &str) -> Option<Self> {
        let cluster = Fixture::with_fault(test, "in")?;
        let Ok(folder) = std::env::var("HOLDFAST_E2E_CLOUDNATIVE_PG") else {
            println!("SKIPPED: {test}: no operator (HOLDFAST_E2E_CLOUDNATIVE_PG)");
            return None;
        };
        cluster.wait_healthy(TIMEOUT).unwrap();
        let nodes = cluster.nodes().unwrap();
        let import = format!(
            "ctr -n k8s.io images import {folder}/image.tar >&2 &&
             major=$(ctr -n k8s.io run --rm {0} version postgres --version | grep -o '[0-9]*' | head -1) &&
             ctr -n k8s.io images tag --force {0} localhost/postgres:$major",
            cluster.postgres
        );
        let mut image = String::new();
        for node in &nodes {
            cluster.on_node(node, &import).unwrap().trim().clone_into(&mut image);
            assert!(
                image.ends_with(char::is_numeric),
                "cannot import the images on {node}: {image}"
            );
        }
        let manifest = std::fs::read_to_string(format!("{folder}/operator.yaml")).unwrap();
        let manifest = manifest.replace("imagePullPolicy: Always", "imagePullPolicy: Never");
        cluster.kubectl_with(&["apply", "--server-side", "-f", "-"], &manifest).unwrap();
        cluster
            .kubectl(&["rollout", "status", DEPLOYMENT, IN_ITS_NAMESPACE, KUBECTL_TIMEOUT])
            .unwrap();
        let pods = cluster.get(&["pods", IN_ITS_NAMESPACE]).unwrap();
        let node = pods["items"][0]["spec"]["nodeName"].as_str().unwrap().to_owned();
        let other = nodes.into_iter().find(|other| *other != node).unwrap();
        Some(Self { cluster, manifest, image, node, other })
    }

    /// Applies an example with its primary on `node`, smaller volumes, and no passwords.
    fn database(&self, name: &str, example: &str, node: &str) -> Namespace {
        let cluster = &self.cluster;
        let namespace = Namespace::new(cluster, name).unwrap();
        let lab = json!({ "spec": {
            "imageName": self.image, "postgresUID": 999, "postgresGID": 999, "smartShutdownTimeout": 1,
            "postgresql": { "pg_hba": ["host all all all trust"] },
        }});
        let patch =
            ["patch", "--local", "--type=merge", "-f", "-", "-o", "json", "-p", &lab.to_string()];
        let objects = cluster.kubectl_with(&patch, &example.replace("10Gi", "512Mi")).unwrap();
        let mut cordons = cluster.cordons();
        for other in cluster.nodes().unwrap().iter().filter(|other| *other != node) {
            cordons.add(other).unwrap();
        }
        // The operator's webhook becomes reachable a moment after its pod is ready.
        if poll(TIMEOUT, || namespace.apply(&objects).ok()).is_none() {
            namespace.apply(&objects).unwrap();
        }
        poll(TIMEOUT, || (self.primary(&namespace)["spec"]["nodeName"] == node).then_some(()))
            .unwrap();
        drop(cordons);
        let ready = ["wait", "cluster/pg", "--for=condition=Ready", "-n", name, KUBECTL_TIMEOUT];
        cluster.kubectl(&ready).unwrap();
        namespace
    }

    /// The first instance's pod, or null.
    fn primary(&self, namespace: &Namespace) -> Value {
        self.cluster.get(&["pod", PRIMARY.pod, "-n", &namespace.name]).unwrap_or_default()
    }

    /// Cuts off `node` until `meanwhile` has returned and a client on `client` commits again.
    fn fail_over(&self, namespace: &Namespace, node: &str, client: &str, meanwhile: impl FnOnce()) {
        let cluster = &self.cluster;
        let name = &namespace.name;
        let ledger = Ledger::of(PRIMARY, cluster, namespace, client, "ledger").unwrap();
        let guard = FaultGuard(cluster, node.to_owned(), "heal");
        let cut = cluster.fault("cut", node).unwrap();
        let in_effect = now();
        meanwhile();
        let first = ledger.after(in_effect, TIMEOUT).unwrap() - cut;
        assert_ne!(self.primary(namespace)["spec"]["nodeName"], node);
        let rows = ledger.audit().unwrap().acknowledged.len();
        println!(
            "{name}: first commit {first:.1} s after the cut; {rows} rows acknowledged, 0 lost"
        );
        drop(guard);
        cluster.wait_healthy(TIMEOUT).unwrap();
    }
}

impl Drop for Operator {
    fn drop(&mut self) {
        let delete = ["delete", "--ignore-not-found", "-f", "-", KUBECTL_TIMEOUT];
        if let Err(error) = self.cluster.kubectl_with(&delete, &self.manifest) {
            eprintln!("the operator stays installed: {error:#}");
        }
    }
}

#[test]
#[ignore = "only in `make prove`"]
fn one_instance_fails_over() {
    let Some(operator) = Operator::install("one_instance_fails_over") else { return };
    for _ in 0..std::env::var("HOLDFAST_E2E_CUTS").map_or(1, |cuts| cuts.parse().unwrap()) {
        let namespace = operator.database("holdfast-e2e-cnpg", ONE_INSTANCE, &operator.other);
        operator.fail_over(&namespace, &operator.other, &operator.node, || {});
    }
}

#[test]
#[ignore = "only in `make prove`"]
fn operator_on_the_failed_node_is_replaced() {
    let Some(operator) = Operator::install("operator_on_the_failed_node_is_replaced") else {
        return;
    };
    let Operator { cluster, node, other, .. } = &operator;
    let namespace = operator.database("holdfast-e2e-cnpg-operator", ONE_INSTANCE, node);
    // Without a schedulable node the operator stays away, however long `why` takes.
    let mut cordons = cluster.cordons();
    cluster.nodes().unwrap().iter().for_each(|node| cordons.add(node).unwrap());
    operator.fail_over(&namespace, node, other, || {
        why_says(cluster, "claim/pg-1", "its operator's pod cnpg-system/");
        cordons.lift();
    });
    let events = cluster.kubectl(&["get", "events", IN_ITS_NAMESPACE]).unwrap();
    assert!(events.contains("OperatorEvicted"), "{events}");
}

#[test]
#[ignore = "only in `make prove`"]
fn short_outage_promotes_no_standby() {
    let Some(operator) = Operator::install("short_outage_promotes_no_standby") else { return };
    let Operator { cluster, node, other, .. } = &operator;
    // On this class, only the annotation keeps the primary from being moved.
    let example = STANDBYS.replace("holdfast-single", "holdfast-replicated");
    let namespace = operator.database("holdfast-e2e-cnpg-standbys", &example, other);
    let ledger = Ledger::of(PRIMARY, cluster, &namespace, node, "ledger").unwrap();
    let state = || {
        let pod = operator.primary(&namespace);
        let container = &pod["status"]["containerStatuses"][0]["containerID"];
        (container.clone(), pod["metadata"]["labels"]["cnpg.io/instanceRole"].clone())
    };
    let before = state();
    assert_eq!(before.1, "primary");
    let guard = FaultGuard(cluster, other.clone(), "heal");
    cluster.fault("cut", other).unwrap();
    event(cluster, &namespace, PRIMARY.pod, "FailoverBlocked", "disabled");
    drop(guard);
    ledger.after(now(), TIMEOUT).unwrap();
    cluster.wait_healthy(TIMEOUT).unwrap();
    assert_eq!(state(), before);
    ledger.audit().unwrap();
}
