//! Fills the claims whose `dataSourceRef` is a BackupSource, or starts them empty.
//!
//! csi-provisioner ignores such a claim. So, as with other volume populators, a temporary claim with the
//! same spec gets the volume, and its PersistentVolume is handed over when it is complete. No volume
//! exists until the target has said whether it has a backup.

use crate::api::{Api, Error, HOLDFAST, Result, name, namespace, owned_by, with_deadline};
use crate::lookup::{Lookup, Selection, is_mounted, look_up};
use crate::mover::{MAX_PER_TENANT, Movers};
use crate::temporary::{self, Contents, Fill, SELECTED_NODE, claims_in, has_node};
use client::api::job_report;
use health::kubernetes::{full_name, text};
use health::restores::PROGRESS_ANNOTATION;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// Begins the message of a claim that cannot get further.
const BLOCKED: &str = "cannot restore yet: ";

/// Advances the restores from all BackupSources, and adds those that fail with a volume to `failures`.
/// Returns the errors that usually pass. None of them keeps another claim from advancing.
pub async fn advance_all(
    api: &Api,
    movers: &mut Movers<'_>,
    failures: &mut Vec<(job_report::Subject, String)>,
) -> Vec<Error> {
    let mut sources = match api.list(&format!("{HOLDFAST}/backupsources"), "").await {
        Ok(sources) => sources,
        Err(error) => return vec![error],
    };
    sources.sort_by(|one, other| namespace(one).cmp(namespace(other)));
    let namespaces =
        Vec::from_iter(sources.chunk_by(|one, other| namespace(one) == namespace(other)));
    let mut errors = Vec::new();
    for sources in namespaces {
        match with_deadline(advance_namespace(api, movers, sources, failures)).await {
            Ok(of_claims) => errors.extend(of_claims),
            Err(error) => errors.push(error),
        }
    }
    errors
}

/// `sources` are those of one namespace, and at least one.
async fn advance_namespace(
    api: &Api,
    movers: &mut Movers<'_>,
    sources: &[Value],
    failures: &mut Vec<(job_report::Subject, String)>,
) -> Result<Vec<Error>> {
    let path = claims_in(namespace(&sources[0]));
    let claims = api.list(&path, "").await?;
    let mut running = count_running(&claims);
    let mut errors = Vec::new();
    for claim in &claims {
        let Some(source) = source_of(claim, sources) else { continue };
        let temporary_name = temporary::name_for(claim);
        let temporary = claims.iter().find(|other| name(other) == temporary_name);
        let restore = Restore { api, path: &path, source, claim };
        let result = match restore.advance(movers, temporary, &mut running).await {
            Err(error) if error.is_lasting() => {
                // Without a volume, the claim is pending like any other, and the cluster is healthy.
                if temporary.is_some() {
                    let subject = job_report::Subject::Claim(full_name(claim));
                    failures.push((subject, error.to_string()));
                }
                restore.show(Notice::Failed, format!("{BLOCKED}{error}")).await
            }
            result => result,
        };
        if let Err(error) = result {
            errors.push(error);
        }
    }
    Ok(errors)
}

/// How many `claims` have a temporary claim, and do not fail. A tenant can fake a failure, so the Jobs have
/// a limit of their own.
fn count_running(claims: &[Value]) -> usize {
    let names = BTreeSet::from_iter(claims.iter().map(name));
    let is_running = |claim: &&Value| {
        let shown = claim["metadata"]["annotations"][PROGRESS_ANNOTATION].as_str();
        names.contains(temporary::name_for(claim).as_str())
            && !shown.unwrap_or_default().starts_with(BLOCKED)
    };
    claims.iter().filter(is_running).count()
}

/// The one of its namespace's `sources` that fills `claim`, unless the claim is being deleted.
pub fn source_of<'s>(claim: &Value, sources: &'s [Value]) -> Option<&'s Value> {
    let wanted = text(claim, "/spec/dataSourceRef/name");
    let reference = json!({ "apiGroup": "holdfast.dev", "kind": "BackupSource", "name": wanted });
    if claim["spec"]["dataSourceRef"] != reference
        || claim["metadata"]["deletionTimestamp"].is_string()
    {
        return None;
    }
    sources.iter().find(|source| name(source) == wanted)
}

/// Whether a claim without a backup may start empty. A source that names other data than the claim's
/// own newest backup asks for those data, and may have a typing error.
fn may_start_empty(source: &Value, claim: &Value) -> bool {
    let spec = &source["spec"];
    let is_own = spec["claim"].is_null() || spec["claim"] == claim["metadata"]["name"];
    is_own && spec["backup"].is_null() && spec["cluster"].is_null()
}

/// The kinds of Events on a claim.
#[derive(Clone, Copy)]
enum Notice {
    Progress,
    StartedEmpty,
    Failed,
}

struct Restore<'a> {
    api: &'a Api,
    path: &'a str,
    source: &'a Value,
    claim: &'a Value,
}

impl Restore<'_> {
    /// `running` is the [count](count_running) of the namespace.
    async fn advance(
        &self,
        movers: &mut Movers<'_>,
        temporary: Option<&Value>,
        running: &mut usize,
    ) -> Result<()> {
        let Self { api, path, claim, .. } = *self;
        let is_bound = claim["spec"]["volumeName"].is_string();
        match temporary {
            None if is_bound => Ok(()),
            None => self.provision(movers, running).await,
            Some(temporary) if is_bound => api.delete(path, temporary).await,
            Some(temporary) if temporary["spec"]["volumeName"].is_string() => {
                self.fill(movers, temporary).await
            }
            // csi-provisioner asks the scheduler for another node.
            Some(temporary) if has_node(claim) && !has_node(temporary) => {
                api.delete(path, temporary).await?;
                let patch = json!({ "metadata": { "annotations": { SELECTED_NODE: null } } });
                api.patch(path, claim, patch).await
            }
            Some(_) => Ok(()),
        }
    }

    /// The namespace is always the claim's own, which keeps tenants apart. `destination` is the claim, or
    /// the PersistentVolume once there is one.
    fn selection(&self, destination: &Value) -> Selection<'_> {
        let spec = &self.source["spec"];
        let original = spec["claim"].as_str().unwrap_or(name(self.claim));
        Selection {
            claim: format!("{}/{original}", namespace(self.claim)),
            backup: spec["backup"].as_str(),
            cluster: spec["cluster"].as_str(),
            filesystem_only: is_mounted(destination),
        }
    }

    async fn provision(&self, movers: &mut Movers<'_>, running: &mut usize) -> Result<()> {
        let Self { api, path, source, claim } = *self;
        let target = api.target_of(source).await?;
        let class = temporary::class_of(api, claim).await?;
        if temporary::needs_node(&class) && !has_node(claim) {
            return self
                .show(Notice::Progress, "waiting for a pod that uses the claim".into())
                .await;
        }
        // A volume that waited for its Job would count as a stalled restore.
        if *running >= MAX_PER_TENANT {
            let message =
                format!("waiting, because a namespace restores {MAX_PER_TENANT} claims at a time");
            return self.show(Notice::Progress, message).await;
        }
        let contents = match look_up(api, movers, claim, &target, &self.selection(claim)).await? {
            // The cause of the last failure stays while the lookup is repeated.
            Lookup::Running if self.shown().starts_with(BLOCKED) => return Ok(()),
            Lookup::Running => {
                let message = format!("looking for a backup in target {}", name(&target));
                return self.show(Notice::Progress, message).await;
            }
            Lookup::Found(_) => Contents::Backup,
            Lookup::NoBackup(_) if may_start_empty(source, claim) => Contents::Empty,
            Lookup::NoBackup(message) => return Err(Error::Failed(message)),
        };
        let name = temporary::name_for(claim);
        let mut manifest = temporary::manifest(&name, claim, &class, contents);
        manifest["metadata"]["ownerReferences"] = owned_by("v1", "PersistentVolumeClaim", claim);
        api.create(path, &manifest).await?;
        *running += 1;
        self.show(Notice::Progress, format!("waiting for the volume of claim {name}")).await
    }

    async fn fill(&self, movers: &mut Movers<'_>, temporary: &Value) -> Result<()> {
        let Self { api, source, claim, .. } = *self;
        let Some(bound) = temporary::new_volume_of(api, temporary).await? else { return Ok(()) };
        if temporary::contents(temporary) == Contents::Empty {
            let target = text(source, "/spec/target");
            let message = format!("started empty: target {target} has no backup of this claim");
            self.show(Notice::StartedEmpty, message).await?;
        } else {
            match temporary::fill(api, movers, source, &self.selection(&bound), &bound).await? {
                Fill::Running(progress) => return self.show(Notice::Progress, progress).await,
                Fill::Complete(backup) => {
                    self.show(Notice::Progress, format!("restored from backup {backup}")).await?;
                }
            }
        }
        temporary::rebind(api, &bound, name(claim), claim["metadata"]["uid"].as_str()).await
    }

    fn shown(&self) -> &str {
        self.claim["metadata"]["annotations"][PROGRESS_ANNOTATION].as_str().unwrap_or_default()
    }

    /// Puts `message` into the claim's annotation and into an Event, unless it is the last one.
    async fn show(&self, notice: Notice, message: String) -> Result<()> {
        let Self { api, path, claim, .. } = *self;
        if self.shown() == message {
            return Ok(());
        }
        let patch = json!({ "metadata": { "annotations": { PROGRESS_ANNOTATION: message } } });
        match api.patch(path, claim, patch).await {
            Err(error) if error.is_lasting() => tracing::debug!(%error, "cannot annotate a claim"),
            patched => patched?,
        }
        let reason = match notice {
            Notice::Progress => "Restore",
            Notice::StartedEmpty => "StartedEmpty",
            Notice::Failed => "RestoreFailed",
        };
        let warning = matches!(notice, Notice::Failed);
        api.emit("PersistentVolumeClaim", claim, reason, message, warning).await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn claim_starts_empty_only_if_its_source_names_no_other_data() {
        let claim = json!({ "metadata": { "name": "data" } });
        for (spec, expected) in [
            (json!({}), true),
            (json!({ "claim": "data" }), true),
            (json!({ "claim": "date" }), false),
            (json!({ "backup": "0123abcd" }), false),
            (json!({ "cluster": "production" }), false),
        ] {
            assert_eq!(may_start_empty(&json!({ "spec": spec }), &claim), expected, "{spec}");
        }
    }

    #[test]
    fn failing_restore_keeps_no_other_waiting() {
        for (shown, expected) in [("5% restored", 1), (BLOCKED, 0)] {
            let claim = json!({ "metadata": { "uid": "1", "annotations": { PROGRESS_ANNOTATION: shown } } });
            let temporary = json!({ "metadata": { "name": "restore-1" } });
            assert_eq!(count_running(&[claim, temporary]), expected);
        }
    }
}
