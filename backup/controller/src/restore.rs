//! Carries out each BackupRestore: an administrator's request to restore a claim into any namespace, or
//! in place. The kind has no namespace, so a tenant cannot create one.
//!
//! The backup always goes into a new volume. The claim that is replaced stays usable until that volume is
//! complete, and its old volume is kept under another claim.

mod binding;
mod hold;
mod manifests;

use crate::api::{Api, Error, HOLDFAST, Result, created, name, owned_by};
use crate::lookup::{Lookup, Selection, is_mounted, look_up};
use crate::mover::Movers;
use crate::temporary::{self, Contents, Fill, SELECTED_NODE, claims_in, has_node};
use binding::{Binding, Replaced};
use client::api::{ClusterView, job_report};
use health::kubernetes::{full_name, text};
use health::restores::{RestorePhase, RestoreSpec};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Status {
    phase: RestorePhase,
    /// The progress, or what the restore waits for.
    message: String,
    /// Why the last step has failed. It is repeated.
    error: String,
    /// The id of the backup, from the phase `Restoring` on.
    backup: String,
    backup_time: Option<Timestamp>,
    /// The manifest of the claim that will have the data. It must outlive the claim that it replaces.
    claim: Value,
    /// The restored PersistentVolume, from the phase `Binding` on.
    volume: String,
    replaced: Option<Replaced>,
}

/// Advances all requests by one step, and adds those that fail with a volume to `failures`. Returns
/// whether any is unfinished: no watch reports the end of the pod that one may wait for.
pub async fn advance_all(
    api: &Api,
    movers: &mut Movers<'_>,
    failures: &mut Vec<(job_report::Subject, String)>,
) -> Vec<Result<bool>> {
    let path = format!("{HOLDFAST}/backuprestores");
    let mut objects = match api.list(&path, "").await {
        Ok(objects) => objects,
        Err(error) => return vec![Err(error)],
    };
    objects.retain(|object| status_of(object).phase != RestorePhase::Done);
    // Of several requests for one claim, the one that has begun goes first, and then the oldest.
    objects
        .sort_by_key(|object| (status_of(object).phase == RestorePhase::Pending, created(object)));
    let mut results = Vec::new();
    for object in &objects {
        let spec = RestoreSpec::deserialize(&object["spec"]).unwrap_or_default();
        let mut earlier = objects.iter().take_while(|other| name(other) != name(object));
        let first = earlier
            .find(|other| other["spec"]["into"] == object["spec"]["into"] && holds_up(other));
        let before = status_of(object);
        let mut status = Status { error: String::new(), ..before.clone() };
        let stepped = match first {
            Some(first) => {
                status.message = format!("waiting for BackupRestore {}", name(first));
                let blocker = status_of(first);
                if !blocker.error.is_empty() {
                    status.error = format!(
                        "BackupRestore {} for the same claim comes first, and fails: {}",
                        name(first),
                        blocker.error
                    );
                }
                Ok(())
            }
            None => Request { api, object, spec: &spec }.step(movers, &before, &mut status).await,
        };
        match stepped {
            Ok(()) => {}
            Err(error) if error.is_lasting() => status.error = error.to_string(),
            Err(error) => {
                results.push(Err(error));
                continue;
            }
        }
        if !status.error.is_empty() && status.phase != RestorePhase::Pending {
            failures.push((job_report::Subject::Claim(spec.into), status.error.clone()));
        }
        let mut saved = Ok(());
        if status != before {
            saved = api.patch(&path, object, json!({ "status": status })).await;
        }
        results.push(saved.map(|()| true));
    }
    results
}

/// Lets go of the claims whose request was deleted. Unless backups are `enabled`, there are no requests.
pub async fn release_cancelled(api: &Api, enabled: bool) -> Result<()> {
    // Claims are read first, so that the request of each is seen.
    let mut claims = api.list("/api/v1/persistentvolumeclaims", "").await?;
    claims.retain(hold::is_held);
    if enabled && !claims.is_empty() {
        for request in api.list(&format!("{HOLDFAST}/backuprestores"), "").await? {
            if request["spec"]["inPlace"] == true && status_of(&request).phase != RestorePhase::Done
            {
                claims.retain(|claim| request["spec"]["into"] != full_name(claim));
            }
        }
    }
    for claim in &claims {
        hold::release(api, claim).await?;
    }
    Ok(())
}

/// Whether later requests for the same claim wait for this one. They do not if it cannot begin.
fn holds_up(object: &Value) -> bool {
    let status = status_of(object);
    status.phase != RestorePhase::Pending || status.error.is_empty()
}

fn status_of(object: &Value) -> Status {
    Status::deserialize(&object["status"]).unwrap_or_default()
}

struct Request<'a> {
    api: &'a Api,
    object: &'a Value,
    spec: &'a RestoreSpec,
}

impl Request<'_> {
    async fn step(
        &self,
        movers: &mut Movers<'_>,
        before: &Status,
        status: &mut Status,
    ) -> Result<()> {
        if self.spec.in_place
            && matches!(status.phase, RestorePhase::Pending | RestorePhase::Restoring)
            && let Some(claim) = self.existing().await?
        {
            hold::hold(self.api, &claim).await?;
        }
        match status.phase {
            RestorePhase::Pending => self.choose(movers, before, status).await,
            RestorePhase::Restoring => self.restore(movers, status).await,
            RestorePhase::Binding => self.bind(status).await,
            RestorePhase::Done => Ok(()),
        }
    }

    /// The namespace and the name of the claim that gets the data. The schema has checked the form.
    fn destination(&self) -> (&str, &str) {
        self.spec.into.split_once('/').unwrap_or_default()
    }

    /// `destination` is the claim or PersistentVolume that gets the data, if it exists.
    fn selection<'s>(
        &'s self,
        backup: Option<&'s str>,
        destination: Option<&Value>,
    ) -> Selection<'s> {
        let may_change_mode = self.object["spec"]["allowVolumeModeChange"] == true;
        Selection {
            claim: self.spec.claim.clone(),
            backup,
            cluster: self.spec.cluster.as_deref(),
            filesystem_only: destination.is_some_and(is_mounted) && !may_change_mode,
        }
    }

    /// The claim that will be replaced.
    async fn existing(&self) -> Result<Option<Value>> {
        let (namespace, name) = self.destination();
        let claim = self.api.get(&claims_in(namespace), name).await?;
        if claim.is_some() && !self.spec.in_place {
            return Err(Error::Failed(format!(
                "spec.into: claim {} exists; name another, or restore in place",
                self.spec.into
            )));
        }
        Ok(claim)
    }

    /// Decides on the backup and on the claim's manifest.
    async fn choose(
        &self,
        movers: &mut Movers<'_>,
        before: &Status,
        status: &mut Status,
    ) -> Result<()> {
        let target = self.api.target_of(self.object).await?;
        let existing = self.existing().await?;
        let selection = self.selection(self.spec.backup.as_deref(), existing.as_ref());
        let backup = match look_up(self.api, movers, self.object, &target, &selection).await? {
            Lookup::Running => {
                status.message = format!("looking for the backup in target {}", name(&target));
                // The cause of the last failure stays while the lookup is repeated.
                status.error.clone_from(&before.error);
                return Ok(());
            }
            Lookup::Found(backup) => backup?,
            Lookup::NoBackup(message) => return Err(Error::Failed(message)),
        };
        let claim = match &existing {
            Some(existing) => manifests::successor(existing, &backup),
            None => manifests::from_backup(self.spec, &backup),
        };
        temporary::class_of(self.api, &claim).await?;
        let unix_ms = backup["unix_ms"].as_i64().unwrap_or_default();
        status.phase = RestorePhase::Restoring;
        status.message = "creating a volume".into();
        status.backup = text(&backup, "/id").into();
        status.backup_time = Timestamp::from_second(unix_ms / 1000).ok();
        status.claim = claim;
        Ok(())
    }

    async fn restore(&self, movers: &mut Movers<'_>, status: &mut Status) -> Result<()> {
        let Self { api, object, .. } = *self;
        let (namespace, _) = self.destination();
        let temporary_name = temporary::name_for(object);
        let temporary = api.get(&claims_in(namespace), &temporary_name).await?;
        let bound = match &temporary {
            Some(temporary) => temporary::new_volume_of(api, temporary).await?,
            None => None,
        };
        let Some(bound) = bound else {
            status.message =
                format!("waiting for the volume of claim {namespace}/{temporary_name}");
            return self.provision(&status.claim, temporary.as_ref()).await;
        };
        let selection = self.selection(Some(&status.backup), Some(&bound));
        if let Fill::Running(progress) =
            temporary::fill(api, movers, object, &selection, &bound).await?
        {
            status.message = progress;
            return Ok(());
        }
        if let Some(existing) = self.existing().await? {
            if let Some(message) = binding::waits_for_pods(api, &existing).await? {
                status.message = message;
                return Ok(());
            }
            status.replaced = Some(Replaced::of(api, &existing, object).await?);
        }
        status.phase = RestorePhase::Binding;
        status.message = format!("binding claim {}", self.spec.into);
        status.volume = name(&bound).into();
        Ok(())
    }

    /// Creates the temporary claim. No pod will use it, so this takes the scheduler's part: it selects a
    /// node, and selects again whenever csi-provisioner has rejected one.
    async fn provision(&self, claim: &Value, temporary: Option<&Value>) -> Result<()> {
        let Self { api, object, .. } = *self;
        let path = claims_in(self.destination().0);
        let class = temporary::class_of(api, claim).await?;
        let mut node = None;
        if temporary::needs_node(&class) && !temporary.is_some_and(has_node) {
            let nodes = api.cluster.view_cluster(ClusterView::Members).await?.nodes;
            let candidates = manifests::allowed_nodes(&nodes, &class);
            // The first choice keeps a volume that is pinned to its node where its pod runs.
            let former = self.existing().await?.filter(|_| temporary.is_none()).unwrap_or_default();
            let former = &former["metadata"]["annotations"][SELECTED_NODE];
            let turn = Timestamp::now().as_millisecond() as usize % candidates.len().max(1);
            let chosen = candidates.iter().find(|name| former == **name).or(candidates.get(turn));
            let none = || format!("no node that StorageClass {} allows is up", name(&class));
            node = Some(json!(chosen.ok_or_else(|| Error::Failed(none()))?));
        }
        match (temporary, node) {
            (Some(_), None) => Ok(()),
            (Some(temporary), Some(node)) => {
                let patch = json!({ "metadata": { "annotations": { SELECTED_NODE: node } } });
                api.patch(&path, temporary, patch).await
            }
            (None, node) => {
                let name = temporary::name_for(object);
                let mut manifest = temporary::manifest(&name, claim, &class, Contents::Backup);
                manifest["metadata"]["ownerReferences"] =
                    owned_by("holdfast.dev/v1alpha1", "BackupRestore", object);
                if let Some(node) = node {
                    manifest["metadata"]["annotations"][SELECTED_NODE] = node;
                }
                match api.create(&path, &manifest).await {
                    Err(error) if error.has_status(404) => Err(Error::Failed(format!(
                        "spec.into: there is no namespace {}; create it",
                        self.destination().0
                    ))),
                    created => created.map(drop),
                }
            }
        }
    }

    async fn bind(&self, status: &mut Status) -> Result<()> {
        let binding = Binding {
            api: self.api,
            temporary: temporary::name_for(self.object),
            volume: &status.volume,
            claim: &status.claim,
            replaced: status.replaced.as_ref(),
        };
        if let Some(message) = binding.advance().await? {
            status.message = message;
            return Ok(());
        }
        status.phase = RestorePhase::Done;
        status.message = format!("restored from backup {}", status.backup);
        if let Some(kept) = status.replaced.as_ref().and_then(Replaced::kept_as) {
            status.message += &format!("; claim {kept} has the former data until you delete it");
        }
        Ok(())
    }
}
