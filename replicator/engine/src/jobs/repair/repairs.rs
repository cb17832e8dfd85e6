//! Decides which repairs to start, and handles their results.

use super::rewrite::{Next, Rewrite};
use crate::api::Output;
use crate::core::{Answer, Context, Core, Event, Job, LockOwner, Mask, Waiter};
use core::ops::Range;
use std::collections::BTreeMap;
use types::HASH_BLOCK;

/// The maximum number of open repairs that nothing waits for. Further ones are skipped; the next
/// read of the block, or the scrub, triggers them again.
const MAX_REPAIRS: usize = 8;

#[derive(Default)]
pub struct Repairs {
    open: BTreeMap<u64, Repair>,
    last: u64,
    repaired: u64,
    unrepairable: u64,
}

struct Repair {
    bytes: Range<u64>,
    waiter: Waiter,
    rewrite: Rewrite,
}

impl Repairs {
    /// The total numbers of repaired and unrepairable 4 KiB blocks.
    pub fn blocks(&self) -> (u64, u64) {
        (self.repaired, self.unrepairable)
    }

    /// Whether repair `id` can be aborted without expelling the last usable replica. `None` if it
    /// has ended.
    pub fn may_yield(&self, core: &Core, id: u64) -> Option<bool> {
        let rewrite = &self.open.get(&id)?.rewrite;
        Some(!rewrite.has_written() || core.source(Mask::one(rewrite.bad())).is_some())
    }

    pub fn engine_ended(&mut self) {
        self.open.clear();
    }

    /// Whether to start a repair that nothing waits for.
    fn is_worthwhile(&self, core: &Core, bad: usize, bytes: &Range<u64>) -> bool {
        let covers = |other: &Repair| {
            other.rewrite.bad() == bad
                && other.bytes.start <= bytes.start
                && bytes.end <= other.bytes.end
        };
        let unawaited = self.open.values().filter(|other| other.waiter == Waiter::None);
        unawaited.count() < MAX_REPAIRS
            && !self.open.values().any(covers)
            && core.source(Mask::one(bad)).is_some()
    }
}

/// Repairs `len` bytes at `offset` on member `bad`. A repair with a waiter always starts if
/// [`Core::is_repairable`] holds.
pub fn begin(cx: &mut impl Context<Repairs>, bad: usize, offset: u64, len: u64, waiter: Waiter) {
    let (own, core) = cx.split();
    let start = offset - offset % HASH_BLOCK;
    let end = (offset + len).next_multiple_of(HASH_BLOCK).min(core.config().size);
    let bytes = start..end;
    let wanted = waiter != Waiter::None || own.is_worthwhile(core, bad, &bytes);
    if wanted && core.is_repairable(bad) {
        own.last += 1;
        let id = own.last;
        let rewrite = Rewrite::new(core, id, bad, &bytes);
        own.open.insert(id, Repair { bytes, waiter, rewrite });
        cx.lock(start, end, LockOwner::Job(Job::Repair(id)));
    }
}

pub fn range_granted(cx: &mut impl Context<Repairs>, id: u64) {
    drive(cx, id, |rewrite, core| rewrite.check(core));
}

pub fn answered(cx: &mut impl Context<Repairs>, id: u64, answer: Answer) {
    drive(cx, id, |rewrite, core| rewrite.answered(core, answer));
}

fn drive(
    cx: &mut impl Context<Repairs>,
    id: u64,
    step: impl FnOnce(&mut Rewrite, &mut Core) -> Next,
) {
    let (own, core) = cx.split();
    let Some(repair) = own.open.get_mut(&id) else { return };
    match step(&mut repair.rewrite, core) {
        Next::Wait => {}
        Next::End => end(cx, id),
        Next::Postpone => {
            let waiter = repair.waiter;
            cx.raise(Event::RepairCutShort(waiter));
            end(cx, id);
        }
        Next::Abandon => abandon(cx, id),
    }
}

/// Aborts a repair. If it has written anything, the bad member must leave the ISR.
pub fn abandon(cx: &mut impl Context<Repairs>, id: u64) {
    let Some(&Repair { waiter, ref rewrite, .. }) = cx.own().open.get(&id) else { return };
    let (bad, has_written) = (rewrite.bad(), rewrite.has_written());
    cx.raise(Event::RepairCutShort(waiter));
    end(cx, id);
    if has_written {
        cx.expel(bad);
    }
}

fn end(cx: &mut impl Context<Repairs>, id: u64) {
    let (own, core) = cx.split();
    let Some(Repair { bytes, waiter, mut rewrite }) = own.open.remove(&id) else { return };
    rewrite.leave_era(core);
    let (repaired, unrepairable) = rewrite.blocks();
    own.repaired += repaired;
    own.unrepairable += unrepairable;
    if repaired + unrepairable > 0 {
        let replica = core.member(rewrite.bad()).spec.replica;
        core.emit(Output::Repaired { replica, repaired, unrepairable });
    }
    cx.unlock(bytes.start, LockOwner::Job(Job::Repair(id)));
    cx.raise(Event::RepairEnded { waiter, repaired, unrepairable });
}
