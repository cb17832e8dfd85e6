//! Runs a command in one of Holdfast's pods, for users who reach the cluster through Kubernetes.
//!
//! A plain `kubectl exec` on the DaemonSet would fail when it matters most: it keeps choosing the
//! pod on a node that is down. This module picks a pod that can reach the leader. Inside the pod,
//! `HOLDFAST_ENDPOINTS` points to the local replicator.

use crate::kubectl::Kubectl;
use crate::own_pods;
use crate::progress::INTERRUPTED;
use crate::target::TargetOptions;
use anyhow::{Context as _, Result, anyhow};
use futures::stream::{FuturesUnordered, StreamExt as _};
use health::kubernetes::{LABEL, is_condition_true, is_fenced};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Value;
use std::collections::BTreeSet;
use std::io::{self, IsTerminal as _};
use std::process::{ExitCode, Stdio};
use std::time::Duration;
use tokio::time::timeout;

/// Time allowed for a `kubectl exec`, in addition to `--timeout`.
const EXEC_TIMEOUT: Duration = Duration::from_secs(40);
/// Pods queried at once. One may be on a hung node, which Kubernetes notices only much later.
const INITIAL_PODS: usize = 2;
/// If no pod has answered for this long, one more is queried.
const HEDGE_DELAY: Duration = Duration::from_secs(3);
/// The most pods that one command queries.
const MAX_PODS: usize = 5;
/// Options with a value that select the Kubernetes cluster. They mean nothing inside a pod.
const LOCAL_OPTIONS: [&str; 2] = ["--kubeconfig", "--context"];

/// Namespace and name.
type Pod = (String, String);

/// Runs this process's command line in a pod that can reach the leader, and returns its exit
/// status.
pub(crate) async fn run(kubectl: &Kubectl, options: &TargetOptions) -> Result<ExitCode> {
    run_in(kubectl, connected_pod(kubectl, options).await?, &forwarded(std::env::args()))
}

/// Like [`run`], for a command that records the name of its user.
pub(crate) async fn run_as(
    kubectl: &Kubectl,
    options: &TargetOptions,
    user: &crate::user::User,
) -> Result<ExitCode> {
    let arguments = forwarded(std::env::args().chain(user.forwarded()));
    run_in(kubectl, connected_pod(kubectl, options).await?, &arguments)
}

/// Like [`run_as`], but settles for any pod that responds if none can reach a leader.
pub(crate) async fn run_without_leader(
    kubectl: &Kubectl,
    options: &TargetOptions,
    user: &crate::user::User,
) -> Result<ExitCode> {
    let has_leader = |gathered: &Value| gathered["seen"]["leader_error"].is_null();
    let (pod, _) = gather(kubectl, options.timeout, "summary", has_leader).await?;
    run_in(kubectl, pod, &forwarded(std::env::args().chain(user.forwarded())))
}

/// Like [`run`], for a command that needs the devices of one node and prints that node's name when
/// given `--which-node`.
pub(crate) async fn run_on_volume_node(
    kubectl: &Kubectl,
    options: &TargetOptions,
) -> Result<ExitCode> {
    let (namespace, pod) = connected_pod(kubectl, options).await?;
    let arguments = forwarded(std::env::args());
    let mut exec = vec!["exec", "-n", &namespace, &pod, "-c", "replicator", "--", "holdfast"];
    exec.extend(arguments.iter().map(String::as_str).chain(["--which-node"]));
    let node = kubectl.query(&exec, EXEC_TIMEOUT).await?.trim().to_owned();
    let mut pods = own_pods::replicators(kubectl).await?;
    pods.retain(|pod| pod["spec"]["nodeName"] == node);
    let pod = running_pods(&pods, &[]).pop().with_context(|| {
        format!("Holdfast is not running on node {node}; run `holdfast why node/{node}`")
    })?;
    run_in(kubectl, pod, &arguments)
}

/// A command line without the program name and without [`LOCAL_OPTIONS`].
fn forwarded(command_line: impl Iterator<Item = String>) -> Vec<String> {
    let (mut arguments, mut kept) = (command_line.skip(1), Vec::new());
    while let Some(argument) = arguments.next() {
        match argument.split_once('=') {
            None if argument == "--" => kept.extend([argument].into_iter().chain(&mut arguments)),
            None if LOCAL_OPTIONS.contains(&argument.as_str()) => drop(arguments.next()),
            Some((option, _)) if LOCAL_OPTIONS.contains(&option) => {}
            _ => kept.push(argument),
        }
    }
    kept
}

/// Finds a pod that can reach the leader.
pub(crate) async fn connected_pod(kubectl: &Kubectl, options: &TargetOptions) -> Result<Pod> {
    Ok(gather(kubectl, options.timeout, "leader", |_: &IgnoredAny| true).await?.0)
}

fn run_in(kubectl: &Kubectl, (namespace, pod): Pod, arguments: &[String]) -> Result<ExitCode> {
    let mut command =
        kubectl.command(&["exec", "--stdin", "-n", &namespace, &pod, "-c", "replicator"]);
    // kubectl does not forward signals. A terminal carries Ctrl-C to the pod. Without one, the
    // remote command watches a pipe that closes when this process exits.
    if io::stdin().is_terminal() && io::stdout().is_terminal() && io::stderr().is_terminal() {
        command.args(["--tty", "--", "holdfast"]);
    } else {
        command.args(["--", "holdfast", "--tethered"]).stdin(Stdio::piped());
    }
    let mut child = command.args(arguments).spawn().with_context(|| kubectl.cannot_start())?;
    let _tether = child.stdin.take();
    Ok(child.wait()?.code().map_or(ExitCode::FAILURE, |code| ExitCode::from(code as u8)))
}

/// Implements `--tethered`: starts a thread that exits the process when standard input is closed.
pub fn exit_when_stdin_closes() {
    crate::confirm::disable_input();
    std::thread::spawn(|| {
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        std::process::exit(INTERRUPTED);
    });
}

/// Runs `holdfast gather DEPTH` in several pods and returns the first answer that is `complete`, or
/// else any answer. A pod on a partitioned node knows less than the others.
///
/// # Errors
/// If kubectl fails, or no pod answers.
pub(crate) async fn gather<T: DeserializeOwned>(
    kubectl: &Kubectl,
    timeout_seconds: Option<u64>,
    depth: &str,
    complete: impl Fn(&T) -> bool,
) -> Result<(Pod, T)> {
    let (pods, nodes) =
        tokio::try_join!(own_pods::replicators(kubectl), kubectl.query_list(&["nodes"]))?;
    let option = timeout_seconds.map(|seconds| format!("--timeout={seconds}"));
    let limit = EXEC_TIMEOUT.saturating_add(Duration::from_secs(timeout_seconds.unwrap_or(0)));
    let exec = async |pod: Pod| {
        let mut arguments = vec!["exec", "-n", &pod.0, &pod.1, "-c", "replicator", "--"];
        arguments.extend(["holdfast", "gather", depth].into_iter().chain(option.as_deref()));
        let printed = kubectl.query(&arguments, limit).await?;
        anyhow::Ok((pod, serde_json::from_str(&printed)?))
    };
    let mut waiting = running_pods(&pods, &nodes).into_iter().take(MAX_PODS).map(&exec);
    let mut started: FuturesUnordered<_> = waiting.by_ref().take(INITIAL_PODS).collect();
    let mut best = Err(anyhow!(
        "no Holdfast pod is running in this Kubernetes cluster; check with \
         `kubectl get pods --all-namespaces -l {LABEL}`"
    ));
    loop {
        match timeout(HEDGE_DELAY, started.next()).await {
            Ok(Some(Ok(answer))) if complete(&answer.1) => return Ok(answer),
            Ok(Some(answer)) => best = best.or(answer),
            Ok(None) => return best,
            Err(_) if best.is_ok() && waiting.len() == 0 => return best,
            Err(_) => {}
        }
        started.extend(waiting.next());
    }
}

/// The running pods. Those on nodes that are Ready and not fenced come first.
fn running_pods(pods: &[Value], nodes: &[Value]) -> Vec<Pod> {
    let good = |node: &&Value| is_condition_true(node, "Ready") && !is_fenced(node);
    let good: BTreeSet<&str> =
        nodes.iter().filter(good).filter_map(|node| node["metadata"]["name"].as_str()).collect();
    let running = |pod: &&Value| {
        let mut containers = pod["status"]["containerStatuses"].as_array().into_iter().flatten();
        !containers.any(|it| it["name"] == "replicator" && it["state"]["running"].is_null())
            && pod["status"]["phase"] == "Running"
            && pod["metadata"]["deletionTimestamp"].is_null()
    };
    let mut running: Vec<&Value> = pods.iter().filter(running).collect();
    running.sort_by_key(|pod| {
        pod["spec"]["nodeName"].as_str().is_none_or(|node| !good.contains(node))
    });
    let name = |pod: &Value, field: &str| Some(pod["metadata"][field].as_str()?.to_owned());
    running
        .into_iter()
        .filter_map(|pod| Some((name(pod, "namespace")?, name(pod, "name")?)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn pods_on_ready_nodes_come_first() {
        let pod = |name: &str, node: &str, phase: &str| {
            json!({
                "metadata": { "name": name, "namespace": "holdfast" },
                "spec": { "nodeName": node },
                "status": { "phase": phase },
            })
        };
        let node = |name: &str, ready: &str, taints: Value| {
            json!({
                "metadata": { "name": name },
                "spec": { "taints": taints },
                "status": { "conditions": [{ "type": "Ready", "status": ready }] },
            })
        };
        let pods = [
            pod("a", "n1", "Running"),
            pod("b", "n2", "Running"),
            pod("c", "n3", "Running"),
            pod("d", "n4", "Pending"),
        ];
        let fenced = json!([{ "key": "holdfast.dev/fenced", "effect": "NoSchedule" }]);
        let nodes = [
            node("n1", "Unknown", Value::Null),
            node("n2", "True", fenced),
            node("n3", "True", Value::Null),
            node("n4", "True", Value::Null),
        ];
        let found: Vec<String> =
            running_pods(&pods, &nodes).into_iter().map(|(_, name)| name).collect();
        assert_eq!(found, ["c", "a", "b"]);
    }

    #[test]
    fn kubeconfig_options_are_not_forwarded_to_the_pod() {
        let line = "holdfast --context prod volume --kubeconfig=/k get --on=n1 -- --context";
        let kept = forwarded(line.split(' ').map(str::to_owned));
        assert_eq!(kept, ["volume", "get", "--on=n1", "--", "--context"]);
    }
}
