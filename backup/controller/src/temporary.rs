//! The temporary claim that has a volume while it is restored.
//!
//! csi-provisioner creates the volume, so classes, topology and quotas apply as they do to any claim. No
//! pod uses the claim, and it is deleted with its owner, which deletes an unfinished volume too.

use crate::api::{Api, Error, Result, VOLUMES, name, within};
use crate::lookup::Selection;
use crate::mover::{Movers, State, Task};
use client::api::VolumeState;
use client::backup::RESTORE_ANNOTATION;
use client::credentials::Subject;
use health::kubernetes::{class_name, text};
use health::restores::temporary_claim;
use serde_json::{Map, Value, json};

pub const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";

pub fn claims_in(namespace: &str) -> String {
    within(namespace, "persistentvolumeclaims")
}

pub fn name_for(owner: &Value) -> String {
    temporary_claim(text(owner, "/metadata/uid"))
}

pub fn has_node(claim: &Value) -> bool {
    claim["metadata"]["annotations"][SELECTED_NODE].is_string()
}

/// Whether the volumes of `class` are created only for a claim that [has a node](has_node).
pub fn needs_node(class: &Value) -> bool {
    class["volumeBindingMode"] == "WaitForFirstConsumer"
}

/// The StorageClass of `claim`.
///
/// # Errors
/// [`Error::Failed`] if no backup can be restored into it.
pub async fn class_of(api: &Api, claim: &Value) -> Result<Value> {
    let name = class_name(claim);
    let class = api.get("/apis/storage.k8s.io/v1/storageclasses", name).await?.unwrap_or_default();
    let reason = if class["provisioner"] != csi_common::PLUGIN_NAME {
        "is not a class of Holdfast"
    } else if class["parameters"].to_string().contains("${pvc.name}") {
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

/// A temporary claim that is called `name`, and gets a volume that suits `claim`.
pub fn manifest(name: &str, claim: &Value, class: &Value, contents: Contents) -> Value {
    // With all annotations, a GitOps tool would take the claim for one of its own, and prune it.
    let parameters = class["parameters"].to_string();
    let mut annotations = Map::new();
    for (key, value) in claim["metadata"]["annotations"].as_object().into_iter().flatten() {
        if key != RESTORE_ANNOTATION && (key == SELECTED_NODE || parameters.contains(key)) {
            annotations.insert(key.clone(), value.clone());
        }
    }
    if contents == Contents::Backup {
        annotations.insert(RESTORE_ANNOTATION.into(), claim["metadata"]["name"].clone());
    }
    let mut spec = claim["spec"].clone();
    spec["storageClassName"] = class["metadata"]["name"].clone();
    spec["dataSource"] = Value::Null;
    spec["dataSourceRef"] = Value::Null;
    json!({ "metadata": { "name": name, "annotations": annotations }, "spec": spec })
}

pub fn contents(temporary: &Value) -> Contents {
    if temporary["metadata"]["annotations"][RESTORE_ANNOTATION].is_string() {
        Contents::Backup
    } else {
        Contents::Empty
    }
}

/// The PersistentVolume that is bound to `claim`. A user can name any in a claim, so the volume's
/// own reference decides.
pub async fn volume_of(api: &Api, claim: &Value) -> Result<Option<Value>> {
    let volume = api.get(VOLUMES, text(claim, "/spec/volumeName")).await?;
    Ok(volume.filter(|volume| volume["spec"]["claimRef"]["uid"] == claim["metadata"]["uid"]))
}

/// Like [`volume_of`], for a temporary claim.
///
/// # Errors
/// [`Error::Failed`] if Kubernetes has bound it to a PersistentVolume that existed before.
pub async fn new_volume_of(api: &Api, temporary: &Value) -> Result<Option<Value>> {
    let provisioned = format!("pvc-{}", text(temporary, "/metadata/uid"));
    match volume_of(api, temporary).await? {
        Some(volume) if name(&volume) != provisioned => Err(not_ours(&volume)),
        volume => Ok(volume),
    }
}

fn not_ours(volume: &Value) -> Error {
    Error::Failed(format!("PersistentVolume {} was not created for this restore", name(volume)))
}

pub enum Fill {
    /// Carries the progress, for users.
    Running(String),
    /// Carries the id of the backup.
    Complete(String),
}

/// Starts or continues the restore into `bound`, the PersistentVolume of a temporary claim.
pub async fn fill(
    api: &Api,
    movers: &mut Movers<'_>,
    source: &Value,
    selection: &Selection<'_>,
    bound: &Value,
) -> Result<Fill> {
    let id = text(bound, "/spec/csi/volumeHandle");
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
    let target = api.target_of(source).await?;
    let mut arguments = selection.arguments(api).await?;
    arguments.push(format!("--volume={id}"));
    let subject = Subject::Restorer(id.parse().map_err(|_| not_ours(bound))?);
    let task =
        Task::new("restore", &arguments.join(" "), &target).acting_as(subject).on_behalf_of(source);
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
pub async fn rebind(api: &Api, volume: &Value, name: &str, uid: Option<&str>) -> Result<()> {
    let reference = json!({ "name": name, "uid": uid, "resourceVersion": null });
    api.patch(VOLUMES, volume, json!({ "spec": { "claimRef": reference } })).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn temporary_claim_has_only_the_annotations_that_its_volume_needs() {
        let class = json!({
            "metadata": { "name": "encrypted" },
            "parameters": { "secret": "${pvc.annotations['team/key']}" },
        });
        let annotations = json!({ SELECTED_NODE: "n1", "team/key": "k", "gitops/id": "shop" });
        let claim = json!({
            "metadata": { "name": "data", "annotations": annotations },
            "spec": { "dataSourceRef": { "kind": "BackupSource" } },
        });
        for wanted in [Contents::Backup, Contents::Empty] {
            let temporary = manifest("restore-1", &claim, &class, wanted);
            let annotations = &temporary["metadata"]["annotations"];
            assert!(contents(&temporary) == wanted && has_node(&temporary), "{temporary}");
            assert!(annotations["team/key"] == "k" && annotations["gitops/id"].is_null());
            assert!(temporary["spec"]["dataSourceRef"].is_null());
        }
    }
}
