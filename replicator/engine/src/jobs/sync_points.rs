//! Tells the replicas, while all are in sync, which of their changes they may forget (R19, decision 47).
//!
//! A point is sent when all have answered the one before, and every change that was begun until then is done. So when it is
//! sent, the copies differ only by changes that each of them gets after the one before, if at all.

use crate::core::{Answer, Core, Flight, Member, Purpose, Standing};
use types::IsrVersion;
use wire::Request;

/// After so many points with no write between them, the replicas have nothing left to forget.
const CALM: u8 = 2;

#[derive(Default)]
pub struct SyncPoints {
    /// Of the last one.
    number: u32,
    /// The in-sync set that it was sent to; none if somebody did not answer.
    series: Option<IsrVersion>,
    under_way: bool,
    /// Flights below this number were begun before it was answered.
    watermark: u64,
    /// [`Core::completed_writes`] when it was sent…
    writes: u64,
    /// …and how many points have seen no more.
    calm: u8,
}

impl SyncPoints {
    /// Sends the next one if it is due. Only while the engine is active.
    pub fn tick(&mut self, core: &mut Core) {
        let to = core.which(|m| m.is_source() && m.has_dirty_map());
        let absent = core.which(may_return).without(to);
        let older = |(seq, _): &(u64, &Flight)| *seq < self.watermark;
        let drained = || !core.flights().take_while(older).any(|(_, f)| f.request().is_change());
        if self.under_way || to.is_empty() || !absent.is_empty() || !drained() {
            return;
        }
        let (series, writes) = (Some(core.isr_version()), core.completed_writes());
        let continues = self.series == series;
        let calm = if continues && writes == self.writes { self.calm } else { 0 };
        if calm == CALM {
            return;
        }
        // Only the same members get consecutive numbers: so two replicas can tell that one has not forgotten what the other lacks.
        let number = self.number.saturating_add(if continues { 1 } else { 2 });
        *self = Self { number, series, under_way: true, watermark: 0, writes, calm: calm + 1 };
        core.ask_all(to, Purpose::SyncPoint, Request::SyncPoint { number });
    }

    pub fn answered(&mut self, core: &Core, answer: &Answer) {
        if !answer.succeeded() {
            self.series = None;
        }
        if answer.last {
            (self.under_way, self.watermark) = (false, core.next_seq());
        }
    }
}

/// Whether it is in the ISR, or may be again.
fn may_return(member: &Member) -> bool {
    member.counts() || !(member.removed || member.standing == Standing::Failed)
}
