//! Reads what only Kubernetes knows: the targets, schedules, listings and restores of backups, and the
//! names of group snapshots.

use crate::error::{Error, with_timeout};
use crate::view::to_json;
use axum::body::Bytes;
use health::kubernetes::{full_name, text};
use kube::api::{ApiResource, DynamicObject, GroupVersionKind, ListParams};
use kube::{Api, Client};
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::time::{Duration, Instant};

/// An answer is reused for this long, however many browsers ask.
const REUSE_WINDOW: Duration = Duration::from_secs(2);

/// One of Holdfast's kinds.
pub fn ours(kind: &str) -> ApiResource {
    ApiResource::from_gvk(&GroupVersionKind::gvk("holdfast.dev", "v1alpha1", kind))
}

#[derive(Default)]
pub struct Backups {
    cached: Mutex<Option<(Instant, Bytes)>>,
}

impl Backups {
    /// The JSON that the page reads. Its lists are empty outside Kubernetes, or if backups are disabled.
    pub async fn get(&self, client: Option<&Client>) -> Result<Bytes, Error> {
        let mut cached = self.cached.lock().await;
        if let Some((at, json)) = &*cached
            && at.elapsed() < REUSE_WINDOW
        {
            return Ok(json.clone());
        }
        let (targets, schedules, listings, mut restores) = tokio::try_join!(
            list(client, ours("BackupTarget")),
            list(client, ours("BackupSchedule")),
            list(client, ours("BackupListing")),
            list(client, ours("BackupRestore")),
        )?;
        restores.sort_by(|a, b| text(b, "/created").cmp(text(a, "/created")));
        let json = to_json(&json!({
            "targets": targets,
            "schedules": schedules,
            "listings": listings,
            "restores": restores,
        }));
        *cached = Some((Instant::now(), json.clone()));
        Ok(json)
    }
}

/// The `namespace/name` of each VolumeGroupSnapshot, as a JSON object by the id of its group. The
/// cluster knows a group only by the name that Kubernetes has generated for it.
pub async fn group_names(client: Option<&Client>) -> Result<Bytes, Error> {
    let kind =
        GroupVersionKind::gvk("groupsnapshot.storage.k8s.io", "v1", "VolumeGroupSnapshotContent");
    let mut names = json!({});
    for content in list(client, ApiResource::from_gvk(&kind)).await? {
        if let Some(id) = content["status"]["volumeGroupSnapshotHandle"].as_str() {
            let owner = json!({ "metadata": content["spec"]["volumeGroupSnapshotRef"] });
            names[id] = json!(full_name(&owner));
        }
    }
    Ok(to_json(&names))
}

/// The objects of a kind, with `name` and `created` in place of their metadata.
async fn list(client: Option<&Client>, kind: ApiResource) -> Result<Vec<Value>, Error> {
    let Some(client) = client else { return Ok(Vec::new()) };
    let api = Api::<DynamicObject>::all_with(client.clone(), &kind);
    let listed = with_timeout(async {
        match api.list(&ListParams::default()).await {
            // If the chart leaves a feature out, its kinds or the right to list them are missing.
            Err(kube::Error::Api(status)) if [403, 404].contains(&status.code) => Ok(Vec::new()),
            listed => listed.map(|list| list.items),
        }
    });
    let mut all = Vec::new();
    for object in listed.await? {
        let mut fields = object.data;
        fields["name"] = json!(object.metadata.name);
        fields["created"] = json!(object.metadata.creation_timestamp);
        all.push(fields);
    }
    Ok(all)
}
