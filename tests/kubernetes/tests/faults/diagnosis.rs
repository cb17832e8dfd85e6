//! The catalogue of misconfigurations in Kubernetes, and the absence of false alarms.
//! tests/e2e/tests/catalogue has the faults of nodes, disks and networks.

use super::support::{metrics, update_all_pods};
use crate::everyday::operator::plugin;
use crate::everyday::web::User;
use kubernetes::fixture::{Fixture, Namespace};
use kubernetes::postgres::{Postgres, Spec};
use kubernetes::{TIMEOUT, poll};
use serde_json::Value;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

const NAME: &str = "holdfast-e2e-diagnosis";
const EVENTS: &str = "--field-selector=reportingComponent=holdfast.dev/diagnosis,type=Warning";
const CLAIM: &str = "
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data, annotations: {volume.kubernetes.io/selected-node: NODE}}
spec: {accessModes: [ReadWriteOnce], storageClassName: CLASS, resources: {requests: {storage: 32Mi}}}";

/// A mistake, and the finding that must come first. The scripts run in `sh`, where `$NODE` names a node,
/// and `claim CLASS` creates the claim `data`.
struct Row {
    mistake: &'static str,
    condition: &'static str,
    /// A part of the finding's next step.
    advice: &'static str,
    /// Does what the advice says. `None` if the advice has a command, which is then run as it is printed.
    repair: Option<&'static str>,
}

const ROWS: [Row; 6] = [
    Row {
        mistake: "kubectl drain $NODE --pod-selector app.kubernetes.io/component=guard --force",
        condition: "NodeDrained",
        advice: "`kubectl uncordon",
        repair: None,
    },
    Row {
        mistake: "kubectl -n holdfast-system scale deployment/holdfast-controller --replicas=0",
        condition: "DeploymentDown",
        advice: "If it was scaled down",
        repair: Some(
            "kubectl -n holdfast-system scale deployment/holdfast-controller --replicas=2",
        ),
    },
    Row {
        mistake: "kubectl -n holdfast-system create quota jobs --hard=count/jobs.batch=0",
        condition: "PodsRefused",
        advice: "Fix what the message names",
        repair: Some("kubectl -n holdfast-system delete quota jobs"),
    },
    Row {
        mistake: r#"echo 'apiVersion: holdfast.dev/v1alpha1
kind: BackupTarget
metadata: {name: typo}
spec: {secretName: missing, url: "s3://backups"}' | kubectl create -f -"#,
        condition: "TargetFailing",
        advice: "Correct the Secret",
        repair: Some("kubectl delete backuptarget typo"),
    },
    Row {
        mistake: "claim holdfast-typo",
        condition: "ClaimStuck",
        advice: "class",
        repair: Some("kubectl -n $NAMESPACE delete pvc data"),
    },
    Row {
        mistake: r#"claim holdfast-single
            kubectl -n $NAMESPACE wait pvc/data --for=jsonpath={.status.phase}=Bound --timeout=600s
            volume=$(kubectl -n $NAMESPACE get pvc/data -o jsonpath={.spec.volumeName})
            until kubectl get pv $volume --show-labels | grep Healthy; do sleep 1; done
            kubectl patch pv $volume -p '{"spec": {"persistentVolumeReclaimPolicy": "Retain"}}'
            kubectl -n $NAMESPACE delete pvc/data pv/$volume"#,
        condition: "NoPersistentVolume",
        advice: "`holdfast adopt",
        repair: None,
    },
];

fn shell(cluster: &Fixture, script: &str) {
    let directory = cluster.program().parent().unwrap().display();
    let prelude = format!(
        r#"PATH={directory}:$PATH
        holdfast() {{ echo yes | kubectl holdfast "$@"; }}
        claim() {{ echo '{CLAIM}' | sed "s/NODE/$NODE/; s/CLASS/$1/" | kubectl -n $NAMESPACE create -f -; }}"#
    );
    let mut shell = Command::new("sh");
    shell.env("NODE", &cluster.nodes().unwrap()[0]).env("NAMESPACE", NAME);
    assert!(shell.args(["-ec", &format!("{prelude}\n{script}")]).status().unwrap().success());
}

/// The findings of `holdfast status`; `None` if it has printed no result.
fn findings(cluster: &Fixture) -> Option<Vec<Value>> {
    let status: Value =
        serde_json::from_str(plugin(cluster, "status --json").lines().next()?).ok()?;
    status["reasons"].as_array().cloned()
}

/// Waits until `read` returns something that contains `part`.
fn shows(what: &str, part: &str, read: impl Fn() -> String) {
    let found = poll(TIMEOUT, || read().contains(part).then_some(()));
    assert!(found.is_some(), "no {part:?} in {what}: {}", read());
}

fn wait_until_healthy(cluster: &Fixture) {
    shows("status", "healthy: ", || plugin(cluster, "status"));
    shows("the metrics", "holdfast_health 0", || metrics(cluster).unwrap_or_default());
}

fn play(cluster: &Fixture, viewer: &User<'_>, row: &Row) {
    shell(cluster, row.mistake);
    let start = Instant::now();
    let first = poll(TIMEOUT, || {
        findings(cluster)?.into_iter().next().filter(|first| first["condition"] == row.condition)
    });
    let first = first.unwrap_or_else(|| panic!("{}: {}", row.condition, plugin(cluster, "status")));
    println!("{}: {:.0?}: {}", row.condition, start.elapsed(), first["text"]);
    let next = first["next"].as_str().unwrap();
    assert!(next.contains(row.advice), "{first}");

    shows("the web UI", &first["next"].to_string(), || viewer.get("overview").1.to_string());
    let series = format!("condition=\"{}\"", row.condition);
    shows("the metrics", &series, || metrics(cluster).unwrap_or_default());
    shows("the Events", row.condition, || {
        cluster.kubectl(&["get", "events", "-A", EVENTS]).unwrap()
    });

    shell(cluster, row.repair.unwrap_or_else(|| next.split('`').nth(1).unwrap()));
    wait_until_healthy(cluster);
}

#[test]
#[ignore = "only in `make prove`"]
fn each_misconfiguration_is_named_everywhere_and_repaired_as_advised() {
    let test = "each_misconfiguration_is_named_everywhere_and_repaired_as_advised";
    let Some(cluster) = Fixture::with_fault(test, "in") else { return };
    let namespace = Namespace::new(&cluster, NAME).unwrap();
    let viewer = User::with_role(&cluster, &namespace, "holdfast-viewer");
    kubernetes::drain::wait_for_guards(&cluster).unwrap();
    wait_until_healthy(&cluster);
    for row in &ROWS {
        play(&cluster, &viewer, row);
    }
    shell(
        &cluster,
        r#"kubectl patch pv $(kubectl -n $NAMESPACE get pvc/data -o jsonpath={.spec.volumeName}) \
           -p '{"spec": {"persistentVolumeReclaimPolicy": "Delete"}}'"#,
    );
}

/// Compiles the store and its dependencies again and again, until `stop` is set.
fn compile_until(stop: &AtomicBool) {
    let target = std::env::temp_dir().join(format!("holdfast-compiler-{}", std::process::id()));
    while !stop.load(Ordering::Relaxed) {
        let mut cargo = Command::new(env!("CARGO"));
        cargo.args([
            "build",
            "--quiet",
            "--offline",
            "--locked",
            "--package=store",
            "--target-dir",
        ]);
        assert!(cargo.arg(&target).status().unwrap().success());
        std::fs::remove_dir_all(&target).unwrap();
    }
}

/// The findings that ask for an action, of each `holdfast status` until `end`.
fn alarms_until(cluster: &Fixture, end: Instant) -> Vec<String> {
    let mut alarms = Vec::new();
    let mut diagnoses = 0;
    while Instant::now() < end {
        let found = findings(cluster);
        diagnoses += usize::from(found.is_some());
        for finding in found.unwrap_or_default() {
            let next = finding["next"].as_str().unwrap();
            println!("{:.0?} before the end: {finding}", end - Instant::now());
            if !next.is_empty() && !next.starts_with("Wait") {
                alarms.push(finding["text"].to_string());
            }
        }
        std::thread::sleep(Duration::from_secs(5));
    }
    println!("{diagnoses} diagnoses, {} alarms", alarms.len());
    assert!(diagnoses > 0, "{}", plugin(cluster, "status"));
    alarms
}

/// `HOLDFAST_E2E_LOAD_MINUTES` changes how long it runs.
#[test]
#[ignore = "only in `make prove`"]
fn pgbench_beside_a_compiler_and_an_update_raise_no_alarm() {
    let test = "pgbench_beside_a_compiler_and_an_update_raise_no_alarm";
    let Some(cluster) = Fixture::find(test) else { return };
    let minutes =
        std::env::var("HOLDFAST_E2E_LOAD_MINUTES").map_or(20, |text| text.parse().unwrap());
    let namespace = Namespace::new(&cluster, "holdfast-e2e-no-alarm").unwrap();
    let postgres = Postgres::start(&cluster, &namespace, &Spec::default()).unwrap();
    postgres.exec(0, &["pgbench", "-U", "postgres", "-i", "-q", "-s", "5"]).unwrap();
    shows("status", "healthy: ", || plugin(&cluster, "status"));
    let events = || cluster.kubectl(&["get", "events", "-A", EVENTS, "-o", "name"]).unwrap();
    let earlier_events = events();

    let end = Instant::now() + Duration::from_secs(60 * minutes);
    let seconds = (60 * minutes).to_string();
    let stop = AtomicBool::new(false);
    let alarms = std::thread::scope(|scope| {
        let pgbench = ["pgbench", "-U", "postgres", "-n", "-c", "4", "-T", &seconds];
        let bench = scope.spawn(move || postgres.exec(0, &pgbench));
        scope.spawn(|| compile_until(&stop));
        scope.spawn(|| update_all_pods(&cluster));
        let alarms = scope.spawn(|| alarms_until(&cluster, end)).join();
        stop.store(true, Ordering::Relaxed);
        println!("{}", bench.join().unwrap().unwrap());
        alarms.unwrap()
    });
    assert_eq!(alarms, [""; 0]);
    let announced = cluster.kubectl(&["get", "events", "-A", EVENTS]).unwrap();
    assert!(events().lines().all(|event| earlier_events.contains(event)), "{announced}");
}
