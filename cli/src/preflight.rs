//! `holdfast preflight`: runs `replicator preflight` on every node, and shows the results.

use crate::connection::kubectl::Kubectl;
use crate::connection::target::TargetOptions;
use crate::node_job::{CONTAINER, InstallationOptions};
use crate::output::{Output, Table};
use anyhow::{Context as _, Result, bail, ensure};
use health::kubernetes::{LABEL, text};
use health::startup::{creation_error, refusal};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::process::Command;
use std::time::{Duration, Instant};

/// The default time for the nodes to pull the image and run the checks.
const TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const DAEMON_SET: &str = "holdfast-preflight";

#[derive(Clone, Debug, clap::Args)]
pub struct PreflightArguments {
    /// Check only this machine, without Kubernetes. Needs root and the `replicator` program.
    #[arg(long, conflicts_with = "image")]
    local: bool,
    /// Type of block device to check.
    #[arg(long, default_value = "auto", value_parser = ["auto", "fuse-loop", "kernel-nbd", "ublk"])]
    frontend: String,
    #[command(flatten)]
    installation: InstallationOptions,
}

/// By node name, its checks: objects with `name`, `outcome` and `detail`.
type Results = BTreeMap<String, Vec<Value>>;

/// Prints the outcome of each check on each node.
///
/// # Errors
/// If a node lacks a requirement or could not be checked.
pub fn preflight(
    options: &TargetOptions,
    arguments: &PreflightArguments,
    output: Output,
) -> Result<()> {
    let results = if arguments.local {
        locally(arguments)?
    } else {
        let kubectl = options.kubernetes().ok().flatten().context(
            "`holdfast preflight` needs a kubeconfig and no endpoints; to check this machine, pass --local",
        )?;
        on_kubernetes(&kubectl, arguments, options.timeout.map_or(TIMEOUT, Duration::from_secs))?
    };
    output.show(&json!(results), || {
        let mut table = Table::new(&["NODE", "CHECK", "RESULT", "DETAIL"]);
        for (node, checks) in &results {
            for check in checks {
                let cells =
                    [node, text(check, "/name"), text(check, "/outcome"), text(check, "/detail")];
                table.row(cells.map(str::to_owned));
            }
        }
        table
    })?;
    let failed = results
        .iter()
        .filter(|(_, checks)| checks.iter().any(|check| check["outcome"] == "missing"));
    let failed: Vec<&str> = failed.map(|(node, _)| node.as_str()).collect();
    ensure!(failed.is_empty(), "requirements are missing on {}", failed.join(", "));
    Ok(())
}

fn locally(arguments: &PreflightArguments) -> Result<Results> {
    let program = std::env::current_exe()?.with_file_name("replicator");
    let output = Command::new(&program)
        .args(["preflight", "--json", "--frontend", &arguments.frontend])
        .args(arguments.installation.directory.iter().flat_map(|path| ["--directory", path]))
        .output()
        .with_context(|| format!("cannot run {}", program.display()))?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
    Ok([("localhost".to_owned(), serde_json::from_slice(&output.stdout)?)].into())
}

fn on_kubernetes(
    kubectl: &Kubectl,
    arguments: &PreflightArguments,
    timeout: Duration,
) -> Result<Results> {
    let namespace = &arguments.installation.namespace;
    let installation = arguments.installation.resolve(kubectl)?;
    let container = json!({
        "command": [
            "/usr/bin/replicator", "preflight", "--json", "--frontend", arguments.frontend,
            "--directory", installation.directory, "--kubelet-directory", installation.kubelet_directory,
        ],
        "env": [{"name": "POD_UID", "valueFrom": {"fieldRef": {"fieldPath": "metadata.uid"}}}],
        "volumeMounts": [{"name": "dev", "mountPath": "/dev"}],
    });
    let pod = json!({
        "hostPID": true,
        "hostNetwork": true,
        // Its mount shows where kubelet's directory is.
        "automountServiceAccountToken": true,
        "volumes": [{"name": "dev", "hostPath": {"path": "/dev"}}],
    });
    let delete = ["delete", "daemonset", DAEMON_SET, "-n", namespace, "--ignore-not-found"];
    let created = installation.create_namespace(kubectl)?;
    // An interrupted run may have left its results.
    kubectl.run(&delete)?;
    let started = installation.start(kubectl, "preflight", &container, &pod);
    let results = started.and_then(|()| collect(kubectl, namespace, timeout));
    kubectl.run(&delete)?;
    if created {
        // A pod on a node that is down would keep the namespace from being deleted.
        kubectl.run(&["delete", "pods", "-n", namespace, "-l", &selector(), "--force"])?;
        kubectl.run(&["delete", "namespace", namespace])?;
    }
    results
}

fn selector() -> String {
    format!("{LABEL},app.kubernetes.io/component=preflight")
}

/// Waits until every node has run its checks or is known to be unable to.
fn collect(kubectl: &Kubectl, namespace: &str, timeout: Duration) -> Result<Results> {
    let begun = Instant::now();
    let mut results = Results::new();
    loop {
        let late = begun.elapsed() > timeout;
        let daemons = kubectl.find(&["daemonset", DAEMON_SET, "-n", namespace])?;
        let daemons = daemons.with_context(|| format!("DaemonSet {DAEMON_SET} has disappeared"))?;
        let uid = text(&daemons, "/metadata/uid");
        let mut pods = kubectl.list(&["pods", "-n", namespace, "-l", &selector()])?;
        pods.retain(|pod| text(pod, "/metadata/ownerReferences/0/uid") == uid);
        for pod in &pods {
            let node = pod["spec"]["nodeName"].as_str().unwrap_or(text(pod, "/metadata/name"));
            if !results.contains_key(node)
                && let Some(checks) = checks_of(kubectl, pod, late)
            {
                results.insert(node.to_owned(), checks);
            }
        }
        if !pods.is_empty() && daemons["status"]["desiredNumberScheduled"] == results.len() {
            return Ok(results);
        }
        if pods.is_empty() || late {
            let own = format!("--field-selector=involvedObject.uid={uid}");
            match refusal(&kubectl.list(&["events", "-n", namespace, &own])?, DAEMON_SET) {
                // A new namespace gets its service account with a delay.
                Some(reason) if late || !reason.contains("service account") => bail!(reason),
                _ => ensure!(!late, "DaemonSet {DAEMON_SET} has too few pods after {timeout:?}"),
            }
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// The checks of `pod`, or `None` while it is worth waiting for them.
fn checks_of(kubectl: &Kubectl, pod: &Value, late: bool) -> Option<Vec<Value>> {
    let status = &pod["status"]["initContainerStatuses"][0];
    let has_ended =
        ["state", "lastState"].iter().any(|field| status[field]["terminated"].is_object());
    let failure = if has_ended {
        let namespace = text(pod, "/metadata/namespace");
        let name = text(pod, "/metadata/name");
        let log = kubectl.run(&["logs", "-n", namespace, name, "-c", CONTAINER]);
        let log = log.unwrap_or_else(|error| format!("{error:#}"));
        match serde_json::from_str(&log) {
            Ok(checks) => return Some(checks),
            Err(_) => log.trim().to_owned(),
        }
    } else {
        let overdue = || "the pod has not run; check that the node is Ready".to_owned();
        creation_error(pod).or_else(|| late.then(overdue))?
    };
    Some(vec![json!({"name": "pod", "outcome": "missing", "detail": failure})])
}
