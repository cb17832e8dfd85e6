//! Answers a user who may read only the pods, claims and Events of one namespace.
//!
//! Such a user cannot query the cluster. The diagnosis reaches it as Events of its claims.

use super::{Answer, Error, Explanation, Query, known_problem, only_answer, unschedulable};
use crate::condition::Condition;
use crate::kubernetes::{Kubernetes, claims, is_from_diagnosis, last_seen, pod_phase, volume_name};
use crate::restores::PROGRESS_ANNOTATION;
use crate::table;
use k8s_openapi::api::core::v1::{Event, PersistentVolumeClaim as Claim, Pod};
use resources::meta::{annotation, full_name};

const ASK: &str = "Show this to an administrator, who sees the evidence with `holdfast status`.";

/// The namespace in `[KIND/][NAMESPACE/]NAME`, if it has one.
#[must_use]
pub fn namespace_in(name: &str) -> Option<&str> {
    let (namespace, _) = Query::parse(name).name.split_once('/')?;
    // The text of an error may have a slash too.
    (!name.contains(' ')).then_some(namespace)
}

/// Like [`super::why`] for a pod, a claim or an error, from the objects of one namespace alone.
///
/// # Errors
/// If no object has this name, or several do.
pub fn why_as_tenant(kubernetes: &Kubernetes, name: &str) -> Result<Answer, Error> {
    let query = Query::parse(name);
    let mut found = Vec::new();
    for claim in kubernetes.all::<Claim>() {
        if query.allows("claim") && query.matches(&full_name(claim)) {
            found.push((format!("claim/{}", full_name(claim)), of_claim(kubernetes, claim)));
        }
    }
    for pod in kubernetes.all::<Pod>() {
        if query.allows("pod") && query.matches(&full_name(pod)) {
            found.push((format!("pod/{}", full_name(pod)), of_pod(kubernetes, pod)));
        }
    }
    let answer = only_answer(found)?.or_else(|| known_problem(name));
    answer.ok_or_else(|| Error::NotInNamespace(name.to_owned()))
}

fn of_claim(kubernetes: &Kubernetes, claim: &Claim) -> Answer {
    let name = full_name(claim);
    if !volume_name(claim).is_empty() {
        let finding = announced(kubernetes, claim);
        return Answer { subject: format!("claim {name} is bound"), finding };
    }
    let progress = annotation(claim, PROGRESS_ANNOTATION);
    let mut messages = kubernetes.warnings(claim);
    messages.extend(kubernetes.users(&name).find_map(unschedulable));
    let finding = progress
        .map(|progress| Explanation::new(table::AWAITS_RESTORE, progress))
        .or_else(|| Explanation::of_messages(&messages))
        .or_else(|| announced(kubernetes, claim))
        .unwrap_or_else(|| match kubernetes.users(&name).next() {
            Some(_) => Explanation::new(table::NO_PROVISIONER, "no error has been reported"),
            None => Explanation::new(table::NO_CONSUMER, "no pod uses it"),
        });
    Answer { subject: format!("claim {name} is pending"), finding: Some(finding) }
}

fn of_pod(kubernetes: &Kubernetes, pod: &Pod) -> Answer {
    let subject = format!("pod {} is {}", full_name(pod), pod_phase(pod).to_lowercase());
    for name in claims(pod) {
        let Some(claim) = kubernetes.find::<Claim>(&name) else {
            let missing = Explanation::new(table::NO_CLAIM, format!("claim {name} does not exist"));
            return Answer { subject, finding: Some(missing) };
        };
        let answer = of_claim(kubernetes, claim);
        if let Some(finding) = answer.finding {
            return Answer { subject, finding: Some(finding.causing(&answer.subject)) };
        }
    }
    let mut messages = Vec::from_iter(unschedulable(pod));
    if pod_phase(pod) == "Pending" {
        messages.extend(kubernetes.warnings(pod));
    }
    Answer { subject, finding: Explanation::of_messages(&messages) }
}

/// The finding in the newest Event that a diagnosis has written about `claim`.
fn announced(kubernetes: &Kubernetes, claim: &Claim) -> Option<Explanation> {
    let events = kubernetes.all::<Event>().filter(|event| {
        is_from_diagnosis(event) && event.involved_object.uid == claim.metadata.uid
    });
    let newest = events.max_by_key(|event| last_seen(event))?;
    if newest.type_.as_deref() != Some("Warning") {
        return None;
    }
    let reason = newest.reason.as_deref().unwrap_or_default();
    let row = Condition::from_reason(reason).unwrap_or(Condition::UnknownState).cause();
    let time = last_seen(newest).unwrap_or_default().strftime("%H:%M:%S UTC");
    let facts = format!("{}, as of {time}", newest.message.as_deref().unwrap_or_default());
    Some(Explanation { next: ASK.into(), ..Explanation::new(row, facts) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kubernetes::{DIAGNOSIS_REPORTER, decodable};
    use serde_json::{Value, json};
    use types::ErrorCode;

    fn event(reporter: &str, reason: &str, message: &str, second: u32) -> Value {
        json!({
            "kind": "Event",
            "involvedObject": { "uid": "u" },
            "reportingComponent": reporter,
            "type": if reason == "Healthy" { "Normal" } else { "Warning" },
            "reason": reason,
            "message": message,
            "eventTime": format!("2026-01-01T00:00:0{second}.000000Z"),
        })
    }

    #[test]
    fn pod_and_claim_are_explained_by_the_newest_event_that_applies() {
        let down = event(DIAGNOSIS_REPORTER, "NodeDown", "a node is down (n2)", 2);
        let over = event(DIAGNOSIS_REPORTER, "Healthy", "", 3);
        let refusal = event("csi", "ProvisioningFailed", &ErrorCode::PoolFull.tag("n1"), 1);
        for (volume, events, expected) in [
            ("pv", vec![], None),
            ("pv", vec![refusal.clone()], None),
            ("pv", vec![down.clone(), refusal.clone()], Some("is down (n2)")),
            ("pv", vec![over, down], None),
            ("", vec![refusal], Some("PoolFull")),
        ] {
            let mut objects = vec![
                json!({
                    "kind": "PersistentVolumeClaim",
                    "metadata": { "namespace": "shop", "name": "data", "uid": "u" },
                    "spec": { "volumeName": volume },
                }),
                json!({
                    "kind": "Pod",
                    "metadata": { "namespace": "shop", "name": "pg" },
                    "spec": { "volumes": [{ "persistentVolumeClaim": { "claimName": "data" } }] },
                }),
            ];
            objects.extend(events);
            let kubernetes = Kubernetes { objects: decodable(objects), ..Kubernetes::default() };
            for name in ["data", "pod/shop/pg"] {
                let finding = why_as_tenant(&kubernetes, name).expect("a known name").finding;
                match (finding, expected) {
                    (Some(found), Some(part)) => assert!(found.facts.contains(part), "{found:?}"),
                    (found, expected) => assert_eq!((found, expected), (None, None)),
                }
            }
            assert_eq!(why_as_tenant(&kubernetes, "n1"), Err(Error::NotInNamespace("n1".into())));
        }
    }

    #[test]
    fn namespace_is_taken_from_the_name() {
        let names = ["pg", "pod/pg", "shop/pg", "pvc/shop/data", "an I/O error"];
        assert_eq!(names.map(namespace_in), [None, None, Some("shop"), Some("shop"), None]);
    }
}
