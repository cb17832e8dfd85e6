//! Two of three nodes are gone, and come back after they were removed.

use super::support::{healthy, kubectl, lab, on_all, runbook, says};
use kubernetes::TIMEOUT;
use kubernetes::fixture::{Namespace, now};
use kubernetes::ledger::Ledger;
use kubernetes::postgres::{Postgres, Spec};

const NAME: &str = "holdfast-e2e-quorum";
const CLASS: &str = "
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: holdfast-e2e-quorum}
provisioner: csi.holdfast.dev
parameters: {repl: '3'}";

#[test]
#[ignore = "only in `make prove`"]
fn database_moves_to_the_only_survivor() {
    let Some(cluster) = lab("database_moves_to_the_only_survivor") else { return };
    let namespace = Namespace::new(&cluster, NAME).unwrap();
    namespace.apply(CLASS).unwrap();
    let spec = Spec { class: NAME, node: Some("n3".into()), ..Spec::default() };
    let postgres = Postgres::start(&cluster, &namespace, &spec).unwrap();
    assert_eq!(postgres.node(0).unwrap(), "n3");
    let ledger = Ledger::start(&cluster, &namespace, "n1").unwrap();

    let gone = ["n2", "n3"].map(str::to_owned);
    on_all(&cluster, "crash", &gone);
    says(&cluster, "status", "holdfast cluster recover");
    runbook(&cluster, "1. Recover the cluster from the survivors", 0);
    ledger.after(now(), TIMEOUT).unwrap();
    runbook(&cluster, "2. Replace the absent nodes", 0);

    // One node is admitted before it returns, and the other while it waits.
    says(&cluster, "node admit n2", "n2 admitted");
    on_all(&cluster, "boot", &gone);
    says(&cluster, "status", "holdfast node admit n3");
    runbook(&cluster, "Admit a removed node that comes back", 0);
    says(&cluster, "status", "3 of 3 nodes up");
    for node in &gone {
        says(&cluster, "orphan list", &format!(" {node} "));
    }
    println!("{} acknowledged rows, none lost", ledger.audit().unwrap().acknowledged.len());
    for orphan in cluster.holdfast("n1", &["orphan", "list"]).unwrap().as_array().unwrap() {
        let id = orphan["replica_id"].as_str().unwrap();
        cluster.administer(&["orphan", "delete", id, "--yes"]).unwrap();
    }
    healthy(&cluster);
    kubectl(&cluster, &format!("delete storageclass {NAME}"));
}
