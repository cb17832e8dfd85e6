//! Checks that a write would survive if its daemon were killed right after the reply (R9, R28). The
//! check opens an image of the disk as a new daemon would, so it needs no fault at that instant.
//!
//! Checked for some of the replies to a local engine, while a write of metadata is in flight.

use super::order::Write;
use crate::drive::DiskId;
use crate::world::World;
use store::OpenOptions;
use types::{BLOCK, ReplicaId};

/// Opening a pool costs as much as a hundred requests, so only one reply in this many is checked.
const SAMPLE: u64 = 4;

impl World {
    /// Called when `replica` has answered `write` to an engine on its own node `n`.
    pub(super) fn check_write_survives(&mut self, n: usize, replica: ReplicaId, write: &Write) {
        let Some(at) = self.disks(n).find(|at| self.has_replica(*at, replica)) else { return };
        let drive = self.drive(at);
        if !drive.disk.is_writing_below(drive.data_start)
            || drive.disk.broken
            || self.was_hindered(n, self.now)
            || !self.rng.one_in(SAMPLE)
        {
            return;
        }
        let Some(options) = self.options_after_kill(at) else { return };
        let mut image = self.drive(at).disk.image();
        let store = match store::open(&mut image, &options) {
            Ok(store) => store,
            Err(error) => {
                return self.violation(format!("restarts: {at} would not open now: {error}"));
            }
        };
        let place = store.locate(replica, None, write.offset).flatten();
        let found = place.and_then(|place| image.block(place.offset));
        let written = write.data.slice(0..BLOCK as usize);
        if !found.map_or(types::is_zeros(written.as_slice()), |found| *found == written) {
            self.violation(format!(
                "restarts: {replica} on {at} has answered a write at {}, which a kill would lose",
                write.offset
            ));
        }
    }

    fn has_replica(&self, at: DiskId, replica: ReplicaId) -> bool {
        self.store(at).is_some_and(|store| store.locate(replica, None, 0).is_some())
    }

    fn options_after_kill(&self, at: DiskId) -> Option<OpenOptions> {
        Some(self.open_options(at, self.pool_id(at), self.drive(at).boot()?))
    }
}
