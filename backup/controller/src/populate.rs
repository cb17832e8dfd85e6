//! Fills the claims whose `dataSourceRef` is a BackupSource.
//!
//! csi-provisioner ignores such a claim. So, as with other volume populators, a temporary claim with the
//! same spec gets the volume, and its PersistentVolume is handed over when the restore is complete.
//! The temporary claim is deleted with the real one.

use crate::api::{Api, Error, Result, VOLUMES, name, namespace, owned_by, revision, within};
use crate::mover::{Movers, State, Task};
use client::api::job_report;
use client::backup::RESTORE_ANNOTATION;
use client::credentials::Subject;
use health::kubernetes::{full_name, text};
use k8s::{EventSpec, EventTarget};
use serde_json::{Value, json};

const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
/// Shows the progress or the error on the claim.
const PROGRESS: &str = "holdfast.dev/restore";

/// Advances the restores from `source`, and adds those that fail to `failures`.
pub async fn claims_of(
    api: &Api,
    movers: &mut Movers<'_>,
    source: &Value,
    failures: &mut Vec<(job_report::Subject, String)>,
) -> Result<()> {
    let path = within(namespace(source), "persistentvolumeclaims");
    let reference =
        json!({ "apiGroup": "holdfast.dev", "kind": "BackupSource", "name": name(source) });
    let claims = api.list(&path, "").await?;
    for claim in &claims {
        if claim["spec"]["dataSourceRef"] != reference
            || claim["metadata"]["deletionTimestamp"].is_string()
        {
            continue;
        }
        let temporary = claims.iter().find(|it| name(it) == temporary_name(claim));
        let restore = Restore { api, path: &path, source, claim };
        match restore.advance(movers, temporary).await {
            Ok(None) => {}
            Ok(Some(progress)) => restore.show(progress, false).await?,
            Err(error) if error.is_lasting() => {
                failures.push((job_report::Subject::Claim(full_name(claim)), error.to_string()));
                restore.show(error.to_string(), true).await?;
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

fn temporary_name(claim: &Value) -> String {
    format!("restore-{}", text(claim, "/metadata/uid"))
}

struct Restore<'a> {
    api: &'a Api,
    path: &'a str,
    source: &'a Value,
    claim: &'a Value,
}

impl Restore<'_> {
    /// Returns the progress, if there is any to show.
    async fn advance(
        &self,
        movers: &mut Movers<'_>,
        temporary: Option<&Value>,
    ) -> Result<Option<String>> {
        let Self { api, path, claim, .. } = *self;
        let has_node = |it: &Value| it["metadata"]["annotations"][SELECTED_NODE].is_string();
        match (claim["spec"]["volumeName"].is_string(), temporary) {
            (true, None) => {}
            (true, Some(temporary)) => api.delete(path, temporary).await?,
            (false, None) => return self.provision().await,
            (false, Some(temporary)) if temporary["spec"]["volumeName"].is_string() => {
                return self.fill(movers, temporary).await;
            }
            // csi-provisioner asks the scheduler for another node.
            (false, Some(temporary)) if has_node(claim) && !has_node(temporary) => {
                api.delete(path, temporary).await?;
                api.patch(
                    path,
                    claim,
                    json!({ "metadata": { "annotations": { SELECTED_NODE: null } } }),
                )
                .await?;
            }
            (false, Some(_)) => {}
        }
        Ok(None)
    }

    async fn provision(&self) -> Result<Option<String>> {
        let Self { api, path, source, claim } = *self;
        api.target_of(source).await?;
        let class_name = text(claim, "/spec/storageClassName");
        let class = api
            .get("/apis/storage.k8s.io/v1/storageclasses", class_name)
            .await?
            .unwrap_or_default();
        let refuse =
            |reason| Err(Error::Failed(format!("spec.storageClassName: {class_name:?} {reason}")));
        if class["provisioner"] != csi_common::PLUGIN_NAME {
            return refuse("is not a class of Holdfast");
        } else if class["parameters"].to_string().contains("${pvc.name}") {
            return refuse("names a Secret after the claim; use `holdfast backup restore`");
        }
        let (mut annotations, mut spec) =
            (claim["metadata"]["annotations"].clone(), claim["spec"].clone());
        if class["volumeBindingMode"] == "WaitForFirstConsumer"
            && annotations[SELECTED_NODE].is_null()
        {
            return Ok(Some("waiting for a pod that uses the claim".into()));
        }
        // A GitOps tool would take the temporary claim for one of its own, and prune it.
        let is_needed =
            |key: &str| key == SELECTED_NODE || class["parameters"].to_string().contains(key);
        annotations.as_object_mut().into_iter().for_each(|all| all.retain(|key, _| is_needed(key)));
        annotations[RESTORE_ANNOTATION] = json!(name(claim));
        (spec["dataSource"], spec["dataSourceRef"]) = (Value::Null, Value::Null);
        let (name, owner) = (temporary_name(claim), owned_by("v1", "PersistentVolumeClaim", claim));
        api.create(path, &json!({ "metadata": { "name": name, "annotations": annotations, "ownerReferences": owner }, "spec": spec })).await?;
        Ok(Some(format!("waiting for the volume of claim {name}")))
    }

    async fn fill(&self, movers: &mut Movers<'_>, temporary: &Value) -> Result<Option<String>> {
        let Self { api, source, claim, .. } = *self;
        let bound =
            api.get(VOLUMES, text(temporary, "/spec/volumeName")).await?.unwrap_or_default();
        // A user can name any PersistentVolume in a claim.
        if bound["spec"]["claimRef"]["uid"] != temporary["metadata"]["uid"] {
            return Ok(None);
        }
        let id = text(&bound, "/spec/csi/volumeHandle");
        let volume = match api.cluster.get_volume(id).await {
            Err(error @ client::Error::Status { .. }) => {
                return Err(Error::Failed(format!(
                    "{}, perhaps for lack of space; see `holdfast events`, and recreate the claim",
                    error.message()
                )));
            }
            volume => volume?,
        };
        if !volume.importing {
            if volume.restored_from.is_empty()
                || name(&bound) != format!("pvc-{}", text(temporary, "/metadata/uid"))
            {
                return Err(Error::Failed(format!(
                    "PersistentVolume {} was not created for this restore",
                    name(&bound)
                )));
            }
            self.show(format!("restored from backup {}", volume.restored_from), false).await?;
            let owner = json!({ "name": name(claim), "uid": claim["metadata"]["uid"], "resourceVersion": null });
            return api
                .patch(VOLUMES, &bound, json!({ "spec": { "claimRef": owner } }))
                .await
                .map(|()| None);
        }
        let target = api.target_of(source).await?;
        let task = Task::new(
            "restore",
            &format!("{id} {}", revision(source)),
            &target,
            id.parse().ok().map(Subject::Restorer),
        );
        if matches!(movers.state(&task).await?, State::Absent) {
            let original = source["spec"]["claim"].as_str().unwrap_or(name(claim));
            let mut arguments = vec![
                "download".into(),
                format!("--volume={id}"),
                format!("--claim={}/{original}", namespace(claim)),
            ];
            arguments.extend(
                source["spec"]["backup"].as_str().map(|backup| format!("--backup={backup}")),
            );
            movers.start(&task, arguments).await?;
        }
        Ok(Some(format!("{}% restored", volume.restored_bytes * 20 / volume.size_bytes.max(1) * 5)))
    }

    async fn show(&self, message: String, warning: bool) -> Result<()> {
        let Self { api, path, claim, .. } = *self;
        if claim["metadata"]["annotations"][PROGRESS] == message {
            return Ok(());
        }
        match api
            .patch(path, claim, json!({ "metadata": { "annotations": { PROGRESS: message } } }))
            .await
        {
            Err(error) if error.is_lasting() => tracing::debug!(%error, "cannot annotate a claim"),
            patched => patched?,
        }
        let subject = EventTarget::Claim(
            namespace(claim).into(),
            name(claim).into(),
            text(claim, "/metadata/uid").into(),
        );
        let event = EventSpec {
            subject,
            reason: if warning { "RestoreFailed" } else { "Restore" }.into(),
            text: message,
            warning,
        };
        if let Err(error) = api.kubernetes.emit(&event, &api.here, jiff::Timestamp::now()).await {
            tracing::warn!(%error, "cannot emit an Event");
        }
        Ok(())
    }
}
