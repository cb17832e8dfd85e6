//! Explains what a failover has left behind, and what would prevent the next one.

use super::{CLAIM, Case, Finding};
use crate::condition::Condition;
use crate::kubernetes::{full_name, items, text};
use crate::observation::label;
use crate::table;
use client::api::{DeadMount, NodeState, Volume};
use serde_json::Value;

fn controller(object: &Value) -> Option<&Value> {
    items(object, "/metadata/ownerReferences").iter().find(|owner| owner["controller"] == true)
}

impl Case<'_> {
    /// Names the pods that have a dead mount on a node.
    pub(super) fn dead_mounts(&self, node: u64) -> Option<Finding> {
        let describe = |mount: &DeadMount| {
            let pod =
                self.kubernetes.all("Pod").find(|pod| pod["metadata"]["uid"] == mount.pod_uid);
            let pod = pod.map_or_else(|| format!("with UID {}", mount.pod_uid), full_name);
            let volume = self.seen.volume(&mount.volume_id).map_or(mount.volume_id.as_str(), label);
            format!("pod {pod} has a dead mount of {volume}")
        };
        let mounts: Vec<_> = self.seen.report(node)?.dead_mounts.iter().map(describe).collect();
        (!mounts.is_empty()).then(|| Finding::new(Condition::DeadMount.cause(), mounts.join("; ")))
    }

    /// Explains a volume that was fenced off a node that is still down, and that no pod asks for.
    pub(super) fn not_replaced(&self, volume: &Volume) -> Option<Finding> {
        let node = self.seen.node(&volume.fenced_node_name);
        let node = &node.filter(|node| node.state() == NodeState::Down)?.name;
        let claim = self.kubernetes.find(CLAIM, &volume.claim)?;
        if self.kubernetes.users(&volume.claim).next().is_some() {
            return None;
        }
        let mut facts =
            vec![format!("it was fenced off {node}, which is down, and no new pod uses it")];
        if let Some(owner) = controller(claim) {
            facts.push(format!("it belongs to {} {}", text(owner, "/kind"), text(owner, "/name")));
        }
        let operator = &claim["metadata"]["labels"]["app.kubernetes.io/managed-by"];
        let is_stranded_operator = |pod: &&Value| {
            operator.is_string()
                && pod["metadata"]["labels"]["app.kubernetes.io/name"] == *operator
                && pod["spec"]["nodeName"] == *node
        };
        let operators = self.kubernetes.all("Pod").filter(is_stranded_operator);
        facts.extend(
            operators.map(|pod| format!("its operator's pod {} was on {node} too", full_name(pod))),
        );
        Some(Finding::new(table::NOT_REPLACED, facts.join("; ")).naming("NODE", node))
    }

    /// Explains a pod that would fail over, but for a claim with a single replica.
    pub(super) fn cannot_fail_over(&self, pod: &Value, claims: &[&Value]) -> Option<Finding> {
        let opted_out = pod["metadata"]["annotations"]["holdfast.dev/failover"] == "disabled";
        let owner = controller(pod)?;
        if opted_out || owner["kind"] == "DaemonSet" {
            return None;
        }
        let replicas = |claim: &Value| self.volume_of(claim).map(|volume| volume.repl);
        let has_replicated_claim = claims.iter().any(|claim| replicas(claim) > Some(1));
        if !has_replicated_claim {
            return None;
        }
        let single = full_name(claims.iter().find(|claim| replicas(claim) == Some(1))?);
        let facts = format!("it cannot fail over, because claim {single} has only one replica");
        Some(Finding::new(table::CANNOT_FAIL_OVER, facts))
    }
}
