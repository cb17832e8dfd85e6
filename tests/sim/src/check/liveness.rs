//! Checks that nothing is failed or dropped without a fault that justifies it (R4).
//!
//! Checked:
//! - An engine asks to drop a replica only if its own node or the replica's has had a fault, or the
//!   replica is being removed or is short of space.
//! - Under [`Theme::Hiccups`], the only such fault is a stall of that replica's disk alone. No node
//!   is marked as down, and no engine of the newest epoch fails.
//! - Under that theme, I/O waits for a single stalled disk only for a bounded time.
//! - Under [`Theme::DeadDisks`], no replica on another disk is dropped, and no node is marked as down.

use crate::clock::{SEC, Time};
use crate::drive::DiskId;
use crate::node::index;
use crate::plan::{Fault, Kind, Theme};
use crate::world::World;
use core::time::Duration;
use metadata::{ReplicaState, State};
use types::{Epoch, ReplicaId, VolumeId};

/// How long after a fault a replica may still be dropped for it.
const AFTERMATH: Time = 20 * SEC;
/// The disk timeout, an election, and a few lost calls.
const LONGEST_SINGLE_STALL: Duration = Duration::from_secs(14);

impl World {
    /// Whether the disk of node `n`, and no other, has stalled at any time since `since`.
    fn stalled_alone(&self, n: usize, since: Time) -> bool {
        let recent = |fault: &&Fault| fault.at <= self.now && since <= fault.at + fault.lasts;
        let mut faults = self.plan.faults.iter().filter(recent);
        faults.any(
            |fault| matches!(fault.kind, Kind::DiskStall { node, all: false, .. } if node == n),
        )
    }

    /// Whether an outage of this disk has begun.
    fn has_died(&self, at: DiskId) -> bool {
        let mut begun =
            self.plan.faults.iter().enumerate().filter(|(_, fault)| fault.at <= self.now);
        begun.any(|(number, fault)| {
            fault.kind == Kind::DiskOutage { node: Some(at.node) }
                && self.disk_of_fault(at.node, number) == at
        })
    }

    /// Called when the engine on node `n` asks Raft to drop `replicas`.
    pub(crate) fn check_dropped(
        &mut self,
        n: usize,
        volume: VolumeId,
        epoch: Epoch,
        replicas: &[ReplicaId],
    ) {
        let Some(state) = self.committed_state() else { return };
        let Some(record) = state.volumes.get(&volume).filter(|record| record.epoch == epoch) else {
            return;
        };
        let since = self.now.saturating_sub(AFTERMATH);
        for replica in replicas.iter().filter_map(|id| record.replicas.get(id)) {
            let at = index(replica.node);
            let faulty = if self.plan.theme == Theme::Hiccups {
                self.stalled_alone(at, since)
            } else if self.plan.theme == Theme::DeadDisks {
                self.has_died(self.disk_with(at, replica.pool))
            } else {
                // A replica is found at fault only once the others answer, and leaves only once Raft does.
                let delayed = self.nodes[n].unanswered >= since
                    || record
                        .replicas
                        .values()
                        .any(|replica| self.was_hindered(index(replica.node), since));
                delayed
                    || self.nodes[at].started >= since
                    || self.was_impaired(at, since)
                    || self.was_hindered(n, since)
            };
            let full =
                self.pool_use(at).get(&replica.pool).is_none_or(policy::capacity::Pool::is_full);
            if !faulty && !full && replica.state == ReplicaState::Ready {
                self.violation(format!(
                    "liveness: node {} drops the healthy replica on node {}",
                    n + 1,
                    at + 1
                ));
            }
        }
    }

    /// Called with each newly committed state.
    pub(crate) fn check_nodes_stay_up(&mut self, state: &State) {
        if matches!(self.plan.theme, Theme::Hiccups | Theme::DeadDisks)
            && let Some(node) = state.nodes.keys().find(|node| state.is_down(**node))
        {
            self.violation(format!("liveness: node {node} is marked as down needlessly"));
        }
    }

    /// Called periodically for the engine of `volume` on node `n`.
    pub(crate) fn check_pause(&mut self, n: usize, volume: VolumeId) {
        let Some(engine) = self.engine(n, volume).filter(|_| self.plan.theme == Theme::Hiccups)
        else {
            return;
        };
        let status = engine.status();
        let Some(pause) = status.pause.filter(|pause| pause.waited > LONGEST_SINGLE_STALL) else {
            return;
        };
        let in_sync =
            status.members.iter().filter(|member| member.role == engine::MemberRole::InSync);
        if in_sync.count() > 1 && (0..self.nodes.len()).any(|at| self.stalled_alone(at, self.now)) {
            self.violation(format!(
                "liveness: node {} waits for a single stalled disk: {pause:?}",
                n + 1
            ));
        }
    }
}
