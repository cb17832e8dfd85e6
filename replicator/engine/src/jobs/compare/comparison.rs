//! Compares the in-sync replicas by hashing each region on all of them under its range lock. One
//! comparison runs at a time. Blocks that a member cannot read are repaired.

use super::scrub::{Scrub, is_background};
use crate::api::{CompareResult, Output};
use crate::core::{
    Answer, Context, Core, Event, Job, LockOwner, Mask, Member, Outcome, Purpose, Waiter,
    is_unreadable,
};
use crate::jobs::hashes::Hashes;
use core::ops::Range;
use std::collections::BTreeMap;
use types::REGION;
use wire::{Reply, Request};

/// The number of regions that are compared concurrently.
const WINDOW: u32 = 4;

#[derive(Default)]
pub struct Comparer {
    running: Option<Comparison>,
    regions: BTreeMap<u64, Region>,
    last_region: u64,
    pub scrub: Scrub,
}

/// A running comparison of the whole volume, or of one batch of the scrub.
struct Comparison {
    ticket: u64,
    members: Mask,
    /// The byte range that has not been started yet.
    rest: Range<u64>,
    /// The number of regions and repairs in progress.
    active: u32,
    result: CompareResult,
}

struct Region {
    offset: u64,
    len: u64,
    hashes: Hashes,
}

impl Comparer {
    /// The bytes compared so far, if an on-demand comparison is running.
    pub fn progress(&self) -> Option<u64> {
        Some(self.running.as_ref().filter(|running| !is_background(running.ticket))?.result.bytes)
    }

    pub fn engine_ended(&mut self, core: &mut Core) {
        self.regions.clear();
        self.report(core, false);
    }

    /// The comparison that `waiter` refers to, if it is still running.
    fn awaiting(&mut self, waiter: Waiter) -> Option<&mut Comparison> {
        self.running.as_mut().filter(|running| Waiter::Scan(running.ticket) == waiter)
    }

    /// Ends the comparison and reports its result.
    fn report(&mut self, core: &mut Core, complete: bool) {
        let Some(Comparison { ticket, result, .. }) = self.running.take() else { return };
        let result = complete.then_some(result);
        self.scrub.compared(core, ticket, result);
        let different = result.map_or(0, |result| result.different);
        if !is_background(ticket) {
            core.emit(Output::Compared { ticket, result });
        } else if different > 0 {
            core.emit(Output::ReplicasDiffer { blocks: different });
        }
    }
}

/// Starts a comparison of the whole volume, which preempts the scrub.
pub fn on_demand(cx: &mut impl Context<Comparer>, ticket: u64) {
    if cx.own().running.as_ref().is_some_and(|running| is_background(running.ticket)) {
        abandon(cx);
    }
    let no_members = cx.which(|m| m.in_sync() && m.is_up()).is_empty();
    if !cx.is_active() || cx.own().running.is_some() || no_members {
        return cx.emit(Output::Compared { ticket, result: None });
    }
    let size = cx.config().size;
    begin(cx, ticket, 0..size);
}

pub fn scrub_if_due(cx: &mut impl Context<Comparer>) {
    let (own, core) = cx.split();
    if own.running.is_none()
        && let Some((ticket, bytes)) = own.scrub.next_batch(core)
    {
        begin(cx, ticket, bytes);
    }
}

fn begin(cx: &mut impl Context<Comparer>, ticket: u64, rest: Range<u64>) {
    let members = cx.which(|m| m.may_be_in_sync() && m.is_up());
    let result = CompareResult { replicas: members.len(), ..CompareResult::default() };
    cx.own().running = Some(Comparison { ticket, members, rest, active: 0, result });
    fill_window(cx);
}

fn fill_window(cx: &mut impl Context<Comparer>) {
    loop {
        let (own, core) = cx.split();
        let Some(running) = &mut own.running else { return };
        if running.rest.is_empty() && running.active == 0 {
            return own.report(core, true);
        }
        if running.rest.is_empty() || running.active >= WINDOW {
            return;
        }
        if !running.members.without(core.which(Member::may_be_in_sync)).is_empty() {
            return abandon(cx);
        }
        let offset = running.rest.start;
        let len = REGION.min(running.rest.end - offset);
        running.rest.start += len;
        running.active += 1;
        own.last_region += 1;
        let id = own.last_region;
        own.regions.insert(id, Region { offset, len, hashes: Hashes::new(running.members, len) });
        cx.lock(offset, offset + len, LockOwner::Job(Job::Compare(id)));
    }
}

pub fn range_granted(cx: &mut impl Context<Comparer>, id: u64) {
    let Some(&Region { offset, len, ref hashes }) = cx.own().regions.get(&id) else { return };
    let members = hashes.asked();
    // A member that has left while the region waited for its lock lacks writes, and may never answer.
    if !members.without(cx.which(Member::may_be_in_sync)).is_empty() {
        return abandon(cx);
    }
    cx.send_to_all(members, Purpose::Job(Job::Compare(id)), Request::Hash { offset, len });
}

/// Handles a member's hashes for region `id`.
pub fn answered(cx: &mut impl Context<Comparer>, id: u64, answer: Answer) {
    let own = cx.own();
    let Some(region) = own.regions.get_mut(&id) else { return };
    let hashes = match answer.outcome {
        Outcome::Replied(Reply::Hashes(hashes)) if region.hashes.fit(&hashes) => Some(hashes),
        Outcome::Replied(Reply::Data { .. } | Reply::Done) => return,
        Outcome::Refused(error) if is_unreadable(&error) => None,
        _ => return abandon(cx),
    };
    let Some(difference) = region.hashes.add(answer.member, hashes) else { return };
    let Some(running) = &mut own.running else { return };
    let (offset, len, waiter) = (region.offset, region.len, Waiter::Scan(running.ticket));
    running.result.different += difference.blocks.len() as u64;
    running.result.bytes += len;
    for member in difference.unreadable {
        if !cx.is_repairable(member) {
            return abandon(cx);
        }
        cx.raise(Event::Unreadable { member, offset, len, waiter });
        if let Some(running) = &mut cx.own().running {
            running.active += 1;
        }
    }
    if cx.own().regions.remove(&id).is_some() {
        cx.unlock(offset, LockOwner::Job(Job::Compare(id)));
        step_done(cx);
    }
}

/// Adds the result of a repair, in 4 KiB blocks, to the comparison that started it.
pub fn repair_ended(
    cx: &mut impl Context<Comparer>,
    waiter: Waiter,
    repaired: u64,
    unrepairable: u64,
) {
    let Some(running) = cx.own().awaiting(waiter) else { return };
    running.result.repaired += repaired;
    running.result.unrepairable += unrepairable;
    step_done(cx);
}

/// Records that a region or a repair has finished, and starts the next region.
fn step_done(cx: &mut impl Context<Comparer>) {
    if let Some(running) = &mut cx.own().running {
        running.active -= 1;
        fill_window(cx);
    }
}

pub fn repair_cut_short(cx: &mut impl Context<Comparer>, waiter: Waiter) {
    if cx.own().awaiting(waiter).is_some() {
        abandon(cx);
    }
}

pub fn region_failed(cx: &mut impl Context<Comparer>, id: u64) {
    if cx.own().regions.contains_key(&id) {
        abandon(cx);
    }
}

/// Aborts the running comparison, if any.
pub fn abandon(cx: &mut impl Context<Comparer>) {
    let (own, core) = cx.split();
    own.report(core, false);
    while let Some((id, region)) = cx.own().regions.pop_first() {
        cx.withdraw(region.offset, LockOwner::Job(Job::Compare(id)));
    }
}
