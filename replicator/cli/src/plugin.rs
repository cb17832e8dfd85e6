//! `kubectl holdfast …`: the same commands, carried out in a pod of Holdfast on a node that lives.
//!
//! kubectl finds a program `kubectl-holdfast` on PATH by its name; a link to `holdfast` is enough. `kubectl exec` on the
//! DaemonSet would do, but for the moment in which it matters: it goes on choosing the pod of the node that is lost.

use crate::kubectl::{ask, ask_list};
use crate::progress::INTERRUPTED;
use crate::target::Target;
use crate::uninstall::LABEL;
use anyhow::{Context as _, Result, anyhow};
use futures::stream::{FuturesUnordered, StreamExt as _};
use health::kubernetes::{holds, is_fenced};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Value;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io::{self, IsTerminal as _};
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;
use tokio::time::timeout;

/// What this program is called when kubectl starts it.
const NAME: &str = "kubectl-holdfast";
/// How long a pod may take, beside what --timeout allows it.
const EXEC: Duration = Duration::from_secs(40);
/// Pods that are asked at first: one may be on a node that hangs, which Kubernetes learns much later.
const AT_FIRST: usize = 2;
/// When none has answered for this long, one more is asked.
const STAGGER: Duration = Duration::from_secs(3);
/// Pods that are asked at most.
const AT_MOST: usize = 5;

/// Namespace and name.
type Pod = (String, String);

/// Whether `program` is called as a plugin of kubectl.
#[must_use]
pub fn is_called(program: Option<OsString>) -> bool {
    program.is_some_and(|program| Path::new(&program).file_name() == Some(NAME.as_ref()))
}

/// Has a pod that reaches the leader carry out `arguments`; returns its exit status.
///
/// # Errors
/// If there is no such pod; kubectl's.
pub async fn run(target: &Target, arguments: impl Iterator<Item = OsString>) -> Result<ExitCode> {
    run_in(connected(target).await?, arguments)
}

/// As [`run`], for this program's command, which needs the devices of one node and names it when given `--which-node`.
///
/// # Errors
/// As [`run`].
pub async fn run_on_its_node(target: &Target) -> Result<ExitCode> {
    let (namespace, pod) = connected(target).await?;
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let mut words = vec!["exec", "-n", &namespace, &pod, "-c", "replicator", "--", "holdfast"];
    words.extend(arguments.iter().map(String::as_str).chain(["--which-node"]));
    let node = ask(&words, EXEC).await?.trim().to_owned();
    let place = format!("--field-selector=spec.nodeName={node}");
    let pods = ask_list(&["pods", "-n", &namespace, "-l", &node_pods(), &place]).await?;
    let pod = living(&pods, &[]).pop().with_context(|| {
        format!("Holdfast does not run on {node}: see `kubectl holdfast why {node}`")
    })?;
    run_in(pod, arguments.into_iter().map(OsString::from))
}

/// The selector of the pods that have a replicator.
fn node_pods() -> String {
    format!("{LABEL},app.kubernetes.io/component=node")
}

/// A pod that reaches the leader.
async fn connected(target: &Target) -> Result<Pod> {
    Ok(gather(target, "leader", |_: &IgnoredAny| true).await?.0)
}

fn run_in((namespace, pod): Pod, arguments: impl Iterator<Item = OsString>) -> Result<ExitCode> {
    let mut command = Command::new("kubectl");
    command.args(["exec", "--stdin", "-n", &namespace, &pod, "-c", "replicator"]);
    // kubectl passes on no signals. A terminal carries Ctrl-C; elsewhere the pipe ends when this process does.
    if io::stdin().is_terminal() && io::stdout().is_terminal() && io::stderr().is_terminal() {
        command.args(["--tty", "--", "holdfast"]);
    } else {
        command.args(["--", "holdfast", "--tethered"]).stdin(Stdio::piped());
    }
    let mut child = command.args(arguments).spawn().context("starting kubectl")?;
    let _tether = child.stdin.take();
    Ok(child.wait()?.code().map_or(ExitCode::FAILURE, |code| ExitCode::from(code as u8)))
}

/// Ends this process when its standard input ends.
pub fn end_with_input() {
    std::thread::spawn(|| {
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        std::process::exit(INTERRUPTED);
    });
}

/// What `holdfast gather DEPTH` prints in the first pod whose answer is `good`, or else in any: one on a node that is cut off
/// knows less than the others.
///
/// # Errors
/// If no pod answers; kubectl's.
pub async fn gather<T: DeserializeOwned>(
    target: &Target,
    depth: &str,
    good: impl Fn(&T) -> bool,
) -> Result<(Pod, T)> {
    let label = node_pods();
    let pods = ["pods", "--all-namespaces", "-l", &label];
    let (pods, nodes) = tokio::try_join!(ask_list(&pods), ask_list(&["nodes"]))?;
    let option = target.timeout.map(|seconds| format!("--timeout={seconds}"));
    let exec = async |pod: Pod| {
        let mut words = vec!["exec", "-n", &pod.0, &pod.1, "-c", "replicator", "--"];
        words.extend(["holdfast", "gather", depth].into_iter().chain(option.as_deref()));
        let printed = ask(&words, EXEC.saturating_add(target.deadline(Duration::ZERO))).await?;
        anyhow::Ok((pod, serde_json::from_str(&printed)?))
    };
    let mut unasked = living(&pods, &nodes).into_iter().take(AT_MOST).map(&exec);
    let mut asked: FuturesUnordered<_> = unasked.by_ref().take(AT_FIRST).collect();
    let mut best =
        Err(anyhow!("no pod of Holdfast runs: kubectl get pods --all-namespaces -l {label}"));
    loop {
        match timeout(STAGGER, asked.next()).await {
            Ok(Some(Ok(answer))) if good(&answer.1) => return Ok(answer),
            Ok(Some(answer)) => best = best.or(answer),
            Ok(None) => return best,
            Err(_) if best.is_ok() && unasked.len() == 0 => return best,
            Err(_) => {}
        }
        asked.extend(unasked.next());
    }
}

/// Running pods, those on nodes that Kubernetes hears and that are not fenced first.
fn living(pods: &[Value], nodes: &[Value]) -> Vec<Pod> {
    let good = |node: &&Value| holds(node, "Ready") && !is_fenced(node);
    let good: BTreeSet<&str> =
        nodes.iter().filter(good).filter_map(|node| node["metadata"]["name"].as_str()).collect();
    let running = |pod: &&Value| {
        pod["status"]["phase"] == "Running" && pod["metadata"]["deletionTimestamp"].is_null()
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
    fn pods_on_living_nodes_come_first() {
        let pod = |name: &str, node: &str, phase: &str| {
            json!({
                "metadata": { "name": name, "namespace": "hf" },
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
        let found: Vec<String> = living(&pods, &nodes).into_iter().map(|(_, name)| name).collect();
        assert_eq!(found, ["c", "a", "b"]);
    }

    #[test]
    fn it_is_a_plugin_by_its_name_only() {
        for (program, plugin) in [
            ("/usr/local/bin/kubectl-holdfast", true),
            ("kubectl-holdfast", true),
            ("holdfast", false),
        ] {
            assert_eq!(is_called(Some(program.into())), plugin, "{program}");
        }
    }
}
