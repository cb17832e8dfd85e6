//! PostgreSQL commits rows while its claim is moved, and while everything that takes part in the move is killed.

use super::support::{
    HOLDFAST, LOCAL, LocalVolume, NODE, PausedMove, assert_no_trace, class_of, command,
    false_kubectl, text, try_move,
};
use crate::everyday::operator::plugin;
use kubernetes::TIMEOUT;
use kubernetes::fixture::{FaultGuard, Fixture, Namespace, now};
use kubernetes::ledger::Ledger;
use kubernetes::postgres::{Postgres, Spec};

const CLAIM: &str = "data-pg-0";
const MOVE_IN: &str = "data-pg-0 --to holdfast-replicated";

/// Runs a move again and again, and kills it after each of its changes. `after_kill` gets the step that the move
/// is then at.
fn move_with_kills(
    cluster: &Fixture,
    namespace: &Namespace,
    arguments: &str,
    mut after_kill: impl FnMut(&str),
) {
    let directory = false_kubectl(include_str!("killing-kubectl.sh"));
    loop {
        let mut killed = command(cluster, directory.path(), namespace, arguments);
        let output = killed.env("KUBECTL", cluster.program()).output().unwrap();
        print!("{}", text(&output));
        if output.status.code().is_some() {
            return;
        }
        let moves = cluster.administer(&["claim", "status"]).unwrap();
        let moves: serde_json::Value = serde_json::from_str(&moves).unwrap();
        let step = moves[0]["phase"].as_str().unwrap_or_default();
        println!("killed at the step {step:?}");
        after_kill(step);
    }
}

/// Applies the claim's old manifest, as a reconciler would.
fn reconcile(cluster: &Fixture, namespace: &Namespace) -> anyhow::Result<String> {
    let manifest = format!(
        "apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{name: {CLAIM}}}
spec: {{storageClassName: {LOCAL}, accessModes: [ReadWriteOnce], resources: {{requests: {{storage: 1Gi}}}}}}"
    );
    let apply = ["apply", "--server-side", "--validate=false", "-n", &namespace.name, "-f", "-"];
    cluster.kubectl_with(&apply, &manifest)
}

#[test]
#[ignore = "only in `make prove`"]
fn postgres_moves_in_although_the_command_is_killed_after_every_change() {
    let name = "postgres_moves_in_although_the_command_is_killed_after_every_change";
    let Some(cluster) = Fixture::with_fault(name, "in") else { return };
    let _old = LocalVolume::new(&cluster, "e2e-move-killed", "1Gi", "ReadWriteOnce");
    let namespace = Namespace::new(&cluster, "holdfast-e2e-killed").unwrap();
    let spec = Spec { class: LOCAL, ..Spec::default() };
    let _postgres = Postgres::start(&cluster, &namespace, &spec).unwrap();
    let ledger = Ledger::start(&cluster, &namespace, "n1").unwrap();

    let mut steps = Vec::new();
    let mut was_claim_protected = false;
    move_with_kills(&cluster, &namespace, MOVE_IN, |step| {
        if let Err(error) = reconcile(&cluster, &namespace) {
            was_claim_protected |= error.to_string().contains("is exchanging the volume");
        }
        if steps.iter().any(|known| known == step) {
            return;
        }
        steps.push(step.to_owned());
        if step == "Exchanging" {
            let status = plugin(&cluster, "status");
            assert!(status.contains("step Exchanging, and its pods are held"), "{status}");
        }
    });
    assert!(was_claim_protected);
    assert_eq!(steps, ["", "Copying", "Stopping", "Completing", "Exchanging", "Starting", "Moved"]);
    assert_eq!(class_of(&cluster, &namespace, CLAIM), HOLDFAST);
    ledger.after(now(), TIMEOUT).unwrap();
    ledger.audit().unwrap();

    try_move(&cluster, &namespace, "--finish").unwrap();
    assert_no_trace(&cluster);
    let old = cluster.get(&["pv", "e2e-move-killed"]).unwrap();
    assert_eq!(old["status"]["phase"], "Released");
}

#[test]
#[ignore = "only in `make prove`"]
fn postgres_moves_out_although_the_copying_pod_its_node_and_a_gate_are_lost() {
    let name = "postgres_moves_out_although_the_copying_pod_its_node_and_a_gate_are_lost";
    let Some(cluster) = Fixture::with_fault(name, "in") else { return };
    let _new = LocalVolume::new(&cluster, "e2e-move-out", "1Gi", "ReadWriteOnce");
    let namespace = Namespace::new(&cluster, "holdfast-e2e-out").unwrap();
    let spec = Spec { node: Some(NODE.into()), ..Spec::default() };
    let postgres = Postgres::start(&cluster, &namespace, &spec).unwrap();
    let ledger = Ledger::start(&cluster, &namespace, "n1").unwrap();
    let old_volume = postgres.volume(0).unwrap();

    let mut faults = vec![
        ("Exchanging", Fault::GateRemoved),
        ("Completing", Fault::NodeCrashed),
        ("Stopping", Fault::CopierDeleted),
    ];
    move_with_kills(&cluster, &namespace, &format!("{CLAIM} --to {LOCAL}"), |step| {
        if let Some((_, fault)) = faults.pop_if(|(at, _)| *at == step) {
            fault.inject(&cluster, &namespace, &ledger);
        }
    });
    assert!(faults.is_empty());
    assert_eq!(class_of(&cluster, &namespace, CLAIM), LOCAL);
    ledger.after(now(), TIMEOUT).unwrap();
    ledger.audit().unwrap();

    // The way back is interrupted in the same way.
    postgres.sql(0, "create table since_the_move ()").unwrap();
    move_with_kills(&cluster, &namespace, "--undo", |_| {});
    postgres.ready(0).unwrap();
    assert_eq!(postgres.volume(0).unwrap(), old_volume);
    assert_eq!(postgres.sql(0, "select to_regclass('since_the_move')").unwrap(), "");
    assert_eq!(postgres.sql(0, "select count(*) > 0 from ledger").unwrap(), "t");
    cluster.kubectl(&["delete", "pv", "e2e-move-out"]).unwrap();
    assert_no_trace(&cluster);
    cluster.wait_healthy(TIMEOUT).unwrap();
}

#[test]
#[ignore = "only in `make prove`"]
fn postgres_returns_to_its_old_volume_if_the_copying_node_stays_down() {
    let name = "postgres_returns_to_its_old_volume_if_the_copying_node_stays_down";
    let Some(cluster) = Fixture::with_fault(name, "in") else { return };
    // No other node can mount the new volume.
    let new = LocalVolume::new(&cluster, "e2e-move-down", "1Gi", "ReadWriteOnce");
    let namespace = Namespace::new(&cluster, "holdfast-e2e-down").unwrap();
    let spec = Spec { node: Some(NODE.into()), ..Spec::default() };
    let postgres = Postgres::start(&cluster, &namespace, &spec).unwrap();
    let ledger = Ledger::start(&cluster, &namespace, "n1").unwrap();
    let old_volume = postgres.volume(0).unwrap();

    let arguments = format!("{CLAIM} --to {LOCAL}");
    let stopped = PausedMove::start(&cluster, &namespace, &arguments, "touch /state/stopped");
    let boot = FaultGuard(&cluster, NODE.into(), "boot");
    cluster.fault("crash", NODE).unwrap();
    let failure = stopped.resume().unwrap_err();
    assert!(failure.contains("was cancelled, and its old volume is unchanged"), "{failure}");
    assert_eq!(postgres.volume(0).unwrap(), old_volume);
    ledger.after(now(), TIMEOUT).unwrap();
    ledger.audit().unwrap();

    drop(boot);
    drop(new);
    assert_no_trace(&cluster);
    cluster.wait_healthy(TIMEOUT).unwrap();
}

enum Fault {
    CopierDeleted,
    NodeCrashed,
    /// A user gets the application back for a while, and that commits more rows to the old volume.
    GateRemoved,
}

impl Fault {
    fn inject(&self, cluster: &Fixture, namespace: &Namespace, ledger: &Ledger<'_>) {
        match self {
            Self::CopierDeleted => {
                let copier = "--selector=holdfast.dev/move";
                cluster.kubectl(&["delete", "pod", "-n", &namespace.name, copier]).unwrap();
            }
            Self::NodeCrashed => {
                cluster.fault("crash", NODE).unwrap();
                cluster.fault("boot", NODE).unwrap();
            }
            Self::GateRemoved => {
                let ungate = r#"--patch={"spec": {"schedulingGates": []}}"#;
                cluster
                    .kubectl(&["patch", "pod/pg-0", "-n", &namespace.name, "--type=merge", ungate])
                    .unwrap();
                ledger.after(now(), TIMEOUT).unwrap();
                // Its successor is held again, so nothing shows that it has run.
                namespace.delete_pod("pg-0").unwrap();
            }
        }
    }
}
