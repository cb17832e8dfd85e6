//! Changes to volumes that Kubernetes manages. They go through the API server with the user's own
//! token, so that RBAC, quotas and the audit log apply, the filesystem is expanded with its volume,
//! and the controller needs no permissions of its own for them.

use crate::error::Error;
use client::api::Volume;
use health::restores::RUN_NOW_ANNOTATION;
use k8s::{Kubernetes, Objects};
use k8s_openapi::api::core::v1::{
    PersistentVolumeClaim, PersistentVolumeClaimSpec, Pod, VolumeResourceRequirements,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::jiff::Timestamp;
use kube::api::{ListParams, Patch, PatchParams};
use kube::{Resource as _, ResourceExt as _};
use resources::snapshots::{VolumeSnapshot, VolumeSnapshotSpec};
use resources::{BackupRestore, BackupSchedule, RestoreSpec};

/// A Kubernetes client that acts as one user.
#[derive(Clone)]
pub struct Claims(pub Kubernetes);

impl Claims {
    pub async fn create_claim(
        &self,
        namespace: &str,
        name: &str,
        class: &str,
        bytes: u64,
    ) -> Result<(), Error> {
        let mut claim = PersistentVolumeClaim::default();
        claim.metadata.name = Some(name.to_owned());
        claim.spec = Some(PersistentVolumeClaimSpec {
            storage_class_name: Some(class.to_owned()),
            access_modes: Some(vec!["ReadWriteOnce".into()]),
            resources: Some(requirements(bytes)),
            ..PersistentVolumeClaimSpec::default()
        });
        self.claims_in(namespace)?.create(&claim).await?;
        Ok(())
    }

    pub async fn expand(&self, volume: &Volume, bytes: u64) -> Result<(), Error> {
        let (namespace, claim) = self.bound_to(volume).await?;
        let mut patch = PersistentVolumeClaim::default();
        // The UID makes the patch fail on a different claim with the same name.
        patch.metadata.uid = claim.uid();
        patch.spec.get_or_insert_default().resources = Some(requirements(bytes));
        let claims = self.claims_in(namespace)?;
        claims.patch(&claim.name_any(), &PatchParams::default(), &Patch::Merge(patch)).await?;
        Ok(())
    }

    pub async fn snapshot(&self, volume: &Volume, name: &str) -> Result<(), Error> {
        let (namespace, claim) = self.bound_to(volume).await?;
        if !self.0.has_group(&VolumeSnapshot::group(&())).await? {
            let text =
                "the VolumeSnapshot API is not installed; see docs/tasks/install/settings.md";
            return Err(Error::Kubernetes(text.into()));
        }
        let mut spec = VolumeSnapshotSpec::default();
        spec.source.persistent_volume_claim_name = claim.metadata.name;
        self.0.namespaced(namespace).create(&VolumeSnapshot::new(name, spec)).await?;
        Ok(())
    }

    /// Checks that no pod uses the claim. Kubernetes has no revert, so the user must have the right to
    /// patch the claim instead.
    pub async fn check_revert(&self, volume: &Volume) -> Result<(), Error> {
        let (namespace, claim) = self.bound_to(volume).await?;
        let dry_run = PatchParams::default().dry_run();
        let nothing = Patch::Merge(PersistentVolumeClaim::default());
        self.claims_in(namespace)?.patch(&claim.name_any(), &dry_run, &nothing).await?;
        // If the user may not list pods, the replicators still refuse a volume that is attached.
        let pods = self.0.namespaced::<Pod>(namespace).list(&ListParams::default()).await;
        match health::kubernetes::revert_refusal(&volume.claim, &pods.unwrap_or_default()) {
            Some(refusal) => Err(Error::Invalid(refusal)),
            None => Ok(()),
        }
    }

    /// Starts a run of a BackupSchedule.
    pub async fn run_schedule(&self, name: &str) -> Result<(), Error> {
        // Only the difference is sent, so the user needs no right to read the schedule.
        let mut blank = BackupSchedule::default();
        blank.metadata.name = Some(checked(name)?.to_owned());
        let mut annotated = blank.clone();
        annotated.annotations_mut().insert(RUN_NOW_ANNOTATION.into(), Timestamp::now().to_string());
        self.0.all().update(&blank, &annotated).await?;
        Ok(())
    }

    /// Creates a BackupRestore, and returns its name. A taken name is refused here, because the page
    /// cannot delete a request that waits for it.
    pub async fn restore(&self, spec: &RestoreSpec) -> Result<String, Error> {
        let (namespace, name) = spec.into.split_once('/').unwrap_or(("", &spec.into));
        let claims = self.claims_in(namespace)?;
        if !spec.in_place && claims.find(checked(name)?).await?.is_some() {
            let text = format!("claim {} exists; name another, or restore in place", spec.into);
            return Err(Error::Invalid(text));
        }
        let request = BackupRestore::with_generated_name(spec.clone());
        Ok(self.0.all().create(&request).await?.name_any())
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
        let claims = self.claims_in(namespace)?;
        let claim = claims.find(checked(name)?).await?.ok_or_else(none)?;
        let bound = claim.spec.as_ref().and_then(|spec| spec.volume_name.as_ref());
        if bound == Some(&volume.name) { Ok((namespace, claim)) } else { Err(none()) }
    }

    fn claims_in(&self, namespace: &str) -> Result<Objects<PersistentVolumeClaim>, Error> {
        Ok(self.0.namespaced(checked(namespace)?))
    }
}

/// Kubernetes normalizes the quantity to the largest binary suffix that fits.
fn requirements(bytes: u64) -> VolumeResourceRequirements {
    let size = Quantity(format!("{}Mi", bytes.div_ceil(1 << 20)));
    VolumeResourceRequirements { requests: Some([("storage".into(), size)].into()), limits: None }
}

/// Validates a name that the user has typed, which must not be empty.
fn checked(name: &str) -> Result<&str, Error> {
    let plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    if name.starts_with(plain) && name.chars().all(|c| plain(c) || c == '-' || c == '.') {
        return Ok(name);
    }
    Err(Error::Invalid(format!(
        "{name:?} is not a valid Kubernetes name; accepted: a-z, 0-9, '-' and '.'"
    )))
}
