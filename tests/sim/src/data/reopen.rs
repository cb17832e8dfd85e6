//! Closes a pool after a disk error (R13), and takes over one that the control plane has opened.

use super::pool::Pool;
use super::state::Work;
use crate::counters::Counter;
use crate::drive::DiskId;
use crate::world::World;
use store::{Event, Input, Output, Store};
use types::PoolId;

impl World {
    /// Closes a pool if its store's `outputs` report its failure. The daemon may die right
    /// afterwards, before any of them is carried out.
    pub(super) fn close_if_failed(&mut self, at: DiskId, outputs: &[Output]) {
        for output in outputs {
            let Output::Event(Event::PoolFailed { .. }) = *output else { continue };
            self.check_pool_failure(at);
            self.counters.count(Counter::DiskErrors, 1);
            let alone = self.disks(at.node).any(|other| other != at && self.store(other).is_some());
            self.counters.count(Counter::LoneDiskErrors, alone.into());
            self.disk_lost_cache(at);
            if let Some(pool) = self.pool_mut(at) {
                pool.fail();
            }
        }
    }

    pub(crate) fn disk_lost_cache(&mut self, at: DiskId) {
        self.nodes[at.node].lose_cache(at.number, self.now, &mut self.rng);
        self.checks.lost_power(at, self.now);
    }

    /// Drops the store without a flush, like a power cut of its disk.
    pub(crate) fn close_pool(&mut self, at: DiskId) {
        if self.store(at).is_some() {
            self.disk_lost_cache(at);
        }
        if let Some(pool) = self.pool_mut(at) {
            *pool = Pool::default();
        }
    }

    pub(crate) fn serve_pool(&mut self, at: DiskId, store: Store) {
        let Some(pool) = self.pool_mut(at) else { return };
        pool.serve(store);
        if self.nodes[at.node].started < self.now {
            self.nodes[at.node].pool_reopened(self.now);
            self.counters.count(Counter::Reopens, 1);
        }
        self.repair_unverified(at);
        self.disk_has_changed(at);
        self.check_extents(at);
        self.note_catalog(at);
        self.data_input(at.node, Work::Store(at.number, Input::Tick));
    }

    /// The pool that the daemon has found on a disk, or expects there.
    pub(crate) fn pool_id(&self, at: DiskId) -> PoolId {
        let found = self.pool(at).and_then(|pool| pool.last());
        found.map_or(self.drive(at).pool, |store| store.stats().pool)
    }
}
