//! Checks the order of requests on which write-back depends. A wrong order shows in the data only if a
//! host loses power, or a disk reorders two operations, within the next millisecond.
//!
//! Checked:
//! - No read goes to a replica that has yet to answer an acknowledged write of the same bytes (R28).
//! - An ordered flush succeeds only after the replies to all plain client writes before it on its link (R29).

mod state;

pub(crate) use state::Order;
pub(super) use state::Write;

use crate::world::World;
use core::ops::Range;
use engine::LinkId;
use types::VolumeId;

impl World {
    /// Called when the engine on node `n` sends a client's read.
    pub(super) fn check_read_order(
        &mut self,
        n: usize,
        volume: VolumeId,
        link: LinkId,
        bytes: &Range<u64>,
    ) {
        if self.watched(n, volume).is_some_and(|watched| watched.order.lags_in(link, bytes)) {
            self.violation(format!(
                "order: node {} reads {bytes:?} of {volume} from a replica that may lack an acknowledged write",
                n + 1
            ));
        }
    }

    /// Called when the engine on node `n` learns that its request `seq` has succeeded.
    pub(super) fn check_flush_order(&mut self, n: usize, volume: VolumeId, link: LinkId, seq: u64) {
        if self.watched(n, volume).is_some_and(|watched| watched.order.overtakes_write(link, seq)) {
            self.violation(format!(
                "order: a flush of {volume} on node {} is answered before a write that it covers",
                n + 1
            ));
        }
    }
}
