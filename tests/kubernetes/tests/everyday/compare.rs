//! `holdfast bench --classes`, as docs/tasks/switch/compare-classes.md describes it.

use kubernetes::fixture::{Fixture, Namespace};
use kubernetes::{TIMEOUT, poll};
use serde_json::Value;
use std::path::Path;
use std::process::{Command, Stdio};

const NAME: &str = "holdfast-e2e-compare";
const KILLED: &str = "holdfast-e2e-compare-killed";
/// A volume of the first class is bound at once, so no published capacity predicts the driver's refusal.
const CLASSES: &str = "
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: holdfast-e2e-invalid}
provisioner: csi.holdfast.dev
parameters: {server: nas1.example.org}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: holdfast-e2e-retained}
provisioner: csi.holdfast.dev
reclaimPolicy: Retain";

/// Creates a namespace that accepts only unprivileged pods.
fn restricted_namespace(cluster: &Fixture, name: &str) -> Namespace {
    let namespace = Namespace::new(cluster, name).unwrap();
    let level = "pod-security.kubernetes.io/enforce=restricted";
    cluster.kubectl(&["label", "namespace", name, level]).unwrap();
    poll(TIMEOUT, || cluster.get(&["serviceaccount", "default", "-n", name]).ok()).unwrap();
    namespace
}

/// The command for a run of a few seconds. kubectl is not in between, so that a signal reaches it.
fn bench(cluster: &Fixture, namespace: &str, classes: &str, reports: &Path) -> Command {
    let programs = cluster.program().parent().unwrap();
    let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap());
    let mut command = Command::new(std::env::var("HOLDFAST_E2E_CLI").unwrap_or("holdfast".into()));
    if programs.join("kubeconfig").is_file() {
        command.env("KUBECONFIG", programs.join("kubeconfig"));
    }
    command.env("PATH", path).current_dir(reports);
    command.args(["bench", "--json", "--classes", classes, "--namespace", namespace]);
    command.args(["--quick", "--tiny", "--seconds=1", "--rounds=1", "--start-timeout=600"]);
    command
}

/// The Jobs, pods, claims and volumes of a namespace.
fn objects(cluster: &Fixture, namespace: &str) -> Vec<String> {
    let own = cluster.kubectl(&["get", "jobs,pods,pvc", "-n", namespace, "-o", "name"]).unwrap();
    let of_claims =
        format!("jsonpath={{.items[?(@.spec.claimRef.namespace=='{namespace}')].metadata.name}}");
    let volumes = cluster.kubectl(&["get", "pv", "-o", &of_claims]).unwrap();
    own.lines().chain(volumes.split_whitespace()).map(str::to_owned).collect()
}

#[test]
fn classes_are_compared_and_nothing_is_left_behind() {
    let Some(cluster) = Fixture::find("classes_are_compared_and_nothing_is_left_behind") else {
        return;
    };
    let reports = tempfile::tempdir().unwrap();
    let namespace = restricted_namespace(&cluster, NAME);
    let _killed = restricted_namespace(&cluster, KILLED);
    namespace.apply(CLASSES).unwrap();

    // Kubernetes cleans up after this run while the others take place.
    let mut command = bench(&cluster, KILLED, "holdfast-single", reports.path());
    let mut killed = command.stdout(Stdio::null()).spawn().unwrap();
    let has_volume = || objects(&cluster, KILLED).into_iter().find(|name| name.starts_with("pvc-"));
    let volume = poll(TIMEOUT, has_volume);
    killed.kill().unwrap();
    killed.wait().unwrap();
    assert!(volume.is_some());

    let classes = "holdfast-e2e-invalid,holdfast-replicated,holdfast-e2e-retained";
    cluster
        .kubectl(&["create", "quota", "small", "--hard=requests.storage=1000Mi", "-n", NAME])
        .unwrap();
    let is_counted =
        || cluster.get(&["quota", "small", "-n", NAME]).ok()?["status"].get("used").cloned();
    poll(TIMEOUT, is_counted).unwrap();
    let refused = bench(&cluster, NAME, classes, reports.path()).output().unwrap();
    let message = String::from_utf8_lossy(&refused.stderr);
    assert!(message.contains("needs 1 GiB of requests.storage, but 1000 MiB is left"), "{message}");
    assert_eq!(objects(&cluster, NAME), [""; 0]);
    cluster.kubectl(&["delete", "quota", "small", "-n", NAME]).unwrap();

    let output = bench(&cluster, NAME, classes, reports.path()).output().unwrap();
    cluster.kubectl_with(&["delete", "-f", "-"], CLASSES).unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_eq!(objects(&cluster, NAME), [""; 0]);
    check_report(&serde_json::from_slice(&output.stdout).unwrap());

    let files = Vec::from_iter(std::fs::read_dir(&reports).unwrap());
    assert_eq!(files.len(), 3);
    let private = [cluster.nodes().unwrap(), vec!["nas1".into()]].concat();
    for file in files {
        let text = std::fs::read_to_string(file.unwrap().path()).unwrap();
        let mut words = text.split(|letter: char| !letter.is_alphanumeric() && letter != '-');
        assert_eq!(words.find(|word| private.iter().any(|name| name == word)), None);
    }

    poll(TIMEOUT, || objects(&cluster, KILLED).is_empty().then_some(()))
        .unwrap_or_else(|| panic!("the killed run has left {:?}", objects(&cluster, KILLED)));
}

fn check_report(report: &Value) {
    let classes = &report["classes"];
    for (position, reason) in [(0, "the driver rejects the class"), (2, "reclaimPolicy is Retain")]
    {
        let line = classes[position]["not_measured"].as_str();
        assert!(line.is_some_and(|line| line.contains(reason)), "{report}");
    }
    assert_eq!(classes[1]["parameters"]["repl"], "2", "{report}");
    assert_eq!(classes[1]["write_cache"], true, "{report}");
    assert!(report["node_flush_us"]["median"].is_number(), "{report}");
    let rows = report["rows"].as_array().unwrap();
    assert_eq!(rows.len(), 9);
    for row in rows {
        assert!(row["results"][0]["per_second"]["median"].as_f64() > Some(0.0), "{row}");
    }
    // On a busy machine, a replicator may miss the timeout for one reading of its counters.
    assert!(rows.iter().any(|row| row["results"][0]["limit"].is_string()), "{report}");
}
