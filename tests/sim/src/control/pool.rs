//! Reconciles each pool with the applied state. Mirrors the daemon's `control::reconcile`.

use super::propose::is_done;
use super::requests::After;
use super::steps::Ended;
use crate::counters::Counter;
use crate::drive::DiskId;
use crate::node::Death;
use crate::world::World;
use core::time::Duration;
use metadata::Outcome;
use policy::pool::{Report, Task, features, mismatch, plan};
use store::{Admin, PoolDisk as _, StoreError};
use types::ReplicaId;

const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

impl World {
    /// Expands a pool whose disk has grown (`control::pool_growth`).
    pub(crate) fn follow_size(&mut self, at: DiskId) {
        let size = self.drive(at).disk.size();
        if self.nodes[at.node].is_running(self.now)
            && self.store(at).is_some_and(|store| store.stats().size < size)
        {
            self.pool_admin(at, Admin::Grow { size, preallocated: at.is_preallocated() }, None);
        }
    }

    /// Enables the features that the cluster version allows (`control::pool_features`), and counts their use.
    pub(crate) fn follow_version(&mut self, at: DiskId) {
        let Some(process) = &mut self.nodes[at.node].process else { return };
        self.counters.count(Counter::CopyBacks, process.data.pools[at.number].take_copy_backs());
        for feature in features(process.meta.state().version) {
            if self.store(at).is_some() {
                self.pool_admin(at, Admin::EnableFeature(feature), None);
            }
        }
    }

    pub(crate) fn reconcile_pool(&mut self, at: DiskId) {
        let n = at.node;
        if self.store(at).is_none() || self.suspension(n).is_some() {
            return;
        }
        let described = self.update_catalog(at);
        let now = self.local(n);
        let here = self.nodes[n].id;
        let pool = self.pool_id(at);
        let Some(process) = &mut self.nodes[n].process else { return };
        if mismatch(process.meta.state(), here, (pool, &at.to_string()), |_| false).is_some() {
            // `control::reopen::guard`: the state that the daemon started with was behind.
            self.note(|| format!("node {}: its replicas are in another pool", n + 1));
            self.kill(n, Death::Kill);
            return self.restart_later(n);
        }
        let Some(process) = &mut self.nodes[n].process else { return };
        let Some(present) = process.data.pools[at.number].open().map(store::Store::replicas) else {
            return;
        };
        if present.is_empty() && process.meta.state().replicas_on(here).next().is_none() {
            return;
        }
        let mut due = Vec::new();
        for task in plan(process.meta.state(), metadata::Location { node: here, pool }, &present) {
            let waits = !described && matches!(task, Task::Create { .. });
            if !waits && process.control.pool_steps.begin(task.replica(), now) {
                due.push(task);
            }
        }
        for task in due {
            self.note(|| format!("{at}: {task:?}"));
            if let Some(question) = task.probe() {
                self.propose(n, question, REPORT_TIMEOUT, After::Question(at, task));
            } else {
                self.carry_out(at, task);
            }
        }
    }

    fn carry_out(&mut self, at: DiskId, task: Task) {
        match task.admin() {
            Some(admin) => self.pool_admin(at, admin, Some(task)),
            None => self.pool_task_done(at.node, task, &Ok(())),
        }
    }

    /// Called when the pool has finished a task.
    pub(crate) fn pool_task_done(&mut self, n: usize, task: Task, done: &Result<(), StoreError>) {
        let replica = task.replica();
        match task.report(done) {
            Report::Propose(report) => {
                self.propose(n, report, REPORT_TIMEOUT, After::Pool(replica))
            }
            Report::Nothing => self.pool_step_ended(n, replica, Ended::Done),
            Report::NotDone => self.pool_step_ended(n, replica, Ended::Refused),
        }
    }

    pub(crate) fn pool_reported(
        &mut self,
        n: usize,
        replica: ReplicaId,
        outcome: &Option<Outcome>,
    ) {
        let ended = match outcome {
            done if is_done(done) => Ended::Done,
            Some(_) => Ended::Refused,
            None => Ended::Again,
        };
        self.pool_step_ended(n, replica, ended);
    }

    /// The leader answered whether there is such a replica.
    pub(crate) fn pool_answered(&mut self, at: DiskId, task: Task, outcome: &Option<Outcome>) {
        match outcome {
            Some(Err(refused)) if task.is_confirmed_by(refused) => self.carry_out(at, task),
            Some(_) => self.pool_step_ended(at.node, task.replica(), Ended::Done),
            None => self.pool_step_ended(at.node, task.replica(), Ended::Again),
        }
    }

    fn pool_step_ended(&mut self, n: usize, replica: ReplicaId, ended: Ended) {
        let now = self.local(n);
        if let Some(control) = self.control(n) {
            control.pool_steps.end(replica, ended, now);
        }
    }
}
