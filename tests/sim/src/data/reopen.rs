//! Closes a pool after a disk error and reopens it (R13). Mirrors the daemon's `control::reopen`.

use super::state::Work;
use crate::counters::Counter;
use crate::drive::DiskId;
use crate::world::World;
use store::{Event, Input, OpenError, OpenOptions, Output, Store, is_out_of_space};
use types::PoolId;

impl World {
    /// Closes a pool if its store's `outputs` report its failure. The daemon may die right
    /// afterwards, before any of them is carried out.
    pub(super) fn close_if_failed(&mut self, at: DiskId, outputs: &[Output]) {
        for output in outputs {
            let Output::Event(Event::PoolFailed { errno }) = *output else { continue };
            self.check_pool_failure(at);
            self.counters.count(Counter::DiskErrors, 1);
            let alone = self.disks(at.node).any(|other| other != at && self.store(other).is_some());
            self.counters.count(Counter::LoneDiskErrors, alone.into());
            self.disk_lost_cache(at);
            let now = self.local(at.node);
            if let Some(pool) = self.pool_mut(at) {
                pool.back_off(is_out_of_space(errno), now);
            }
        }
    }

    pub(crate) fn disk_lost_cache(&mut self, at: DiskId) {
        self.nodes[at.node].lose_cache(at.number, self.now, &mut self.rng);
        self.checks.lost_power(at, self.now);
    }

    pub(crate) fn open_store(
        &mut self,
        at: DiskId,
        expected_pool: Option<PoolId>,
    ) -> Result<Store, OpenError> {
        let options = OpenOptions {
            cluster: self.cluster,
            expected_pool,
            boot: self.drive(at).boot,
            preallocated: at.is_preallocated(),
            // The caches of the first node hold only one or two pages.
            checksum_cache: if at.node == 0 { 12 << 10 } else { store::DEFAULT_CHECKSUM_CACHE },
        };
        store::open(&mut self.drive_mut(at).disk, &options)
    }

    /// Tries to open a closed pool, if that is due.
    pub(crate) fn reopen_pool(&mut self, at: DiskId) {
        let now = self.local(at.node);
        let faulty = self.drive(at).is_faulty();
        if !self.pool(at).is_some_and(|pool| pool.is_due_to_reopen(now)) {
            return;
        }
        let opened = self.open_store(at, Some(self.pool_id(at)));
        let Some(pool) = self.pool_mut(at) else { return };
        match opened {
            Ok(store) => pool.reopened(store, now),
            Err(error) if faulty => {
                let full = matches!(error, OpenError::Io { errno, .. } if is_out_of_space(errno));
                return pool.back_off(full, now);
            }
            Err(error) => {
                return self.violation(format!("recovery: {at} cannot be reopened: {error}"));
            }
        }
        self.nodes[at.node].pool_reopened(self.now);
        self.note(|| format!("{at} is reopened"));
        self.counters.count(Counter::Reopens, 1);
        self.repair_unverified(at);
        self.check_extents(at);
        self.data_input(at.node, Work::Store(at.number, Input::Tick));
    }

    /// The pool that the daemon has found on a disk, or expects there.
    pub(crate) fn pool_id(&self, at: DiskId) -> PoolId {
        let found = self.pool(at).and_then(|pool| pool.last());
        found.map_or(self.drive(at).pool, |store| store.stats().pool)
    }
}
