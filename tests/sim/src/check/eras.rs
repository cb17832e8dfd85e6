//! Checks that an era is closed only when it is durable everywhere. A resync never compares a
//! closed era again, so every replica that can become a source must have it on disk (R18, R19).
//!
//! Checked whenever an engine closes an era on a replica: each member of the committed ISR has
//! answered a flush that was sent after its last reply to a write of that era or an earlier one.
//!
//! Not checked: engines of superseded epochs, replicas whose disk failed, and whether a flush is
//! effective (`blocks` detects that after the next power loss).

mod state;

pub use state::Eras;

use crate::world::World;
use types::{Epoch, Era, VolumeId};

impl World {
    /// Called when the engine on node `n` sends `CloseEra` for `era`.
    pub(crate) fn check_era(&mut self, n: usize, volume: VolumeId, epoch: Epoch, era: Era) {
        let members = self.checks.isr.committed(volume, epoch);
        let Some(watched) = self.watched(n, volume) else { return };
        let lacking = members.into_iter().find(|replica| watched.eras.lacks(*replica, era));
        if let Some(replica) = lacking {
            self.violation(format!(
                "eras: the engine of epoch {epoch} on node {} closes era {era:?} of {volume}, but {replica}, which is in the ISR, has not synced it",
                n + 1
            ));
        }
    }
}
