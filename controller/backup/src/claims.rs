//! Finds the claims of a schedule, and groups them by pod.

use crate::api::{Api, Error, Result};
use crate::fields::{is_bound, volume_name};
use crate::marks::{temporary_claims, will_be_handed_over};
use crate::schedule::Schedule;
use health::binding::handle;
use health::kubernetes::claims;
use health::restores::is_temporary_claim;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use kube::api::ListParams;
use kube::core::Selector;
use resources::meta::{created, full_name, name, namespace};
use resources::{BackupTarget, Group};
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
    let selector = schedule.common().selector.clone();
    let selector = Selector::try_from(selector).map_err(|error| refused(error.to_string()))?;
    let selects_all = selector.selects_all();
    let matching = ListParams::default().labels(&selector.to_string());
    let mut claims = match api.kubernetes.all::<PersistentVolumeClaim>().list(&matching).await {
        Err(error) if error.code() == Some(400) => return Err(refused(error.to_string())),
        claims => claims?,
    };
    let namespaces = &schedule.common().namespaces;
    if !namespaces.is_empty() {
        claims.retain(|claim| namespaces.iter().any(|wanted| wanted == namespace(claim)));
    }
    claims.retain(is_bound);
    remove_temporary(api, &mut claims).await?;
    if let Some(spec) = schedule.backups() {
        let targets = api.list().await?;
        let excluded = target_claims(&targets, &spec.target, selects_all);
        claims.retain(|claim| namespace(claim) != api.namespace || !excluded.contains(name(claim)));
    }
    let volumes = api.list::<PersistentVolume>().await?;
    let volumes = BTreeMap::from_iter(volumes.iter().map(|volume| (name(volume), volume)));
    let bound = |claim: &PersistentVolumeClaim| {
        let volume = *volumes.get(volume_name(claim)?)?;
        let volume_id = handle(volume)?.into();
        Some(Claim {
            namespace: namespace(claim).into(),
            name: name(claim).into(),
            volume_id,
            created: created(volume),
        })
    };
    Ok(claims.iter().filter_map(bound).collect())
}

async fn remove_temporary(api: &Api, claims: &mut Vec<PersistentVolumeClaim>) -> Result<()> {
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
fn target_claims<'a>(
    targets: &'a [BackupTarget],
    own: &str,
    selects_all: bool,
) -> BTreeSet<&'a str> {
    let excluded = targets.iter().filter(|&target| selects_all || name(target) == own);
    excluded.filter_map(|target| target.spec.claim_name()).collect()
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
        pods.extend(api.list_in::<Pod>(&namespace).await?);
    }
    let mut singles = Vec::new();
    for claim in claims {
        let key = format!("{}/{}", claim.namespace, claim.name);
        singles.push(Group::from([(key, claim.volume_id)]));
    }
    Ok(merge(singles, &pods))
}

/// Joins the groups that share a pod.
fn merge(mut groups: Vec<Group>, pods: &[Pod]) -> Vec<Group> {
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
    use crate::testing::parse;
    use serde_json::json;

    #[test]
    fn claims_of_targets_are_left_out() {
        let targets = ["own", "other"].map(|name| {
            let directory = json!({ "persistentVolumeClaim": { "claimName": name } });
            BackupTarget::new(name, parse(json!({ "secretName": "s", "directory": directory })))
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
        assert_eq!(
            merge(singles.into(), &pods.map(parse)),
            ["m/a", "n/a n/b n/c", "n/d"].map(group)
        );
    }
}
