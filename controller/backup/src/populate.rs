//! Fills the claims whose `dataSourceRef` is a BackupSource, or starts them empty.
//!
//! csi-provisioner ignores such a claim. So, as with other volume populators, a temporary claim with the
//! same spec gets the volume, and its PersistentVolume is handed over when it is complete. No volume
//! exists until the target has said whether it has a backup.

use crate::api::{Api, Error, Result, about_claim, with_deadline};
use crate::fields::{Destination, volume_name};
use crate::lookup::{Lookup, Selection, look_up};
use crate::mover::{MAX_PER_TENANT, Movers};
use crate::temporary::{self, Contents, Fill, has_node};
use client::api::job_report;
use health::kubernetes::SELECTED_NODE;
use health::restores::PROGRESS_ANNOTATION;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use resources::meta::{annotation, full_name, name, namespace, uid};
use resources::{BackupSource, Resource as _, ResourceExt as _};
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
    let mut sources = match api.list::<BackupSource>().await {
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
    sources: &[BackupSource],
    failures: &mut Vec<(job_report::Subject, String)>,
) -> Result<Vec<Error>> {
    let claims = api.list_in::<PersistentVolumeClaim>(namespace(&sources[0])).await?;
    let mut running = count_running(&claims);
    let mut errors = Vec::new();
    for claim in &claims {
        let Some(source) = source_of(claim, sources) else { continue };
        let temporary_name = temporary::name_for(claim);
        let temporary = claims.iter().find(|&other| name(other) == temporary_name);
        let restore = Restore { api, source, claim };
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
fn count_running(claims: &[PersistentVolumeClaim]) -> usize {
    let names = BTreeSet::from_iter(claims.iter().map(name));
    let is_running = |&claim: &&PersistentVolumeClaim| {
        let shown = annotation(claim, PROGRESS_ANNOTATION);
        names.contains(temporary::name_for(claim).as_str())
            && !shown.unwrap_or_default().starts_with(BLOCKED)
    };
    claims.iter().filter(is_running).count()
}

/// The one of its namespace's `sources` that fills `claim`, unless the claim is being deleted.
pub fn source_of<'s>(
    claim: &PersistentVolumeClaim,
    sources: &'s [BackupSource],
) -> Option<&'s BackupSource> {
    let reference = claim.spec.as_ref()?.data_source_ref.as_ref()?;
    let is_ours = reference.api_group.as_deref() == Some(&BackupSource::group(&()))
        && reference.kind == BackupSource::kind(&());
    if !is_ours || reference.namespace.is_some() || claim.metadata.deletion_timestamp.is_some() {
        return None;
    }
    sources.iter().find(|&source| name(source) == reference.name)
}

/// Whether a claim without a backup may start empty. A source that names other data than the claim's
/// own newest backup asks for those data, and may have a typing error.
fn may_start_empty(source: &BackupSource, claim: &PersistentVolumeClaim) -> bool {
    let spec = &source.spec;
    let is_own = spec.claim.is_none() || spec.claim == claim.metadata.name;
    is_own && spec.backup.is_none() && spec.cluster.is_none()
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
    source: &'a BackupSource,
    claim: &'a PersistentVolumeClaim,
}

impl Restore<'_> {
    /// `running` is the [count](count_running) of the namespace.
    async fn advance(
        &self,
        movers: &mut Movers<'_>,
        temporary: Option<&PersistentVolumeClaim>,
        running: &mut usize,
    ) -> Result<()> {
        let Self { api, claim, .. } = *self;
        let is_bound = volume_name(claim).is_some();
        match temporary {
            None if is_bound => Ok(()),
            None => self.provision(movers, running).await,
            Some(temporary) if is_bound => api.delete(temporary).await,
            Some(temporary) if volume_name(temporary).is_some() => {
                self.fill(movers, temporary).await
            }
            // csi-provisioner asks the scheduler for another node.
            Some(temporary) if has_node(claim) && !has_node(temporary) => {
                api.delete(temporary).await?;
                let mut changed = claim.clone();
                changed.annotations_mut().remove(SELECTED_NODE);
                api.update(claim, &changed).await
            }
            Some(_) => Ok(()),
        }
    }

    /// The namespace is always the claim's own, which keeps tenants apart. `destination` is the claim, or
    /// the PersistentVolume once there is one.
    fn selection(&self, destination: &impl Destination) -> Selection<'_> {
        let spec = &self.source.spec;
        let original = spec.claim.as_deref().unwrap_or(name(self.claim));
        Selection {
            claim: format!("{}/{original}", namespace(self.claim)),
            backup: spec.backup.as_deref(),
            cluster: spec.cluster.as_deref(),
            filesystem_only: destination.is_mounted(),
        }
    }

    async fn provision(&self, movers: &mut Movers<'_>, running: &mut usize) -> Result<()> {
        let Self { api, source, claim } = *self;
        let target = api.target(&source.spec.target, Some(namespace(source))).await?;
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
        let manifest = temporary::manifest(claim, claim, &class, contents);
        api.create(&manifest).await?;
        let name = name(&manifest);
        *running += 1;
        self.show(Notice::Progress, format!("waiting for the volume of claim {name}")).await
    }

    async fn fill(&self, movers: &mut Movers<'_>, temporary: &PersistentVolumeClaim) -> Result<()> {
        let Self { api, source, claim } = *self;
        let Some(bound) = temporary::new_volume_of(api, temporary).await? else { return Ok(()) };
        let target = &source.spec.target;
        if temporary::contents(temporary) == Contents::Empty {
            let message = format!("started empty: target {target} has no backup of this claim");
            self.show(Notice::StartedEmpty, message).await?;
        } else {
            let tenant = Some(namespace(source));
            let selection = self.selection(&bound);
            match temporary::fill(api, movers, target, tenant, &selection, &bound).await? {
                Fill::Running(progress) => return self.show(Notice::Progress, progress).await,
                Fill::Complete(backup) => {
                    self.show(Notice::Progress, format!("restored from backup {backup}")).await?;
                }
            }
        }
        temporary::rebind(api, &bound, name(claim), Some(uid(claim))).await
    }

    fn shown(&self) -> &str {
        annotation(self.claim, PROGRESS_ANNOTATION).unwrap_or_default()
    }

    /// Puts `message` into the claim's annotation and into an Event, unless it is the last one.
    async fn show(&self, notice: Notice, message: String) -> Result<()> {
        let Self { api, claim, .. } = *self;
        if self.shown() == message {
            return Ok(());
        }
        let mut changed = claim.clone();
        changed.annotations_mut().insert(PROGRESS_ANNOTATION.into(), message.clone());
        match api.update(claim, &changed).await {
            Err(error) if error.is_lasting() => tracing::debug!(%error, "cannot annotate a claim"),
            patched => patched?,
        }
        let reason = match notice {
            Notice::Progress => "Restore",
            Notice::StartedEmpty => "StartedEmpty",
            Notice::Failed => "RestoreFailed",
        };
        let warning = matches!(notice, Notice::Failed);
        api.emit(about_claim(claim), reason, message, warning).await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::parse;
    use serde_json::json;

    #[test]
    fn claim_starts_empty_only_if_its_source_names_no_other_data() {
        let claim = parse(json!({ "metadata": { "name": "data" } }));
        for (mut spec, expected) in [
            (json!({}), true),
            (json!({ "claim": "data" }), true),
            (json!({ "claim": "date" }), false),
            (json!({ "backup": "0123abcd" }), false),
            (json!({ "cluster": "production" }), false),
        ] {
            spec["target"] = json!("offsite");
            let source = BackupSource::new("offsite", parse(spec.clone()));
            assert_eq!(may_start_empty(&source, &claim), expected, "{spec}");
        }
    }

    #[test]
    fn failing_restore_keeps_no_other_waiting() {
        for (shown, expected) in [("5% restored", 1), (BLOCKED, 0)] {
            let claim = json!({ "metadata": { "uid": "1", "annotations": { PROGRESS_ANNOTATION: shown } } });
            let temporary = json!({ "metadata": { "name": "restore-1" } });
            assert_eq!(count_running(&[claim, temporary].map(parse)), expected);
        }
    }
}
