//! Closes a pool after a disk error and reopens it (R13). Mirrors the daemon's `control::reopen`.

use super::state::Work;
use crate::counters::Counter;
use crate::world::World;
use store::{Event, Input, OpenError, OpenOptions, Output, is_out_of_space};

impl World {
    /// Closes the pool of node `n` if the store's `outputs` report its failure. The daemon may die
    /// right afterwards, before any of them is carried out.
    pub(super) fn close_if_failed(&mut self, n: usize, outputs: &[Output]) {
        for output in outputs {
            let Output::Event(Event::PoolFailed { errno }) = *output else { continue };
            self.check_pool_failure(n);
            self.counters.count(Counter::DiskErrors, 1);
            self.disk_lost_cache(n);
            let now = self.local(n);
            if let Some(data) = self.data_mut(n) {
                data.back_off(is_out_of_space(errno), now);
            }
        }
    }

    pub(crate) fn disk_lost_cache(&mut self, n: usize) {
        self.nodes[n].lose_cache(self.now, &mut self.rng);
        self.checks.host_lost_power(n, self.now);
    }

    /// Whether a fault of the plan keeps the pool of node `n` from being opened.
    pub(crate) fn disk_is_faulty(&self, n: usize) -> bool {
        self.nodes[n].disk.offline || self.nodes[n].disk.full.is_some()
    }

    /// Tries to open the closed pool of node `n`, if that is due.
    pub(crate) fn reopen_pool(&mut self, n: usize) {
        let (now, faulty) = (self.local(n), self.disk_is_faulty(n));
        let node = &mut self.nodes[n];
        let Some(process) = &mut node.process else { return };
        if process.data.reopen.is_none_or(|at| at > now) {
            return;
        }
        let options = OpenOptions {
            cluster: self.cluster,
            expected_pool: Some(process.data.store.stats().pool),
            boot: node.pool_boot,
            preallocated: n != 1,
            checksum_cache: crate::disk::checksum_cache(n),
        };
        match store::open(&mut node.disk, &options) {
            Ok(store) => process.data.reopened(store, now),
            Err(error) if faulty => {
                let full = matches!(error, OpenError::Io { errno, .. } if is_out_of_space(errno));
                return process.data.back_off(full, now);
            }
            Err(error) => {
                return self.violation(format!("recovery: node {} cannot reopen: {error}", n + 1));
            }
        }
        node.pool_reopened(self.now);
        self.note(|| format!("node {} reopens its pool", n + 1));
        self.counters.count(Counter::Reopens, 1);
        self.repair_unverified(n);
        self.check_extents(n);
        self.data_input(n, Work::Store(Input::Tick));
    }
}
