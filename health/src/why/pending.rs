//! Explains a claim that has no volume yet.

use super::{Case, Explanation, unschedulable, waits_for_stork};
use crate::binding::{TOPOLOGY_NODE, TOPOLOGY_ZONE};
use crate::kubernetes::{SELECTED_NODE, class_name, parameter, requested_size};
use crate::observation::size;
use crate::restores::PROGRESS_ANNOTATION;
use crate::{paths, table};
use client::api::{Node, NodeState};
use k8s_openapi::api::core::v1::PersistentVolumeClaim as Claim;
use k8s_openapi::api::storage::v1::StorageClass;
use resources::meta::{annotation, full_name};

impl Case<'_> {
    pub(super) fn pending(&self, claim: &Claim) -> Explanation {
        let Some(class) = self.class_of(claim) else {
            return Explanation::new(
                table::NO_CLASS,
                format!("StorageClass {:?} does not exist", class_name(claim)),
            );
        };
        if let Some(key) = foreign_topology_key(class) {
            return Explanation::new(
                table::FOREIGN_TOPOLOGY,
                format!("its class selects nodes by {key}"),
            );
        }
        let name = full_name(claim);
        let mut messages = self.kubernetes.warnings(claim);
        messages.retain(|message| !table::NO_CLASS.explains(message));
        let had_errors = !messages.is_empty();
        messages.retain(|message| !self.is_superseded(message));
        let mut is_unschedulable = false;
        // Once the scheduler has selected a node, it waits for the volume, and leaves its last
        // refusal in the pod's status.
        if class.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer")
            && annotation(claim, SELECTED_NODE).is_none()
        {
            let Some(pod) = self.kubernetes.users(&name).next() else {
                return Explanation::new(table::NO_CONSUMER, "no pod uses it");
            };
            if let Some(found) = waits_for_stork(pod) {
                return found;
            }
            let refusal = self.kubernetes.users(&name).find_map(unschedulable);
            is_unschedulable = refusal.is_some();
            messages.extend(refusal);
        }
        if let Some(progress) = annotation(claim, PROGRESS_ANNOTATION)
            && !is_unschedulable
        {
            return Explanation::new(table::AWAITS_RESTORE, progress);
        }
        match Explanation::of_messages(&messages) {
            // Only the error has the size of a source's data, or names a broken path or a constraint.
            Some(found)
                if claim.spec.as_ref().is_some_and(|spec| spec.data_source.is_some())
                    || class.allowed_topologies.is_some()
                    || parameter(class, "group").is_some()
                    || paths::broken(self.seen).next().is_some() =>
            {
                found
            }
            Some(found)
                if [table::NO_CAPACITY.cause, table::TOO_FEW_NODES.cause]
                    .contains(&found.cause) =>
            {
                Explanation { facts: self.capacity_report(claim, class), ..found }
            }
            Some(found) => found,
            None if had_errors => Explanation::new(table::RESOLVED, table::RESOLVED.symptom),
            None => Explanation::new(table::NO_PROVISIONER, "no error has been reported"),
        }
    }

    /// Compares what a claim needs with what each node has available.
    fn capacity_report(&self, claim: &Claim, class: &StorageClass) -> String {
        let has = |node: &Node| match node.pool_free_bytes.saturating_sub(node.pool_reserve_bytes) {
            _ if node.state() != NodeState::Up => format!("{} is {}", node.name, node.state()),
            0 => format!("{} is full", node.name),
            free => format!(
                "{} has {} free and {} provisioned",
                node.name,
                size(free),
                size(node.provisioned_bytes)
            ),
        };
        let nodes: Vec<String> = self.seen.cluster.nodes.iter().map(has).collect();
        let need = match parameter(class, "repl").unwrap_or_default() {
            "" | "1" => "each replica needs a node".to_owned(),
            replicas => format!("{replicas} replicas need {replicas} nodes"),
        };
        format!("{need} with capacity for {}; {}", requested_size(claim), nodes.join(", "))
    }
}

/// A key that the driver does not report, if every alternative in `allowedTopologies` has one.
fn foreign_topology_key(class: &StorageClass) -> Option<&str> {
    let mut terms = class.allowed_topologies.iter().flatten().map(|term| {
        let mut keys = term.match_label_expressions.iter().flatten().map(|rule| rule.key.as_str());
        keys.find(|key| ![TOPOLOGY_NODE, TOPOLOGY_ZONE].contains(key))
    });
    let first_key = terms.next().flatten()?;
    if terms.all(|key| key.is_some()) { Some(first_key) } else { None }
}
