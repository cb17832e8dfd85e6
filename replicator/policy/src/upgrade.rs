//! The leader's part in an upgrade (R33): it compares the nodes' digests with its own, and decides
//! when to raise the cluster version.

use core::time::Duration;
use metadata::{ClusterVersion, NodeStatus, State};
use std::collections::BTreeMap;
use types::{Instant, NodeId};

/// [`State::digest`] at one applied index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Digest {
    pub applied: u64,
    pub hash: u64,
}

impl Digest {
    #[must_use]
    pub fn of(state: &State) -> Self {
        Self { applied: state.applied, hash: state.digest() }
    }
}

/// What one leader knows. The default never finalizes by itself.
#[derive(Debug, Default)]
pub struct Upgrade {
    /// How long the cluster must be healthy on the new builds.
    finalize_after: Option<Duration>,
    ready_since: Option<Instant>,
    /// The result of the last comparison with each node.
    agrees: BTreeMap<NodeId, bool>,
}

impl Upgrade {
    #[must_use]
    pub fn new(finalize_after: Option<Duration>) -> Self {
        Self { finalize_after, ..Self::default() }
    }

    /// Compares the digests if they are of the same index. Returns whether `node` has just diverged.
    pub fn compare(&mut self, node: NodeId, theirs: Digest, ours: Digest) -> bool {
        if theirs.applied != ours.applied {
            return false;
        }
        let had_diverged = self.has_diverged(node);
        let agrees = theirs == ours;
        self.agrees.insert(node, agrees);
        !agrees && !had_diverged
    }

    #[must_use]
    pub fn has_diverged(&self, node: NodeId) -> bool {
        self.agrees.get(&node) == Some(&false)
    }

    /// Called when `node` has restarted, perhaps with another build.
    pub(crate) fn restarted(&mut self, node: NodeId) {
        // An agreement has to be shown again, but a divergence stands until it is disproved.
        if !self.has_diverged(node) {
            self.agrees.remove(&node);
        }
    }

    /// The version to which the leader `here` should raise the cluster now, if any.
    pub(crate) fn due(
        &mut self,
        state: &State,
        here: NodeId,
        degraded: impl FnOnce() -> bool,
        now: Instant,
    ) -> Option<ClusterVersion> {
        let after = self.finalize_after?;
        let ready = state.nodes.values().all(|node| {
            node.build.versions.newest > state.version
                && node.status == NodeStatus::Up
                && (node.node == here || self.agrees.get(&node.node) == Some(&true))
        });
        let ready = ready && state.attainable_version() > state.version && !degraded();
        if !ready {
            self.ready_since = None;
            return None;
        }
        let ready_since = *self.ready_since.get_or_insert(now);
        (now.since(ready_since) >= after).then(|| state.attainable_version())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::info;
    use metadata::Node;

    const NODE: NodeId = NodeId(1);
    const LEADER: NodeId = NodeId(2);
    const OURS: Digest = Digest { applied: 5, hash: 1 };

    fn state(newest: u32, status: NodeStatus) -> State {
        let mut node = Node::new(info(1), status);
        node.build.versions.newest = ClusterVersion(newest);
        State { nodes: BTreeMap::from([(NODE, node)]).into(), ..State::default() }
    }

    #[test]
    fn only_digests_of_the_same_index_are_compared() {
        let mut upgrade = Upgrade::default();
        for (applied, hash, news, diverged) in [
            (4, 2, false, false),
            (5, 2, true, true),
            (5, 2, false, true),
            (6, 1, false, true),
            (5, 1, false, false),
        ] {
            assert_eq!(upgrade.compare(NODE, Digest { applied, hash }, OURS), news);
            assert_eq!(upgrade.has_diverged(NODE), diverged);
        }
    }

    #[test]
    fn any_trouble_restarts_the_wait() {
        use NodeStatus::{Down, Up};
        let healthy = state(4, Up);
        assert_eq!(Upgrade::default().due(&healthy, LEADER, || false, Instant(0)), None);
        for (newest, status, degraded, hash) in
            [(3, Up, false, 1), (4, Down, false, 1), (4, Up, true, 1), (4, Up, false, 2)]
        {
            let mut upgrade = Upgrade::new(Some(Duration::from_nanos(10)));
            upgrade.compare(NODE, OURS, OURS);
            assert_eq!(upgrade.due(&healthy, LEADER, || false, Instant(0)), None);
            upgrade.compare(NODE, Digest { hash, ..OURS }, OURS);
            assert_eq!(upgrade.due(&state(newest, status), LEADER, || degraded, Instant(10)), None);
            upgrade.compare(NODE, OURS, OURS);
            let due = [11, 20, 21].map(|now| upgrade.due(&healthy, LEADER, || false, Instant(now)));
            assert_eq!(due, [None, None, Some(ClusterVersion(4))]);
            upgrade.restarted(NODE);
            assert_eq!(upgrade.due(&healthy, LEADER, || false, Instant(99)), None);
        }
    }
}
