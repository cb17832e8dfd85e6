//! `holdfast preflight`: runs `replicator preflight` on every node, and shows the results.

use crate::connection::kubectl::Kubectl;
use crate::connection::target::TargetOptions;
use crate::gather::control_plane;
use crate::installation::node_job::{
    CONTAINER, InstallationOptions, expected_pods, host_volume, mount,
};
use crate::terminal::output::{Output, Table};
use anyhow::{Context as _, Result, bail, ensure};
use health::kubernetes::{LABEL, container_statuses, node_name};
use health::startup::{creation_error, refusal};
use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::{
    Container, EnvVar, EnvVarSource, Event, Namespace, ObjectFieldSelector, Pod, PodSpec,
};
use resources::{ResourceExt as _, meta};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeMap;
use std::process::Command;
use std::time::{Duration, Instant};
use types::FailureTimeout;

/// The default time for the nodes to pull the image and run the checks.
const TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const NOTICE_INTERVAL: Duration = Duration::from_secs(15);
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

/// One result of `replicator preflight --json`.
#[derive(Serialize, Deserialize)]
struct Check {
    name: String,
    /// `ok`, `warning` or `missing`.
    outcome: String,
    detail: String,
}

/// By node name, its checks.
type Results = BTreeMap<String, Vec<Check>>;

/// Prints the outcome of each check on each node and, on Kubernetes, how long a failover would take.
///
/// # Errors
/// If a node lacks a requirement or could not be checked.
pub async fn preflight(
    options: &TargetOptions,
    arguments: &PreflightArguments,
    output: Output,
) -> Result<()> {
    let mut failover_time = None;
    let results = if arguments.local {
        locally(arguments)?
    } else {
        let kubectl = options.kubernetes().ok().flatten().context(
            "`holdfast preflight` checks the nodes of a Kubernetes cluster, and has none to ask. Pass \
             --kubeconfig or set KUBECONFIG, and leave out --endpoints and HOLDFAST_ENDPOINTS. To check \
             this machine instead, pass --local",
        )?;
        failover_time =
            Some(control_plane::failover_time(&kubectl, FailureTimeout::DEFAULT.0).await);
        on_kubernetes(&kubectl, arguments, options.timeout.map_or(TIMEOUT, Duration::from_secs))?
    };
    output.show(&json!(results), || {
        let mut table = Table::new(&["NODE", "CHECK", "RESULT", "DETAIL"]);
        for (node, checks) in &results {
            for check in checks {
                table.row([node, &check.name, &check.outcome, &check.detail].map(String::clone));
            }
        }
        table
    })?;
    match failover_time {
        // The JSON is a map of nodes.
        Some(Ok(time)) if output.json => eprintln!("{time}"),
        Some(Ok(time)) => output.line(&format!("\n{time}"))?,
        Some(Err(error)) => eprintln!("warning: the failover time is not known: {error:#}"),
        None => {}
    }
    let failed =
        results.iter().filter(|(_, checks)| checks.iter().any(|check| check.outcome == "missing"));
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
    let command = [
        "/usr/bin/replicator",
        "preflight",
        "--json",
        "--frontend",
        &arguments.frontend,
        "--directory",
        &installation.directory,
        "--kubelet-directory",
        &installation.kubelet_directory,
    ];
    let uid = ObjectFieldSelector { field_path: "metadata.uid".into(), api_version: None };
    let uid = EnvVarSource { field_ref: Some(uid), ..Default::default() };
    let container = Container {
        command: Some(command.map(String::from).into()),
        env: Some(vec![EnvVar { name: "POD_UID".into(), value: None, value_from: Some(uid) }]),
        volume_mounts: Some(vec![mount("dev", "/dev")]),
        ..installation.container.clone()
    };
    let pod = PodSpec {
        host_pid: Some(true),
        host_network: Some(true),
        // Its mount shows where kubelet's directory is.
        automount_service_account_token: Some(true),
        volumes: Some(vec![host_volume("dev", "/dev")]),
        ..installation.pod.clone()
    };
    let daemon_sets = kubectl.namespaced::<DaemonSet>(namespace);
    let created = installation.create_namespace(kubectl)?;
    // An interrupted run may have left its results.
    daemon_sets.delete(DAEMON_SET)?;
    let started = installation.start(kubectl, "preflight", container, pod);
    let results = started.and_then(|()| collect(kubectl, namespace, timeout));
    daemon_sets.delete(DAEMON_SET)?;
    if created {
        // A pod on a node that is down would keep the namespace from being deleted.
        kubectl.run(&["delete", "pods", "-n", namespace, "-l", &selector(), "--force"])?;
        kubectl.all::<Namespace>().delete(namespace)?;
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
    let mut last_notice = begun;
    loop {
        let late = begun.elapsed() > timeout;
        let daemons = kubectl.namespaced::<DaemonSet>(namespace).find(DAEMON_SET)?;
        let daemons = daemons.with_context(|| format!("DaemonSet {DAEMON_SET} has disappeared"))?;
        let uid = meta::uid(&daemons);
        let mut pods = kubectl.namespaced::<Pod>(namespace).with_labels(&selector()).list()?;
        pods.retain(|pod| pod.owner_references().iter().any(|owner| owner.uid == uid));
        let mut pending = Vec::new();
        for pod in &pods {
            let node = if node_name(pod).is_empty() { meta::name(pod) } else { node_name(pod) };
            if results.contains_key(node) {
                continue;
            }
            if let Some(checks) = checks_of(kubectl, pod, late) {
                results.insert(node.to_owned(), checks);
            } else {
                pending.push(node);
            }
        }
        if !pending.is_empty() && last_notice.elapsed() >= NOTICE_INTERVAL {
            last_notice = Instant::now();
            let left = timeout.saturating_sub(begun.elapsed()).as_secs();
            eprintln!("Waiting up to {left} s for the checks to run on {}", pending.join(", "));
        }
        if !results.is_empty() && expected_pods(&daemons) == Some(results.len()) {
            return Ok(results);
        }
        if pods.is_empty() || late {
            let own = format!("involvedObject.uid={uid}");
            let events = kubectl.namespaced::<Event>(namespace).with_fields(&own).list()?;
            match refusal(events.iter(), DAEMON_SET) {
                // A new namespace gets its service account with a delay.
                Some(reason) if late || !reason.contains("service account") => bail!(reason),
                _ => ensure!(!late, "DaemonSet {DAEMON_SET} has too few pods after {timeout:?}"),
            }
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// The checks of `pod`, or `None` while it is worth waiting for them.
fn checks_of(kubectl: &Kubectl, pod: &Pod, late: bool) -> Option<Vec<Check>> {
    let job = container_statuses(pod).find(|status| status.name == CONTAINER);
    let has_ended = job.is_some_and(|job| {
        job.state.iter().chain(&job.last_state).any(|state| state.terminated.is_some())
    });
    let failure = if has_ended {
        let namespace = meta::namespace(pod);
        let name = meta::name(pod);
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
    Some(vec![Check { name: "pod".into(), outcome: "missing".into(), detail: failure }])
}
