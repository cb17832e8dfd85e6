//! Finds Holdfast's own pods.
//!
//! A tenant can give a pod any name, label and owner, so these count only in Holdfast's namespace. That
//! namespace is read from an object that only a cluster administrator can write.

use crate::kubectl::Kubectl;
use anyhow::{Context as _, Result, bail};
use health::kubernetes::{LABEL, items};
use serde_json::Value;

/// The name of the nodes' DaemonSet, of their service account, and of its ClusterRoleBinding.
const NODES: &str = "holdfast-node";
/// The arguments that list that ClusterRoleBinding. Every release has it.
pub const BINDING: [&str; 2] =
    ["clusterrolebindings", "--field-selector=metadata.name=holdfast-node"];

/// Holdfast's namespace according to the result of listing [`BINDING`]; `None` if it is not installed.
///
/// # Errors
/// If the binding does not name exactly one.
pub fn namespace_in(bindings: &[Value]) -> Result<Option<&str>> {
    let Some(binding) = bindings.first() else { return Ok(None) };
    let accounts = items(binding, "/subjects")
        .iter()
        .filter(|subject| subject["kind"] == "ServiceAccount" && subject["name"] == NODES);
    let namespaces = Vec::from_iter(accounts.filter_map(|account| account["namespace"].as_str()));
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
    let bindings =
        kubectl.query_list(&BINDING).await.context("cannot find Holdfast's namespace")?;
    let found = namespace_in(&bindings)?;
    Ok(found.map(|name| kubectl.own_namespace.get_or_init(|| name.to_owned()).as_str()))
}

/// All pods of Holdfast.
pub async fn list(kubectl: &Kubectl) -> Result<Vec<Value>> {
    list_selected(kubectl, LABEL).await
}

/// The pods that run a replicator. Commands run in no others.
pub async fn replicators(kubectl: &Kubectl) -> Result<Vec<Value>> {
    let selector = format!("{LABEL},app.kubernetes.io/component=node");
    let mut pods = list_selected(kubectl, &selector).await?;
    pods.retain(|pod| {
        let mut owners = items(pod, "/metadata/ownerReferences").iter();
        owners.any(|owner| owner["kind"] == "DaemonSet" && owner["name"] == NODES)
    });
    Ok(pods)
}

async fn list_selected(kubectl: &Kubectl, selector: &str) -> Result<Vec<Value>> {
    let Some(namespace) = namespace(kubectl).await? else { return Ok(Vec::new()) };
    kubectl.query_list(&["pods", "-n", namespace, "-l", selector]).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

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
            assert_eq!(replicators(&kubectl).await?, expected);
        }
        Ok(())
    }

    #[test]
    fn ambiguous_namespace_is_not_guessed() {
        assert!(namespace_in(&[binding(&["a", "b"])]).is_err());
    }
}
