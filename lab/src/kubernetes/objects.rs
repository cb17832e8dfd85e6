//! Installs Holdfast from its Helm chart, and PostgreSQL from `examples/postgres.yaml`.

use super::Cluster;
use super::cluster::KUBECTL_TIMEOUT;
use crate::exec::run;
use anyhow::Result;
use std::fs;

const POSTGRES_EXAMPLE: &str = include_str!("../../../examples/postgres.yaml");
/// The image that `deploy/images/cluster` builds.
pub(super) const POSTGRES: &str = "localhost/postgres:lab";
/// The file in the cluster's directory that holds Holdfast's installation manifests.
pub(super) const INSTALLED: &str = "holdfast.yaml";
/// Holdfast's namespace.
pub(super) const SYSTEM: &str = "holdfast-system";
/// The workloads that must be rolled out before an installation is ready.
pub const WORKLOADS: [&str; 4] = [
    "deployment/holdfast-ca",
    "daemonset/holdfast-node",
    "deployment/holdfast-controller",
    "deployment/holdfast-web",
];

/// Every node gets a sparse pool file that is labelled as fast storage.
const POOLS: &str =
    r#"pools.default=[{"file": "pool", "size": "10Gi", "sparse": true, "priorityIo": "high"}]"#;

/// kube-proxy shares kubelet's certificate, so the nodes' group needs kube-proxy's role.
const PROXIES: &str = r#"{"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding",
    "metadata": {"name": "lab-proxies"}, "subjects": [{"kind": "Group", "name": "system:nodes"}],
    "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "system:node-proxier"}}"#;

/// Applies Holdfast's manifests and what they need, without waiting.
pub(super) fn apply(cluster: &Cluster) -> Result<()> {
    cluster.apply(PROXIES)?;
    let snapshots = cluster.programs.join("snapshots");
    cluster.kubectl(&["apply", "--server-side", "-f", &snapshots.to_string_lossy()])?;
    cluster.wait_for(&["wait", "--for=condition=Established", "--timeout=5s", "crd", "--all"])?;
    cluster.apply(&fs::read_to_string(cluster.layout.dir.join(INSTALLED))?)
}

/// Waits until a cluster without Holdfast can run pods.
pub(super) fn prepare(cluster: &Cluster) -> Result<()> {
    cluster.apply(PROXIES)?;
    wait_for_nodes(cluster)
}

fn wait_for_nodes(cluster: &Cluster) -> Result<()> {
    let names: Vec<String> = (1..=cluster.nodes).map(|node| format!("node/n{node}")).collect();
    let ready = ["wait", "--for=condition=Ready", "--timeout=5s"];
    let ready: Vec<&str> = ready.into_iter().chain(names.iter().map(String::as_str)).collect();
    cluster.wait_for(&ready)
}

/// Installs everything and waits until it is ready.
pub(super) fn install(cluster: &Cluster, say: &dyn Fn(&str)) -> Result<()> {
    let at = |name| cluster.layout.dir.join(name).display().to_string();
    // The manifests are applied before the nodes have registered, so these cannot be counted.
    let voters = if cluster.nodes < 3 { 1 } else { 3 };
    let values = format!(
        "createNamespace=true,snapshots.enabled=true,snapshots.groups=true,snapshots.metadata=true,\
         volumeAttributesClasses.enabled=true,replaceStork=true,initialVoters={voters}"
    );
    let values = std::env::var("HOLDFAST_LAB_VALUES")
        .into_iter()
        .fold(values, |all, more| format!("{all},{more}"));
    let template =
        ["template", "holdfast", &at("chart"), "-n", SYSTEM, "--set", &values, "--set-json", POOLS];
    fs::write(at(INSTALLED), run(&at("helm"), &template)?)?;
    say("installing Holdfast from its Helm chart");
    apply(cluster)?;
    say("waiting for the nodes to become ready");
    wait_for_nodes(cluster)?;
    for object in WORKLOADS {
        say(&format!("waiting for the pods of {object}"));
        cluster.kubectl(&["rollout", "status", "-n", SYSTEM, object, KUBECTL_TIMEOUT])?;
    }
    say("starting PostgreSQL from examples/postgres.yaml");
    cluster.wait_for(&["get", "serviceaccount", "default"])?;
    cluster.apply(&postgres())?;
    say("waiting for the pod pg-0 to get its volume and create its database");
    cluster.kubectl(&["rollout", "status", "statefulset/pg", KUBECTL_TIMEOUT]).map(drop)
}

/// Adapts the example to the lab: a local image, no password, a smaller volume, and a readiness
/// probe that tolerates a busy machine.
fn postgres() -> String {
    let line = |line: &str| {
        if let Some((indent, _)) = line.split_once("image: postgres:") {
            return format!("{indent}image: {POSTGRES}\n");
        }
        if let Some((indent, _)) = line.split_once("- {name: POSTGRES_PASSWORD") {
            return format!("{indent}- {{name: POSTGRES_HOST_AUTH_METHOD, value: trust}}\n");
        }
        line.replace("storage: 10Gi", "storage: 1Gi")
            .replace("periodSeconds: 1}", "periodSeconds: 1, timeoutSeconds: 30}")
            + "\n"
    };
    POSTGRES_EXAMPLE.lines().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn postgres_example_is_adapted_to_the_lab() {
        let objects = postgres();
        let trust = "\n        - {name: POSTGRES_HOST_AUTH";
        for expected in ["kind: StatefulSet", POSTGRES, "storage: 1Gi", "timeoutSeconds", trust] {
            assert!(objects.contains(expected), "no {expected} in {objects}");
        }
        assert!(!objects.contains("PASSWORD"), "{objects}");
    }

    /// The lab's nodes cannot pull images, so a sidecar with another tag would not be found.
    #[test]
    fn sidecar_versions_match_the_chart() {
        let values = include_str!("../../../deploy/kubernetes/chart/values.yaml");
        let programs = include_str!("../../../scripts/kubernetes-programs");
        let images = values.lines().filter_map(|line| line.split_once("sig-storage/"));
        let images: Vec<_> = images
            .filter_map(|(_, image)| image.trim_end_matches('}').split_once(", tag: "))
            .collect();
        assert_eq!(images.len(), 4);
        for (name, tag) in images {
            let named = |line: &str| line.split_whitespace().take(2).eq([name, tag]);
            assert!(programs.lines().any(named), "{name} {tag} in scripts/kubernetes-programs");
            let modules = include_str!("../../../deploy/images/sidecars/go.mod");
            assert!(modules.contains(&format!(" {tag}")), "{name}");
        }
    }
}
