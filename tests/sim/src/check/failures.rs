//! Checks that replicas, engines and devices are failed or dropped only for a valid reason.
//!
//! Checked:
//! - A pool is never closed because of a bad sector (R13).
//! - An engine drops the last intact replicas (see `isr`) from the ISR, or omits them at an attach,
//!   only if a remaining member is on its own node or has just answered it (R4, R20).
//! - Each request to drop replicas rests on a new answer of a remaining one, unless that is local (R4).
//! - The engine of the newest epoch fails only if its own node or every intact replica was
//!   unreachable in the last 12 s, or half of the Raft voters were in the last 16 s (R4), or a call
//!   to change the ISR was lost in the last 12 s. (A lost call costs a second, and TCP loses none
//!   without a fault.)
//!
//! Not checked: which replicas are dropped while no acknowledged write is unflushed, and engines
//! that fail before they are active.

use super::isr::FAULT_WINDOW;
use crate::client::Phase;
use crate::clock::{SEC, Time};
use crate::drive::DiskId;
use crate::node::index;
use crate::plan::Theme;
use crate::world::World;
use types::{Epoch, ReplicaId, VolumeId};

/// A node that was healthy for this long could have completed any I/O before the engine timed out.
const HEALTHY_WINDOW: Time = 12 * SEC;
/// The maximum age of a reply that an engine relies on; it may act only at its next timer tick.
const MAX_REPLY_AGE: Time = SEC;

impl World {
    /// Called when a store reports that its disk has failed.
    pub(crate) fn check_pool_failure(&mut self, at: DiskId) {
        if !self.drive(at).disk.broken {
            self.violation(format!("failures: {at} works, but its pool is closed (R13)"));
        }
    }

    /// Called when the engine on node `n` proposes an ISR without the replicas that match `leaves`.
    pub(crate) fn check_left_out(
        &mut self,
        n: usize,
        volume: VolumeId,
        epoch: Epoch,
        leaves: impl Fn(&ReplicaId) -> bool,
    ) {
        let Some((intact, others)) = self.checks.isr.intact(volume, epoch) else { return };
        let Some((left_out, node)) = intact.first().copied() else { return };
        if !intact.iter().all(|(replica, _)| leaves(replica)) {
            return;
        }
        let has_unflushed = |index: usize| self.checks.blocks[index].has_unflushed_writes();
        let Some(watched) = self.watched(n, volume) else { return };
        let mut staying = others.iter().filter(|(replica, _)| !leaves(replica));
        let confirmed = staying.any(|(replica, node)| {
            let heard = watched.heard(*replica);
            index(*node) == n || heard.is_some_and(|at| at + MAX_REPLY_AGE >= self.now)
        });
        if !confirmed && self.checks.volume(volume).is_some_and(has_unflushed) {
            self.violation(format!(
                "failures: the engine of epoch {epoch} on node {} drops the intact replica {left_out} on node {node} and keeps {others:?}, which have not replied recently",
                n + 1
            ));
        }
    }

    /// Called when the engine on node `n` asks to drop `remove`. Its last such request was at `previous`.
    pub(crate) fn check_survivor(
        &mut self,
        n: usize,
        volume: VolumeId,
        remove: &[ReplicaId],
        previous: Time,
    ) {
        let Some(watched) = self.watched(n, volume) else { return };
        let Some(engine) = self.engine(n, volume) else { return };
        let members = engine.status().members;
        let mut staying = members.iter().filter(|member| !remove.contains(&member.replica));
        let confirmed = staying.any(|member| {
            index(member.node) == n || watched.heard(member.replica) >= Some(previous)
        });
        if !confirmed {
            self.violation(format!("failures: node {} asks again to drop {remove:?}, but no other replica has answered since (R4)", n + 1));
        }
    }

    /// Called when the engine on node `n` fails. All I/O then fails until the volume is attached
    /// again.
    pub(crate) fn check_engine_failed(
        &mut self,
        n: usize,
        volume: VolumeId,
        epoch: Epoch,
        reason: &str,
    ) {
        // Removing a device flushes it, which would hang until the I/O timeout. So a detach ends a
        // paused engine (docs/reference/limits-faults.md). It excuses no other failure.
        let phase = self.client_at(n, volume).map(|client| self.clients[client].phase);
        let is_detached = matches!(phase, Some(Phase::Detaching | Phase::Unstaging))
            && reason.contains("force-detached");
        // No fault lasts as long as the I/O timeout.
        let unjustified = (self.plan.theme == Theme::Hiccups && !is_detached)
            || reason.contains("io_timeout_seconds");
        if unjustified && self.checks.isr.is_active(volume, epoch) {
            return self
                .violation(format!("liveness: the engine on node {} failed: {reason}", n + 1));
        }
        let is_healthy = |n: usize, time| !self.was_hindered(n, self.now.saturating_sub(time));
        let unanswered = self.nodes[n].unanswered;
        let heard = unanswered == 0 || unanswered + HEALTHY_WINDOW < self.now;
        if !self.checks.isr.is_active(volume, epoch) || !is_healthy(n, HEALTHY_WINDOW) || !heard {
            return;
        }
        let Some((intact, _)) = self.checks.isr.intact(volume, epoch) else { return };
        let Some(healthy) =
            intact.iter().find(|(_, node)| is_healthy(index(*node), HEALTHY_WINDOW))
        else {
            return;
        };
        let Some(state) = self.committed_state() else { return };
        let voters = state.membership.voters.len();
        let good = state
            .membership
            .voters
            .iter()
            .filter(|node| is_healthy(index(**node), FAULT_WINDOW))
            .count();
        if 2 * good > voters {
            self.violation(format!(
                "failures: the engine of epoch {epoch} on node {} failed ({reason}), but {healthy:?} and a Raft quorum are healthy (R4)",
                n + 1
            ));
        }
    }
}
