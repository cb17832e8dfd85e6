//! Finds Holdfast's own pods.
//!
//! A tenant can give a pod any name, label and owner, so these count only in Holdfast's namespace. That
//! namespace is read from an object that only a cluster administrator can write.

use super::api::Objects;
use super::kubectl::Kubectl;
use anyhow::{Context as _, Result, bail};
use health::kubernetes::{LABEL, container_statuses, is_fenced, is_ready, node_name, pod_phase};
use k8s_openapi::api::core::v1::{Container, Node, Pod, PodSpec};
use k8s_openapi::api::rbac::v1::ClusterRoleBinding;
use resources::{ResourceExt as _, meta};
use std::collections::BTreeSet;
use std::net::IpAddr;

/// The name of the nodes' DaemonSet, of their service account, and of its ClusterRoleBinding.
const NODES: &str = "holdfast-node";
/// Set in the container `replicator`.
pub const NODE_POD_VARIABLE: &str = "HOLDFAST_NODE_POD";
const CONTAINER: &str = "replicator";

/// A pod in which a replicator is running.
#[derive(Clone, Debug, Default)]
pub struct NodePod {
    pub namespace: String,
    pub name: String,
    pub node: String,
    pub host_ip: Option<IpAddr>,
}

impl NodePod {
    fn if_running(pod: &Pod) -> Option<Self> {
        if !runs_replicator(pod)
            || pod_phase(pod) != "Running"
            || pod.metadata.deletion_timestamp.is_some()
        {
            return None;
        }
        Some(Self {
            namespace: meta::namespace(pod).to_owned(),
            name: meta::name(pod).to_owned(),
            node: node_name(pod).to_owned(),
            host_ip: pod.status.as_ref()?.host_ip.as_ref().and_then(|address| address.parse().ok()),
        })
    }

    /// The arguments with which kubectl runs `command` beside the replicator.
    pub fn exec<'a>(&'a self, command: &[&'a str]) -> Vec<&'a str> {
        [&["exec", "--stdin", "-n", &self.namespace, &self.name, "-c", CONTAINER, "--"], command]
            .concat()
    }
}

/// The container of the replicator in the spec of a node's pod.
pub fn replicator_container(spec: &PodSpec) -> Option<&Container> {
    spec.containers.iter().find(|container| container.name == CONTAINER)
}

/// Whether a replicator's container is running in `pod`.
pub fn runs_replicator(pod: &Pod) -> bool {
    let status = container_statuses(pod).find(|status| status.name == CONTAINER);
    status.and_then(|status| status.state.as_ref()).is_some_and(|state| state.running.is_some())
}

/// Selects the nodes' ClusterRoleBinding. Every release has it.
pub fn node_binding(kubectl: &Kubectl) -> Objects<'_, ClusterRoleBinding> {
    kubectl.all().with_name(NODES)
}

/// Holdfast's namespace according to the list of [`node_binding`]; `None` if it is not installed.
///
/// # Errors
/// If the binding does not name exactly one.
pub fn namespace_in(bindings: &[ClusterRoleBinding]) -> Result<Option<&str>> {
    let Some(binding) = bindings.first() else { return Ok(None) };
    let accounts = binding
        .subjects
        .iter()
        .flatten()
        .filter(|subject| subject.kind == "ServiceAccount" && subject.name == NODES);
    let namespaces = Vec::from_iter(accounts.filter_map(|account| account.namespace.as_deref()));
    match namespaces[..] {
        [namespace] => Ok(Some(namespace)),
        _ => bail!(
            "ClusterRoleBinding {NODES} names the namespaces {namespaces:?}; accepted: only \
             Holdfast's own, so install the chart again"
        ),
    }
}

/// Holdfast's namespace; `None` if it is not installed.
pub async fn namespace(kubectl: &Kubectl) -> Result<Option<&str>> {
    if let Some(known) = kubectl.own_namespace.get() {
        return Ok(Some(known));
    }
    let bindings = node_binding(kubectl).query_list().await.context(
        "cannot find Holdfast's namespace (docs/tasks/operate/connect.md lists the roles that \
         you need)",
    )?;
    let found = namespace_in(&bindings)?;
    Ok(found.map(|name| kubectl.own_namespace.get_or_init(|| name.to_owned()).as_str()))
}

/// All pods of Holdfast.
pub async fn list(kubectl: &Kubectl) -> Result<Vec<Pod>> {
    list_selected(kubectl, LABEL).await
}

/// The pods whose replicator is running. Those on nodes that are Ready and not fenced come first.
pub async fn running(kubectl: &Kubectl) -> Result<Vec<NodePod>> {
    let (pods, nodes) = tokio::try_join!(replicators(kubectl), kubectl.all::<Node>().query_list())?;
    Ok(running_among(&pods, &nodes))
}

fn running_among(pods: &[Pod], nodes: &[Node]) -> Vec<NodePod> {
    let good = nodes.iter().filter(|node| is_ready(node) && !is_fenced(node));
    let good: BTreeSet<&str> = good.map(meta::name).collect();
    let mut running: Vec<NodePod> = pods.iter().filter_map(NodePod::if_running).collect();
    running.sort_by_key(|pod| !good.contains(pod.node.as_str()));
    running
}

/// The pods of the nodes' DaemonSet. Programs are started in no others.
async fn replicators(kubectl: &Kubectl) -> Result<Vec<Pod>> {
    let selector = format!("{LABEL},app.kubernetes.io/component=node");
    let mut pods = list_selected(kubectl, &selector).await?;
    pods.retain(|pod| {
        let mut owners = pod.owner_references().iter();
        owners.any(|owner| owner.kind == "DaemonSet" && owner.name == NODES)
    });
    Ok(pods)
}

async fn list_selected(kubectl: &Kubectl, selector: &str) -> Result<Vec<Pod>> {
    let Some(namespace) = namespace(kubectl).await? else { return Ok(Vec::new()) };
    kubectl.namespaced(namespace).with_labels(selector).query_list().await
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, from_value, json};

    fn binding(namespaces: &[&str]) -> Value {
        let account =
            |namespace| json!({ "kind": "ServiceAccount", "name": NODES, "namespace": namespace });
        json!({ "subjects": Vec::from_iter(namespaces.iter().map(account)) })
    }

    #[tokio::test]
    async fn commands_run_only_in_pods_of_the_installed_daemon_set() -> Result<()> {
        let owners = json!([{ "kind": "DaemonSet", "name": NODES }]);
        let own = json!({ "metadata": { "name": "own", "ownerReferences": owners } });
        let unowned = json!({ "metadata": { "name": "unowned" } });
        let foreign = json!({ "metadata": { "name": "foreign", "ownerReferences": owners } });
        for (bindings, expected) in
            [(vec![binding(&["storage"])], vec![own.clone()]), (vec![], vec![])]
        {
            let script = format!(
                "case $* in *clusterrolebindings*) echo '{}';; *'-n storage '*) echo '{}';; *) echo '{}';; esac",
                json!({ "items": bindings }),
                json!({ "items": [unowned, own] }),
                json!({ "items": [foreign, unowned, own] }),
            );
            let kubectl = Kubectl::new("sh".as_ref(), vec!["-c".into(), script]);
            assert_eq!(replicators(&kubectl).await?, from_value::<Vec<Pod>>(json!(expected))?);
        }
        Ok(())
    }

    #[test]
    fn pods_on_ready_nodes_come_first() -> Result<()> {
        let pod = |name: &str, node: &str, phase: &str| {
            json!({
                "metadata": { "name": name, "namespace": "holdfast" },
                "spec": { "nodeName": node, "containers": [{ "name": CONTAINER }] },
                "status": { "phase": phase, "containerStatuses": [{ "name": CONTAINER, "state": { "running": {} } }] },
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
        let pods: Vec<Pod> = from_value(json!(pods))?;
        let nodes: Vec<Node> = from_value(json!(nodes))?;
        let found: Vec<String> =
            running_among(&pods, &nodes).into_iter().map(|pod| pod.name).collect();
        assert_eq!(found, ["c", "a", "b"]);
        Ok(())
    }

    #[test]
    fn ambiguous_namespace_is_not_guessed() {
        assert!(namespace_in(&[from_value(binding(&["a", "b"])).expect("a binding")]).is_err());
    }
}
