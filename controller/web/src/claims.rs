//! Changes to volumes that Kubernetes manages. They go through the API server with the user's own
//! token, so that RBAC, quotas and the audit log apply, the filesystem is expanded with its volume,
//! and the controller needs no permissions of its own for them.

use crate::backups::ours;
use crate::error::{Error, with_timeout};
use client::api::Volume;
use health::restores::{RUN_NOW_ANNOTATION, RestoreSpec};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use k8s_openapi::jiff::Timestamp;
use kube::api::{
    ApiResource, DynamicObject, GroupVersionKind, ListParams, Patch, PatchParams, PostParams,
};
use kube::{Api, Client, ResourceExt};
use serde_json::{Value, json};

/// A Kubernetes client that acts as one user.
#[derive(Clone)]
pub struct Claims(pub Client);

impl Claims {
    pub async fn create_claim(
        &self,
        namespace: &str,
        name: &str,
        class: &str,
        bytes: u64,
    ) -> Result<(), Error> {
        let spec = json!({"storageClassName": class, "accessModes": ["ReadWriteOnce"], "resources": resources(bytes)});
        self.create(&ApiResource::erase::<PersistentVolumeClaim>(&()), namespace, name, spec).await
    }

    pub async fn expand(&self, volume: &Volume, bytes: u64) -> Result<(), Error> {
        let (namespace, claim) = self.bound_to(volume).await?;
        // The UID makes the patch fail on a different claim with the same name.
        let patch =
            json!({"metadata": {"uid": claim.uid()}, "spec": {"resources": resources(bytes)}});
        let claims = Api::<PersistentVolumeClaim>::namespaced(self.0.clone(), namespace);
        with_timeout(claims.patch(
            &claim.name_any(),
            &PatchParams::default(),
            &Patch::Merge(patch),
        ))
        .await?;
        Ok(())
    }

    pub async fn snapshot(&self, volume: &Volume, name: &str) -> Result<(), Error> {
        let (namespace, claim) = self.bound_to(volume).await?;
        let kind = GroupVersionKind::gvk("snapshot.storage.k8s.io", "v1", "VolumeSnapshot");
        let groups = with_timeout(self.0.list_api_groups()).await?.groups;
        if !groups.iter().any(|group| group.name == kind.group) {
            let text = "the VolumeSnapshot API is not installed; see docs/install.md";
            return Err(Error::Kubernetes(text.into()));
        }
        let spec = json!({"source": {"persistentVolumeClaimName": claim.name_any()}});
        self.create(&ApiResource::from_gvk(&kind), namespace, name, spec).await
    }

    /// Checks that no pod uses the claim. Kubernetes has no revert, so the user must have the right to
    /// patch the claim instead.
    pub async fn check_revert(&self, volume: &Volume) -> Result<(), Error> {
        let (namespace, claim) = self.bound_to(volume).await?;
        let claims = Api::<PersistentVolumeClaim>::namespaced(self.0.clone(), namespace);
        with_timeout(claims.patch(
            &claim.name_any(),
            &PatchParams::default().dry_run(),
            &Patch::Merge(json!({})),
        ))
        .await?;
        // If the user may not list pods, the replicators still refuse a volume that is attached.
        let pods = with_timeout(
            Api::<Pod>::namespaced(self.0.clone(), namespace).list(&ListParams::default()),
        )
        .await;
        let pods: Vec<Value> = pods.into_iter().flatten().map(|pod| json!(pod)).collect();
        match health::kubernetes::revert_refusal(&volume.claim, &pods) {
            Some(refusal) => Err(Error::Invalid(refusal)),
            None => Ok(()),
        }
    }

    /// Starts a run of a BackupSchedule.
    pub async fn run_schedule(&self, name: &str) -> Result<(), Error> {
        let schedules = Api::<DynamicObject>::all_with(self.0.clone(), &ours("BackupSchedule"));
        let annotations = json!({ RUN_NOW_ANNOTATION: Timestamp::now().to_string() });
        let patch = Patch::Merge(json!({"metadata": {"annotations": annotations}}));
        with_timeout(schedules.patch(checked(name)?, &PatchParams::default(), &patch)).await?;
        Ok(())
    }

    /// Creates a BackupRestore, and returns its name. A taken name is refused here, because the page
    /// cannot delete a request that waits for it.
    pub async fn restore(&self, spec: &RestoreSpec) -> Result<String, Error> {
        let (namespace, name) = spec.into.split_once('/').unwrap_or(("", &spec.into));
        let claims = Api::<PersistentVolumeClaim>::namespaced(self.0.clone(), checked(namespace)?);
        if !spec.in_place && with_timeout(claims.get_opt(checked(name)?)).await?.is_some() {
            let text = format!("claim {} exists; name another, or restore in place", spec.into);
            return Err(Error::Invalid(text));
        }
        let kind = ours("BackupRestore");
        let restores = Api::all_with(self.0.clone(), &kind);
        let mut object = DynamicObject::new("", &kind).data(json!({"spec": spec}));
        object.metadata.name = None;
        object.metadata.generate_name = Some(spec.name_prefix());
        Ok(with_timeout(restores.create(&PostParams::default(), &object)).await?.name_any())
    }

    /// The claim of `volume` and its namespace. A retained volume outlives its claim, and a
    /// different claim may have that name now.
    async fn bound_to<'v>(
        &self,
        volume: &'v Volume,
    ) -> Result<(&'v str, PersistentVolumeClaim), Error> {
        let none =
            || Error::NotFound(format!("claim {} that is bound to {}", volume.claim, volume.name));
        let (namespace, name) = volume.claim.split_once('/').ok_or_else(none)?;
        let claims = Api::<PersistentVolumeClaim>::namespaced(self.0.clone(), checked(namespace)?);
        let claim = with_timeout(claims.get_opt(checked(name)?)).await?.ok_or_else(none)?;
        let bound = claim.spec.as_ref().and_then(|spec| spec.volume_name.as_ref());
        if bound == Some(&volume.name) { Ok((namespace, claim)) } else { Err(none()) }
    }

    async fn create(
        &self,
        kind: &ApiResource,
        namespace: &str,
        name: &str,
        spec: Value,
    ) -> Result<(), Error> {
        let object = DynamicObject::new(name, kind).data(json!({"spec": spec}));
        let objects = Api::namespaced_with(self.0.clone(), checked(namespace)?, kind);
        with_timeout(objects.create(&PostParams::default(), &object)).await.map(drop)
    }
}

/// Kubernetes normalizes the quantity to the largest binary suffix that fits.
fn resources(bytes: u64) -> Value {
    json!({"requests": {"storage": format!("{}Mi", bytes.div_ceil(1 << 20))}})
}

/// Validates a name that becomes part of a URL.
fn checked(name: &str) -> Result<&str, Error> {
    let plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    if name.starts_with(plain) && name.chars().all(|c| plain(c) || c == '-' || c == '.') {
        return Ok(name);
    }
    Err(Error::Invalid(format!(
        "{name:?} is not a valid Kubernetes name; accepted: a-z, 0-9, '-' and '.'"
    )))
}
