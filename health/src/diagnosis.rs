//! The one function from which `status`, the web UI and the support archive take the cluster's health.

use crate::binding::handle;
use crate::condition::Health;
use crate::finding::Finding;
use crate::kubernetes::{Kubernetes, bound_claim, claims, has_terminated};
use crate::observation::Observation;
use crate::{cluster, moves, why};
use k8s_openapi::api::core::v1::{PersistentVolume, Pod};
use resources::meta::full_name;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// The health of a cluster, with the findings that lower it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Diagnosis {
    /// The severity of the worst finding; healthy if there is none.
    pub health: Health,
    /// Each root cause is followed by its consequences. The one that does the most harm comes first.
    pub findings: Vec<Finding>,
}

impl Diagnosis {
    /// The findings whose root cause has the index `root`.
    pub fn consequences(&self, root: usize) -> impl Iterator<Item = &Finding> {
        self.findings.iter().filter(move |finding| finding.caused_by == Some(root))
    }

    /// The root causes, with their indexes.
    pub fn roots(&self) -> impl Iterator<Item = (usize, &Finding)> {
        self.findings.iter().enumerate().filter(|(_, finding)| finding.caused_by.is_none())
    }

    /// The worst finding about each volume, by the volume's id.
    #[must_use]
    pub fn worst_by_volume(&self) -> BTreeMap<&str, &Finding> {
        let mut worst = BTreeMap::new();
        for finding in &self.findings {
            for id in &finding.volumes {
                let known = worst.entry(id.as_str()).or_insert(finding);
                if finding.condition < known.condition {
                    *known = finding;
                }
            }
        }
        worst
    }

    /// The severity of a root cause together with its consequences.
    #[must_use]
    pub fn harm(&self, root: usize) -> Health {
        let own = self.findings[root].health;
        self.consequences(root).map(|finding| finding.health).fold(own, Health::max)
    }
}

/// Diagnoses a cluster. It is healthy only if the leader and every node responded, and neither they nor
/// the objects in `kubernetes`, which may be empty, show a problem.
#[must_use]
pub fn diagnose(seen: &Observation, kubernetes: &Kubernetes) -> Diagnosis {
    let mut findings = cluster::findings(seen, kubernetes);
    findings.extend(why::stuck_objects(seen, kubernetes, &findings));
    findings.extend(moves::findings(kubernetes));
    add_claims(&mut findings, seen, kubernetes);
    add_pods(&mut findings, kubernetes);
    let health = findings.iter().map(|finding| finding.health).max().unwrap_or(Health::Healthy);
    Diagnosis { health, findings }
}

/// A summary lists only some volumes, so the PersistentVolumes supply the claims of the others.
fn add_claims(findings: &mut [Finding], seen: &Observation, kubernetes: &Kubernetes) {
    let mut known = BTreeMap::new();
    for object in kubernetes.all::<PersistentVolume>() {
        let claim = bound_claim(object).map(|(namespace, name)| format!("{namespace}/{name}"));
        known.extend(handle(object).zip(claim));
    }
    for volume in seen.cluster.volumes.iter().filter(|volume| !volume.claim.is_empty()) {
        known.insert(&volume.volume_id, volume.claim.clone());
    }
    let mut claims = vec![BTreeSet::new(); findings.len()];
    for (index, finding) in findings.iter().enumerate() {
        let of_volumes = finding.volumes.iter().filter_map(|id| known.get(id.as_str()));
        for claim in of_volumes.chain(&finding.claims) {
            claims[index].insert(claim.clone());
            claims[finding.caused_by.unwrap_or(index)].insert(claim.clone());
        }
    }
    for (finding, claims) in findings.iter_mut().zip(claims) {
        finding.claims = Vec::from_iter(claims);
    }
}

fn add_pods(findings: &mut [Finding], kubernetes: &Kubernetes) {
    let mut users = BTreeMap::<String, Vec<String>>::new();
    for pod in kubernetes.all::<Pod>().filter(|pod| !has_terminated(pod)) {
        for claim in claims(pod) {
            users.entry(claim).or_default().push(full_name(pod));
        }
    }
    for finding in findings {
        let pods = finding.claims.iter().filter_map(|claim| users.get(claim)).flatten().cloned();
        finding.pods = Vec::from_iter(BTreeSet::from_iter(pods));
    }
}

#[cfg(test)]
mod tests;
