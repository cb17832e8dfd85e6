//! Reads the facts about a new claim that csi-provisioner does not pass to CreateVolume.

use crate::api::{CallError, Kubernetes, with_timeout};
use crate::event::EventTarget;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::api::storage::v1::StorageClass;
use kube::{Api, ResourceExt as _};
use std::collections::BTreeMap;

/// Deprecated, but it takes precedence over `storageClassName`.
const CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";

/// A claim that is being provisioned, and its StorageClass.
#[derive(Clone, Debug)]
pub struct NewClaim {
    pub target: EventTarget,
    pub annotations: BTreeMap<String, String>,
    /// Whether the class has `allowedTopologies`.
    pub restricted: bool,
    /// The parameters of the class, including those that csi-provisioner consumes.
    pub parameters: BTreeMap<String, String>,
}

impl NewClaim {
    /// The node that the scheduler chose for the claim's first pod; `None` with immediate binding.
    #[must_use]
    pub fn selected_node(&self) -> Option<&String> {
        self.annotations.get("volume.kubernetes.io/selected-node")
    }
}

impl Kubernetes {
    /// Reads a claim and its class. `None` if either has been deleted.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn new_claim(
        &self,
        namespace: &str,
        name: &str,
    ) -> Result<Option<NewClaim>, CallError> {
        let claims = Api::<PersistentVolumeClaim>::namespaced(self.client(), namespace);
        let Some(claim) = with_timeout("get claim", claims.get_opt(name)).await? else {
            return Ok(None);
        };
        let in_spec = claim.spec.as_ref().and_then(|spec| spec.storage_class_name.as_ref());
        let Some(class) = claim.annotations().get(CLASS_ANNOTATION).or(in_spec) else {
            return Ok(None);
        };
        let classes = Api::<StorageClass>::all(self.client());
        let class = with_timeout("get StorageClass", classes.get_opt(class)).await?;
        let uid = claim.uid().unwrap_or_default();
        Ok(class.map(|class| NewClaim {
            target: EventTarget::Claim(namespace.to_owned(), name.to_owned(), uid),
            annotations: claim.annotations().clone(),
            restricted: class.allowed_topologies.is_some_and(|terms| !terms.is_empty()),
            parameters: class.parameters.unwrap_or_default(),
        }))
    }
}
