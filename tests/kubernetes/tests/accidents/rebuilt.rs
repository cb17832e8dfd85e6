//! Kubernetes and every node are reinstalled. Only the pools are left.

use super::support::{REINSTALL, at_next_boot, healthy, kubectl, lab, on_all, runbook, says};
use kubernetes::KUBECTL_TIMEOUT;
use kubernetes::fixture::{Fixture, Namespace, SYSTEM};
use kubernetes::ledger::Ledger;
use kubernetes::postgres::{Postgres, Spec};
use serde_json::Value;

const NAME: &str = "holdfast-e2e-rebuilt";
const CLASS: &str = include_str!("../../../../examples/storageclass-encrypted.yaml");
const SNAPSHOT: &str = include_str!("../../../../examples/snapshot.yaml");
const SECRET: &str = "{apiVersion: v1, kind: Secret, metadata: {name: volume-key}, \
                      stringData: {passphrase: kept outside the cluster}}";

/// The name and spec of the database's PersistentVolume, without what each Kubernetes generates.
fn persistent_volume(cluster: &Fixture) -> (String, Value) {
    let name =
        kubectl(cluster, &format!("get pvc/data-pg-0 -n {NAME} -o jsonpath={{.spec.volumeName}}"));
    let mut spec = cluster.get(&["persistentvolume", &name]).unwrap()["spec"].take();
    spec["claimRef"].take();
    spec["csi"]["volumeAttributes"]["storage.kubernetes.io/csiProvisionerIdentity"].take();
    (name, spec)
}

fn wait_for_snapshot(cluster: &Fixture) {
    let ready = "--for=jsonpath={.status.readyToUse}=true";
    kubectl(cluster, &format!("wait volumesnapshot/pg-monday -n {NAME} {ready} {KUBECTL_TIMEOUT}"));
}

fn recover(cluster: &Fixture) {
    says(cluster, "status", "holdfast cluster recover");
    says(cluster, "cluster recover --dry-run", "Absent nodes:  none");
    runbook(cluster, "Rebuild the metadata", 0);
}

#[test]
#[ignore = "only in `make prove`"]
fn same_stateful_set_starts_on_its_encrypted_data() {
    let Some(cluster) = lab("same_stateful_set_starts_on_its_encrypted_data") else { return };
    let nodes = cluster.nodes().unwrap();
    let namespace = Namespace::new(&cluster, NAME).unwrap();
    let class = format!("{CLASS}mountOptions: [nodiratime]\n");
    namespace.apply(&format!("{class}---\n{SECRET}")).unwrap();
    let spec = Spec { class: "holdfast-encrypted", ..Spec::default() };
    let database = Postgres::start(&cluster, &namespace, &spec).unwrap().node(0).unwrap();
    let client = nodes.iter().find(|node| **node != database).unwrap();
    let ledger = Ledger::start(&cluster, &namespace, client).unwrap();
    says(&cluster, "gather volumes", "volume-key");
    namespace.apply(SNAPSHOT).unwrap();
    wait_for_snapshot(&cluster);
    says(&cluster, "adopt --apply", "nothing to adopt");
    let before = persistent_volume(&cluster);

    nodes.iter().for_each(|node| at_next_boot(&cluster, node, REINSTALL));
    // The client's node fails last, because its log is lost with it.
    let others: Vec<String> = nodes.iter().filter(|node| *node != client).cloned().collect();
    on_all(&cluster, "crash", &others);
    let acknowledged = ledger.record().unwrap().acknowledged;
    cluster.fault("crash", client).unwrap();
    cluster.fault("new-control-plane", "all").unwrap();
    on_all(&cluster, "boot", &nodes);

    recover(&cluster);
    says(&cluster, "status", "holdfast adopt --apply");
    says(&cluster, &format!("why {NAME}/data-pg-0"), "holdfast adopt --apply");
    namespace.apply(&class).unwrap();
    let adopted = runbook(&cluster, "2. Recreate the claims", 0);
    assert!(adopted.contains(&format!("Secret {NAME}/volume-key does not exist")));
    says(&cluster, "adopt --apply", "nothing to adopt");

    namespace.apply(&format!("---\n{SECRET}")).unwrap();
    let postgres = Postgres::start(&cluster, &namespace, &spec).unwrap();
    let rows = postgres.sql(0, "select n from ledger").unwrap();
    let rows: Vec<u64> = rows.lines().map(|n| n.parse().unwrap()).collect();
    let lost: Vec<_> = acknowledged.iter().filter(|row| !rows.contains(&row.n)).collect();
    assert!(lost.is_empty(), "acknowledged rows were lost: {lost:?}");
    println!("{} acknowledged rows, none lost", acknowledged.len());
    let policy = "--for=jsonpath={.spec.persistentVolumeReclaimPolicy}=Delete";
    kubectl(&cluster, &format!("wait pv/{} {policy} {KUBECTL_TIMEOUT}", before.0));
    assert_eq!(persistent_volume(&cluster), before);
    wait_for_snapshot(&cluster);

    let content = kubectl(&cluster, "get volumesnapshotcontents -o name");
    let patch = r#"--type=merge -p {"spec":{"deletionPolicy":"Delete"}}"#;
    kubectl(&cluster, &format!("patch {} {patch}", content.trim()));
    drop(namespace);
    says(&cluster, "status", " 0 volumes");
    healthy(&cluster);
}

#[test]
#[ignore = "only in `make prove`"]
fn volumes_return_after_a_blank_node_has_formed_another_cluster() {
    let Some(cluster) = lab("volumes_return_after_a_blank_node_has_formed_another_cluster") else {
        return;
    };
    let nodes = cluster.nodes().unwrap();
    says(&cluster, "volume create kept --size 64Mi --repl 3", "detached");
    nodes.iter().for_each(|node| at_next_boot(&cluster, node, REINSTALL));
    at_next_boot(&cluster, "n3", &format!("{REINSTALL}; rm /var/lib/holdfast/pool"));
    on_all(&cluster, "crash", &nodes);
    cluster.fault("new-control-plane", "all").unwrap();
    let join = r#"{"name":"join","env":[{"name":"INITIAL_VOTERS","value":"1"}]}"#;
    let patch = r#"{"spec":{"template":{"spec":{"initContainers":[JOIN]}}}}"#.replace("JOIN", join);
    kubectl(&cluster, &format!("patch daemonset/holdfast-node -n {SYSTEM} -p {patch}"));
    cluster.fault("boot", "n3").unwrap();
    says(&cluster, "status", "healthy: 1 of 1 nodes up, 0 volumes");

    on_all(&cluster, "boot", &nodes[..2]);
    says(&cluster, "why node/n1", "RegistryMismatch");
    runbook(&cluster, "If the nodes report RegistryMismatch", 0);
    recover(&cluster);
    says(&cluster, "node replace-disk n3 --yes && echo replaced", "replaced\n");
    says(&cluster, "status", "healthy: 3 of 3 nodes up, 1 volume");
    says(&cluster, "volume delete kept; holdfast status", " 0 volumes");
    // All controllers were started on the first node.
    kubectl(&cluster, &format!("rollout restart deployment -n {SYSTEM}"));
}
