//! Fetches Kubernetes objects and the logs of Holdfast's pods, for `why` and `support`.
//!
//! Only an allow-list of fields is kept, because commands, environments and annotations can contain
//! application secrets.

use crate::connection::kubectl::Kubectl;
use crate::connection::own_pods;
use anyhow::Result;
use futures::{StreamExt as _, stream};
use health::kubernetes::{
    CLASS_ANNOTATION, DRIVER, Kubernetes, LABEL, LogTail, claims, items, text,
};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;

/// The most logs fetched concurrently.
const MAX_CONCURRENT_LOGS: usize = 8;
/// The lines that are fetched of the log of a container that is not ready.
const LOG_TAIL_LINES: u32 = 5;
/// The timeout for those lines is short, because the container's node may be hung.
const LOG_TAIL_TIMEOUT: Duration = Duration::from_secs(5);

/// The paths of the fields to keep, separated by spaces. A path through an array applies to each
/// item.
fn fields(object: &Value) -> &'static str {
    match text(object, "/kind") {
        "Pod" if is_own(object) => "metadata.labels spec.nodeName status",
        "Pod" => {
            "spec.nodeName spec.volumes.name spec.volumes.persistentVolumeClaim status.phase status.conditions \
             spec.volumes.ephemeral.volumeClaimTemplate.spec metadata.labels.app.kubernetes.io/name spec.schedulerName"
        }
        "PersistentVolumeClaim" => "spec status metadata.labels.app.kubernetes.io/managed-by",
        "PersistentVolume" if object["spec"]["csi"]["driver"] == DRIVER => "spec status",
        "PersistentVolume" => "spec.csi.driver",
        "StorageClass" if object["provisioner"] == DRIVER => {
            "provisioner parameters mountOptions volumeBindingMode reclaimPolicy allowedTopologies"
        }
        "StorageClass" => "provisioner",
        "Node" => "spec.taints spec.unschedulable status.conditions status.nodeInfo",
        "BackupSchedule" | "SnapshotSchedule" => "spec status",
        "BackupTarget" => "spec.secretName status",
        "Event" => "type reason message count involvedObject lastTimestamp eventTime series",
        _ => "",
    }
}

const COMMON: &str = "kind metadata.name metadata.namespace metadata.uid metadata.creationTimestamp \
                      metadata.deletionTimestamp metadata.finalizers metadata.ownerReferences";

fn is_own(pod: &Value) -> bool {
    LABEL.split_once('=').is_some_and(|(key, value)| pod["metadata"]["labels"][key] == value)
}

/// Keeps a tenant's pod from passing for one of Holdfast, whose status and logs are collected.
fn remove_false_labels(objects: &mut [Value], own_namespace: Option<&str>) {
    for pod in objects.iter_mut().filter(|object| object["kind"] == "Pod" && is_own(object)) {
        if pod["metadata"]["namespace"].as_str() != own_namespace {
            pod["metadata"]["labels"] = json!({});
        }
    }
}

/// The parts of `value` at `paths`.
pub fn select(value: &Value, paths: &[&str]) -> Value {
    match value {
        Value::Array(items) => items.iter().map(|item| select(item, paths)).collect(),
        Value::Object(fields) => {
            let field = |(name, value): (&String, &Value)| {
                if paths.contains(&name.as_str()) {
                    return Some((name.clone(), value.clone()));
                }
                let below: Vec<&str> = paths
                    .iter()
                    .filter_map(|path| path.strip_prefix(name)?.strip_prefix('.'))
                    .collect();
                (!below.is_empty()).then(|| (name.clone(), select(value, &below)))
            };
            fields.iter().filter_map(field).collect()
        }
        _ => Value::Null,
    }
}

fn reduce(object: &Value) -> Value {
    let paths: Vec<&str> = COMMON.split(' ').chain(fields(object).split(' ')).collect();
    let mut kept = select(object, &paths);
    for (key, value) in object["metadata"]["annotations"].as_object().into_iter().flatten() {
        if key.starts_with("holdfast.dev/") || key == CLASS_ANNOTATION {
            kept["metadata"]["annotations"][key] = json!(value);
        }
    }
    kept
}

/// Fetches the pods, claims and Events of `namespace` (or of all namespaces), the cluster-scoped
/// objects that they depend on, and the logs of Holdfast containers that are not ready.
pub async fn gather(kubectl: &Kubectl, namespace: Option<&str>) -> Result<Kubernetes> {
    let scope =
        namespace.map_or("--all-namespaces".to_owned(), |name| format!("--namespace={name}"));
    let kinds =
        ["pods,persistentvolumeclaims,events,persistentvolumes,storageclasses,nodes", &scope];
    let ours =
        ["backupschedules.holdfast.dev,snapshotschedules.holdfast.dev,backuptargets.holdfast.dev"];
    let (objects, schedules) = tokio::join!(kubectl.query_list(&kinds), kubectl.query_list(&ours));
    // These kinds do not exist if backups are disabled.
    let schedules = schedules.unwrap_or_default();
    let mut objects = objects?;
    remove_false_labels(&mut objects, own_pods::namespace(kubectl).await?);
    let objects = objects.iter().chain(&schedules).map(reduce).collect();
    let mut unready = containers(&own_pods::list(kubectl).await?);
    unready.retain(|container| !container.ready && !container.previous);
    let fetched = logs(kubectl, unready, LOG_TAIL_LINES, LOG_TAIL_TIMEOUT);
    let tails = fetched.filter_map(async |(container, log)| {
        Some(LogTail { log: log.ok()?, container: container.path(), node: container.node })
    });
    Ok(Kubernetes { objects, log_tails: tails.collect().await })
}

/// Drops pods without claims, and Events that are not about storage. Events of probes and hooks
/// quote application output.
pub fn keep_storage(kubernetes: &mut Kubernetes) {
    let objects = &mut kubernetes.objects;
    objects.retain(|object| {
        object["kind"] != "Pod" || is_own(object) || claims(object).next().is_some()
    });
    let uid = |object: &Value| text(object, "/metadata/uid").to_owned();
    let all: BTreeSet<String> = objects.iter().map(uid).collect();
    let own: BTreeSet<String> = objects.iter().filter(|object| is_own(object)).map(uid).collect();
    objects.retain(|event| {
        let about = |field: &str| event["involvedObject"][field].as_str().unwrap_or_default();
        let of_container = !about("fieldPath").is_empty();
        event["kind"] != "Event"
            || about("kind") == "Node"
            || own.contains(about("uid"))
            || (all.contains(about("uid")) && !of_container)
    });
}

/// One run of a container of Holdfast.
pub struct Container {
    namespace: String,
    pod: String,
    name: String,
    node: String,
    ready: bool,
    /// True for the run before the most recent restart.
    previous: bool,
}

impl Container {
    /// `pod/container`, or `pod/container.previous`.
    pub fn path(&self) -> String {
        format!("{}/{}{}", self.pod, self.name, if self.previous { ".previous" } else { "" })
    }
}

/// The containers of the Holdfast pods among `objects`.
pub fn containers(objects: &[Value]) -> Vec<Container> {
    let mut found = Vec::new();
    for pod in objects.iter().filter(|object| object["kind"] == "Pod" && is_own(object)) {
        for status in items(pod, "/status/initContainerStatuses")
            .iter()
            .chain(items(pod, "/status/containerStatuses"))
        {
            let run = |previous| Container {
                namespace: text(pod, "/metadata/namespace").into(),
                pod: text(pod, "/metadata/name").into(),
                name: text(status, "/name").into(),
                node: text(pod, "/spec/nodeName").into(),
                ready: status["ready"] == true,
                previous,
            };
            found.push(run(false));
            if status["restartCount"] != 0 {
                found.push(run(true));
            }
        }
    }
    found
}

/// Fetches the last `lines` lines of each container's log, allowing `timeout` for each.
pub fn logs(
    kubectl: &Kubectl,
    containers: Vec<Container>,
    lines: u32,
    timeout: Duration,
) -> impl stream::Stream<Item = (Container, Result<String>)> {
    let fetch = move |container: Container| async move {
        let Container { namespace, pod, name, previous, .. } = &container;
        let tail = format!("--tail={lines}");
        let previous = format!("--previous={previous}");
        let log = kubectl
            .query(&["logs", "-n", namespace, pod, "-c", name, &tail, &previous], timeout)
            .await;
        (container, log)
    };
    stream::iter(containers).map(fetch).buffer_unordered(MAX_CONCURRENT_LOGS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn application_input_and_output_are_dropped() {
        let event = |part: &str, message: &str| json!({ "kind": "Event", "message": message, "involvedObject": { "uid": "u", "fieldPath": part } });
        let objects = [
            json!({
                "kind": "Pod",
                "metadata": { "uid": "u", "annotations": { "note": "planted", "holdfast.dev/pinned-node": "kept" } },
                "spec": {
                    "containers": [{ "args": ["planted"], "env": [{ "name": "A", "value": "planted" }] }],
                    "volumes": [{ "persistentVolumeClaim": { "claimName": "kept" } }, { "csi": { "a": "planted" } }],
                },
                "status": { "containerStatuses": [{ "state": { "terminated": { "message": "planted" } } }] },
            }),
            json!({ "kind": "Pod", "metadata": { "name": "planted" } }),
            json!({ "kind": "StorageClass", "provisioner": "other", "parameters": { "a": "planted" } }),
            json!({ "kind": "PersistentVolume", "spec": { "mountOptions": ["planted"] } }),
            event("spec.containers{main}", "planted"),
            event("", "kept"),
        ];
        let mut kubernetes =
            Kubernetes { objects: objects.iter().map(reduce).collect(), log_tails: Vec::new() };
        keep_storage(&mut kubernetes);
        let all = json!(kubernetes).to_string();
        assert_eq!((all.matches("planted").count(), all.matches("kept").count()), (0, 3), "{all}");
    }

    #[test]
    fn logs_are_read_only_in_holdfasts_namespace() {
        let mut pods = ["storage", "shop"].map(|namespace| {
        json!({
                "kind": "Pod",
                "metadata": { "namespace": namespace, "labels": { "app.kubernetes.io/name": "holdfast" } },
                "status": { "containerStatuses": [{ "restartCount": 0 }] },
            })
    });
        remove_false_labels(&mut pods, Some("storage"));
        let namespaces = containers(&pods).into_iter().map(|container| container.namespace);
        assert_eq!(Vec::from_iter(namespaces), ["storage"]);
    }
}
