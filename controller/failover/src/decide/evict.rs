//! Decides which pods without volumes leave a node that is down, because a failover needs them.
//!
//! Kubernetes would evict them five minutes later. The deletion is as graceful as its own, so it is safe
//! even if the pod is still running (docs/internals/decisions/failover.md).

use super::need::Need;
use super::{Action, Round};
use k8s::{PodView, SharedService};

impl Round<'_> {
    /// Takes the DNS and webhook pods of the down node `name` out of their Services.
    pub(super) fn evict_shared_services(&mut self, name: &str, is_tainted: bool) {
        let observed = self.observed;
        for pod in observed.pods.get(name).into_iter().flatten() {
            let Some(service) = pod.service else { continue };
            // A tenant can give its pods the labels of the webhook.
            let is_foreign =
                service == SharedService::Webhook && pod.id.namespace != observed.namespace;
            // The node may have lost only its replicator, and then a pod that has no other place still works.
            let is_tied = pod.tied_to(name, &observed.nodes, &observed.claims).is_some();
            let may_leave = self.is_evictable(name, pod) && !is_foreign && !is_tied;
            if may_leave && self.move_is_due(pod) && is_tainted {
                self.evict(name, pod, Need::Service(service));
            }
        }
    }

    /// Evicts the operator of `pod` from every node that is down.
    pub(super) fn evict_operator_of(&mut self, pod: &PodView) {
        let Some(operator) = &pod.operator else { return };
        let observed = self.observed;
        for node in observed.down_nodes() {
            for other in observed.pods.get(node).into_iter().flatten() {
                if other.application.as_ref() == Some(operator) && self.is_evictable(node, other) {
                    self.evict(node, other, Need::Operator);
                }
            }
        }
    }

    fn evict(&mut self, node: &str, pod: &PodView, need: Need) {
        self.push_once(Action::Evict { node: node.to_owned(), pod: pod.id.clone(), need });
    }

    /// A pod with claims is left to the usual rules. One that came to `node` after its failure may be a
    /// replacement that tolerates the taint, and would be followed by another.
    fn is_evictable(&self, node: &str, pod: &PodView) -> bool {
        pod.controller.as_deref() == Some("ReplicaSet")
            && pod.claims.is_empty()
            && !pod.opted_out
            && !pod.terminating
            && self.memory.first_pods.get(node).is_some_and(|uids| uids.contains(&pod.id.uid))
    }
}
