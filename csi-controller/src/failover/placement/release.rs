//! Pods that wait in vain. They have never run, and are deleted, so that their controllers make others:
//!
//! - bound to a node where they need not, or cannot, go any more: the pod whose volume they shared is gone, or the node is
//!   lost or takes nobody;
//! - sent by the scheduler to another node than that of their volume: nobody was asked in time, or the volume was taken
//!   only afterwards. Its user may stay until they are ready, so that their rollout would never end.

use super::GOES_TO;
use super::admission::Candidate;
use super::server::Placement;
use crate::failover::kubernetes::{CallError, Deletion};
use crate::failover::note::{Note, Subject};
use crate::failover::observe::View;
use crate::failover::views::{Phase, PodId, PodView};
use core::time::Duration;
use k8s_openapi::api::core::v1::{NodeSelectorRequirement, Pod};
use std::collections::BTreeMap;
use tokio::time::sleep;

/// Between two looks.
const LOOK: Duration = Duration::from_secs(1);

/// Where a pod waits, with the node's name.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Waits {
    /// For the node that it was bound to.
    For(String),
    /// On the node that the scheduler chose.
    On(String),
}

impl Waits {
    /// `None` for a pod that is never made anew; else with the pod as its controller made it.
    fn of(mut pod: Pod) -> Option<(Self, Candidate)> {
        let view = PodView::from(&pod);
        let bound = undo(&mut pod);
        if view.node.is_empty() {
            return Some((Self::For(bound?), Candidate::of(pod, "")?));
        }
        // Only a rollout waits for ever, and a Job would count the deletion as a failure.
        let of_rollout = view.controller.as_deref() == Some("ReplicaSet");
        if !of_rollout || view.phase != Phase::Pending || names_its_node(&pod) {
            return None;
        }
        pod.spec.as_mut()?.node_name = None;
        Some((Self::On(view.node), Candidate::of(pod, "")?))
    }

    fn is_in_vain(&self, pod: &Candidate, others: &[PodView], view: &View) -> bool {
        match self {
            Self::For(node) => pod.advice(others, view).only.as_ref() != Some(node),
            Self::On(node) => {
                // Two that wait on two nodes must not both give way.
                let runs = |other: &&PodView| other.phase == Phase::Running;
                let running: Vec<PodView> = others.iter().filter(runs).cloned().collect();
                pod.advice(&running, view).only.is_some_and(|home| home != *node)
            }
        }
    }

    /// Looks in a row that have to find it in vain. While the API server cannot ask us, each new pod may go astray again.
    const fn looks(&self) -> u32 {
        match self {
            Self::For(_) => 2,
            Self::On(_) => 10,
        }
    }

    fn reason(&self) -> String {
        match self {
            Self::For(node) => format!(
                "waited for node {node}, where its volume was in use; that is over, or the node takes no pods"
            ),
            Self::On(node) => format!("waited on node {node} for a volume in use on another one"),
        }
    }
}

/// Whether its template has a `nodeName`, which its successor would have as well. The scheduler's binding owns no field.
fn names_its_node(pod: &Pod) -> bool {
    let makers = pod.metadata.managed_fields.iter().flatten().filter(|by| by.subresource.is_none());
    makers.filter_map(|by| by.fields_v1.as_ref()).any(|it| it.0["f:spec"]["f:nodeName"].is_object())
}

/// Takes out of a pod what [`super::admission`] put in; returns the node's name.
fn undo(pod: &mut Pod) -> Option<String> {
    let node = pod.metadata.annotations.as_ref()?.get(GOES_TO)?.clone();
    let affinity = pod.spec.as_mut()?.affinity.as_mut()?.node_affinity.as_mut()?;
    let required = &mut affinity.required_during_scheduling_ignored_during_execution;
    let terms = &mut required.as_mut()?.node_selector_terms;
    let ours = |field: &NodeSelectorRequirement| {
        field.key == "metadata.name"
            && field.values.as_deref() == Some(core::slice::from_ref(&node))
    };
    for term in &mut *terms {
        let fields = term.match_fields.as_mut()?;
        let last = fields.iter().rposition(ours)?;
        fields.remove(last);
    }
    terms.retain(|term| {
        let some = |list: &Option<Vec<_>>| list.as_ref().is_some_and(|list| !list.is_empty());
        some(&term.match_fields) || some(&term.match_expressions)
    });
    if terms.is_empty() {
        *required = None;
    }
    Some(node)
}

impl Placement {
    /// Makes such pods anew, for ever.
    pub async fn release(self) {
        let mut before: BTreeMap<PodId, u32> = BTreeMap::new();
        loop {
            sleep(LOOK).await;
            let found = match self.in_vain().await {
                Ok(found) => found,
                Err(error) => {
                    tracing::debug!(%error, "cannot look for pods that wait in vain");
                    continue;
                }
            };
            let mut now = BTreeMap::new();
            for (pod, waits) in found {
                let looks = before.get(&pod).map_or(1, |looks| looks + 1);
                if looks >= waits.looks()
                    && let Err(error) = self.remake(&pod, &waits).await
                {
                    tracing::warn!(%error, "a pod that waits in vain was not made anew");
                }
                now.insert(pod, looks);
            }
            before = now;
        }
    }

    async fn in_vain(&self) -> Result<Vec<(PodId, Waits)>, CallError> {
        let Some(view) = self.view() else { return Ok(Vec::new()) };
        let mut found = Vec::new();
        let mut namespaces: BTreeMap<String, Vec<PodView>> = BTreeMap::new();
        for (waits, pod) in self.kubernetes().pending().await?.into_iter().filter_map(Waits::of) {
            // Pods of other storage must not cost a list of their namespace each second.
            if matches!(waits, Waits::On(_)) && !pod.has_volumes(&view) {
                continue;
            }
            let namespace = &pod.id().namespace;
            if !namespaces.contains_key(namespace) {
                let pods = self.kubernetes().pods_in(namespace).await?;
                namespaces.insert(namespace.clone(), pods);
            }
            if waits.is_in_vain(&pod, &namespaces[namespace], &view) {
                found.push((pod.id().clone(), waits));
            }
        }
        Ok(found)
    }

    async fn remake(&self, pod: &PodId, waits: &Waits) -> Result<(), CallError> {
        if self.kubernetes().delete(pod, false).await? == Deletion::Gone {
            return Ok(());
        }
        let text = format!("{}: made anew", waits.reason());
        tracing::info!(pod = format!("{}/{}", pod.namespace, pod.name), "{text}");
        let subject = Subject::Pod(pod.clone());
        self.say(Note { subject, reason: "PlacedAnew".into(), text, warning: false }).await
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::failover::placement::advice::tests::{pod, view};
    use serde_json::{Value, json};

    type Row = (&'static str, fn(&mut Value, &mut PodView, &mut View), bool);

    /// The new pod of a rollout is on n2; the old one runs on n1 with the volume.
    #[test]
    fn a_pod_on_another_node_than_its_volume_is_made_anew_if_that_helps() {
        let rows: &[Row] = &[
            ("astray", |_, _, _| {}, true),
            ("beside the old one", |new, _, _| new["spec"]["nodeName"] = "n1".into(), false),
            ("the old one ends", |_, old, _| old.terminating = true, false),
            ("the old one waits, too", |_, old, _| old.phase = Phase::Pending, false),
            (
                "the volume's node is lost",
                |_, _, v| v.cluster.nodes[0].state = "lost".into(),
                false,
            ),
            (
                "the volume's node is cordoned",
                |_, _, v| v.nodes.get_mut("n1").unwrap().cordoned = true,
                false,
            ),
            (
                "it selects other nodes",
                |new, _, _| new["spec"]["nodeSelector"] = json!({ "disk": "ssd" }),
                false,
            ),
            (
                "it names its node",
                |new, _, _| {
                    let fields = json!({ "f:spec": { "f:nodeName": {} } });
                    new["metadata"]["managedFields"] = json!([{ "fieldsV1": fields }]);
                },
                false,
            ),
            (
                "of a Job",
                |new, _, _| new["metadata"]["ownerReferences"][0]["kind"] = "Job".into(),
                false,
            ),
            ("it runs", |new, _, _| new["status"] = json!({ "phase": "Running" }), false),
        ];
        for (name, change, wanted) in rows {
            let owner = json!({
                "apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "r", "uid": "1", "controller": true });
            let claim = json!({ "name": "data", "persistentVolumeClaim": { "claimName": "data" } });
            let mut new = json!({
                "metadata": { "namespace": "db", "name": "new", "ownerReferences": [owner] },
                "spec": { "nodeName": "n2", "containers": [], "volumes": [claim] },
            });
            let (mut old, mut view) = (pod("old", "n1", &["data"]), view());
            change(&mut new, &mut old, &mut view);
            let waits = Waits::of(serde_json::from_value(new).unwrap());
            let in_vain = waits.is_some_and(|(waits, new)| waits.is_in_vain(&new, &[old], &view));
            assert_eq!(in_vain, *wanted, "{name}");
        }
    }

    #[test]
    fn what_was_put_in_is_taken_out_again() {
        let named = json!({ "key": "metadata.name", "operator": "In", "values": ["n1"] });
        let disk = json!([{ "key": "disk", "operator": "Exists" }]);
        // Terms as they are, and as they were; `null`: none at all.
        let table = [
            (json!([{ "matchFields": [named] }]), Value::Null),
            (
                json!([{ "matchExpressions": disk, "matchFields": [named] }]),
                json!([{ "matchExpressions": disk, "matchFields": [] }]),
            ),
            (json!([{ "matchFields": [named, named] }]), json!([{ "matchFields": [named] }])),
        ];
        for (terms, wanted) in table {
            let required = json!({ "nodeSelectorTerms": terms });
            let affinity = json!({ "nodeAffinity": {
                "requiredDuringSchedulingIgnoredDuringExecution": required } });
            let mut pod: Pod = serde_json::from_value(json!({
                "metadata": { "annotations": { GOES_TO: "n1" } },
                "spec": { "containers": [], "affinity": affinity },
            }))
            .unwrap();
            assert_eq!(undo(&mut pod).as_deref(), Some("n1"));
            let spec = serde_json::to_value(pod.spec).unwrap();
            let left = &spec["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
                ["nodeSelectorTerms"];
            assert_eq!(*left, wanted);
        }
        assert_eq!(undo(&mut Pod::default()), None);
    }
}
