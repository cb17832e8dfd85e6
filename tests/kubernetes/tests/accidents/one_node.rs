//! The node with the only replica of a database is reinstalled or renamed.

use super::support::{REINSTALL, at_next_boot, healthy, kubectl, lab, runbook, says, write};
use kubernetes::fixture::{Fixture, Namespace, now};
use kubernetes::ledger::Ledger;
use kubernetes::postgres::{Postgres, Spec};
use kubernetes::{TIMEOUT, poll};

const NAME: &str = "holdfast-e2e-single";
const CLASS: &str = "
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: holdfast-e2e-single}
provisioner: csi.holdfast.dev
volumeBindingMode: WaitForFirstConsumer
parameters: {repl: '1', placement: local}";

/// Waits until the new class has capacity on n3. Until then, the scheduler would choose another node.
fn await_capacity(cluster: &Fixture) {
    let list = "get csistoragecapacities -A --no-headers -o \
        custom-columns=CLASS:.storageClassName,NODE:.nodeTopology.matchLabels,BYTES:.capacity";
    let is_usable = |line: &str| {
        let bytes = line.split_whitespace().last();
        line.starts_with(NAME) && line.contains("n3") && !matches!(bytes, Some("0" | "<none>"))
    };
    let published = poll(TIMEOUT, || kubectl(cluster, list).lines().any(is_usable).then_some(()));
    assert!(published.is_some(), "no capacity on n3 in: {}", kubectl(cluster, list));
}

/// Runs `accident` while a database is pinned to its only replica on n3, and audits its ledger.
fn with_database(cluster: &Fixture, accident: impl FnOnce()) {
    let namespace = Namespace::new(cluster, NAME).unwrap();
    namespace.apply(CLASS).unwrap();
    await_capacity(cluster);
    let spec = Spec { class: NAME, node: Some("n3".into()), ..Spec::default() };
    let postgres = Postgres::start(cluster, &namespace, &spec).unwrap();
    assert_eq!(postgres.node(0).unwrap(), "n3");
    let ledger = Ledger::start(cluster, &namespace, "n1").unwrap();
    accident();
    ledger.after(now(), TIMEOUT).unwrap();
    println!("{} acknowledged rows, none lost", ledger.audit().unwrap().acknowledged.len());
    kubectl(cluster, &format!("delete storageclass {NAME}"));
}

/// Runs the command that an event gives for the node `name`.
fn approve_replacement(cluster: &Fixture, name: &str) {
    let command =
        format!("holdfast events | grep -o 'node add [0-9]* --name {name} [^`]*' | tail -1");
    says(cluster, &format!("$({command}) && echo approved"), "approved\n");
}

#[test]
#[ignore = "only in `make prove`"]
fn reinstalled_node_brings_its_only_replica_back() {
    let Some(cluster) = lab("reinstalled_node_brings_its_only_replica_back") else { return };
    with_database(&cluster, || {
        at_next_boot(&cluster, "n3", REINSTALL);
        cluster.fault("crash", "n3").unwrap();
        says(&cluster, "status", "no in-sync replica is reachable");
        cluster.fault("boot", "n3").unwrap();
        healthy(&cluster);
        runbook(&cluster, "Start the node with its pool", 0);
    });
}

#[test]
#[ignore = "only in `make prove`"]
fn renamed_node_takes_its_pool_along() {
    let Some(cluster) = lab("renamed_node_takes_its_pool_along") else { return };
    let reboot = |former: &str| {
        cluster.fault("crash", "n3").unwrap();
        kubectl(&cluster, &format!("delete node {former}"));
        cluster.fault("boot", "n3").unwrap();
    };
    with_database(&cluster, || {
        // The node's own certificate is valid only for its old name.
        write(&cluster, "n3", "/var/kubeconfig", &kubectl(&cluster, "config view --raw --flatten"));
        at_next_boot(
            &cluster,
            "n3",
            "name=renamed; mount --bind /var/kubeconfig /run/node/kubeconfig",
        );
        reboot("n3");
        approve_replacement(&cluster, "renamed");
        says(&cluster, "status", "holdfast adopt");
        assert!(runbook(&cluster, "Let the new node take over", 0).contains("renamed"));
        assert!(runbook(&cluster, "2. Recreate the claims", 0).contains("replace"));
    });
    // The registry still has the old name, with a number that the cluster has removed.
    reboot("renamed");
    says(&cluster, "node admit n3", "node n3 admitted");
    approve_replacement(&cluster, "n3");
    says(&cluster, "why node/n3", "no problems found");
    healthy(&cluster);
}

#[test]
#[ignore = "only in `make prove`"]
fn node_without_its_pool_file_gets_a_new_pool() {
    let Some(cluster) = lab("node_without_its_pool_file_gets_a_new_pool") else { return };
    at_next_boot(&cluster, "n3", &format!("{REINSTALL}; rm /var/lib/holdfast/pool"));
    cluster.fault("crash", "n3").unwrap();
    cluster.fault("boot", "n3").unwrap();
    says(&cluster, "status", "holdfast node replace-disk n3");
    says(&cluster, "node replace-disk n3 --yes && echo replaced", "replaced\n");
    healthy(&cluster);
}
