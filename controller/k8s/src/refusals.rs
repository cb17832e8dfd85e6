//! Tests whether Kubernetes accepts the pods that the controllers create from the chart's templates, and
//! keeps the answer in a ConfigMap. Its keys are the roles that are refused, and its values the reasons.

use crate::connection::Kubernetes;
use crate::error::CallError;
use crate::guards;
use crate::objects::Objects;
use k8s_openapi::api::batch::v1::{Job, JobSpec};
use k8s_openapi::api::core::v1::{ConfigMap, Pod, PodTemplate, SecretVolumeSource, Volume};
use std::collections::BTreeMap;

const CONFIG_MAP: &str = "holdfast-refusals";

/// The purpose of a pod that the controllers create.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PodRole {
    Guard,
    Mover,
}

impl PodRole {
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Guard => "guard",
            Self::Mover => "mover",
        }
    }
}

/// The refusals in one namespace. All methods fail with the error of an API call.
pub struct Refusals {
    kubernetes: Kubernetes,
    namespace: String,
}

impl Refusals {
    #[must_use]
    pub fn new(kubernetes: Kubernetes, namespace: String) -> Self {
        Self { kubernetes, namespace }
    }

    fn objects<K: crate::Kind>(&self) -> Objects<K> {
        self.kubernetes.namespaced(&self.namespace)
    }

    /// Creates a pod of `role` for `node` in a dry run.
    pub async fn try_to_create(&self, role: PodRole, node: &str) -> Result<(), CallError> {
        let name = format!("holdfast-{}", role.name());
        let template = self.objects::<PodTemplate>().get(&name).await?;
        match role {
            PodRole::Guard => {
                self.objects::<Pod>().try_to_create(&guards::pod(&template, node)).await?
            }
            PodRole::Mover => self.objects::<Job>().try_to_create(&mover(name, template)).await?,
        };
        Ok(())
    }

    /// The reason for each role that is recorded as refused, by the role's name.
    pub async fn read(&self) -> Result<BTreeMap<String, String>, CallError> {
        let record = self.objects::<ConfigMap>().find(CONFIG_MAP).await?;
        Ok(record.and_then(|record| record.data).unwrap_or_default())
    }

    /// Replaces the record with these roles and their reasons.
    pub async fn write(&self, refused: Vec<(PodRole, String)>) -> Result<(), CallError> {
        let found = self.objects::<ConfigMap>().get(CONFIG_MAP).await?;
        let reasons = refused.into_iter().map(|(role, reason)| (role.name().to_owned(), reason));
        let data = (reasons.len() > 0).then(|| reasons.collect());
        if data != found.data {
            self.objects().update(&found, &ConfigMap { data, ..found.clone() }).await?;
        }
        Ok(())
    }
}

/// The template leaves the sources of its volumes open. A real mover gets a Secret in each.
fn mover(name: String, template: PodTemplate) -> Job {
    let mut pod = template.template.unwrap_or_default();
    for volume in pod.spec.iter_mut().flat_map(|spec| spec.volumes.iter_mut().flatten()) {
        let secret = SecretVolumeSource { secret_name: Some(name.clone()), ..Default::default() };
        *volume = Volume { name: volume.name.clone(), secret: Some(secret), ..Volume::default() };
    }
    let mut job =
        Job { spec: Some(JobSpec { template: pod, ..JobSpec::default() }), ..Job::default() };
    job.metadata.name = Some(name);
    job
}
