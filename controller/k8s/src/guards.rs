//! The objects that make a drain wait (docs/internals/decisions/upgrades.md): a guard pod on each
//! node, its PodDisruptionBudget, and the record of the drains that were allowed.

use crate::connection::Kubernetes;
use crate::error::CallError;
use crate::objects::{Objects, none_on_conflict};
use crate::views::PodId;
use k8s_openapi::api::core::v1::{ConfigMap, Node, Pod, PodTemplate};
use k8s_openapi::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::api::{ListParams, Patch, PatchParams};
use kube::{Resource as _, ResourceExt as _};
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

/// The name of the chart's PodTemplate and ConfigMap, and the prefix of the pods' names.
const NAME: &str = "holdfast-guard";
/// The label of a guard pod and its budget. Its value is a hash of the node's name, which may be
/// too long for a label.
const LABEL: &str = "holdfast.dev/guard";
/// The annotation of a guard pod that names the image of its template.
const IMAGE: &str = "holdfast.dev/image";
/// The key of the record in the ConfigMap.
const KEY: &str = "drains";

/// A guard pod.
#[derive(Clone, Debug)]
pub struct Guard {
    pub id: PodId,
    /// Name of its node.
    pub node: String,
    /// Whether it has terminated, or has another image than the template.
    pub is_outdated: bool,
}

/// A text, and the version of the object from which it was read.
#[derive(Clone, Debug)]
pub struct Versioned {
    pub text: String,
    pub version: String,
}

/// The guards in one namespace. All methods fail with the error of an API call.
pub struct Guards {
    kubernetes: Kubernetes,
    namespace: String,
}

impl Guards {
    #[must_use]
    pub fn new(kubernetes: Kubernetes, namespace: String) -> Self {
        Self { kubernetes, namespace }
    }

    fn pods(&self) -> Objects<Pod> {
        self.kubernetes.namespaced(&self.namespace)
    }

    fn records(&self) -> Objects<ConfigMap> {
        self.kubernetes.namespaced(&self.namespace)
    }

    /// The chart's template of a guard pod.
    pub async fn template(&self) -> Result<PodTemplate, CallError> {
        self.kubernetes.namespaced(&self.namespace).get(NAME).await
    }

    /// Lists the guards, and creates the budget of each that has none.
    pub async fn list_and_protect(&self, template: &PodTemplate) -> Result<Vec<Guard>, CallError> {
        let which = ListParams::default().labels(LABEL);
        let pods = self.pods().list(&which).await?;
        let budgets = self.kubernetes.namespaced::<PodDisruptionBudget>(&self.namespace);
        let existing = budgets.list(&which).await?;
        let protected: BTreeSet<String> = existing.iter().map(|budget| budget.name_any()).collect();
        let wanted = template.template.as_ref().and_then(|template| template.spec.as_ref());
        let wanted = wanted.and_then(|spec| spec.containers.first()?.image.as_ref());
        let mut guards = Vec::new();
        for pod in &pods {
            if !protected.contains(&pod.name_any()) {
                budgets.create_if_absent(&budget(pod)).await?;
            }
            // Admission webhooks may rewrite the image in the pod's spec.
            let image = pod.annotations().get(IMAGE);
            let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
            let is_outdated = image != wanted || matches!(phase, Some("Failed" | "Succeeded"));
            guards.push(Guard { is_outdated, ..guard(pod) });
        }
        Ok(guards)
    }

    /// The guard with this name. It is never reported as outdated.
    pub async fn find(&self, name: &str) -> Result<Option<Guard>, CallError> {
        let pod = self.pods().find(name).await?;
        Ok(pod.filter(|pod| pod.labels().contains_key(LABEL)).as_ref().map(guard))
    }

    /// Creates the guard of `node`, unless it exists.
    pub async fn create(&self, template: &PodTemplate, node: &str) -> Result<(), CallError> {
        self.pods().create_if_absent(&pod(template, node)).await?;
        Ok(())
    }

    /// Deletes a guard at once. Its budget follows.
    pub async fn delete(&self, guard: &Guard) -> Result<(), CallError> {
        self.kubernetes.delete(&guard.id, true).await.map(drop)
    }

    /// Whether `node` exists and is not cordoned, from a consistent read.
    pub async fn is_schedulable(&self, node: &str) -> Result<bool, CallError> {
        Ok(self.is_cordoned(node).await? == Some(false))
    }

    /// Whether `node` is cordoned, from a consistent read; `None` if it does not exist.
    pub async fn is_cordoned(&self, node: &str) -> Result<Option<bool>, CallError> {
        let node = self.kubernetes.all::<Node>().find(node).await?;
        Ok(node.map(|node| node.spec.and_then(|spec| spec.unschedulable) == Some(true)))
    }

    /// The record of drains; its text is empty if it was never written.
    pub async fn read_record(&self) -> Result<Versioned, CallError> {
        let object = self.records().get(NAME).await?;
        let text = object.data.and_then(|mut data| data.remove(KEY)).unwrap_or_default();
        Ok(Versioned { text, version: object.metadata.resource_version.unwrap_or_default() })
    }

    /// Replaces the record if it is still at `record.version`. Returns whether it was.
    pub async fn write_record(&self, record: &Versioned) -> Result<bool, CallError> {
        let mut patch = ConfigMap::default();
        patch.metadata.resource_version = Some(record.version.clone());
        patch.data = Some(BTreeMap::from([(KEY.to_owned(), record.text.clone())]));
        let written =
            self.records().patch(NAME, &PatchParams::default(), &Patch::Merge(patch)).await;
        Ok(none_on_conflict(written)?.is_some())
    }
}

/// The guard of `node`.
pub(crate) fn pod(template: &PodTemplate, node: &str) -> Pod {
    let parts = template.template.clone().unwrap_or_default();
    let mut spec = parts.spec.unwrap_or_default();
    spec.node_name = Some(node.to_owned());
    let image = spec.containers.first().and_then(|container| container.image.clone());
    let mut pod =
        Pod { metadata: parts.metadata.unwrap_or_default(), spec: Some(spec), status: None };
    pod.metadata.name = Some(format!("{NAME}-{node}"));
    let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(node);
    pod.labels_mut().insert(LABEL.to_owned(), format!("{hash:x}"));
    pod.annotations_mut().insert(IMAGE.to_owned(), image.unwrap_or_default());
    // `kubectl drain` refuses pods without a controller. The owner also takes them along when
    // the chart is rolled back or removed.
    pod.owner_references_mut().extend(template.controller_owner_ref(&()));
    pod
}

fn guard(pod: &Pod) -> Guard {
    let id = PodId::of(pod);
    let node = pod.spec.as_ref().and_then(|spec| spec.node_name.clone()).unwrap_or_default();
    Guard { id, node, is_outdated: false }
}

/// A budget that forbids the eviction of `pod` for as long as it is ready.
fn budget(pod: &Pod) -> PodDisruptionBudget {
    let value = pod.labels().get(LABEL).cloned().unwrap_or_default();
    PodDisruptionBudget {
        metadata: ObjectMeta {
            name: pod.metadata.name.clone(),
            labels: pod.metadata.labels.clone(),
            owner_references: Some(pod.owner_ref(&()).into_iter().collect()),
            ..ObjectMeta::default()
        },
        spec: Some(PodDisruptionBudgetSpec {
            min_available: Some(IntOrString::Int(1)),
            selector: Some(LabelSelector {
                match_labels: Some(BTreeMap::from([(LABEL.to_owned(), value)])),
                ..LabelSelector::default()
            }),
            unhealthy_pod_eviction_policy: Some("AlwaysAllow".to_owned()),
            ..PodDisruptionBudgetSpec::default()
        }),
        status: None,
    }
}
