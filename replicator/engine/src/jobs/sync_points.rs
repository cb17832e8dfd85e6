//! Sends sync points, which let the replicas clear old entries from their dirty bitmaps while all
//! of them are in sync (R19, `docs/internals/decisions/resync.md`).
//!
//! A point is sent only after all replicas have answered the previous one, and every change started
//! until then has finished. At that moment, the replicas can differ only in changes that reached
//! them after the previous point. Older changes can be forgotten.

use crate::core::{Answer, Core, Member, MemberState, Purpose};
use types::IsrVersion;
use wire::Request;

/// After this many points without a write, the bitmaps are empty and no further points are sent.
const MAX_IDLE_POINTS: u8 = 2;

#[derive(Default)]
pub struct SyncPoints {
    /// The number of the last point.
    number: u32,
    /// The version of the ISR that it was sent to, or `None` if a member failed to answer.
    series: Option<IsrVersion>,
    in_flight: bool,
    /// Requests below this sequence number were started before the last point was answered.
    watermark: u64,
    /// The value of [`Core::completed_writes`] when the last point was sent.
    writes: u64,
    /// How many points have been sent since the last write.
    idle: u8,
}

impl SyncPoints {
    /// Sends the next point if it is due. Must only be called while the engine is active.
    pub fn tick(&mut self, core: &mut Core) {
        let to = core.which(|m| m.is_source() && m.has_sealed());
        // An absent member will need the bitmaps for its resync, so they must not be cleared.
        let absent = core.which(may_return).without(to);
        if self.in_flight || to.is_empty() || !absent.is_empty() || !self.is_drained(core) {
            return;
        }
        let series = Some(core.isr_version());
        let writes = core.completed_writes();
        let continues = self.series == series;
        let idle = if continues && writes == self.writes { self.idle } else { 0 };
        if idle == MAX_IDLE_POINTS {
            return;
        }
        // Skip a number when the members change. Adjacent numbers then prove to a resync that
        // neither side has cleared a change that the other is missing.
        let number = self.number.saturating_add(if continues { 1 } else { 2 });
        *self = Self { number, series, in_flight: true, watermark: 0, writes, idle: idle + 1 };
        core.send_to_all(to, Purpose::SyncPoint, Request::SyncPoint { number });
    }

    /// Whether the changes that were started before the last point was answered have finished.
    fn is_drained(&self, core: &Core) -> bool {
        let mut earlier = core.in_flight().take_while(|(seq, _)| *seq < self.watermark);
        !earlier.any(|(_, req)| req.request().is_change())
    }

    pub fn answered(&mut self, core: &Core, answer: &Answer) {
        if !answer.succeeded() {
            self.series = None;
        }
        if answer.last {
            self.in_flight = false;
            self.watermark = core.next_seq();
        }
    }
}

/// Whether the member is in the ISR or could rejoin it.
fn may_return(member: &Member) -> bool {
    member.is_required() || !(member.removed || member.state == MemberState::Failed)
}
