//! Runs one command on every node, for `preflight` and `uninstall`. Kubernetes has no such object, so
//! the command is the init container of a DaemonSet: a pod is ready once its command has succeeded.

use crate::connection::kubectl::Kubectl;
use crate::connection::own_pods;
use anyhow::{Context as _, Result};
use health::kubernetes::items;
use serde_json::{Value, json};

/// The name of the container that runs the command.
pub const CONTAINER: &str = "job";

/// Describes an installation. Each option defaults to the setting of the installed DaemonSet.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct InstallationOptions {
    /// Namespace of Holdfast's pods.
    #[arg(long, default_value = "holdfast-system")]
    pub namespace: String,
    /// Holdfast's container image. Required unless Holdfast is installed.
    #[arg(long, value_name = "NAME:TAG")]
    image: Option<String>,
    /// Secret in that namespace with which the image is pulled.
    #[arg(long, value_name = "NAME")]
    pull_secret: Option<String>,
    /// Holdfast's state directory on the nodes [default: as installed, or /var/lib/holdfast].
    #[arg(long, value_name = "PATH")]
    pub directory: Option<String>,
    /// Kubelet's root directory on the nodes [default: as installed, or /var/lib/kubelet].
    #[arg(long, value_name = "PATH")]
    kubelet_directory: Option<String>,
}

/// The settings that a job shares with the installation.
#[derive(Debug)]
pub struct Installation {
    namespace: String,
    pub directory: String,
    pub kubelet_directory: String,
    /// The fields of the job's containers and of its pods that depend on the installation.
    container: Value,
    pod: Value,
}

impl InstallationOptions {
    /// # Errors
    /// If kubectl fails, Holdfast is in another namespace, or the image is unknown.
    pub fn resolve(&self, kubectl: &Kubectl) -> Result<Installation> {
        // A DaemonSet in another namespace must not choose the image of a privileged pod.
        if let Some(namespace) = own_pods::namespace_in(&kubectl.list(&own_pods::BINDING)?)? {
            anyhow::ensure!(
                namespace == self.namespace,
                "Holdfast is not installed in namespace {}; pass --namespace {namespace}",
                self.namespace
            );
        }
        let installed = kubectl.find(&["daemonset", "holdfast-node", "-n", &self.namespace])?;
        self.over(&installed.unwrap_or_default()["spec"]["template"]["spec"])
    }

    /// `installed` is the spec of the pods of `holdfast-node`, or null.
    fn over(&self, installed: &Value) -> Result<Installation> {
        let named = |list, name: &str| {
            items(installed, list).iter().find(|item| item["name"] == name).unwrap_or(&Value::Null)
        };
        let replicator = named("/containers", "replicator");
        let image = self.image.as_deref().or(replicator["image"].as_str()).with_context(|| {
            format!(
                "Holdfast is not installed in namespace {}; pass its --namespace, or --image (and \
                 --directory and --kubelet-directory if they are not the defaults)",
                self.namespace
            )
        })?;
        let path = |given: Option<&str>, volume, default| {
            given
                .or(named("/volumes", volume)["hostPath"]["path"].as_str())
                .unwrap_or(default)
                .to_owned()
        };
        let field = |name: &str, default: Value| installed.get(name).cloned().unwrap_or(default);
        let secrets = self.pull_secret.as_ref().map(|name| json!([{ "name": name }]));
        Ok(Installation {
            namespace: self.namespace.clone(),
            directory: path(self.directory.as_deref(), "directory", "/var/lib/holdfast"),
            kubelet_directory: path(
                self.kubelet_directory.as_deref(),
                "kubelet",
                "/var/lib/kubelet",
            ),
            container: json!({
                "image": image,
                "imagePullPolicy": replicator["imagePullPolicy"].as_str().unwrap_or("IfNotPresent"),
                "resources": {"requests": {"cpu": "1m", "memory": "16Mi"}},
            }),
            pod: json!({
                "imagePullSecrets": secrets.unwrap_or_else(|| field("imagePullSecrets", json!([]))),
                "nodeSelector": field("nodeSelector", json!({"kubernetes.io/os": "linux"})),
                "tolerations": field("tolerations", json!([{"operator": "Exists"}])),
                "priorityClassName": field("priorityClassName", json!("")),
            }),
        })
    }
}

impl Installation {
    /// Creates the namespace unless it exists, and returns whether it did.
    pub fn create_namespace(&self, kubectl: &Kubectl) -> Result<bool> {
        if kubectl.find(&["namespace", &self.namespace])?.is_some() {
            return Ok(false);
        }
        let labels = json!({
            "app.kubernetes.io/name": "holdfast",
            "pod-security.kubernetes.io/enforce": "privileged",
        });
        let metadata = json!({"name": self.namespace, "labels": labels});
        let object = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata});
        kubectl.run_with(&["create", "-f", "-"], &object.to_string()).map(|_| true)
    }

    /// Applies the DaemonSet `holdfast-COMPONENT`. `container` has the command, which runs
    /// privileged, and `pod` has further fields of the pod's spec.
    pub fn start(
        &self,
        kubectl: &Kubectl,
        component: &str,
        container: &Value,
        pod: &Value,
    ) -> Result<()> {
        let job = json!({
            "name": CONTAINER,
            "securityContext": {"privileged": true, "readOnlyRootFilesystem": true},
        });
        let done = json!({
            "name": "done",
            "command": ["/usr/bin/holdfast-leave", "--stay"],
            "securityContext": {
                "allowPrivilegeEscalation": false,
                "readOnlyRootFilesystem": true,
                "capabilities": {"drop": ["ALL"]},
            },
        });
        let containers = json!({
            "terminationGracePeriodSeconds": 1,
            "initContainers": [merged(&[&self.container, &job, container])],
            "containers": [merged(&[&self.container, &done])],
        });
        let labels =
            json!({"app.kubernetes.io/name": "holdfast", "app.kubernetes.io/component": component});
        let object = json!({
            "apiVersion": "apps/v1",
            "kind": "DaemonSet",
            "metadata": {"name": format!("holdfast-{component}"), "labels": labels},
            "spec": {
                "selector": {"matchLabels": labels},
                "updateStrategy": {"rollingUpdate": {"maxUnavailable": "100%"}},
                "template": {"metadata": {"labels": labels}, "spec": merged(&[&self.pod, &containers, pod])},
            },
        });
        kubectl
            .run_with(&["apply", "-n", &self.namespace, "-f", "-"], &object.to_string())
            .map(drop)
    }
}

/// One object with the fields of all `parts`.
fn merged(parts: &[&Value]) -> Value {
    parts.iter().filter_map(|part| part.as_object().cloned()).flatten().collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn jobs_inherit_the_settings_of_the_installation() {
        let installed = json!({
            "containers": [{"name": "replicator", "image": "i:1"}],
            "volumes": [{"name": "directory", "hostPath": {"path": "/srv/holdfast"}}],
            "imagePullSecrets": [{"name": "registry"}],
            "nodeSelector": {"storage": "yes"},
        });
        let found = InstallationOptions::default().over(&installed).unwrap();
        assert_eq!(
            (&found.container["image"], &*found.directory),
            (&json!("i:1"), "/srv/holdfast")
        );
        for field in ["imagePullSecrets", "nodeSelector"] {
            assert_eq!(found.pod[field], installed[field]);
        }
        let error = InstallationOptions::default().over(&Value::Null).unwrap_err();
        assert!(error.to_string().contains("--image"), "{error}");
    }
}
