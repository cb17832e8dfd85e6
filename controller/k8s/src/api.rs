//! Calls to the Kubernetes API. Each has a timeout and is idempotent.

use crate::cache::Cache;
use crate::decode::Decoded;
use crate::event::EventSpec;
use crate::views::{
    ClaimView, FENCED_TAINT, HealthLabels, NodeView, PodId, PodView, RECLAIM_ANNOTATION, Reclaim,
    VolumeView,
};
use core::time::Duration;
use futures::StreamExt;
use k8s_openapi::ByteString;
use k8s_openapi::api::admissionregistration::v1::{MutatingWebhook, MutatingWebhookConfiguration};
use k8s_openapi::api::core::v1::{
    Node, PersistentVolume, PersistentVolumeClaim, Pod, Taint, VolumeHealthStatus,
};
use k8s_openapi::api::events::v1::Event;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kube::api::{DeleteParams, ListParams, Patch, PatchParams, PostParams, Preconditions};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::runtime::{WatchStreamExt, watcher};
use kube::{Api, Client, Config, Resource as _};
use std::path::Path;
use thiserror::Error;
use tokio::time::timeout;

#[cfg(test)]
mod tests;

/// Timeout of one call.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for establishing a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// A watch is reopened after this many seconds, which detects a silently dead connection.
const WATCH_TIMEOUT_SECONDS: u32 = 30;
/// Attempts of a patch that conflicts with concurrent updates.
const PATCH_ATTEMPTS: usize = 5;
/// Number of certificates kept in a webhook's `caBundle`, newest first. Instances never remove
/// their own certificate, and a running instance whose certificate was dropped adds it again.
const MAX_TRUSTED: usize = 16;
const PEM_END: &str = "-----END CERTIFICATE-----";

/// Why a Kubernetes client could not be created.
#[derive(Debug, Error)]
pub enum ConnectError {
    #[error("not in a pod, and --kubeconfig is missing")]
    NotInPod(#[source] kube::config::InClusterError),
    #[error("cannot use --kubeconfig {path}")]
    Kubeconfig {
        path: String,
        #[source]
        source: kube::config::KubeconfigError,
    },
    #[error("cannot create a Kubernetes API client")]
    Client(#[source] kube::Error),
}

/// Why an API call failed. `call` names the call, such as "list pods".
#[derive(Debug, Error)]
pub enum CallError {
    #[error("{call}: no answer from the Kubernetes API within {} s", CALL_TIMEOUT.as_secs())]
    Timeout { call: &'static str },
    /// The API server returned an error, or the connection failed.
    #[error("{call}")]
    Api {
        call: &'static str,
        #[source]
        source: Box<kube::Error>,
    },
}

impl CallError {
    pub(crate) fn code(&self) -> Option<u16> {
        match self {
            Self::Api { source, .. } => match source.as_ref() {
                kube::Error::Api(status) => Some(status.code),
                _ => None,
            },
            Self::Timeout { .. } => None,
        }
    }

    /// Whether the API server answered at all.
    pub fn answered(&self) -> bool {
        self.code().is_some()
    }
}

/// The result of deleting a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deletion {
    /// This call deleted the pod.
    Deleted,
    /// The pod no longer existed, or a different pod has its name now.
    Gone,
}

/// A client of one Kubernetes cluster.
#[derive(Clone)]
pub struct Kubernetes {
    client: Client,
    /// `None` if the client was supplied by the caller and cannot be recreated.
    config: Option<Config>,
    /// How often the connections have been replaced; see [`Self::renewed`].
    generation: u64,
}

pub(crate) async fn with_timeout<T>(
    call: &'static str,
    work: impl Future<Output = kube::Result<T>>,
) -> Result<T, CallError> {
    match timeout(CALL_TIMEOUT, work).await {
        Ok(Ok(answer)) => Ok(answer),
        Ok(Err(source)) => Err(CallError::Api { call, source: Box::new(source) }),
        Err(_) => Err(CallError::Timeout { call }),
    }
}

impl Kubernetes {
    /// Creates a client from the kubeconfig at `path`, or else from the pod's service account. No
    /// connection is opened yet.
    ///
    /// # Errors
    /// [`ConnectError`].
    pub async fn new(path: Option<&Path>) -> Result<Self, ConnectError> {
        let config = Self::configuration(path).await?;
        let client = Client::try_from(config.clone()).map_err(ConnectError::Client)?;
        Ok(Self { client, config: Some(config), generation: 0 })
    }

    /// The configuration that [`Self::new`] uses.
    pub async fn configuration(path: Option<&Path>) -> Result<Config, ConnectError> {
        let mut config = match path {
            None => Config::incluster().map_err(ConnectError::NotInPod)?,
            Some(path) => {
                let explain =
                    |source| ConnectError::Kubeconfig { path: path.display().to_string(), source };
                let file = Kubeconfig::read_from(path).map_err(explain)?;
                let options = KubeConfigOptions::default();
                Config::from_custom_kubeconfig(file, &options).await.map_err(explain)?
            }
        };
        config.connect_timeout = Some(CONNECT_TIMEOUT);
        Ok(config)
    }

    /// The underlying client.
    #[must_use]
    pub fn client(&self) -> Client {
        self.client.clone()
    }

    /// Wraps an existing client, for tests.
    pub fn of(client: Client) -> Self {
        Self { client, config: None, generation: 0 }
    }

    /// Returns a client with new connections. Those of `self` may lead to an API server that is
    /// down.
    pub fn renewed(&self) -> Self {
        let client = self.config.clone().and_then(|config| Client::try_from(config).ok());
        let client = client.unwrap_or_else(|| self.client.clone());
        Self { client, config: self.config.clone(), generation: self.generation + 1 }
    }

    /// Increases with each [`Self::renewed`]. Watches of an earlier generation should be restarted.
    pub const fn generation(&self) -> u64 {
        self.generation
    }

    /// Keeps `nodes` up to date. Never returns.
    pub async fn watch_nodes(self, nodes: Cache<NodeView>) {
        let config = watcher::Config::default().timeout(WATCH_TIMEOUT_SECONDS);
        let events =
            watcher(Api::<Decoded<Node>>::all(self.client), config).default_backoff().boxed();
        // A node that is missing from the cache would be removed from the cluster once it is down.
        nodes
            .follow(events, |node| Some(node.or_warn().map(NodeView::from).unwrap_or_default()))
            .await;
    }

    /// Keeps `claims` up to date, keyed by the name of their PersistentVolume. Never returns.
    pub async fn watch_claims(self, claims: Cache<ClaimView>) {
        let config = watcher::Config::default().timeout(WATCH_TIMEOUT_SECONDS);
        let volumes = Api::<Decoded<PersistentVolume>>::all(self.client);
        let events = watcher(volumes, config).default_backoff().boxed();
        claims.follow(events, |volume| ClaimView::of(volume.or_warn()?)).await;
    }

    /// Keeps `pods` up to date with the scheduled, unfinished pods that mount a claim.
    ///
    /// Unlike the other watches it returns at the first error, so that the caller knows when the
    /// cache has stopped following the cluster.
    pub async fn watch_pods_with_claims(self, pods: Cache<PodView>) {
        let scheduled = "spec.nodeName!=,status.phase!=Succeeded,status.phase!=Failed";
        let config = watcher::Config::default().fields(scheduled).timeout(WATCH_TIMEOUT_SECONDS);
        let events = watcher(Api::<Decoded<Pod>>::all(self.client), config).take_while(|event| {
            if let Err(error) = event {
                tracing::warn!(%error, "the watch of pods failed");
            }
            core::future::ready(event.is_ok())
        });
        let reduce = |pod: &Decoded<Pod>| {
            pod.or_warn().map(PodView::from).filter(|pod| !pod.claims.is_empty())
        };
        pods.follow(events.boxed(), reduce).await;
    }

    /// Lists the pods bound to a node, with a consistent read.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn pods_on(&self, node: &str) -> Result<Vec<PodView>, CallError> {
        let which = ListParams::default().fields(&format!("spec.nodeName={node}"));
        let pods = Api::<Decoded<Pod>>::all(self.client.clone());
        let pods = with_timeout("list pods", pods.list(&which)).await?;
        Ok(pods.items.iter().map(PodView::from).collect())
    }

    /// Lists the pods of a namespace from the API server's cache, which may be slightly stale.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn pods_in(&self, namespace: &str) -> Result<Vec<PodView>, CallError> {
        let pods = Api::<Decoded<Pod>>::namespaced(self.client.clone(), namespace);
        let pods = with_timeout("list pods", pods.list(&ListParams::default().match_any())).await?;
        Ok(pods.items.iter().map(PodView::from).collect())
    }

    /// Lists the pending pods, scheduled or not, from the API server's cache. Terminating pods are
    /// omitted, and so are those that cannot be decoded. Each has only the fields that `decode` lists.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn pending(&self) -> Result<Vec<Pod>, CallError> {
        let which = ListParams::default().fields("status.phase=Pending").match_any();
        let pods = Api::<Decoded<Pod>>::all(self.client.clone());
        let pods = with_timeout("list pods", pods.list(&which)).await?;
        let pods = pods.items.into_iter().filter_map(|pod| pod.fields.ok());
        Ok(pods.filter(|pod| pod.metadata.deletion_timestamp.is_none()).collect())
    }

    /// Adds the certificate `pem` to the `caBundle` of each webhook in the configuration `name`.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn trust(&self, name: &str, pem: &str) -> Result<(), CallError> {
        let webhooks = Api::<MutatingWebhookConfiguration>::all(self.client.clone());
        let mut tries = 0;
        loop {
            tries += 1;
            let known = with_timeout("get webhook configuration", webhooks.get(name)).await?;
            let changed = |webhook: &MutatingWebhook| {
                let bundle = webhook.client_config.ca_bundle.as_ref();
                let bundle = bundle.map(|bundle| String::from_utf8_lossy(&bundle.0));
                let bundle = add_to_bundle(&bundle.unwrap_or_default(), pem)?;
                let bundle = ByteString(bundle.into_bytes());
                Some(
                    serde_json::json!({ "name": webhook.name, "clientConfig": { "caBundle": bundle } }),
                )
            };
            let changes: Vec<_> = known.webhooks.iter().flatten().filter_map(changed).collect();
            if changes.is_empty() {
                return Ok(());
            }
            let patch = Patch::Strategic(serde_json::json!({
                "metadata": { "resourceVersion": known.metadata.resource_version },
                "webhooks": changes,
            }));
            let how = PatchParams::default();
            match with_timeout("patch webhook configuration", webhooks.patch(name, &how, &patch))
                .await
            {
                Ok(_) => return Ok(()),
                Err(error) if error.code() == Some(409) && tries < PATCH_ATTEMPTS => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Deletes a pod if its UID still matches. With `at_once` the deletion is forced and does not
    /// wait for kubelet.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn delete(&self, pod: &PodId, at_once: bool) -> Result<Deletion, CallError> {
        let how = DeleteParams {
            grace_period_seconds: at_once.then_some(0),
            preconditions: Some(Preconditions {
                uid: Some(pod.uid.clone()),
                ..Preconditions::default()
            }),
            ..DeleteParams::default()
        };
        let pods = kube::core::Request::new(Pod::url_path(&(), Some(&pod.namespace)));
        // The response is the pod, which need not be decoded.
        let deleting = async {
            let request = pods.delete(&pod.name, &how).map_err(kube::Error::BuildRequest)?;
            self.client.request_text(request).await
        };
        match with_timeout("delete pod", deleting).await {
            Ok(_) => Ok(Deletion::Deleted),
            // The pod does not exist, or has a different UID.
            Err(error) if matches!(error.code(), Some(404 | 409)) => Ok(Deletion::Gone),
            Err(error) => Err(error),
        }
    }

    /// Adds [`FENCED_TAINT`] to a node. Returns whether it was missing.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn taint(&self, node: &str, now: Timestamp) -> Result<bool, CallError> {
        self.change_taints(node, |taints| {
            if taints.iter().any(|taint| taint.key == FENCED_TAINT) {
                return false;
            }
            taints.push(Taint {
                key: FENCED_TAINT.to_owned(),
                effect: "NoSchedule".to_owned(),
                time_added: Some(Time(now)),
                value: None,
            });
            true
        })
        .await
    }

    /// Removes [`FENCED_TAINT`] from a node. Returns whether it was present.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn untaint(&self, node: &str) -> Result<bool, CallError> {
        self.change_taints(node, |taints| {
            let before = taints.len();
            taints.retain(|taint| taint.key != FENCED_TAINT);
            taints.len() != before
        })
        .await
    }

    /// Updates a node's taints by compare-and-set. The API server treats the list as one field, and
    /// other controllers write to it too.
    async fn change_taints(
        &self,
        name: &str,
        change: impl Fn(&mut Vec<Taint>) -> bool,
    ) -> Result<bool, CallError> {
        let nodes = Api::<Decoded<Node>>::all(self.client.clone());
        let mut tries = 0;
        loop {
            tries += 1;
            let node =
                with_timeout("get node", async { nodes.get(name).await?.required() }).await?;
            let mut taints = node.spec.and_then(|spec| spec.taints).unwrap_or_default();
            if !change(&mut taints) {
                return Ok(false);
            }
            let patch = Patch::Merge(serde_json::json!({
                "metadata": { "resourceVersion": node.metadata.resource_version },
                "spec": { "taints": taints },
            }));
            let how = PatchParams::default();
            match with_timeout("patch node", nodes.patch(name, &how, &patch)).await {
                Ok(_) => return Ok(true),
                Err(error) if error.code() == Some(409) && tries < PATCH_ATTEMPTS => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Restores a PersistentVolume's reclaim policy, and removes the annotation that saved it.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn reclaim(&self, reclaim: &Reclaim) -> Result<(), CallError> {
        let volumes = Api::<Decoded<PersistentVolume>>::all(self.client.clone());
        let patch = Patch::Merge(serde_json::json!({
            "metadata": { "annotations": { RECLAIM_ANNOTATION: null } },
            "spec": { "persistentVolumeReclaimPolicy": reclaim.policy },
        }));
        let how = PatchParams::default();
        match with_timeout("patch persistentvolume", volumes.patch(&reclaim.volume, &how, &patch))
            .await
        {
            Ok(_) => Ok(()),
            Err(error) if error.code() == Some(404) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Writes the volume's health into the status of its claim, if that still exists. This has no
    /// effect before Kubernetes 1.37 or without the feature gate CSIVolumeHealth.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn set_health(
        &self,
        claim: &ClaimView,
        health: &VolumeHealthStatus,
    ) -> Result<(), CallError> {
        let claims = Api::<Decoded<PersistentVolumeClaim>>::namespaced(
            self.client.clone(),
            &claim.namespace,
        );
        let patch = Patch::Merge(serde_json::json!({
            "metadata": { "uid": claim.uid },
            "status": { "healthStatus": health },
        }));
        let how = PatchParams::default().validation_ignore();
        match with_timeout("patch claim status", claims.patch_status(&claim.name, &how, &patch))
            .await
        {
            Err(error) if error.code() != Some(404) => Err(error),
            _ => Ok(()),
        }
    }

    /// Sets the health labels of a PersistentVolume, unless it has changed since it was read.
    /// Returns whether they were set.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn set_health_labels(
        &self,
        volume: &VolumeView,
        labels: &HealthLabels,
    ) -> Result<bool, CallError> {
        let volumes = Api::<Decoded<PersistentVolume>>::all(self.client.clone());
        let patch = Patch::Merge(serde_json::json!({ "metadata": {
            "resourceVersion": volume.version,
            "labels": { HealthLabels::HEALTH: labels.health, HealthLabels::REPLICAS: labels.replicas },
            "annotations": { HealthLabels::HEALTH: labels.message },
        }}));
        let how = PatchParams::default();
        match with_timeout("label persistentvolume", volumes.patch(&volume.name, &how, &patch))
            .await
        {
            Ok(_) => Ok(true),
            Err(error) if matches!(error.code(), Some(404 | 409)) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Creates an Event. Creating the same Event again has no effect.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn emit(
        &self,
        note: &EventSpec,
        instance: &str,
        now: Timestamp,
    ) -> Result<(), CallError> {
        let events = Api::<Event>::namespaced(self.client.clone(), note.subject.namespace());
        let event = note.event(instance, now);
        match with_timeout("create event", events.create(&PostParams::default(), &event)).await {
            Ok(_) => Ok(()),
            Err(error) if error.code() == Some(409) => Ok(()),
            Err(error) => Err(error),
        }
    }
}

/// Returns `bundle` with `pem` appended, or `None` if it already contains `pem`.
fn add_to_bundle(bundle: &str, pem: &str) -> Option<String> {
    let pem = pem.trim();
    if bundle.contains(pem) {
        return None;
    }
    let mut all: Vec<&str> = bundle.split_inclusive(PEM_END).map(str::trim).collect();
    all.retain(|one| one.ends_with(PEM_END));
    all.push(pem);
    let dropped = all.len().saturating_sub(MAX_TRUSTED);
    Some(all[dropped..].join("\n") + "\n")
}
