//! Checks forced recoveries against what their plans announced (R32).
//!
//! Checked:
//! - No volume is missing from the plan, and each gets an epoch above all that were ever granted.
//! - `blocks` keeps requiring every flushed write. The exception is a volume that the plan does
//!   not call intact, or whose salvage it warns of undoing, *and* that continues from a replica
//!   outside the last committed ISR.
//! - A former member is suspended soon after it can reach a recovered node.
//! - After a rollback of all logs, nothing that they commit counts until the recovery. So `blocks` keeps
//!   requiring every flushed write, however long the old logs become.
//! - At the end of the run, every member takes part in the latest generation.
//!
//! Not checked: unflushed writes, since a recovery restarts every pod; and what former members would
//! serve before they reach a recovered node, since no new pod is started on them until then.

mod state;

pub use state::Recovery;

use crate::clock::{SEC, Time};
use crate::counters::Counter;
use crate::drive::DiskId;
use crate::world::World;
use client::api::VolumeFate;
use metadata::{Catalog, Volume, generation};
use state::Plan;

/// How long a former member may stay in Raft while it can reach a recovered node.
const SUSPEND_TIMEOUT: Time = 5 * SEC;
/// Enough for one request to rejoin to time out, and for the next.
const REJOIN_TIMEOUT: Time = 15 * SEC;

impl World {
    /// Called with each index that no node has applied before.
    pub(super) fn check_recovery(&mut self, index: u64) {
        let Some(Plan { state, volumes }) = self.checks.recovery.begins_with(index) else {
            return;
        };
        self.counters.count(Counter::Recoveries, 1);
        self.checks.recovered(&state);
        for (volume, id) in self.checks.volumes.clone().into_iter().enumerate() {
            let plan = volumes.iter().find(|plan| plan.volume_id == id.to_string());
            let Some((plan, record)) = plan.zip(state.volumes.get(&id)) else {
                return self.violation(format!("recovery: volume {volume} is not in the plan"));
            };
            let counter = match plan.fate() {
                VolumeFate::Intact => Counter::Intact,
                VolumeFate::Unproved => Counter::Unproved,
                VolumeFate::Unavailable | VolumeFate::Unspecified => Counter::Unavailable,
            };
            self.counters.count(counter, 1);
            let undoes_salvage = !record.isr.is_disjoint(&self.checks.recovery.orphaned_by_salvage);
            let warned = plan.notes.iter().any(|note| note.contains("undoes the salvage"));
            self.continues_from(
                record,
                plan.fate() != VolumeFate::Intact || (undoes_salvage && warned),
            );
        }
    }

    /// Called when an administrator has replaced the ISR with that of `record`. `announced` says
    /// whether the command warned that flushed writes may be lost.
    fn continues_from(&mut self, record: &Volume, announced: bool) {
        let Some(volume) = self.checks.volume(record.volume) else { return };
        let Some((epoch, before)) = self.checks.isr.overridden(record, self.now) else { return };
        self.note(|| format!("volume {volume} continues from {:?}, not {before:?}", record.isr));
        if record.epoch <= epoch {
            self.violation(format!("recovery: volume {volume} reuses epoch {}", record.epoch));
        }
        self.checks.blocks[volume].lose();
        if announced && !record.isr.is_subset(&before) {
            self.counters.count(Counter::AnnouncedLosses, 1);
            self.checks.blocks[volume].rewind();
        }
    }

    /// Whether node `n` has a log from before the latest recovery and has not learned of that, or
    /// one of a generation whose logs were all rolled back.
    pub(crate) fn is_former_member(&self, n: usize) -> bool {
        let term = self.nodes[n].raft.term();
        term > 0 && self.checks.recovery.is_obsolete(generation::of(term))
    }

    pub(crate) fn check_former_members(&mut self) {
        let since = self.now.saturating_sub(SUSPEND_TIMEOUT);
        let healthy = (0..self.nodes.len())
            .filter(|n| self.nodes[*n].raft.term() > 0 && !self.was_hindered(*n, since));
        let (former, recovered): (Vec<_>, Vec<_>) =
            healthy.partition(|n| self.is_former_member(*n));
        if let Some((former, recovered)) = former.first().zip(recovered.first()) {
            let former = former + 1;
            let recovered = recovered + 1;
            self.violation(format!(
                "recovery: node {former} stays in its former cluster although it reaches node {recovered}"
            ));
        }
    }

    /// A node may have been switched on only just now.
    pub(crate) fn wait_until_all_rejoined(&mut self) {
        let deadline = self.now + REJOIN_TIMEOUT;
        while let Some(n) = self.member_outside_raft() {
            if !self.checks.violations.is_empty() {
                return;
            }
            if self.now >= deadline {
                return self
                    .violation(format!("liveness: node {} has not rejoined the cluster", n + 1));
            }
            self.run_until(self.now + SEC);
        }
    }

    fn member_outside_raft(&self) -> Option<usize> {
        let state = self.newest_state()?;
        (0..self.nodes.len()).find(|n| {
            let member = self.nodes[*n].member && state.nodes.contains_key(&self.nodes[*n].id);
            member && (self.suspension(*n).is_some() || self.is_former_member(*n))
        })
    }

    /// Called when the durable catalog of a pool may have changed.
    pub(crate) fn note_catalog(&mut self, at: DiskId) {
        let Some(store) = self.store(at) else { return };
        let applied = Catalog::decode(store.catalog()).map_or(0, |catalog| catalog.applied);
        self.checks.recovery.found_catalog(at, applied);
    }
}
