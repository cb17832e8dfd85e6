//! Checks that a reused physical extent never exposes its previous owner's data (R23).
//!
//! Checked whenever a daemon has opened its pool: no block in a region written since the last
//! closed era contains data of another block or volume. The check reads the disk directly, because
//! a resync would usually repair such a block before a client reads it.
//!
//! Not checked:
//! - data of another block in an encrypted run, which look like bit rot;
//! - blocks with a known checksum, since reading them returns an error;
//! - regions last written in a closed era, and blocks with injected bit rot;
//! - replicas seeded from another volume, and the same block of a clone or its source, which have the
//!   same stamps;
//! - failed replicas, which accept no session (R13). After a failed write to a redirect extent, the
//!   previous data are still there (seed 1766).

use crate::content::{ForeignData, inspect};
use crate::drive::DiskId;
use crate::world::World;
use types::{BLOCK, REGION, ReplicaId};

impl World {
    /// Called when a pool has been opened.
    pub(crate) fn check_extents(&mut self, disk: DiskId) {
        let Some((replica, block, foreign)) = self.foreign_block(disk) else { return };
        self.violation(format!(
            "extents: block {block} of replica {replica} on {disk} contains {foreign}"
        ));
    }

    fn foreign_block(&self, disk: DiskId) -> Option<(ReplicaId, u64, ForeignData)> {
        let store = self.store(disk)?;
        let disk = &self.drive(disk).disk;
        for info in store.replicas() {
            let Some(volume) = self.checks.volume(info.volume) else { continue };
            if self.operator.seeded.contains(&info.replica) {
                continue;
            }
            for region in 0..info.size.div_ceil(REGION) {
                let intent = store.intent(info.replica, region as u32);
                if intent.is_none_or(|intent| intent <= info.last_closed) {
                    continue;
                }
                let blocks = region * REGION / BLOCK..(region + 1) * REGION / BLOCK;
                for block in blocks {
                    let place = store.locate(info.replica, None, block * BLOCK).flatten();
                    let Some(at) = place.map(|place| place.offset) else { continue };
                    let Some(found) = disk.block(at) else { continue };
                    let found = self.checks.encryption.plaintext(found, block as u32);
                    // Bit rot is not another owner's data.
                    let foreign =
                        inspect(found.as_slice(), self.checks.families[volume], block as u32)
                            .err()
                            .filter(|foreign| {
                                *foreign != ForeignData::Garbage && !disk.is_verified(store, at)
                            });
                    if let Some(foreign) = foreign {
                        return Some((info.replica, block, foreign));
                    }
                }
            }
        }
        None
    }
}
