//! The calls of the failover controller and the webhooks. Each is idempotent.

use crate::cache::Cache;
use crate::connection::Kubernetes;
use crate::decode::Decoded;
use crate::error::CallError;
use crate::event::EventSpec;
use crate::objects::none_if_missing;
use crate::views::{
    ClaimView, FENCED_TAINT, HealthLabels, NodeView, PodId, PodView, RECLAIM_ANNOTATION, Reclaim,
    VolumeView,
};
use core::net::SocketAddr;
use futures::StreamExt;
use k8s_openapi::ByteString;
use k8s_openapi::api::admissionregistration::v1::{
    MutatingWebhook, MutatingWebhookConfiguration, WebhookClientConfig,
};
use k8s_openapi::api::core::v1::{
    Node, PersistentVolume, PersistentVolumeClaim, Pod, Taint, VolumeHealthStatus,
};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::events::v1::Event;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt as _;
use kube::api::{DeleteParams, ListParams, Patch, PatchParams, Preconditions};
use kube::runtime::{WatchStreamExt, watcher};
use std::collections::BTreeSet;

#[cfg(test)]
mod tests;

/// Attempts of a patch that conflicts with concurrent updates.
const PATCH_ATTEMPTS: usize = 5;
/// Number of certificates kept in a webhook's `caBundle`, newest first. Instances never remove
/// their own certificate, and a running instance whose certificate was dropped adds it again.
const MAX_TRUSTED: usize = 16;
const PEM_END: &str = "-----END CERTIFICATE-----";

/// The result of deleting a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deletion {
    /// This call deleted the pod.
    Deleted,
    /// The pod no longer existed, or a different pod has its name now.
    Gone,
}

impl Kubernetes {
    /// Keeps `nodes` up to date. Never returns.
    pub async fn watch_nodes(self, nodes: Cache<NodeView>) {
        let events =
            self.all::<Node>().watch_used_fields(watcher::Config::default()).default_backoff();
        // A node that is missing from the cache would be removed from the cluster once it is down.
        nodes
            .follow(events, |node| Some(node.or_warn().map(NodeView::from).unwrap_or_default()))
            .await;
    }

    /// Keeps `claims` up to date, keyed by the name of their PersistentVolume. Never returns.
    pub async fn watch_claims(self, claims: Cache<ClaimView>) {
        let volumes = self.all::<PersistentVolume>();
        let events = volumes.watch_used_fields(watcher::Config::default()).default_backoff();
        claims.follow(events, |volume| ClaimView::of(volume.or_warn()?)).await;
    }

    /// Keeps `pods` up to date with the scheduled, unfinished pods that mount a claim.
    ///
    /// Unlike the other watches it returns at the first error, so that the caller knows when the
    /// cache has stopped following the cluster.
    pub async fn watch_pods_with_claims(self, pods: Cache<PodView>) {
        let scheduled = "spec.nodeName!=,status.phase!=Succeeded,status.phase!=Failed";
        let config = watcher::Config::default().fields(scheduled);
        let events = self.all::<Pod>().watch_used_fields(config).take_while(|event| {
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

    /// Keeps `pods` up to date with all pods that are bound to a node. Never returns.
    pub async fn watch_scheduled_pods(self, pods: Cache<PodView>) {
        let config = watcher::Config::default().fields("spec.nodeName!=");
        let events = self.all::<Pod>().watch_used_fields(config).default_backoff();
        pods.follow(events, |pod| Some(PodView::from(pod))).await;
    }

    /// The addresses behind the Service `kubernetes`. Only an API server that can reach etcd answers.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn api_servers(&self) -> Result<BTreeSet<SocketAddr>, CallError> {
        let which = ListParams::default().fields("metadata.name=kubernetes");
        let mut servers = BTreeSet::new();
        for slice in self.namespaced::<EndpointSlice>("default").list(&which).await? {
            let port = slice.ports.iter().flatten().find_map(|port| u16::try_from(port.port?).ok());
            let addresses =
                slice.endpoints.iter().flatten().flat_map(|endpoint| &endpoint.addresses);
            servers
                .extend(addresses.filter_map(|ip| Some(SocketAddr::new(ip.parse().ok()?, port?))));
        }
        Ok(servers)
    }

    /// Lists the pods of a namespace from the API server's cache, which may be slightly stale.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn pods_in(&self, namespace: &str) -> Result<Vec<PodView>, CallError> {
        let which = ListParams::default().match_any();
        let pods = self.namespaced::<Pod>(namespace).list_used_fields(&which).await?;
        Ok(pods.iter().map(PodView::from).collect())
    }

    /// Lists the pending pods, scheduled or not, from the API server's cache. Terminating pods are
    /// omitted, and so are those that cannot be decoded. Each has only the fields that `decode` lists.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn pending(&self) -> Result<Vec<Pod>, CallError> {
        let which = ListParams::default().fields("status.phase=Pending").match_any();
        let pods = self.all::<Pod>().list_used_fields(&which).await?;
        let pods = pods.into_iter().filter_map(|pod| pod.fields.ok());
        Ok(pods.filter(|pod| pod.metadata.deletion_timestamp.is_none()).collect())
    }

    /// Adds the certificate `pem` to the `caBundle` of each webhook in the configuration `name`.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn trust(&self, name: &str, pem: &str) -> Result<(), CallError> {
        let webhooks = self.all::<MutatingWebhookConfiguration>();
        let mut tries = 0;
        loop {
            tries += 1;
            let known = webhooks.get(name).await?;
            let mut changes = Vec::new();
            for webhook in known.webhooks.unwrap_or_default() {
                if let Some(change) = trust_patch(webhook, pem) {
                    changes.push(change);
                }
            }
            if changes.is_empty() {
                return Ok(());
            }
            let mut patch = MutatingWebhookConfiguration::default();
            patch.metadata.resource_version = known.metadata.resource_version;
            patch.webhooks = Some(changes);
            match webhooks.patch(name, &PatchParams::default(), &Patch::Strategic(patch)).await {
                Ok(()) => return Ok(()),
                Err(error) if error.is_conflict() && tries < PATCH_ATTEMPTS => {}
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
        match self.namespaced::<Pod>(&pod.namespace).delete_with(&pod.name, &how).await {
            Ok(()) => Ok(Deletion::Deleted),
            // The pod does not exist, or has a different UID.
            Err(error) if error.is_not_found() || error.is_conflict() => Ok(Deletion::Gone),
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
    /// other controllers write to it too. A node that does not exist needs no change.
    async fn change_taints(
        &self,
        name: &str,
        change: impl Fn(&mut Vec<Taint>) -> bool,
    ) -> Result<bool, CallError> {
        let nodes = self.all::<Node>();
        let mut tries = 0;
        loop {
            tries += 1;
            let Some(node) = none_if_missing(nodes.get_used_fields(name).await)? else {
                return Ok(false);
            };
            let mut changed = node.clone();
            if !change(changed.spec.get_or_insert_default().taints.get_or_insert_default()) {
                return Ok(false);
            }
            match nodes.send_difference(&node, &changed).await {
                Ok(_) => return Ok(true),
                Err(error) if error.is_conflict() && tries < PATCH_ATTEMPTS => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Restores a PersistentVolume's reclaim policy, and removes the annotation that saved it.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn reclaim(&self, reclaim: &Reclaim) -> Result<(), CallError> {
        let mut saved = PersistentVolume::default();
        saved.metadata.name = Some(reclaim.volume.clone());
        saved.annotations_mut().insert(RECLAIM_ANNOTATION.into(), reclaim.policy.clone());
        let mut restored = saved.clone();
        restored.annotations_mut().remove(RECLAIM_ANNOTATION);
        restored.spec.get_or_insert_default().persistent_volume_reclaim_policy =
            Some(reclaim.policy.clone());
        none_if_missing(self.all().send_difference(&saved, &restored).await)?;
        Ok(())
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
        let mut patch = PersistentVolumeClaim::default();
        patch.metadata.uid = Some(claim.uid.clone());
        patch.status.get_or_insert_default().health_status = Some(health.clone());
        let how = PatchParams::default().validation_ignore();
        let claims = self.namespaced(&claim.namespace);
        none_if_missing(claims.patch_status(&claim.name, &how, &Patch::Merge(patch)).await)?;
        Ok(())
    }

    /// Sets the health labels of a PersistentVolume, unless it has changed since it was read.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn set_health_labels(
        &self,
        volume: &VolumeView,
        labels: &HealthLabels,
    ) -> Result<(), CallError> {
        let mut patch = PersistentVolume::default();
        patch.metadata.resource_version = Some(volume.version.clone());
        patch.labels_mut().insert(HealthLabels::HEALTH.into(), labels.health.clone());
        patch.labels_mut().insert(HealthLabels::REPLICAS.into(), labels.replicas.clone());
        patch.annotations_mut().insert(HealthLabels::HEALTH.into(), labels.message.clone());
        match self.all().patch(&volume.name, &PatchParams::default(), &Patch::Merge(patch)).await {
            Err(error) if error.is_not_found() || error.is_conflict() => Ok(()),
            patched => patched,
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
        let events = self.namespaced::<Event>(note.subject.namespace());
        events.create_if_absent(&note.event(instance, now)).await?;
        Ok(())
    }
}

/// The entry of a strategic merge patch that makes `webhook` trust `pem`, unless it does already.
fn trust_patch(webhook: MutatingWebhook, pem: &str) -> Option<MutatingWebhook> {
    let ByteString(bundle) = webhook.client_config.ca_bundle.unwrap_or_default();
    let bundle = add_to_bundle(&String::from_utf8_lossy(&bundle), pem)?;
    Some(MutatingWebhook {
        name: webhook.name,
        client_config: WebhookClientConfig {
            ca_bundle: Some(ByteString(bundle.into_bytes())),
            ..WebhookClientConfig::default()
        },
        // Required fields are always sent, so they must keep their values.
        admission_review_versions: webhook.admission_review_versions,
        side_effects: webhook.side_effects,
        ..MutatingWebhook::default()
    })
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
