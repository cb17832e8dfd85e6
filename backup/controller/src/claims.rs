//! Finds the claims of a schedule, and groups them by pod.

use crate::api::{Api, Error, Result, VOLUMES, created, name, namespace, within};
use crate::marks::{temporary_claims, will_be_handed_over};
use crate::schedule::Schedule;
use crate::status::Group;
use health::kubernetes::{claims, full_name, items, text};
use health::restores::is_temporary_claim;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kube::core::Selector;
use serde::Deserialize as _;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// A claim that is bound to a Holdfast volume.
pub struct Claim {
    pub namespace: String,
    pub name: String,
    pub volume_id: String,
    /// When its PersistentVolume was created.
    pub created: Timestamp,
}

pub async fn selected(api: &Api, schedule: &Schedule) -> Result<Vec<Claim>> {
    let refused = |error: String| Error::Failed(format!("spec.selector: {error}"));
    let selector =
        LabelSelector::deserialize(&schedule.object["spec"]["selector"]).unwrap_or_default();
    let selector = Selector::try_from(selector).map_err(|error| refused(error.to_string()))?;
    let selects_all = selector.selects_all();
    let mut claims = match api.list("/api/v1/persistentvolumeclaims", &selector.to_string()).await {
        Err(error) if error.has_status(400) => return Err(refused(error.to_string())),
        claims => claims?,
    };
    let namespaces = items(&schedule.object, "/spec/namespaces");
    if !namespaces.is_empty() {
        claims.retain(|claim| namespaces.contains(&claim["metadata"]["namespace"]));
    }
    claims.retain(|claim| claim["status"]["phase"] == "Bound");
    remove_temporary(api, &mut claims).await?;
    if schedule.takes_backups() {
        let targets = api.targets().await?;
        let own = text(&schedule.object, "/spec/target");
        let excluded = target_claims(&targets, own, selects_all);
        claims.retain(|claim| namespace(claim) != api.namespace || !excluded.contains(name(claim)));
    }
    let volumes = api.list(VOLUMES, "").await?;
    let ours =
        volumes.iter().filter(|volume| volume["spec"]["csi"]["driver"] == csi_common::PLUGIN_NAME);
    let ours = BTreeMap::from_iter(ours.map(|volume| (name(volume), volume)));
    let bound = |claim: &Value| {
        let volume = ours.get(text(claim, "/spec/volumeName"))?;
        let volume_id = text(volume, "/spec/csi/volumeHandle").into();
        Some(Claim {
            namespace: namespace(claim).into(),
            name: name(claim).into(),
            volume_id,
            created: created(volume),
        })
    };
    Ok(claims.iter().filter_map(bound).collect())
}

async fn remove_temporary(api: &Api, claims: &mut Vec<Value>) -> Result<()> {
    let mut restoring = BTreeSet::new();
    for claim in claims.iter() {
        if is_temporary_claim(&full_name(claim)) {
            restoring.insert(namespace(claim).to_owned());
        }
    }
    if restoring.is_empty() {
        return Ok(());
    }
    let volumes = api.cluster.get_cluster().await?.volumes;
    for own in restoring {
        let temporary = temporary_claims(&api.kubernetes, &own).await?;
        claims.retain(|claim| {
            namespace(claim) != own
                || !temporary.contains(name(claim))
                || !will_be_handed_over(claim, &volumes)
        });
    }
    Ok(())
}

/// The claims in Holdfast's namespace that hold backups, and that a schedule leaves out: that of its
/// `own` target, which would grow without end, and those of the others unless a selector picks them.
fn target_claims<'a>(targets: &'a [Value], own: &str, selects_all: bool) -> BTreeSet<&'a str> {
    let excluded = targets.iter().filter(|target| selects_all || name(target) == own);
    excluded
        .filter_map(|target| {
            target["spec"]["directory"]["persistentVolumeClaim"]["claimName"].as_str()
        })
        .collect()
}

pub async fn groups(api: &Api, schedule: &Schedule) -> Result<Vec<Group>> {
    let mut claims = selected(api, schedule).await?;
    // An abandoned restore leaves a volume of which no snapshot can be taken.
    for volume in api.cluster.get_cluster().await?.volumes {
        if volume.importing {
            claims.retain(|claim| claim.volume_id != volume.volume_id);
        }
    }
    let mut pods = Vec::new();
    for namespace in BTreeSet::from_iter(claims.iter().map(|claim| claim.namespace.clone())) {
        pods.extend(api.list(&within(&namespace, "pods"), "").await?);
    }
    let mut singles = Vec::new();
    for claim in claims {
        let key = format!("{}/{}", claim.namespace, claim.name);
        singles.push(Group::from([(key, claim.volume_id)]));
    }
    Ok(merge(singles, &pods))
}

/// Joins the groups that share a pod.
fn merge(mut groups: Vec<Group>, pods: &[Value]) -> Vec<Group> {
    for pod in pods {
        let claims = Vec::from_iter(claims(pod));
        let used_by_pod =
            groups.extract_if(.., |group| claims.iter().any(|claim| group.contains_key(claim)));
        let joined = Group::from_iter(used_by_pod.flatten());
        if !joined.is_empty() {
            groups.push(joined);
        }
    }
    groups.sort();
    groups
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn claims_of_targets_are_left_out() {
        let targets = ["own", "other"].map(|name| {
            let directory = json!({ "persistentVolumeClaim": { "claimName": name } });
            json!({ "metadata": { "name": name }, "spec": { "directory": directory } })
        });
        assert_eq!(target_claims(&targets, "own", true), ["own", "other"].into());
        assert_eq!(target_claims(&targets, "own", false), ["own"].into());
    }

    #[test]
    fn claims_that_share_pods_form_one_group() {
        let group = |names: &str| {
            Group::from_iter(names.split(' ').map(|name| (name.into(), String::new())))
        };
        let pods =
            [["a", "b"], ["c", "b"], ["d", "unselected"], ["other", "unselected"]].map(|claims| {
                let volumes =
                    claims.map(|name| json!({ "persistentVolumeClaim": { "claimName": name } }));
                json!({ "metadata": { "namespace": "n" }, "spec": { "volumes": volumes } })
            });
        let singles = ["m/a", "n/a", "n/b", "n/c", "n/d"].map(group);
        assert_eq!(merge(singles.into(), &pods), ["m/a", "n/a n/b n/c", "n/d"].map(group));
    }
}
