//! The temporary claim that has a volume while it is restored.
//!
//! csi-provisioner creates the volume, so classes, topology and quotas apply as they do to any claim. No
//! pod uses the claim, and it is deleted with its owner, which deletes an unfinished volume too.

use crate::api::{Api, Error, Result, owned_by};
use crate::fields::{claim_ref, volume_name};
use crate::lookup::Selection;
use crate::mover::{Movers, State, Task};
use client::api::VolumeState;
use client::backup::RESTORE_ANNOTATION;
use client::credentials::Subject;
use health::binding::handle;
use health::kubernetes::{SELECTED_NODE, class_name};
use health::restores::temporary_claim;
use k8s::Kind;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use resources::ResourceExt as _;
use resources::meta::{annotation, name, uid};
use std::collections::BTreeMap;

pub fn name_for(owner: &impl Kind) -> String {
    temporary_claim(uid(owner))
}

pub fn has_node(claim: &PersistentVolumeClaim) -> bool {
    annotation(claim, SELECTED_NODE).is_some()
}

/// Whether the volumes of `class` are created only for a claim that [has a node](has_node).
pub fn needs_node(class: &StorageClass) -> bool {
    class.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer")
}

/// The StorageClass of `claim`.
///
/// # Errors
/// [`Error::Failed`] if no backup can be restored into it.
pub async fn class_of(api: &Api, claim: &PersistentVolumeClaim) -> Result<StorageClass> {
    let name = class_name(claim);
    let class = api.find::<StorageClass>(name).await?.unwrap_or_default();
    let reason = if class.provisioner != csi_common::PLUGIN_NAME {
        "is not a class of Holdfast"
    } else if parameters_mention(&class, "${pvc.name}") {
        "names a Secret after the claim; use `holdfast backup restore` with the target's key"
    } else {
        return Ok(class);
    };
    Err(Error::Failed(format!("spec.storageClassName: {name:?} {reason}")))
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Contents {
    Backup,
    Empty,
}

/// The temporary claim of `owner`, which gets a volume that suits `claim`.
pub fn manifest(
    owner: &impl Kind,
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    contents: Contents,
) -> PersistentVolumeClaim {
    // With all annotations, a GitOps tool would take the claim for one of its own, and prune it.
    let mut annotations = BTreeMap::new();
    for (key, value) in claim.annotations() {
        if key != RESTORE_ANNOTATION && (key == SELECTED_NODE || parameters_mention(class, key)) {
            annotations.insert(key.clone(), value.clone());
        }
    }
    if contents == Contents::Backup {
        annotations.insert(RESTORE_ANNOTATION.into(), name(claim).into());
    }
    let metadata = ObjectMeta {
        namespace: claim.namespace(),
        name: Some(name_for(owner)),
        annotations: Some(annotations),
        owner_references: owned_by(owner),
        ..ObjectMeta::default()
    };
    let mut spec = claim.spec.clone().unwrap_or_default();
    spec.storage_class_name = Some(name(class).into());
    spec.data_source = None;
    spec.data_source_ref = None;
    PersistentVolumeClaim { metadata, spec: Some(spec), status: None }
}

fn parameters_mention(class: &StorageClass, text: &str) -> bool {
    let mut parameters = class.parameters.iter().flatten();
    parameters.any(|(key, value)| key.contains(text) || value.contains(text))
}

pub fn contents(temporary: &PersistentVolumeClaim) -> Contents {
    if annotation(temporary, RESTORE_ANNOTATION).is_some() {
        Contents::Backup
    } else {
        Contents::Empty
    }
}

/// The PersistentVolume that is bound to `claim`. A user can name any in a claim, so the volume's
/// own reference decides.
pub async fn volume_of(
    api: &Api,
    claim: &PersistentVolumeClaim,
) -> Result<Option<PersistentVolume>> {
    let Some(name) = volume_name(claim) else { return Ok(None) };
    let volume = api.find(name).await?;
    Ok(volume
        .filter(|volume| claim_ref(volume).is_some_and(|bound| bound.uid == claim.metadata.uid)))
}

/// Like [`volume_of`], for a temporary claim.
///
/// # Errors
/// [`Error::Failed`] if Kubernetes has bound it to a PersistentVolume that existed before.
pub async fn new_volume_of(
    api: &Api,
    temporary: &PersistentVolumeClaim,
) -> Result<Option<PersistentVolume>> {
    let provisioned = format!("pvc-{}", uid(temporary));
    match volume_of(api, temporary).await? {
        Some(volume) if name(&volume) != provisioned => Err(not_ours(&volume)),
        volume => Ok(volume),
    }
}

fn not_ours(volume: &PersistentVolume) -> Error {
    Error::Failed(format!("PersistentVolume {} was not created for this restore", name(volume)))
}

pub enum Fill {
    /// Carries the progress, for users.
    Running(String),
    /// Carries the id of the backup.
    Complete(String),
}

/// Starts or continues the restore into `bound`, the PersistentVolume of a temporary claim. `tenant` is
/// the namespace that has asked for it, or `None` for an administrator.
pub async fn fill(
    api: &Api,
    movers: &mut Movers<'_>,
    target_name: &str,
    tenant: Option<&str>,
    selection: &Selection<'_>,
    bound: &PersistentVolume,
) -> Result<Fill> {
    let id = handle(bound).ok_or_else(|| not_ours(bound))?;
    let aborted = |cause: &str| {
        Error::Failed(format!(
            "{cause}, perhaps for lack of space or for a drain; see `holdfast events`, and start the restore again"
        ))
    };
    let volume = match api.cluster.get_volume(id).await {
        Err(error @ client::Error::Status { .. }) => return Err(aborted(&error.message())),
        // It is no longer importing, but must not pass for complete.
        Ok(volume) if volume.state() == VolumeState::Deleting => {
            return Err(aborted("the volume is being deleted"));
        }
        volume => volume?,
    };
    if !volume.importing {
        if volume.restored_from.is_empty() {
            return Err(not_ours(bound));
        }
        return Ok(Fill::Complete(volume.restored_from));
    }
    let target = api.target(target_name, tenant).await?;
    let mut arguments = selection.arguments(api).await?;
    arguments.push(format!("--volume={id}"));
    let subject = Subject::Restorer(id.parse().map_err(|_| not_ours(bound))?);
    let task =
        Task::new("restore", &arguments.join(" "), &target).acting_as(subject).on_behalf_of(tenant);
    let task =
        task.near(volume.replicas.iter().map(|replica| &replica.node_name), volume.size_bytes);
    if matches!(movers.state(&task).await?, State::Absent) {
        movers.start_within(usize::MAX, &task, arguments).await?;
    }
    // In steps of 5%, because each change is an Event.
    let percent = volume.restored_bytes * 20 / volume.size_bytes.max(1) * 5;
    Ok(Fill::Running(format!("{percent}% restored")))
}

/// Takes a PersistentVolume from its claim, and gives it to the claim with the `name` of the same
/// namespace. Without a `uid`, it waits for that claim to appear, and is never reclaimed meanwhile.
pub async fn rebind(
    api: &Api,
    volume: &PersistentVolume,
    name: &str,
    uid: Option<&str>,
) -> Result<()> {
    let mut changed = volume.clone();
    let reference = changed.spec.get_or_insert_default().claim_ref.get_or_insert_default();
    reference.name = Some(name.into());
    reference.uid = uid.map(String::from);
    reference.resource_version = None;
    api.update(volume, &changed).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::parse;
    use serde_json::json;

    #[test]
    fn temporary_claim_has_only_the_annotations_that_its_volume_needs() {
        let class = parse(json!({
            "metadata": { "name": "encrypted" },
            "parameters": { "secret": "${pvc.annotations['team/key']}" },
        }));
        let annotations = json!({ SELECTED_NODE: "n1", "team/key": "k", "gitops/id": "shop" });
        let claim: PersistentVolumeClaim = parse(json!({
            "metadata": { "name": "data", "annotations": annotations },
            "spec": { "dataSourceRef": { "kind": "BackupSource" } },
        }));
        for wanted in [Contents::Backup, Contents::Empty] {
            let temporary = manifest(&claim, &claim, &class, wanted);
            let annotations = temporary.annotations();
            assert!(contents(&temporary) == wanted && has_node(&temporary), "{temporary:?}");
            assert!(annotations["team/key"] == "k" && !annotations.contains_key("gitops/id"));
            assert!(temporary.spec.is_some_and(|spec| spec.data_source_ref.is_none()));
        }
    }
}
