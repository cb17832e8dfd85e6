//! Keeps each pool's catalog current (R30). Mirrors the daemon's `control::catalog`.

use crate::drive::DiskId;
use crate::world::World;
use metadata::Catalog;
use policy::catalog::{Update, update};

impl World {
    /// The durable catalog of a pool.
    pub(super) fn catalog(&self, at: DiskId) -> Option<Catalog> {
        Catalog::decode(self.pool(at)?.last()?.catalog()).ok()
    }

    /// Starts writing the catalog if necessary. Returns whether it agrees with the applied state.
    pub(super) fn update_catalog(&mut self, at: DiskId) -> bool {
        let Some(process) = &self.nodes[at.node].process else { return false };
        let state = process.meta.state();
        let pool = &process.data.pools[at.number];
        let Some(store) = pool.open() else { return false };
        let applied = state.applied;
        if pool.is_writing_catalog() || pool.describes(applied) {
            return !pool.is_writing_catalog();
        }
        let stored = self.catalog(at);
        let owner = metadata::Location { node: self.nodes[at.node].id, pool: store.stats().pool };
        self.checks
            .recovery
            .found_catalog(at, stored.as_ref().map_or(0, |catalog| catalog.applied));
        match update(state, owner, stored.as_ref(), &store.replicas()) {
            Update::Current => {
                if let Some(pool) = self.pool_mut(at) {
                    pool.set_described(applied);
                }
                return true;
            }
            Update::Write(next) => {
                let bytes = metadata::encode(&next).unwrap_or_default();
                self.pool_admin(at, store::Admin::SetCatalog { bytes }, None);
            }
            Update::Wait => {}
        }
        false
    }
}
