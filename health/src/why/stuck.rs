//! Turns the explanations of claims and pods that are stuck into findings, so that `status` is not healthy
//! while `why` has something to say.

use super::{Case, Explanation};
use crate::cause::Cause;
use crate::condition::Condition;
use crate::finding::{Finding, MAX_NAMED};
use crate::kubernetes::{DRIVER, Kubernetes, claims, class_name, pod_phase, volume_name};
use crate::observation::Observation;
use crate::table;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim as Claim, Pod};
use k8s_openapi::api::storage::v1::StorageClass;
use resources::Resource;
use resources::meta::{created, full_name, namespace};
use std::collections::BTreeSet;

/// Errors are normal for this long after an object was created, while Kubernetes retries.
const CLAIM_GRACE_MS: i64 = 20_000;
/// The pod that a new one replaces may take 30 s to stop.
const POD_GRACE_MS: i64 = 60_000;
/// Examining one object searches all others.
const MAX_EXAMINED: usize = 500;
/// A tenant can write the Events that an explanation quotes.
const MAX_TEXT: usize = 400;
/// What passes by itself, or has nothing to do with Holdfast.
const HARMLESS: [Cause; 8] = [
    table::NO_CONSUMER,
    table::NO_PROVISIONER,
    table::NOT_READY,
    table::AWAITS_RESTORE,
    table::FENCING,
    table::RESOLVED,
    table::OWN_WARNING,
    table::UNKNOWN,
];

/// Whether a diagnosis needs the Events of claims and pods, and all volumes.
#[must_use]
pub fn has_waiting_objects(kubernetes: &Kubernetes) -> bool {
    !waiting_namespaces(kubernetes).is_empty()
}

/// The namespaces whose Events a diagnosis needs.
#[must_use]
pub fn waiting_namespaces(kubernetes: &Kubernetes) -> BTreeSet<&str> {
    waiting_claims(kubernetes)
        .map(namespace)
        .chain(waiting_pods(kubernetes).map(namespace))
        .collect()
}

fn waiting_claims(kubernetes: &Kubernetes) -> impl Iterator<Item = &Claim> {
    kubernetes.all().filter(|claim| is_waiting(kubernetes, claim)).take(MAX_EXAMINED)
}

fn waiting_pods(kubernetes: &Kubernetes) -> impl Iterator<Item = &Pod> {
    let pending = kubernetes.all().filter(|pod| pod_phase(pod) == "Pending");
    pending.filter(|pod| claims(pod).next().is_some()).take(MAX_EXAMINED)
}

fn has_error(claim: &Claim) -> bool {
    let conditions = claim.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.into_iter().any(|condition| condition.type_.ends_with("Error"))
}

/// A class that does not exist is taken for Holdfast's only if it is named so.
fn is_waiting(kubernetes: &Kubernetes, claim: &Claim) -> bool {
    if !volume_name(claim).is_empty() && !has_error(claim) {
        return false;
    }
    match kubernetes.find::<StorageClass>(class_name(claim)) {
        Some(class) => class.provisioner == DRIVER,
        None => class_name(claim).starts_with("holdfast"),
    }
}

/// The first few claims and pods that are stuck for a reason that none of `findings` has.
pub(crate) fn stuck_objects(
    seen: &Observation,
    kubernetes: &Kubernetes,
    findings: &[Finding],
) -> Vec<Finding> {
    let case = Case { seen, kubernetes, findings };
    let lists_all = seen.cluster.volumes.len() as u64 >= seen.cluster.volume_count;
    if case.unverified().is_some() || !lists_all {
        return Vec::new();
    }
    let claims =
        waiting_claims(kubernetes).filter_map(|claim| case.stuck_claim(claim)).take(MAX_NAMED);
    let pods = waiting_pods(kubernetes).filter_map(|pod| case.stuck_pod(pod)).take(MAX_NAMED);
    claims.chain(pods).collect()
}

impl Case<'_> {
    fn is_older(&self, object: &impl Resource, milliseconds: i64) -> bool {
        let age = self.seen.unix_ms.cast_signed() - created(object).as_millisecond();
        age >= milliseconds && object.meta().deletion_timestamp.is_none()
    }

    fn stuck_claim(&self, claim: &Claim) -> Option<Finding> {
        if !self.is_older(claim, CLAIM_GRACE_MS) {
            return None;
        }
        let name = full_name(claim);
        let explanation = match volume_name(claim) {
            "" => self.pending(claim).causing(&format!("claim {name} is pending")),
            _ => self.change(claim)?.causing(&format!("claim {name}")),
        };
        finding(Condition::ClaimStuck, explanation, vec![name])
    }

    fn stuck_pod(&self, pod: &Pod) -> Option<Finding> {
        if !self.is_older(pod, POD_GRACE_MS) {
            return None;
        }
        let mut ours = Vec::new();
        for name in claims(pod) {
            let claim = self.kubernetes.find::<Claim>(&name)?;
            if self.is_foreign(claim) {
                continue;
            }
            // A claim that is not bound, and a volume that is not usable, have their own findings.
            let volume = self.volume_of(claim).filter(|_| !volume_name(claim).is_empty())?;
            if self.blocker(volume).is_some() {
                return None;
            }
            ours.push(claim);
        }
        let names = Vec::from_iter(ours.iter().map(|claim| full_name(*claim)));
        let explanation = self.waiting(pod, &ours).filter(|_| !ours.is_empty())?;
        let explanation = explanation.naming("NODE", crate::kubernetes::node_name(pod));
        let effect = format!("pod {} does not start", full_name(pod));
        finding(Condition::PodStuck, explanation.causing(&effect), names)
    }
}

fn finding(condition: Condition, explanation: Explanation, claims: Vec<String>) -> Option<Finding> {
    let Explanation { facts, cause, next, .. } = explanation;
    let mut known = HARMLESS.into_iter().chain(Condition::ALL.iter().map(|other| other.cause()));
    if known.any(|row| row.cause == cause) {
        return None;
    }
    let printable = facts.chars().map(|letter| if letter.is_control() { ' ' } else { letter });
    let text: String = printable.take(MAX_TEXT).collect();
    let general = Finding { claims, ..Finding::new(condition, text) };
    // A tenant's Event may have selected the row.
    Some(if table::is_drastic(cause, &next) { general } else { Finding { cause, next, ..general } })
}
