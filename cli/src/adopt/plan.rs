//! Decides which Kubernetes objects are missing, as a pure function of the volumes and the objects
//! that exist. A plan never deletes a claim or a volume.

use super::class;
use super::manifests::{self, Overrides, reference};
use client::api::{GetClusterResponse, Snapshot, Volume};
use health::binding::{handle, is_live, is_stranded};
use health::kubernetes::{Kubernetes, full_name, text};
use serde::Serialize;
use serde_json::{Value, json};

const VOLUME: &str = "PersistentVolume";
const CLAIM: &str = "PersistentVolumeClaim";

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
    pub object: Value,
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

/// The full name of the claim that a PersistentVolume is reserved for.
fn reserved_for(object: &Value) -> String {
    full_name(&json!({ "metadata": object["spec"]["claimRef"] }))
}

fn is_terminating(object: &Value) -> bool {
    object["metadata"]["deletionTimestamp"].is_string()
}

impl Planner<'_> {
    /// Plans the adoption of `only` one volume or of all volumes, and of `snapshots`.
    pub fn plan(&self, only: Option<&Volume>, snapshots: &[Snapshot]) -> Plan {
        let mut plan = Plan::default();
        let all = self.cluster.volumes.iter().filter(|volume| is_live(volume));
        let volumes: Vec<&Volume> = match only {
            Some(volume) => vec![volume],
            None => all.collect(),
        };
        let mut planned = Vec::new();
        for volume in volumes {
            planned.push((volume, self.claim_of(volume), self.volume(volume)));
        }
        for (volume, claim, steps) in &planned {
            let id = &volume.volume_id;
            let rivals = planned.iter().filter(|(_, other, steps)| other == claim && steps.is_ok());
            match steps {
                Ok(steps) if steps.is_empty() => {}
                Ok(_) if rivals.count() > 1 => plan.refused.push(format!(
                    "volume {} is one of several that have had the claim {claim}; choose it with \
                     `holdfast adopt {id} --apply`",
                    volume.name
                )),
                Ok(steps) => self.add(&mut plan, steps),
                // A volume that Kubernetes never knew may be in use without it.
                Err(why) if claim.is_empty() && only.is_none() => {
                    plan.notes.push(format!("volume {} is skipped: {why}", volume.name));
                }
                Err(why) => plan.refused.push(format!("volume {}: {why}", volume.name)),
            }
        }
        // Of several snapshots that have had one name, the newest had it last.
        let mut snapshots: Vec<&Snapshot> = snapshots.iter().collect();
        snapshots.sort_by_key(|snapshot| {
            (&snapshot.claim, core::cmp::Reverse(snapshot.created_unix_ms))
        });
        snapshots.dedup_by(|older, newer| older.claim == newer.claim);
        for snapshot in snapshots {
            match self.snapshot(snapshot) {
                Ok(steps) => self.add(&mut plan, &steps),
                Err(why) => plan.refused.push(format!("snapshot {}: {why}", snapshot.name)),
            }
        }
        plan
    }

    /// Adds `steps`, each after the creation of its namespace if that is missing.
    fn add(&self, plan: &mut Plan, steps: &[Step]) {
        for step in steps {
            let name = text(&step.object, "/metadata/namespace");
            let object = manifests::object("v1", "Namespace", &json!({ "name": name }), &json!({}));
            if !name.is_empty()
                && self.kubernetes.find("Namespace", name).is_none()
                && plan.steps.iter().all(|step| step.object != object)
            {
                plan.steps.push(Step { action: Action::Create, object });
            }
            let class = text(&step.object, "/spec/storageClassName");
            let is_new_volume = step.object["kind"] == VOLUME && step.action != Action::Rebind;
            if is_new_volume
                && !class.is_empty()
                && class::find(&self.kubernetes.objects, &step.object).is_none()
            {
                plan.notes.push(format!("PersistentVolume {} gets no mount options: Holdfast has no StorageClass {class:?}", full_name(&step.object)));
            }
            plan.steps.push(step.clone());
        }
    }

    fn existing(&self, volume: &Volume) -> Option<&Value> {
        self.kubernetes.all(VOLUME).find(|object| handle(object) == Some(&volume.volume_id))
    }

    /// The full name of the claim that the volume should have; empty if none is known.
    fn claim_of(&self, volume: &Volume) -> String {
        let reserved = self.existing(volume).map(reserved_for).filter(|name| !name.is_empty());
        self.overrides.claim.clone().or(reserved).unwrap_or_else(|| volume.claim.clone())
    }

    /// The name of a new PersistentVolume: the old one, unless another volume has it.
    fn free_name(&self, volume: &Volume) -> String {
        let recorded = manifests::recorded(volume);
        let provisioned = Some(volume.name.as_str()).filter(|name| name.starts_with("pvc-"));
        let old = recorded["name"].as_str().or(provisioned);
        let free = old.filter(|name| self.kubernetes.find(VOLUME, name).is_none());
        free.map_or_else(|| format!("holdfast-{}", volume.volume_id), str::to_owned)
    }

    fn volume(&self, volume: &Volume) -> Result<Vec<Step>, String> {
        let command = format!("holdfast adopt {} --apply", volume.volume_id);
        let wanted = self.claim_of(volume);
        let existing = self.existing(volume);
        if wanted.is_empty() {
            return Err(format!(
                "it has no recorded claim; run `{command} --claim NAMESPACE/NAME`"
            ));
        }
        let name = existing.map_or_else(|| self.free_name(volume), full_name);
        let stranded = existing.is_some_and(|object| is_stranded(object, self.cluster));
        if let Some(object) = existing {
            let reserved = reserved_for(object);
            let uid = &object["spec"]["claimRef"]["uid"];
            let bound = self.kubernetes.find(CLAIM, &reserved).is_some_and(|claim| {
                ["", &name].contains(&text(claim, "/spec/volumeName"))
                    && (uid.is_null() || *uid == claim["metadata"]["uid"])
            });
            let deletes = object["spec"]["persistentVolumeReclaimPolicy"] == "Delete";
            // With `Delete`, Kubernetes deletes a volume that has had a claim once that claim is gone.
            let is_reclaimed_without_claim = deletes && !uid.is_null();
            if bound && reserved != wanted {
                return Err(format!("it is bound to the claim {reserved}"));
            } else if bound && !stranded {
                return Ok(Vec::new());
            } else if !bound && (is_terminating(object) || is_reclaimed_without_claim) {
                return Err(format!("Kubernetes is deleting its PersistentVolume {name}"));
            }
        }
        let claim = self.kubernetes.find(CLAIM, &wanted);
        if claim.is_some_and(is_terminating) {
            return Err(format!(
                "the claim {wanted} is being deleted; stop its pods, then run `{command}`"
            ));
        }
        let other = claim.map_or("", |claim| text(claim, "/spec/volumeName"));
        if !["", &name].contains(&other) {
            return Err(format!(
                "the claim {wanted} is now bound to {other}. To keep both volumes, run `{command} \
                 --claim NAMESPACE/NAME` with another name. If {other} holds nothing that you need, \
                 stop the claim's pods, delete the claim, and run `{command}`"
            ));
        }
        if !volume.allowed.is_empty() && !self.cluster.nodes.iter().any(|node| volume.allows(node))
        {
            return Err(format!(
                "no node is in its allowed topology; run `holdfast volume modify {}` with \
                 --allow-nodes, --allow-zones or --allow-all, and then `{command}`",
                volume.volume_id
            ));
        }
        let new = || {
            let mut object = manifests::persistent_volume(volume, &name, self.overrides);
            if let Some(class) = class::find(&self.kubernetes.objects, &object) {
                let metadata =
                    claim.map_or_else(|| reference(&wanted), |claim| claim["metadata"].clone());
                class::apply(class, &metadata, &mut object);
            }
            object
        };
        let (action, mut object) = match existing {
            None => (Action::Create, new()),
            Some(_) if stranded => (Action::Replace, new()),
            Some(object) => (Action::Rebind, object.clone()),
        };
        if volume.encrypted && !object["spec"]["csi"]["nodeStageSecretRef"].is_object() {
            return Err(format!(
                "it is encrypted, and no StorageClass {:?} names its Secret; create that class and \
                 repeat this, or run `{command} --secret NAMESPACE/NAME`",
                text(&object, "/spec/storageClassName")
            ));
        }
        object["spec"]["claimRef"] = reference(&wanted);
        let mut steps = Vec::new();
        match claim {
            // A claim that has lost its PersistentVolume is bound again only by its UID.
            Some(claim) => object["spec"]["claimRef"]["uid"] = claim["metadata"]["uid"].clone(),
            None => steps
                .push(Step { action: Action::Create, object: manifests::claim(&wanted, &object) }),
        }
        // The PersistentVolume comes first, so that a claim that a StatefulSet creates in between
        // is bound to it.
        steps.insert(0, Step { action, object });
        Ok(steps)
    }

    fn snapshot(&self, snapshot: &Snapshot) -> Result<Vec<Step>, String> {
        let mut volumes = self.cluster.volumes.iter().chain(&self.cluster.deleted_volumes);
        let source = volumes.find(|volume| volume.volume_id == snapshot.volume_id);
        let [content, owner] = manifests::snapshot(snapshot, source);
        let existing = self.kubernetes.all("VolumeSnapshotContent").find(|object| {
            let handles = ["/spec/source/snapshotHandle", "/status/snapshotHandle"];
            handles.iter().any(|at| text(object, at) == snapshot.snapshot_id)
        });
        let missing = match (existing, self.kubernetes.find("VolumeSnapshot", &snapshot.claim)) {
            (None, None) => vec![content, owner],
            (None, Some(_)) => {
                return Err(format!(
                    "another VolumeSnapshot has the name {}; restore this one with `holdfast volume \
                     create --from-snapshot`",
                    snapshot.claim
                ));
            }
            // An earlier run was interrupted: the content has never been bound.
            (Some(found), None) if found["spec"] == content["spec"] => vec![owner],
            (Some(_), _) => Vec::new(),
        };
        Ok(missing.into_iter().map(|object| Step { action: Action::Create, object }).collect())
    }
}
