//! Injects the faults of [`Accident`], and plays the administrator who runs `cluster recover`.
//!
//! They coincide with all other faults, except where Holdfast does not claim to cope:
//! - The rollback of one node is the only fault until that node has caught up and its replicas have
//!   been readmitted or dropped, and each of them has a second in-sync replica. Until then, only
//!   the other nodes know what it has forgotten.
//! - If all logs are rolled back, every catalog is newer than its node's image, and has a timeline
//!   (cluster version 4). Nothing else could reveal the rollback.
//! - The administrator recovers only while all remaining nodes are reachable with open pools, and
//!   keeps the absent ones off until the remaining ones have learned of the recovery.
//! - No accident begins until all members and their catalogs have learned of the last recovery.
//! - Nodes do not go away while a removed one still runs. The others would not yield to its recovery.
//! - Nodes go away only while the others have their logs. A volume that no survivor knows of would
//!   come back as an orphan, and adopting orphans is not simulated.

mod recover;
mod state;

pub(crate) use state::{RecoveryCommand, Stage};

use crate::clock::{MS, SEC};
use crate::counters::Counter;
use crate::node::Death;
use crate::plan::Accident;
use crate::world::World;
use metadata::{Command, State, generation};
use state::Backup;
use store::ReplicaInfo;

impl World {
    /// The members that are not absent.
    fn remaining(&self) -> Vec<usize> {
        let remains = |n: &usize| self.nodes[*n].member && !self.accident.keeps_off(*n);
        (0..self.nodes.len()).filter(remains).collect()
    }

    /// Whether the catalogs of all members are of the latest generation.
    fn all_informed(&self) -> bool {
        let informed = |n: &usize| {
            let written = self.checks.recovery.catalog_index(*n);
            written > 0 && generation::of(written) == self.checks.recovery.planned()
        };
        !self.checks.recovery.is_rolled_back() && self.remaining().iter().all(informed)
    }

    /// Whether no member is absent, or has yet to get a new log.
    pub(crate) fn has_all_logs(&self) -> bool {
        let has_log = |n: &usize| {
            let log = &self.nodes[*n].raft;
            log.suspension().is_none() && log.last_index() >= self.checks.recovery.catalog_index(*n)
        };
        matches!(self.accident, Stage::Idle | Stage::Imaged(_))
            && self.all_informed()
            && self.remaining().iter().all(has_log)
    }

    /// Whether a node has left Raft for its removal, and has not been switched off yet.
    fn runs_removed_node(&self) -> bool {
        let Some(removal) = self.operator.removal else { return false };
        let node = &self.nodes[removal.node];
        let is_in_raft =
            self.committed_state().is_some_and(|state| state.membership.contains(node.id));
        removal.at <= self.now && node.member && !is_in_raft
    }

    /// Returns false if the accident does not apply now.
    pub(crate) fn begin_accident(&mut self, accident: Accident) -> bool {
        let members = self.remaining();
        let used = self.operator.missing.is_empty()
            && self.checks.blocks.iter().all(|blocks| blocks.newest().0 > 0);
        if !matches!(self.accident, Stage::Idle) || !used || !self.all_informed() {
            return false;
        }
        match accident {
            Accident::LoseLog { node } | Accident::RollBack { node, .. }
                if !members.contains(&node) =>
            {
                return false;
            }
            Accident::LoseLog { node } => {
                self.counters.count(Counter::LostLogs, 1);
                self.lose_log(node);
            }
            Accident::LoseAllLogs => {
                self.counters.count(Counter::AllLogsLost, 1);
                members.into_iter().for_each(|n| self.lose_log(n));
            }
            Accident::RollBack { node, pool } => {
                self.accident.enter(Stage::Imaged(vec![self.back_up(node, pool)]));
            }
            Accident::RollBackAllLogs
                if self.committed_state().is_none_or(|state| state.timeline.is_empty()) =>
            {
                return false;
            }
            Accident::RollBackAllLogs => {
                let images = members.into_iter().map(|n| self.back_up(n, false));
                self.accident.enter(Stage::Imaged(images.collect()));
            }
            Accident::LoseMajority { .. } if !self.has_all_logs() || self.runs_removed_node() => {
                return false;
            }
            Accident::LoseMajority { gone } => {
                self.accident.enter(Stage::Absent { gone, over: false });
                for n in members.into_iter().filter(|n| gone >> n & 1 == 1) {
                    self.kill(n, Death::Power);
                }
            }
        }
        true
    }

    pub(crate) fn end_accident(&mut self, accident: Accident) {
        let next = match (accident, self.accident.leave()) {
            (Accident::LoseMajority { gone }, _) => Stage::Absent { gone, over: true },
            (_, Stage::Imaged(_)) if self.healing => Stage::Idle,
            (Accident::RollBack { .. }, Stage::Imaged(mut images)) => {
                images.pop().map_or(Stage::Idle, |image| Stage::Due(Box::new(image)))
            }
            (Accident::RollBackAllLogs, Stage::Imaged(images)) => {
                self.roll_back_all(images);
                Stage::Idle
            }
            (_, stage) => stage,
        };
        self.accident.enter(next);
    }

    /// Advances the current accident, and recovers the cluster if it needs that.
    pub(crate) fn follow_accident(&mut self) {
        self.check_former_members();
        self.outgrow_catalogs();
        let next = match self.accident.leave() {
            Stage::Due(_) if self.healing => Stage::Idle,
            Stage::Due(image) if self.is_calm() => self.roll_back(*image),
            Stage::RolledBack { node, index } if self.has_caught_up(node, index) => Stage::Idle,
            stage => stage,
        };
        self.accident.enter(next);
        if self.is_recovering() {
            return;
        }
        let remaining = self.remaining();
        if let Stage::Absent { gone, over: true } = self.accident {
            let of = |n: &usize| generation::of(self.nodes[*n].raft.term());
            let informed = remaining.iter().filter(|n| self.nodes[**n].raft.term() > 0).map(of);
            if informed.clone().min() == informed.max() {
                self.accident.enter(Stage::Idle);
                let spread = if self.rng.chance(50) { 50 * MS } else { 5 * SEC };
                for n in (0..self.nodes.len()).filter(|n| gone >> n & 1 == 1) {
                    let delay = self.rng.below(spread);
                    self.start_later(n, delay);
                }
            }
            return;
        }
        let suspects = matches!(self.accident, Stage::Absent { .. })
            || (self.leader().is_none() && self.nodes.iter().any(|node| node.pool_dead))
            || remaining.iter().any(|n| self.suspension(*n).is_some());
        if !suspects || !(self.healing || self.rng.one_in(3)) {
            return;
        }
        let Some(here) = self.rng.pick(&remaining) else { return };
        self.recover_cluster(here);
    }

    /// Keeps a quorum with old logs busy until those are longer than the ones that were lost.
    fn outgrow_catalogs(&mut self) {
        let Some(lost) = self.checks.recovery.index_to_outgrow() else { return };
        let Some(state) = self.leader().and_then(|n| self.state(n)) else { return };
        if generation::of(state.applied) != generation::of(lost) {
            return;
        }
        if state.applied > lost {
            self.counters.count(Counter::OutgrownCatalogs, 1);
            return self.checks.recovery.outgrown();
        }
        for _ in 0..20 {
            self.submit_command(Command::RecordAction { volume: None, message: "retry".into() });
        }
    }

    /// Ends the daemon of node `n` in either way, and starts it again soon.
    fn interrupt(&mut self, n: usize) {
        let death = if self.rng.chance(50) { Death::Kill } else { Death::Power };
        self.kill(n, death);
        self.restart_later(n);
    }

    fn lose_log(&mut self, n: usize) {
        self.interrupt(n);
        let reinstalled = self.rng.chance(50);
        self.nodes[n].raft.lose(reinstalled);
    }

    fn back_up(&self, node: usize, pool: bool) -> Backup {
        let host = &self.nodes[node];
        let images = || host.drives.iter().map(|drive| drive.disk.image()).collect();
        let pools = (pool && host.has_all_pools()).then(images);
        let replicas = host.replicas().collect();
        Backup { node, log: host.raft.image(), pools, replicas }
    }

    /// Whether all members take part in Raft, and none has had a fault lately.
    fn is_calm(&self) -> bool {
        let since = self.now - 2 * SEC;
        self.remaining()
            .into_iter()
            .all(|n| !self.was_impaired(n, since) && self.nodes[n].started < since)
    }

    fn roll_back(&mut self, Backup { node, log, pools, replicas }: Backup) -> Stage {
        let Some(state) = self.committed_state() else { return Stage::Idle };
        let outvoted = state.membership.voters.iter().filter(|id| {
            **id != self.nodes[node].id && self.nodes[crate::node::index(**id)].member
        });
        if 2 * outvoted.count() <= state.membership.voters.len() || !self.nodes[node].member {
            return Stage::Idle;
        }
        if let Some(pools) = pools.filter(|_| self.may_destroy(node)) {
            self.note(|| format!("node {}: its log and pool are rolled back", node + 1));
            self.counters.count(Counter::MachineRollbacks, 1);
            for image in &replicas {
                if self.may_go_unnoticed(node, image, &state) {
                    self.checks.isr.rolled_back_without_trace(image.replica);
                }
            }
            self.kill(node, Death::Power);
            replicas.iter().for_each(|image| self.checks.isr.pool_swapped(image.replica));
            for (_, record) in state.replicas_on(self.nodes[node].id) {
                self.checks.isr.pool_swapped(record.replica);
                self.checks.disk_failed(record.replica, self.now);
            }
            self.nodes[node].restore_pools(pools);
            self.restart_later(node);
        } else {
            self.note(|| format!("node {}: its log is rolled back", node + 1));
            self.counters.count(Counter::LogRollbacks, 1);
            self.interrupt(node);
        }
        self.nodes[node].raft.restore(&log);
        Stage::RolledBack { node, index: state.applied }
    }

    /// Whether only a running engine could tell `image` from the replica that node `n` has now (limits
    /// of R11). Its epoch and era are still current, and the next leader cannot know what the node's
    /// log had.
    fn may_go_unnoticed(&self, n: usize, image: &ReplicaInfo, state: &State) -> bool {
        let has_recorded_epoch = state
            .replicas_on(self.nodes[n].id)
            .any(|(_, record)| record.replica == image.replica && record.sealed <= image.sealed);
        let has_current_era = self.nodes[n]
            .replicas()
            .any(|now| now.replica == image.replica && now.last_closed == image.last_closed);
        self.leader() == Some(n) && has_recorded_epoch && has_current_era
    }

    fn has_caught_up(&self, n: usize, index: u64) -> bool {
        let host = &self.nodes[n];
        let Some(state) = self.state(n) else { return !host.member };
        let mut members = state.replicas_on(host.id).filter(|(v, r)| v.isr.contains(&r.replica));
        state.applied > index
            && members.all(|(_, replica)| {
                Some(replica.boot) == self.drive(self.disk_with(n, replica.pool)).boot()
            })
    }

    fn roll_back_all(&mut self, images: Vec<Backup>) {
        let older = |image: &Backup| {
            image.log.last_index() < self.checks.recovery.catalog_index(image.node)
        };
        if !self.all_informed()
            || !images.iter().all(older)
            || !images.iter().map(|image| image.node).eq(self.remaining())
        {
            return;
        }
        self.note(|| "all logs are rolled back".to_owned());
        self.counters.count(Counter::AllLogsRolledBack, 1);
        self.checks.all_logs_rolled_back();
        for Backup { node, log, .. } in images {
            self.interrupt(node);
            self.nodes[node].raft.restore(&log);
        }
    }
}
