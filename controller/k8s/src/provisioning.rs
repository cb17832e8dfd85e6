//! Reads the facts about a new claim that csi-provisioner does not pass to CreateVolume.

use crate::api::{CallError, Kubernetes, with_timeout};
use crate::decode::Decoded;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::api::storage::v1::StorageClass;
use kube::{Api, ResourceExt as _};
use proto::claims::NewClaim;

/// Deprecated, but it takes precedence over `storageClassName`.
const CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";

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
        let claims = Api::<Decoded<PersistentVolumeClaim>>::namespaced(self.client(), namespace);
        let reading = async { claims.get_opt(name).await?.map(Decoded::required).transpose() };
        let Some(claim) = with_timeout("get claim", reading).await? else {
            return Ok(None);
        };
        let in_spec = claim.spec.as_ref().and_then(|spec| spec.storage_class_name.as_ref());
        let Some(class) = claim.annotations().get(CLASS_ANNOTATION).or(in_spec) else {
            return Ok(None);
        };
        let classes = Api::<StorageClass>::all(self.client());
        let class = with_timeout("get StorageClass", classes.get_opt(class)).await?;
        Ok(class.map(|class| NewClaim {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            uid: claim.uid().unwrap_or_default(),
            annotations: claim.annotations().clone().into_iter().collect(),
            restricted: class.allowed_topologies.is_some_and(|terms| !terms.is_empty()),
            parameters: class.parameters.unwrap_or_default().into_iter().collect(),
        }))
    }
}
