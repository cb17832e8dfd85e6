//! Fetches Kubernetes objects and the logs of Holdfast's pods, for `why` and `support`.

use crate::connection::api::ApiType as _;
use crate::connection::kubectl::{Forbidden, Kubectl};
use crate::connection::own_pods;
use anyhow::Result;
use futures::{StreamExt as _, stream};
use health::kubernetes::{
    Kubernetes, LogTail, Object, claims, container_statuses, decodable, has_own_label, node_name,
    reduce,
};
use k8s_openapi::api::core::v1::{Event, Node, PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::StorageClass;
use resources::{BackupSchedule, BackupTarget, SnapshotSchedule, meta};
use std::collections::BTreeSet;
use std::time::Duration;

/// The most logs fetched concurrently.
const MAX_CONCURRENT_LOGS: usize = 8;
/// The lines that are fetched of the log of a container that is not ready.
const LOG_TAIL_LINES: u32 = 8;
/// The timeout for those lines is short, because the container's node may be hung.
const LOG_TAIL_TIMEOUT: Duration = Duration::from_secs(5);

/// Lists the `namespaced` kinds and the cluster-scoped ones, reduced to their allowed fields.
async fn list(
    kubectl: &Kubectl,
    namespaced: &[String],
    namespace: Option<&str>,
) -> Result<Vec<Object>> {
    let cluster_scoped = [PersistentVolume::resource(), StorageClass::resource(), Node::resource()];
    let built_in = [namespaced, &cluster_scoped].concat();
    let custom =
        [BackupSchedule::resource(), SnapshotSchedule::resource(), BackupTarget::resource()];
    let (built_in, custom) = tokio::join!(
        kubectl.several(&built_in, namespace).query_list(),
        kubectl.several(&custom, None).query_list()
    );
    let mut objects = decodable(built_in?);
    // These kinds do not exist if backups are disabled.
    objects.extend(decodable(custom.unwrap_or_default()));
    let own_namespace = own_pods::namespace(kubectl).await?;
    Ok(objects.into_iter().filter_map(|object| reduce(object, own_namespace)).collect())
}

/// Fetches the pods, claims and Events of `namespace` (or of all namespaces), the cluster-scoped
/// objects that they depend on, and the logs of Holdfast containers that are not ready.
pub async fn gather(kubectl: &Kubectl, namespace: Option<&str>) -> Result<Kubernetes> {
    let namespaced = [Pod::resource(), PersistentVolumeClaim::resource(), Event::resource()];
    let objects = list(kubectl, &namespaced, namespace).await?;
    let log_tails = log_tails(kubectl, own_pods::list(kubectl).await?.iter()).await;
    Ok(Kubernetes { objects, log_tails })
}

/// The pods, claims and Events of `namespace`, which need none of Holdfast's roles.
pub async fn of_tenant(kubectl: &Kubectl, namespace: &str) -> Result<Kubernetes> {
    let kinds = [Pod::resource(), PersistentVolumeClaim::resource(), Event::resource()];
    let objects = decodable(kubectl.several(&kinds, Some(namespace)).query_list().await?);
    Ok(Kubernetes { objects, log_tails: Vec::new() })
}

/// The ends of the logs of those containers of Holdfast's `pods` that are not ready.
pub async fn log_tails<'p>(kubectl: &Kubectl, pods: impl Iterator<Item = &'p Pod>) -> Vec<LogTail> {
    let mut unready = containers(pods);
    unready.retain(|container| !container.ready && !container.previous);
    let fetched = logs(kubectl, unready, LOG_TAIL_LINES, LOG_TAIL_TIMEOUT);
    let tails = fetched.filter_map(async |(container, log)| {
        Some(LogTail { log: log.ok()?, container: container.path(), node: container.node })
    });
    tails.collect().await
}

/// Like [`gather_permitted`], without Events and logs. Any user of `status` may list Holdfast's own pods.
pub async fn without_events(kubectl: &Kubectl, missing: &mut Vec<String>) -> Result<Kubernetes> {
    let namespaced = [Pod::resource(), PersistentVolumeClaim::resource()];
    let objects = match list(kubectl, &namespaced, None).await {
        Ok(objects) => objects,
        Err(error) => {
            missing.push(if error.is::<Forbidden>() {
                "pods and claims: you need the role holdfast-administrator".to_owned()
            } else {
                format!("pods and claims: {error:#}")
            });
            let mut objects = list(kubectl, &[], None).await?;
            objects.extend(own_pods::list(kubectl).await?.into_iter().map(Object::from));
            objects
        }
    };
    Ok(Kubernetes { objects, log_tails: Vec::new() })
}

/// Adds the Warning Events of all namespaces, or says in `missing` why not.
pub async fn add_warnings(
    kubectl: &Kubectl,
    kubernetes: &mut Kubernetes,
    missing: &mut Vec<String>,
) {
    let events = kubectl.several(&[Event::resource()], None).with_fields("type=Warning");
    match events.query_list().await {
        Ok(events) => kubernetes.objects.extend(decodable(events)),
        Err(error) => missing.push(format!("Events: {error:#}")),
    }
}

/// Like [`gather`], but leaves out what the user may not list, and says so in `missing`.
pub async fn gather_permitted(
    kubectl: &Kubectl,
    namespace: Option<&str>,
    missing: &mut Vec<String>,
) -> Result<Kubernetes> {
    match gather(kubectl, namespace).await {
        Err(error) if error.is::<Forbidden>() => tracing::debug!("{error:#}"),
        gathered => return gathered,
    }
    let (objects, left_out) = match list(kubectl, &[], None).await {
        Err(error) if error.is::<Forbidden>() => (Vec::new(), "Kubernetes objects"),
        objects => (objects?, "pods, claims and Events"),
    };
    missing
        .push(format!("{left_out}: you need the roles holdfast-administrator and holdfast-relay"));
    Ok(Kubernetes { objects, log_tails: Vec::new() })
}

/// Drops pods without claims, and Events that are not about storage. Events of probes and hooks
/// quote application output.
pub fn keep_storage(kubernetes: &mut Kubernetes) {
    kubernetes.objects.retain(|object| match object {
        Object::Pod(pod) => has_own_label(pod.as_ref()) || claims(pod).next().is_some(),
        _ => true,
    });
    let all: BTreeSet<_> =
        kubernetes.objects.iter().map(|object| object.metadata().uid.clone()).collect();
    let own = kubernetes.all::<Pod>().filter(|pod| has_own_label(*pod));
    let own: BTreeSet<_> = own.map(|pod| pod.metadata.uid.clone()).collect();
    kubernetes.objects.retain(|object| {
        let Object::Event(event) = object else { return true };
        let subject = &event.involved_object;
        let of_container = subject.field_path.as_ref().is_some_and(|path| !path.is_empty());
        subject.kind.as_deref() == Some("Node")
            || own.contains(&subject.uid)
            || (all.contains(&subject.uid) && !of_container)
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

/// The containers of the Holdfast pods among `pods`.
pub fn containers<'p>(pods: impl Iterator<Item = &'p Pod>) -> Vec<Container> {
    let mut found = Vec::new();
    for pod in pods.filter(|pod| has_own_label(*pod)) {
        for status in container_statuses(pod) {
            let run = |previous| Container {
                namespace: meta::namespace(pod).into(),
                pod: meta::name(pod).into(),
                name: status.name.clone(),
                node: node_name(pod).into(),
                ready: status.ready,
                previous,
            };
            found.push(run(false));
            if status.restart_count != 0 {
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
    use crate::testing::decode;
    use serde_json::{Value, json};

    fn reduced(objects: &[Value]) -> Kubernetes {
        let objects =
            objects.iter().filter_map(|json| reduce(decode(json.clone()), Some("storage")));
        Kubernetes { objects: objects.collect(), log_tails: Vec::new() }
    }

    #[tokio::test]
    async fn what_a_role_may_not_list_is_named_and_the_rest_is_fetched() -> Result<()> {
        for (forbidden, count, note) in [("*pods*", 1, "pods, claims"), ("*", 0, "Kubernetes")] {
            let script = format!(
                r#"case $* in
                     {forbidden}) echo 'pods is forbidden: User "ann" cannot list' >&2; exit 1;;
                     *nodes*) echo '{{"items": [{{"kind": "Node"}}]}}';;
                     *) echo '{{"items": []}}';;
                   esac"#
            );
            let kubectl = Kubectl::new("sh".as_ref(), vec!["-c".into(), script]);
            let mut missing = Vec::new();
            assert_eq!(gather_permitted(&kubectl, None, &mut missing).await?.objects.len(), count);
            assert!(matches!(&missing[..], [line] if line.starts_with(note)), "{missing:?}");
        }
        let broken = Kubectl::new("false".as_ref(), Vec::new());
        assert!(gather_permitted(&broken, None, &mut Vec::new()).await.is_err());
        Ok(())
    }

    #[test]
    fn application_input_and_output_are_dropped() {
        let event = |part: &str, message: &str| json!({ "kind": "Event", "message": message, "involvedObject": { "uid": "u", "fieldPath": part } });
        let objects = [
            json!({
                "kind": "Pod",
                "metadata": { "uid": "u", "annotations": { "note": "planted", "holdfast.dev/pinned-node": "kept" } },
                "spec": {
                    "containers": [{ "args": ["planted"], "env": [{ "name": "A", "value": "planted" }] }],
                    "volumes": [{ "persistentVolumeClaim": { "claimName": "kept" } }, { "csi": { "driver": "planted" } }],
                },
                "status": { "containerStatuses": [{ "state": { "terminated": { "message": "planted" } } }] },
            }),
            json!({ "kind": "Pod", "metadata": { "name": "planted" } }),
            json!({ "kind": "StorageClass", "provisioner": "other", "parameters": { "a": "planted" } }),
            json!({ "kind": "PersistentVolume", "spec": { "mountOptions": ["planted"] } }),
            event("spec.containers{main}", "planted"),
            event("", "kept"),
        ];
        let mut kubernetes = reduced(&objects);
        keep_storage(&mut kubernetes);
        let all = json!(kubernetes).to_string();
        assert_eq!((all.matches("planted").count(), all.matches("kept").count()), (0, 3), "{all}");
    }

    #[test]
    fn logs_are_read_only_in_holdfasts_namespace() {
        let pods = ["storage", "shop"].map(|namespace| {
        json!({
                "kind": "Pod",
                "metadata": { "namespace": namespace, "labels": { "app.kubernetes.io/name": "holdfast" } },
                "status": { "containerStatuses": [{ "restartCount": 0 }] },
            })
    });
        let namespaces =
            containers(reduced(&pods).all()).into_iter().map(|container| container.namespace);
        assert_eq!(Vec::from_iter(namespaces), ["storage"]);
    }
}
