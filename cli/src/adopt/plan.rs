//! Decides which Kubernetes objects are missing, as a pure function of the volumes and the objects
//! that exist. A plan never deletes a claim or a volume.

use super::class;
use super::manifests::{self, Overrides, reference};
use super::record::Record;
use client::api::{GetClusterResponse, Snapshot, Volume};
use health::binding::{handle, is_live, is_stranded};
use health::kubernetes::{Kubernetes, Object, claim_ref, csi_source, reclaim_policy, volume_name};
use k8s_openapi::api::core::v1::{
    Namespace, PersistentVolume, PersistentVolumeClaim, SecretReference,
};
use resources::Resource;
use resources::meta::full_name;
use resources::snapshots::{VolumeSnapshot, VolumeSnapshotContent};
use serde::Serialize;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Action {
    Create,
    /// Reserve an existing PersistentVolume whose claim is gone for a new claim.
    Rebind,
    /// Recreate a PersistentVolume, because its node affinity cannot be changed.
    Replace,
}

#[derive(Clone, Debug, Serialize)]
pub struct Step {
    pub action: Action,
    /// The object as it should be.
    pub object: Object,
}

impl Step {
    fn create(object: impl Into<Object>) -> Self {
        Self { action: Action::Create, object: object.into() }
    }
}

/// What `holdfast adopt` does, in order.
#[derive(Debug, Default, Serialize)]
pub struct Plan {
    pub steps: Vec<Step>,
    /// For each volume or snapshot that cannot be adopted: why, and what to do.
    pub refused: Vec<String>,
    /// What else the administrator has to know.
    pub notes: Vec<String>,
}

/// The input of a plan.
pub struct Planner<'a> {
    pub cluster: &'a GetClusterResponse,
    pub kubernetes: &'a Kubernetes,
    pub overrides: &'a Overrides,
}

/// The plan for one volume, before it is compared with those for the others.
struct Candidate<'v> {
    volume: &'v Volume,
    /// The full name of the claim that the volume should have, if one is known.
    claim: Option<String>,
    /// The steps, of which an adopted volume needs none, or the reason to refuse the volume.
    steps: Result<Vec<Step>, String>,
}

/// The state of a volume's PersistentVolume in Kubernetes.
enum Binding {
    /// The volume has no PersistentVolume.
    Missing,
    /// It is bound to the wanted claim, and usable.
    Complete,
    /// It is bound to the claim of this full name, which is not the wanted one.
    OtherClaim(String),
    /// It has no claim, and Kubernetes is deleting it or is about to.
    BeingDeleted,
    /// Its node affinity admits no node of the cluster. It has the wanted claim, or none.
    Stranded,
    /// It has no claim, and can be reserved for one.
    Unbound,
}

/// The full name of the claim that a PersistentVolume is reserved for.
fn reserved_for(volume: &PersistentVolume) -> Option<String> {
    let claim = claim_ref(volume)?;
    Some(format!("{}/{}", claim.namespace.as_ref()?, claim.name.as_ref()?))
}

/// The Secret with the passphrase of an encrypted volume.
pub fn stage_secret(volume: &PersistentVolume) -> Option<&SecretReference> {
    csi_source(volume)?.node_stage_secret_ref.as_ref()
}

fn is_terminating(object: &impl Resource) -> bool {
    object.meta().deletion_timestamp.is_some()
}

/// Whether Kubernetes deletes a PersistentVolume that has no claim now. With `Delete`, it does so if
/// the PersistentVolume has had one.
fn is_reclaimed_without_claim(object: &PersistentVolume) -> bool {
    let had_claim = claim_ref(object).is_some_and(|claim| claim.uid.is_some());
    reclaim_policy(object) == "Delete" && had_claim
}

/// The PersistentVolume that `claim` names, if it names one other than `name`.
fn other_volume<'c>(claim: &'c PersistentVolumeClaim, name: &str) -> Option<&'c str> {
    let named = volume_name(claim);
    if named.is_empty() || named == name { None } else { Some(named) }
}

/// The command that adopts only `volume`, for the advice in refusals.
fn adopt_command(volume: &Volume) -> String {
    format!("holdfast adopt {} --apply", volume.volume_id)
}

/// Refuses `volume` if the existing `claim`, whose full name is `wanted`, cannot be bound to the
/// PersistentVolume `name`.
fn check_claim(
    volume: &Volume,
    claim: &PersistentVolumeClaim,
    wanted: &str,
    name: &str,
) -> Result<(), String> {
    let command = adopt_command(volume);
    if is_terminating(claim) {
        return Err(format!(
            "the claim {wanted} is being deleted; stop its pods, then run `{command}`"
        ));
    }
    if let Some(other) = other_volume(claim, name) {
        return Err(format!(
            "the claim {wanted} is now bound to {other}. To keep both volumes, run `{command} \
             --claim NAMESPACE/NAME` with another name. If {other} holds nothing that you need, \
             stop the claim's pods, delete the claim, and run `{command}`"
        ));
    }
    Ok(())
}

/// Refuses an encrypted `volume` if its PersistentVolume `object` names no Secret with the passphrase.
fn check_secret(volume: &Volume, object: &PersistentVolume) -> Result<(), String> {
    if volume.encrypted && stage_secret(object).is_none() {
        let command = adopt_command(volume);
        return Err(format!(
            "it is encrypted, and no StorageClass {:?} names its Secret; create that class and \
             repeat this, or run `{command} --secret NAMESPACE/NAME`",
            class::name_in(object)
        ));
    }
    Ok(())
}

/// The steps that reserve `object` for the claim `wanted`, and create that unless it exists as `claim`.
fn binding_steps(
    action: Action,
    mut object: PersistentVolume,
    wanted: &str,
    claim: Option<&PersistentVolumeClaim>,
) -> Vec<Step> {
    let mut reservation = reference(wanted);
    let mut steps = Vec::new();
    match claim {
        // A claim that has lost its PersistentVolume is bound again only by its UID.
        Some(claim) => reservation.uid = claim.metadata.uid.clone(),
        None => steps.push(Step::create(manifests::claim(wanted, &object))),
    }
    object.spec.get_or_insert_default().claim_ref = Some(reservation);
    // The PersistentVolume comes first, so that a claim that a StatefulSet creates in between
    // is bound to it.
    steps.insert(0, Step { action, object: object.into() });
    steps
}

impl Planner<'_> {
    /// Plans the adoption of `only` one volume or of all volumes, and of `snapshots`.
    pub fn plan(&self, only: Option<&Volume>, snapshots: &[Snapshot]) -> Plan {
        let mut plan = Plan::default();
        self.add_volumes(&mut plan, only);
        self.add_snapshots(&mut plan, snapshots);
        plan
    }

    fn add_volumes(&self, plan: &mut Plan, only: Option<&Volume>) {
        let all = self.cluster.volumes.iter().filter(|volume| is_live(volume));
        let volumes: Vec<&Volume> = match only {
            Some(volume) => vec![volume],
            None => all.collect(),
        };
        let mut candidates = Vec::new();
        for volume in volumes {
            let claim = self.wanted_claim(volume);
            let steps = self.volume_steps(volume, claim.as_deref());
            candidates.push(Candidate { volume, claim, steps });
        }
        for Candidate { volume, claim, steps } in &candidates {
            let id = &volume.volume_id;
            // The volumes that could get this claim, including this one.
            let rivals =
                candidates.iter().filter(|other| other.claim == *claim && other.steps.is_ok());
            match (steps, claim) {
                (Ok(steps), _) if steps.is_empty() => {}
                (Ok(_), Some(claim)) if rivals.count() > 1 => plan.refused.push(format!(
                    "volume {} is one of several that have had the claim {claim}; choose it with \
                     `holdfast adopt {id} --apply`",
                    volume.name
                )),
                (Ok(steps), _) => self.add_steps(plan, steps),
                // A volume that Kubernetes never knew may be in use without it.
                (Err(why), None) if only.is_none() => {
                    plan.notes.push(format!("volume {} is skipped: {why}", volume.name));
                }
                (Err(why), _) => plan.refused.push(format!("volume {}: {why}", volume.name)),
            }
        }
    }

    fn add_snapshots(&self, plan: &mut Plan, snapshots: &[Snapshot]) {
        // Of several snapshots that have had one name, the newest had it last.
        let mut snapshots: Vec<&Snapshot> = snapshots.iter().collect();
        snapshots.sort_by_key(|snapshot| {
            (&snapshot.claim, core::cmp::Reverse(snapshot.created_unix_ms))
        });
        snapshots.dedup_by(|older, newer| older.claim == newer.claim);
        for snapshot in snapshots {
            match self.snapshot_steps(snapshot) {
                Ok(steps) => self.add_steps(plan, &steps),
                Err(why) => plan.refused.push(format!("snapshot {}: {why}", snapshot.name)),
            }
        }
    }

    /// Adds `steps`, each after the creation of its namespace if that is missing.
    fn add_steps(&self, plan: &mut Plan, steps: &[Step]) {
        for step in steps {
            if let Some(namespace) = step.object.metadata().namespace.as_deref() {
                self.add_namespace(plan, namespace);
            }
            if let Object::PersistentVolume(volume) = &step.object
                && step.action != Action::Rebind
            {
                let class = class::name_in(volume);
                if !class.is_empty() && class::find(self.kubernetes.all(), class).is_none() {
                    plan.notes.push(format!(
                        "PersistentVolume {} gets no mount options: Holdfast has no StorageClass \
                         {class:?}",
                        step.object.full_name()
                    ));
                }
            }
            plan.steps.push(step.clone());
        }
    }

    /// Adds the creation of the namespace `name`, unless it exists or is planned.
    fn add_namespace(&self, plan: &mut Plan, name: &str) {
        let namespace = Step::create(manifests::namespace(name));
        if !name.is_empty()
            && self.kubernetes.find::<Namespace>(name).is_none()
            && plan.steps.iter().all(|step| step.object != namespace.object)
        {
            plan.steps.push(namespace);
        }
    }

    fn persistent_volume_of(&self, volume: &Volume) -> Option<&PersistentVolume> {
        self.kubernetes
            .all::<PersistentVolume>()
            .find(|object| handle(object) == Some(&volume.volume_id))
    }

    /// The full name of the claim that the volume should have: the administrator's choice, else the one
    /// that its PersistentVolume is reserved for, else the one that Holdfast has recorded.
    fn wanted_claim(&self, volume: &Volume) -> Option<String> {
        let reserved = self.persistent_volume_of(volume).and_then(reserved_for);
        // The API has an empty string for a volume without a recorded claim.
        let recorded = Some(volume.claim.clone()).filter(|claim| !claim.is_empty());
        self.overrides.claim.clone().or(reserved).or(recorded)
    }

    /// The name of a new PersistentVolume: the old one, unless another volume has it.
    fn free_name(&self, volume: &Volume) -> String {
        let recorded = Record::of(volume);
        let provisioned = Some(volume.name.as_str()).filter(|name| name.starts_with("pvc-"));
        let old = recorded.name.as_deref().or(provisioned);
        let free = old.filter(|name| self.kubernetes.find::<PersistentVolume>(name).is_none());
        free.map_or_else(|| format!("holdfast-{}", volume.volume_id), str::to_owned)
    }

    /// The steps that bind `volume` to the claim `wanted`, or the reason to refuse that.
    fn volume_steps(&self, volume: &Volume, wanted: Option<&str>) -> Result<Vec<Step>, String> {
        let Some(wanted) = wanted else {
            let command = adopt_command(volume);
            return Err(format!(
                "it has no recorded claim; run `{command} --claim NAMESPACE/NAME`"
            ));
        };
        let existing = self.persistent_volume_of(volume);
        let name = existing.map_or_else(|| self.free_name(volume), full_name);
        let action = match self.classify(existing, wanted) {
            Binding::Complete => return Ok(Vec::new()),
            Binding::OtherClaim(other) => return Err(format!("it is bound to the claim {other}")),
            Binding::BeingDeleted => {
                return Err(format!("Kubernetes is deleting its PersistentVolume {name}"));
            }
            Binding::Missing => Action::Create,
            Binding::Stranded => Action::Replace,
            Binding::Unbound => Action::Rebind,
        };
        let claim = self.kubernetes.find::<PersistentVolumeClaim>(wanted);
        if let Some(claim) = claim {
            check_claim(volume, claim, wanted, &name)?;
        }
        self.check_topology(volume)?;

        let object = match existing {
            Some(object) if action == Action::Rebind => object.clone(),
            _ => self.new_persistent_volume(volume, &name, wanted, claim),
        };
        // Only the finished object shows whether any source has supplied a Secret.
        check_secret(volume, &object)?;
        Ok(binding_steps(action, object, wanted, claim))
    }

    /// The state of the `existing` PersistentVolume of a volume that should have the claim `wanted`.
    fn classify(&self, existing: Option<&PersistentVolume>, wanted: &str) -> Binding {
        let Some(object) = existing else { return Binding::Missing };
        let stranded = is_stranded(object, self.cluster);
        match self.current_claim(object) {
            Some(claim) if claim != wanted => Binding::OtherClaim(claim),
            Some(_) if stranded => Binding::Stranded,
            Some(_) => Binding::Complete,
            None if is_terminating(object) || is_reclaimed_without_claim(object) => {
                Binding::BeingDeleted
            }
            None if stranded => Binding::Stranded,
            None => Binding::Unbound,
        }
    }

    /// The full name of the claim that `object` is bound to, or is about to be. That claim exists, names
    /// no other PersistentVolume, and is not a later claim of the same name.
    fn current_claim(&self, object: &PersistentVolume) -> Option<String> {
        let reserved = reserved_for(object)?;
        let claim = self.kubernetes.find::<PersistentVolumeClaim>(&reserved)?;
        let uid = claim_ref(object).and_then(|claim| claim.uid.as_ref());
        let is_same_claim = uid.is_none() || uid == claim.metadata.uid.as_ref();
        let names_other_volume = other_volume(claim, &full_name(object)).is_some();
        if is_same_claim && !names_other_volume { Some(reserved) } else { None }
    }

    /// Refuses a volume whose allowed topology contains no node.
    fn check_topology(&self, volume: &Volume) -> Result<(), String> {
        if !volume.allowed.is_empty() && !self.cluster.nodes.iter().any(|node| volume.allows(node))
        {
            let command = adopt_command(volume);
            return Err(format!(
                "no node is in its allowed topology; run `holdfast volume modify {}` with \
                 --allow-nodes, --allow-zones or --allow-all, and then `{command}`",
                volume.volume_id
            ));
        }
        Ok(())
    }

    /// A PersistentVolume called `name`, with the mount options and Secrets that its StorageClass has for
    /// the claim `wanted`. `claim` is that claim, if it exists.
    fn new_persistent_volume(
        &self,
        volume: &Volume,
        name: &str,
        wanted: &str,
        claim: Option<&PersistentVolumeClaim>,
    ) -> PersistentVolume {
        let mut object = manifests::persistent_volume(volume, name, self.overrides);
        if let Some(class) = class::find(self.kubernetes.all(), class::name_in(&object)) {
            let metadata =
                claim.map_or_else(|| manifests::metadata(wanted), |claim| claim.metadata.clone());
            class::apply(class, &metadata, &mut object);
        }
        object
    }

    /// The steps that recreate the objects of `snapshot`, or the reason to refuse that.
    fn snapshot_steps(&self, snapshot: &Snapshot) -> Result<Vec<Step>, String> {
        let mut volumes = self.cluster.volumes.iter().chain(&self.cluster.deleted_volumes);
        let source = volumes.find(|volume| volume.volume_id == snapshot.volume_id);
        let (content, owner) = manifests::snapshot(snapshot, source);
        let existing = self.kubernetes.all::<VolumeSnapshotContent>().find(|object| {
            let adopted = object.spec.source.snapshot_handle.as_ref();
            let taken = object.status.as_ref().and_then(|status| status.snapshot_handle.as_ref());
            [adopted, taken].contains(&Some(&snapshot.snapshot_id))
        });
        let steps = match (existing, self.kubernetes.find::<VolumeSnapshot>(&snapshot.claim)) {
            (None, None) => vec![Step::create(content), Step::create(owner)],
            (None, Some(_)) => {
                return Err(format!(
                    "another VolumeSnapshot has the name {}; restore this one with `holdfast volume \
                     create --from-snapshot`",
                    snapshot.claim
                ));
            }
            // An earlier run was interrupted: the content has never been bound.
            (Some(found), None) if found.spec == content.spec => vec![Step::create(owner)],
            (Some(_), _) => Vec::new(),
        };
        Ok(steps)
    }
}
