//! What a daemon keeps for each of its pools.

use policy::reopen::History;
use store::{Output, Store};
use types::Instant;

/// A pool, open or closed (R13).
#[derive(Default)]
pub struct Pool {
    /// `None` until the pool has opened. Once it is closed, this is the failed store, which refuses
    /// everything.
    store: Option<Store>,
    /// While the pool is closed: the time of the next attempt to open it.
    reopen: Option<Instant>,
    history: History,
    /// The copy-backs of the store that have been counted.
    copy_backs: u64,
    pub(super) timer: Option<Instant>,
    /// The operation that is writing the catalog.
    pub(super) catalog_op: Option<u64>,
    /// The applied index with which the catalog is known to agree.
    described: Option<u64>,
}

impl Pool {
    /// A pool as the daemon finds it at its start.
    pub(crate) fn new(store: Option<Store>, now: Instant) -> Self {
        let mut pool = Self { store, ..Self::default() };
        if pool.store.is_none() {
            pool.back_off(true, now);
        }
        pool
    }

    pub(crate) fn open(&self) -> Option<&Store> {
        self.last().filter(|_| self.reopen.is_none())
    }

    /// The store that is open, or was open last.
    pub(crate) fn last(&self) -> Option<&Store> {
        self.store.as_ref()
    }

    /// The capacity that the daemon reports, which is 0 while the pool is out of service.
    pub(crate) fn bytes(&self, now: Instant) -> u64 {
        let serving = self.open().filter(|_| !self.history.on_probation(now));
        serving.map_or(0, |store| store.stats().capacity)
    }

    pub(super) fn step(
        &mut self,
        out: &mut Vec<Output>,
        step: impl FnOnce(&mut Store, &mut Vec<Output>),
    ) {
        if let Some(store) = &mut self.store {
            step(store, out);
        }
    }

    /// Schedules the next attempt to open the pool.
    pub(super) fn back_off(&mut self, out_of_space: bool, now: Instant) {
        if self.reopen.is_none() {
            self.history.closed(out_of_space, now);
        }
        self.reopen = Some(now.after(self.history.backoff(out_of_space, now)));
    }

    pub(super) fn is_due_to_reopen(&self, now: Instant) -> bool {
        self.reopen.is_some_and(|at| at <= now)
    }

    pub(super) fn reopened(&mut self, store: Store, now: Instant) {
        (self.store, self.reopen, self.catalog_op) = (Some(store), None, None);
        self.copy_backs = 0;
        self.history.opened(now);
    }

    /// The number of copy-backs since the last call.
    pub(crate) fn take_copy_backs(&mut self) -> u64 {
        let total = self.last().map_or(0, |store| store.stats().copied_back_extents);
        total - std::mem::replace(&mut self.copy_backs, total)
    }

    pub(crate) fn describes(&self, applied: u64) -> bool {
        self.described == Some(applied)
    }

    pub(crate) fn set_described(&mut self, applied: u64) {
        self.described = Some(applied);
    }

    pub(crate) fn is_writing_catalog(&self) -> bool {
        self.catalog_op.is_some()
    }
}
