//! Keeps the pool's catalog current (R30). Mirrors the daemon's `control::catalog`.

use crate::world::World;
use metadata::Catalog;
use policy::catalog::{Update, update};

impl World {
    /// The durable catalog in the pool of node `n`.
    pub(super) fn catalog(&self, n: usize) -> Option<Catalog> {
        metadata::decode(self.nodes[n].process.as_ref()?.data.store.catalog()).ok()
    }

    /// Starts writing the catalog if necessary. Returns whether it agrees with the applied state.
    pub(super) fn update_catalog(&mut self, n: usize) -> bool {
        let Some(process) = &self.nodes[n].process else { return false };
        let (state, store) = (process.meta.state(), &process.data.store);
        let applied = state.applied;
        if process.data.is_writing_catalog() || process.data.describes(applied) {
            return !process.data.is_writing_catalog();
        }
        let (stored, owner) = (
            self.catalog(n),
            metadata::Location { node: self.nodes[n].id, pool: store.stats().pool },
        );
        self.checks.recovery.found_catalog(n, stored.as_ref().map_or(0, |it| it.applied));
        match update(state, owner, stored.as_ref(), &store.replicas()) {
            Update::Current => {
                if let Some(data) = self.data_mut(n) {
                    data.set_described(applied);
                }
                return true;
            }
            Update::Write(next) => self.set_catalog(n, metadata::encode(&next).unwrap_or_default()),
            Update::Wait => {}
        }
        false
    }
}
