//! Explains what a failover has left behind, and what would prevent the next one.

use super::{Case, Explanation};
use crate::condition::Condition;
use crate::kubernetes::{MANAGER_LABEL, NAME_LABEL, node_name};
use crate::table;
use client::api::{DeadMount, NodeState, Volume};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim as Claim, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use resources::ResourceExt;
use resources::meta::{self, full_name};

fn controller(object: &impl ResourceExt) -> Option<&OwnerReference> {
    object.owner_references().iter().find(|owner| owner.controller == Some(true))
}

impl Case<'_> {
    /// Names the pods that have a dead mount on a node.
    pub(super) fn dead_mounts(&self, node: u64) -> Option<Explanation> {
        let describe = |mount: &DeadMount| {
            let pod = self.kubernetes.all::<Pod>().find(|pod| meta::uid(*pod) == mount.pod_uid);
            let pod = pod.map_or_else(|| format!("with UID {}", mount.pod_uid), full_name);
            let volume = self.seen.volume_name(&mount.volume_id);
            format!("pod {pod} has a dead mount of {volume}")
        };
        let mounts: Vec<_> = self.seen.report(node)?.dead_mounts.iter().map(describe).collect();
        (!mounts.is_empty())
            .then(|| Explanation::new(Condition::DeadMount.cause(), mounts.join("; ")))
    }

    /// Explains a volume that was fenced off a node that is still down, and that no pod asks for.
    pub(super) fn not_replaced(&self, volume: &Volume) -> Option<Explanation> {
        let node = self.seen.node(&volume.fenced_node_name);
        let node = &node.filter(|node| node.state() == NodeState::Down)?.name;
        let claim = self.kubernetes.find::<Claim>(&volume.claim)?;
        if self.kubernetes.users(&volume.claim).next().is_some() {
            return None;
        }
        let mut facts =
            vec![format!("it was fenced off {node}, which is down, and no new pod uses it")];
        if let Some(owner) = controller(claim) {
            facts.push(format!("it belongs to {} {}", owner.kind, owner.name));
        }
        if let Some(operator) = meta::label(claim, MANAGER_LABEL) {
            for pod in self.kubernetes.all::<Pod>() {
                if meta::label(pod, NAME_LABEL) == Some(operator) && node_name(pod) == node {
                    facts.push(format!("its operator's pod {} was on {node} too", full_name(pod)));
                }
            }
        }
        Some(Explanation::new(table::NOT_REPLACED, facts.join("; ")).naming("NODE", node))
    }

    /// Explains a pod that would fail over, but for a claim with a single replica.
    pub(super) fn cannot_fail_over(&self, pod: &Pod, claims: &[&Claim]) -> Option<Explanation> {
        let opted_out = meta::annotation(pod, "holdfast.dev/failover") == Some("disabled");
        let owner = controller(pod)?;
        if opted_out || owner.kind == "DaemonSet" {
            return None;
        }
        let replicas = |claim: &Claim| self.volume_of(claim).map(|volume| volume.repl);
        let has_replicated_claim = claims.iter().any(|claim| replicas(claim) > Some(1));
        if !has_replicated_claim {
            return None;
        }
        let single = full_name(*claims.iter().find(|claim| replicas(claim) == Some(1))?);
        let facts = format!("it cannot fail over, because claim {single} has only one replica");
        Some(Explanation::new(table::CANNOT_FAIL_OVER, facts))
    }
}
