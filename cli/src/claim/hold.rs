//! The *hold* keeps a claim to the move: new pods get a scheduling gate, and nobody else can create a
//! claim of that name.
//!
//! It is a webhook configuration that selects only this claim and its pods, and that `holdfast-web` serves.
//! If that does not answer, they are refused. A pod therefore never slips through.

use super::patch::{Metadata, Patch};
use super::record::Record;
use super::{copier, pods};
use crate::connection::kubectl::Kubectl;
use anyhow::{Context as _, Result};
use health::moves::ANNOTATION;
use k8s_openapi::api::admissionregistration::v1::{
    MatchCondition, MutatingWebhook, MutatingWebhookConfiguration as Configuration,
    RuleWithOperations, WebhookClientConfig,
};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, PodSchedulingGate};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};
use resources::meta;
use serde::Serialize;

/// The chart's configuration, which says how the API server reaches `holdfast-web`.
const INSTALLED: &str = "holdfast-placement";
const POD_WEBHOOK: &str = "pods.move.holdfast.dev";
const CLAIM_WEBHOOK: &str = "claims.move.holdfast.dev";

/// How the API server reaches Holdfast's webhooks.
pub async fn server(kubectl: &Kubectl) -> Result<WebhookClientConfig> {
    let installed = kubectl.all::<Configuration>().query_optional(INSTALLED).await?;
    let webhook = installed.and_then(|found| found.webhooks?.into_iter().next());
    Ok(webhook.context("a move needs Holdfast's webhook; install Holdfast first")?.client_config)
}

/// The scheduling gate of a move. A pod with two claims can have two.
pub fn gate(record: &Record) -> String {
    format!("holdfast.dev/move-{}", record.details.id)
}

/// Creates the hold, or gives it the server's present certificates. Returns what must happen before it
/// is in effect.
pub async fn impose(kubectl: &Kubectl, record: &Record) -> Result<Option<String>> {
    let configuration = configuration(record, &server(kubectl).await?);
    if kubectl.all::<Configuration>().exists(&record.object_name())? {
        kubectl.all::<Configuration>().patch(&record.object_name(), &configuration)?;
    } else {
        kubectl.query_create(&configuration).await?;
    }
    Ok(match probe(kubectl, record).await {
        Some(answer) if answer.contains("denied the request") => None,
        Some(error) => Some(format!("waiting for holdfast-web to answer: {error}")),
        None => Some("waiting for the API server to hold new pods".into()),
    })
}

/// Removes the hold, and the gates that it has added. Returns what must happen before that is complete.
pub async fn lift(kubectl: &Kubectl, record: &Record) -> Result<Option<String>> {
    kubectl.all::<Configuration>().start_deletion(&record.object_name())?;
    if probe(kubectl, record).await.is_some() {
        return Ok(Some("waiting for the API server to let new pods pass".into()));
    }
    let pods = kubectl.namespaced::<Pod>(&record.status.namespace).query_list().await?;
    open_gates(kubectl, record, &pods)?;
    Ok(None)
}

/// A part of a pod's spec. A patch with the whole type would also empty the containers.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Gates {
    scheduling_gates: Vec<PodSchedulingGate>,
}

/// Removes the move's gate from those of `pods` that have it.
pub fn open_gates(kubectl: &Kubectl, record: &Record, pods: &[Pod]) -> Result<()> {
    let gate = gate(record);
    for pod in pods.iter().filter(|pod| pods::has_gate(pod, &gate)) {
        let mut scheduling_gates = pods::gates(pod).to_vec();
        scheduling_gates.retain(|own| own.name != gate);
        // Kubernetes refuses to add a gate, so this cannot bring back one that was just removed.
        let patch = Patch { metadata: Metadata::default(), spec: Some(Gates { scheduling_gates }) };
        kubectl.namespaced::<Pod>(meta::namespace(pod)).patch(meta::name(pod), &patch)?;
    }
    Ok(())
}

/// Tries to create the claim, as a dry run. Returns the error if the hold has caused it. An API server learns
/// of a configuration with a delay.
async fn probe(kubectl: &Kubectl, record: &Record) -> Option<String> {
    let metadata = ObjectMeta {
        namespace: Some(record.status.namespace.clone()),
        name: Some(record.status.claim.clone()),
        ..Default::default()
    };
    let claim = PersistentVolumeClaim { metadata, ..Default::default() };
    let error = format!("{:#}", kubectl.query_dry_run(&claim).await.err()?);
    error.contains(CLAIM_WEBHOOK).then_some(error)
}

fn configuration(record: &Record, server: &WebhookClientConfig) -> Configuration {
    let claim = &record.status.claim;
    let is_user = format!(
        "has(object.spec.volumes) && object.spec.volumes.exists(volume, \
         has(volume.persistentVolumeClaim) && volume.persistentVolumeClaim.claimName == '{claim}') && \
         !(has(object.metadata.labels) && '{}' in object.metadata.labels)",
        copier::LABEL
    );
    let is_foreign_claim = format!(
        "request.name == '{claim}' && \
         !(has(object.metadata.annotations) && '{ANNOTATION}' in object.metadata.annotations)"
    );
    let gate_path = format!("/gate-pod/move-{}", record.details.id);
    let pods = Route { name: POD_WEBHOOK, resource: "pods", path: gate_path, condition: is_user };
    let claims = Route {
        name: CLAIM_WEBHOOK,
        resource: "persistentvolumeclaims",
        path: "/refuse-claim".into(),
        condition: is_foreign_claim,
    };
    let namespace = &record.status.namespace;
    Configuration {
        metadata: ObjectMeta {
            name: Some(record.object_name()),
            owner_references: Some(vec![record.owner()]),
            ..Default::default()
        },
        webhooks: Some(vec![pods.webhook(namespace, server), claims.webhook(namespace, server)]),
    }
}

/// Sends the new objects of a kind for which a CEL expression is true to a path of the server.
struct Route {
    name: &'static str,
    resource: &'static str,
    path: String,
    condition: String,
}

impl Route {
    fn webhook(self, namespace: &str, server: &WebhookClientConfig) -> MutatingWebhook {
        let mut client_config = server.clone();
        client_config.service.get_or_insert_default().path = Some(self.path);
        let rule = RuleWithOperations {
            api_groups: Some(vec![String::new()]),
            api_versions: Some(vec!["v1".into()]),
            resources: Some(vec![self.resource.into()]),
            operations: Some(vec!["CREATE".into()]),
            scope: None,
        };
        let namespace = [("kubernetes.io/metadata.name".to_owned(), namespace.to_owned())];
        let condition = MatchCondition { name: "of-the-claim".into(), expression: self.condition };
        MutatingWebhook {
            name: self.name.into(),
            admission_review_versions: vec!["v1".into()],
            side_effects: "None".into(),
            failure_policy: Some("Fail".into()),
            // A later webhook may add the claim to a pod.
            reinvocation_policy: Some("IfNeeded".into()),
            client_config,
            rules: Some(vec![rule]),
            namespace_selector: Some(LabelSelector {
                match_labels: Some(namespace.into()),
                match_expressions: None,
            }),
            match_conditions: Some(vec![condition]),
            ..Default::default()
        }
    }
}
