//! Installs from the files of a release as the README says, and upgrades as
//! docs/tasks/install/upgrade.md says.

use super::support::{Lab, POOL};
use kubernetes::TIMEOUT;
use kubernetes::fixture::{Namespace, SYSTEM, now};
use kubernetes::ledger::Ledger;
use kubernetes::postgres::{Postgres, Spec};

const CLASS: &str = include_str!("../../../../examples/storageclass-encrypted.yaml");
const SECRET: &str = "{apiVersion: v1, kind: Secret, metadata: {name: volume-key}, stringData: {passphrase: kept through upgrades}}";

/// Installs one of the releases of scripts/upgrade-builds.
fn helm(lab: &Lab, release: &str, arguments: &str) {
    lab.run(&format!(
        "helm upgrade --install holdfast $HOLDFAST_BUILDS/{release}/files/holdfast-*.tgz -n {SYSTEM} \
         --create-namespace --reset-then-reuse-values {arguments}"
    ));
}

#[test]
fn database_keeps_running_through_upgrades() {
    let Some(lab) = Lab::find("database_keeps_running_through_upgrades") else { return };
    lab.run(
        "for image in $HOLDFAST_BUILDS/*/files/*-image-amd64.tar; do \
         for node in n1 n2 n3; do faults/in $node ctr -n k8s.io images import - <$image; done; done",
    );
    helm(&lab, "old", &format!("--set upgrade.finalize=false --set-json 'pools.default={POOL}'"));
    lab.ready(3);
    let namespace = Namespace::new(&lab.0, "holdfast-e2e-upgrade").unwrap();
    namespace.apply(&format!("{CLASS}---\n{SECRET}")).unwrap();
    let postgres = Postgres::start(
        &lab.0,
        &namespace,
        &Spec { class: "holdfast-encrypted", ..Spec::default() },
    )
    .unwrap();
    let before = postgres.pod(0).unwrap();
    let node = postgres.node(0).unwrap();
    let ledger = Ledger::start(&lab.0, &namespace, &node).unwrap();
    let mut began = now();
    let mut settle = |step: &str| {
        lab.ready(3);
        lab.run(&format!(
            "kubectl holdfast snapshot create {step} --volume {}/data-pg-0; \
             echo kept through upgrades | kubectl holdfast volume create {step} --from-snapshot {step} --key-file -",
            namespace.name
        ));
        ledger.after(now(), TIMEOUT).unwrap();
        let rows = ledger.record().unwrap().acknowledged;
        let pauses =
            rows.windows(2).filter(|pair| pair[1].at > began).map(|pair| pair[1].at - pair[0].at);
        println!("{step}: longest pause {:.2} s", pauses.fold(0.0, f64::max));
        began = now();
    };
    settle("installed");
    // A replicator that cannot start costs only a pause, because the old pod resumes.
    helm(&lab, "new", "--set replicator.extraArgs={--no-such-flag}");
    let log = format!(
        "kubectl logs -n {SYSTEM} -l app.kubernetes.io/component=node --tail=-1 --ignore-errors -c"
    );
    lab.says(&format!("{log} replicator | grep handover"), "resuming in this one");
    lab.says("kubectl holdfast status", "has not started");

    lab.run(&format!("helm rollback holdfast -n {SYSTEM}"));
    settle("failed");
    helm(&lab, "new", "--wait --timeout 10m");
    settle("upgraded");
    lab.says("kubectl holdfast cluster version", "cluster finalize");
    lab.run(&format!("helm rollback holdfast -n {SYSTEM}"));
    settle("rolled-back");

    helm(&lab, "new", "--set upgrade.finalize=true,upgrade.afterSeconds=5");
    lab.says("kubectl holdfast cluster version", "waits for the update");
    let other = if node == "n3" { "n2" } else { "n3" };
    lab.0.fault("crash", other).unwrap();
    lab.says("kubectl holdfast status", &format!("node {other} is down"));
    lab.0.fault("boot", other).unwrap();
    lab.says("kubectl holdfast events", "UpgradeFinalized");
    settle("finalized");

    println!("{} acknowledged rows, none lost", ledger.audit().unwrap().acknowledged.len());
    let after = postgres.pod(0).unwrap();
    assert_eq!(after["metadata"]["uid"], before["metadata"]["uid"]);
    assert_eq!(after["status"]["containerStatuses"][0]["restartCount"], 0);
}
