//! Keeps new pods off a node while it is down, and until it has cleaned up afterwards.

use super::{Action, Round};
use core::time::Duration;
use k8s::{Phase, PodView};

/// The taint is removed once a node has been up and clean for this long.
const UNTAINT_DELAY: Duration = Duration::from_secs(10);
/// How long a node that is up may take to clean up. A stale attachment concerns only its own volume,
/// so it must not keep the whole node unschedulable.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(60);

impl Round<'_> {
    /// Taints the down node `name` if necessary. Returns whether it is tainted or about to be.
    pub(super) fn taint(&mut self, name: &str) -> bool {
        // No pod can be scheduled on a node that Kubernetes does not have.
        if self.observed.nodes.get(name).is_none_or(|node| node.fenced) {
            return true;
        }
        let due = self.due(&format!("taint {name}"));
        if due {
            self.actions.push(Action::Taint { node: name.to_owned() });
        }
        due
    }

    /// Removes the taint of node `name` once kubelet has unstaged the volumes of the pods that were
    /// moved. It will not unstage those of pods that are still running.
    pub(super) fn untaint_if_clean(&mut self, name: &str) {
        let observed = self.observed;
        let Some(attachments) = observed.attachments.get(name) else { return };
        let stays = |pod: &&PodView| pod.phase == Phase::Running && !pod.terminating;
        let in_use = |volume: &str| {
            let pods = observed.pods.get(name).into_iter().flatten().filter(stays);
            pods.flat_map(|pod| pod.bound(&observed.claims)).any(|claim| claim.is_of(volume))
        };
        let clean = observed.stale_on(name, attachments).all(in_use);
        let mut has_been = |what: &str, time: Duration| {
            let since = self.memory.since(&mut self.pending, &format!("{what} {name}"), self.now);
            self.now >= since + time + self.delay
        };
        if has_been("up", CLEANUP_TIMEOUT) || (clean && has_been("clean", UNTAINT_DELAY)) {
            self.actions.push(Action::Untaint { node: name.to_owned() });
        }
    }
}
