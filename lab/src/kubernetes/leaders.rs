//! Moves the leaders of a stacked control plane to a node, so that a test decides what fails with it.

use super::Cluster;
use super::cluster::STEP_TIMEOUT;
use super::stacked::ETCD_PORT;
use crate::exec::run;
use crate::layout::Layout;
use crate::process::{EXIT_TIMEOUT, kill_all, named_in_network_namespace, wait_until};
use anyhow::{Context as _, Result, ensure};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

/// Has `node` take the Lease of `component`, such as `kube-scheduler`. The other instances restart.
pub(super) fn move_lease(cluster: &Cluster, component: &str, node: u64) -> Result<()> {
    if holds_lease(cluster, component, node) {
        return Ok(());
    }
    let mut rivals = Vec::new();
    for other in (1..=cluster.nodes).filter(|other| *other != node) {
        let namespace = Layout::namespace_path(&cluster.layout.namespace(other));
        rivals.extend(named_in_network_namespace(&namespace, component)?);
    }
    for rival in &rivals {
        rival.signal(Signal::SIGSTOP)?;
    }
    // This spares the wait for the Lease to expire. If it fails, the Lease moves nevertheless.
    let release = r#"--patch={"spec": {"holderIdentity": ""}}"#;
    let _ = cluster.kubectl(&["patch", "lease", component, "-n", "kube-system", release]);
    let moved = wait_until(STEP_TIMEOUT, || holds_lease(cluster, component, node));
    kill_all(&rivals, EXIT_TIMEOUT)?;
    ensure!(moved, "{component} on node {node} does not take its Lease");
    Ok(())
}

fn holds_lease(cluster: &Cluster, component: &str, node: u64) -> bool {
    let field = "--output=jsonpath={.spec.holderIdentity}";
    let owner = cluster.kubectl(&["get", "lease", component, "-n", "kube-system", field]);
    owner.is_ok_and(|owner| owner.starts_with(&format!("{}_", Layout::node_name(node))))
}

/// Makes the etcd member on `node` the leader.
pub(super) fn move_etcd_leader(cluster: &Cluster, node: u64) -> Result<()> {
    let leads = || {
        let status = call_etcd(cluster, node, "status", &json!({}))?;
        let member = &status["header"]["member_id"];
        if member.is_string() && status["leader"] == *member {
            return Ok(true);
        }
        // All members but the leader refuse this.
        for other in 1..=cluster.nodes {
            call_etcd(cluster, other, "transfer-leadership", &json!({ "targetID": member }))?;
        }
        anyhow::Ok(false)
    };
    let moved = wait_until(STEP_TIMEOUT, || leads().unwrap_or(false));
    ensure!(moved, "etcd on node {node} does not become the leader");
    Ok(())
}

/// Calls a method of etcd's Maintenance service, through its JSON gateway.
fn call_etcd(cluster: &Cluster, node: u64, method: &str, request: &Value) -> Result<Value> {
    let hub = format!("--net={}", Layout::namespace_path(&cluster.layout.hub()).display());
    let url =
        format!("http://{}:{ETCD_PORT}/v3/maintenance/{method}", cluster.layout.address(node));
    let request = request.to_string();
    let curl =
        [&hub, "curl", "--silent", "--noproxy", "*", "--max-time", "10", "--data", &request, &url];
    serde_json::from_str(&run("nsenter", &curl)?).with_context(|| format!("the answer of {url}"))
}
