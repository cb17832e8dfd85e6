//! Carries out each BackupRestore: an administrator's request to restore a claim into any namespace, or
//! in place. The kind has no namespace, so a tenant cannot create one.
//!
//! The backup always goes into a new volume. The claim that is replaced stays usable until that volume is
//! complete, and its old volume is kept under another claim.

mod binding;
mod hold;
mod manifests;

pub use hold::{HeldClaims, is_held};

use crate::api::{Api, Error, Result};
use crate::fields::Destination;
use crate::lookup::{Lookup, Selection, look_up};
use crate::mover::{Movers, output};
use crate::temporary::{self, Contents, Fill, has_node};
use binding::Binding;
use client::api::{ClusterView, job_report};
use health::kubernetes::SELECTED_NODE;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use resources::meta::{annotation, created, full_name, name};
use resources::{BackupRestore, ResourceExt as _, RestorePhase, RestoreSpec, RestoreStatus};

/// Advances all requests by one step, and adds those that fail with a volume to `failures`. Returns
/// whether any is unfinished: no watch reports the end of the pod that one may wait for.
pub async fn advance_all(
    api: &Api,
    movers: &mut Movers<'_>,
    failures: &mut Vec<(job_report::Subject, String)>,
) -> Vec<Result<bool>> {
    let mut objects = match api.list::<BackupRestore>().await {
        Ok(objects) => objects,
        Err(error) => return vec![Err(error)],
    };
    objects.retain(|object| object.phase() != RestorePhase::Done);
    // Of several requests for one claim, the one that has begun goes first, and then the oldest.
    objects.sort_by_key(|object| (object.phase() == RestorePhase::Pending, created(object)));
    let mut results = Vec::new();
    for object in &objects {
        let spec = &object.spec;
        let mut earlier = objects.iter().take_while(|&other| name(other) != name(object));
        let first = earlier.find(|other| other.spec.into == spec.into && holds_up(other));
        let before = status_of(object);
        let mut status = RestoreStatus { error: String::new(), ..before.clone() };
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
            None => Request { api, object, spec }.step(movers, &before, &mut status).await,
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
            failures.push((job_report::Subject::Claim(spec.into.clone()), status.error.clone()));
        }
        let mut saved = Ok(());
        if status != before {
            saved = api.set_status(object, status).await;
        }
        results.push(saved.map(|()| true));
    }
    results
}

/// Lets go of the claim `namespace/name` if its request was deleted. Unless backups are `enabled`, there
/// are no requests.
pub async fn release_if_cancelled(api: &Api, held: &str, enabled: bool) -> Result<()> {
    // The claim is read first, so that its request is seen.
    let (namespace, name) = held.split_once('/').unwrap_or_default();
    let Some(claim) = api.find_claim(namespace, name).await? else { return Ok(()) };
    if enabled {
        for request in api.kubernetes.all::<BackupRestore>().list_without_gaps().await? {
            let is_replacing = request.spec.in_place && request.phase() != RestorePhase::Done;
            if is_replacing && request.spec.into == held {
                return Ok(());
            }
        }
    }
    hold::release(api, &claim).await
}

/// Whether later requests for the same claim wait for this one. They do not if it cannot begin.
fn holds_up(object: &BackupRestore) -> bool {
    let status = status_of(object);
    status.phase != RestorePhase::Pending || status.error.is_empty()
}

fn status_of(object: &BackupRestore) -> RestoreStatus {
    object.status.clone().unwrap_or_default()
}

/// The manifest that the phase `Pending` has recorded.
fn chosen_claim(status: &RestoreStatus) -> Result<&PersistentVolumeClaim> {
    let missing = "status.claim is missing; create the BackupRestore again";
    status.claim.as_ref().ok_or_else(|| Error::Failed(missing.into()))
}

struct Request<'a> {
    api: &'a Api,
    object: &'a BackupRestore,
    spec: &'a RestoreSpec,
}

impl Request<'_> {
    async fn step(
        &self,
        movers: &mut Movers<'_>,
        before: &RestoreStatus,
        status: &mut RestoreStatus,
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
        destination: Option<&impl Destination>,
    ) -> Selection<'s> {
        let may_change_mode = self.spec.allow_volume_mode_change;
        Selection {
            claim: self.spec.claim.clone(),
            backup,
            cluster: self.spec.cluster.as_deref(),
            filesystem_only: destination.is_some_and(Destination::is_mounted) && !may_change_mode,
        }
    }

    /// The claim that will be replaced.
    async fn existing(&self) -> Result<Option<PersistentVolumeClaim>> {
        let (namespace, name) = self.destination();
        let claim = self.api.find_claim(namespace, name).await?;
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
        before: &RestoreStatus,
        status: &mut RestoreStatus,
    ) -> Result<()> {
        let target = self.api.target(&self.spec.target, None).await?;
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
            Some(existing) => manifests::successor(existing, &backup.manifest),
            None => manifests::from_backup(self.spec, &backup.manifest),
        };
        temporary::class_of(self.api, &claim).await?;
        status.phase = RestorePhase::Restoring;
        status.message = "creating a volume".into();
        status.backup = backup.id;
        status.backup_time = output::time(backup.manifest.unix_ms);
        status.claim = Some(claim);
        Ok(())
    }

    async fn restore(&self, movers: &mut Movers<'_>, status: &mut RestoreStatus) -> Result<()> {
        let Self { api, object, .. } = *self;
        let (namespace, _) = self.destination();
        let temporary_name = temporary::name_for(object);
        let temporary = api.find_claim(namespace, &temporary_name).await?;
        let bound = match &temporary {
            Some(temporary) => temporary::new_volume_of(api, temporary).await?,
            None => None,
        };
        let Some(bound) = bound else {
            status.message =
                format!("waiting for the volume of claim {namespace}/{temporary_name}");
            return self.provision(chosen_claim(status)?, temporary.as_ref()).await;
        };
        let selection = self.selection(Some(&status.backup), Some(&bound));
        if let Fill::Running(progress) =
            temporary::fill(api, movers, &self.spec.target, None, &selection, &bound).await?
        {
            status.message = progress;
            return Ok(());
        }
        if let Some(existing) = self.existing().await? {
            if let Some(message) = binding::waits_for_pods(api, &existing).await? {
                status.message = message;
                return Ok(());
            }
            status.replaced = Some(binding::replaced(api, &existing, object).await?);
        }
        status.phase = RestorePhase::Binding;
        status.message = format!("binding claim {}", self.spec.into);
        status.volume = name(&bound).into();
        Ok(())
    }

    /// Creates the temporary claim. No pod will use it, so this takes the scheduler's part: it selects a
    /// node, and selects again whenever csi-provisioner has rejected one.
    async fn provision(
        &self,
        claim: &PersistentVolumeClaim,
        temporary: Option<&PersistentVolumeClaim>,
    ) -> Result<()> {
        let Self { api, object, .. } = *self;
        let class = temporary::class_of(api, claim).await?;
        let mut node = None;
        if temporary::needs_node(&class) && !temporary.is_some_and(has_node) {
            let nodes = api.cluster.view_cluster(ClusterView::Members).await?.nodes;
            let candidates = manifests::allowed_nodes(&nodes, &class);
            // The first choice keeps a volume that is pinned to its node where its pod runs.
            let former = self.existing().await?.filter(|_| temporary.is_none()).unwrap_or_default();
            let former = annotation(&former, SELECTED_NODE);
            let turn = Timestamp::now().as_millisecond() as usize % candidates.len().max(1);
            let chosen =
                candidates.iter().find(|name| former == Some(name)).or(candidates.get(turn));
            let none = || format!("no node that StorageClass {} allows is up", name(&class));
            node = Some(chosen.ok_or_else(|| Error::Failed(none()))?.to_string());
        }
        match (temporary, node) {
            (Some(_), None) => Ok(()),
            (Some(temporary), Some(node)) => {
                let mut changed = temporary.clone();
                changed.annotations_mut().insert(SELECTED_NODE.into(), node);
                api.update(temporary, &changed).await
            }
            (None, node) => {
                let mut manifest = temporary::manifest(object, claim, &class, Contents::Backup);
                if let Some(node) = node {
                    manifest.annotations_mut().insert(SELECTED_NODE.into(), node);
                }
                match api.create(&manifest).await {
                    Err(error) if error.has_status(404) => Err(Error::Failed(format!(
                        "spec.into: there is no namespace {}; create it",
                        self.destination().0
                    ))),
                    created => created,
                }
            }
        }
    }

    async fn bind(&self, status: &mut RestoreStatus) -> Result<()> {
        let binding = Binding {
            api: self.api,
            temporary: temporary::name_for(self.object),
            volume: &status.volume,
            claim: chosen_claim(status)?,
            replaced: status.replaced.as_ref(),
        };
        if let Some(message) = binding.advance().await? {
            status.message = message;
            return Ok(());
        }
        status.phase = RestorePhase::Done;
        status.message = format!("restored from backup {}", status.backup);
        let kept_claim = status.replaced.as_ref().and_then(|replaced| replaced.kept_claim.as_ref());
        if let Some(kept) = kept_claim.map(full_name) {
            status.message += &format!("; claim {kept} has the former data until you delete it");
        }
        Ok(())
    }
}
