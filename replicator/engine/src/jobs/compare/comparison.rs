//! One comparison at a time, a few regions at once, each under its range lock. What a member cannot read is repaired.

use super::scrub::{Scrub, is_background};
use crate::api::{CompareResult, Output};
use crate::core::{
    Answer, Awaited, Context, Core, Event, Holder, Job, Mask, Member, Outcome, Purpose,
    is_unreadable,
};
use crate::jobs::hashes::Hashes;
use core::ops::Range;
use std::collections::BTreeMap;
use types::REGION;
use wire::{Reply, Request};

/// Regions in work at once.
const WINDOW: u32 = 4;

#[derive(Default)]
pub struct Comparer {
    running: Option<Comparison>,
    regions: BTreeMap<u64, Region>,
    last_region: u64,
    pub scrub: Scrub,
}

/// A comparison under way, of the whole volume or a piece of it.
struct Comparison {
    ticket: u64,
    members: Mask,
    /// Bytes that are still to be taken up.
    rest: Range<u64>,
    /// Regions and repairs in work.
    active: u32,
    result: CompareResult,
}

struct Region {
    offset: u64,
    len: u64,
    hashes: Hashes,
}

impl Comparer {
    /// Bytes that the comparison by hand has compared.
    pub fn progress(&self) -> Option<u64> {
        Some(self.running.as_ref().filter(|running| !is_background(running.ticket))?.result.bytes)
    }

    pub fn range_granted(&self, core: &mut Core, id: u64) {
        let Some(&Region { offset, len, ref hashes }) = self.regions.get(&id) else { return };
        let request = Request::Hash { offset, len, by: hashes.kind(core) };
        core.ask_all(hashes.asked(), Purpose::Job(Job::Compare(id)), request);
    }

    pub fn engine_ended(&mut self, core: &mut Core) {
        self.regions.clear();
        self.report(core, false);
    }

    /// The comparison that a repair was made for, if it still goes on.
    fn awaiting(&mut self, awaited: Awaited) -> Option<&mut Comparison> {
        self.running.as_mut().filter(|running| Awaited::Scan(running.ticket) == awaited)
    }

    /// Ends the comparison, and tells who asked.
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

/// Compares the whole volume; that goes before the scrub.
pub fn by_hand(cx: &mut impl Context<Comparer>, ticket: u64) {
    if cx.own().running.as_ref().is_some_and(|running| is_background(running.ticket)) {
        abandon(cx);
    }
    let nobody = cx.which(|m| m.in_sync() && m.is_up()).is_empty();
    if !cx.is_active() || cx.own().running.is_some() || nobody {
        return cx.emit(Output::Compared { ticket, result: None });
    }
    let size = cx.config().size;
    begin(cx, ticket, 0..size);
}

pub fn scrub_if_due(cx: &mut impl Context<Comparer>) {
    let (own, core) = cx.split();
    if own.running.is_none()
        && let Some((ticket, bytes)) = own.scrub.next_piece(core)
    {
        begin(cx, ticket, bytes);
    }
}

fn begin(cx: &mut impl Context<Comparer>, ticket: u64, rest: Range<u64>) {
    let members = cx.which(|m| m.in_sync() && m.is_up());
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
        if !running.members.without(core.which(Member::in_sync)).is_empty() {
            return abandon(cx);
        }
        let offset = running.rest.start;
        let len = REGION.min(running.rest.end - offset);
        running.rest.start += len;
        running.active += 1;
        own.last_region += 1;
        let id = own.last_region;
        own.regions.insert(id, Region { offset, len, hashes: Hashes::new(running.members, len) });
        cx.lock(offset, offset + len, Holder::Job(Job::Compare(id)));
    }
}

/// A member was asked for the hashes of region `id`.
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
    let (offset, len, awaited) = (region.offset, region.len, Awaited::Scan(running.ticket));
    running.result.different += difference.blocks.len() as u64;
    running.result.bytes += len;
    for member in difference.unreadable {
        if !cx.is_repairable(member) {
            return abandon(cx);
        }
        cx.raise(Event::Unreadable { member, offset, len, awaited });
        if let Some(running) = &mut cx.own().running {
            running.active += 1;
        }
    }
    if cx.own().regions.remove(&id).is_some() {
        cx.unlock(offset, Holder::Job(Job::Compare(id)));
        one_less(cx);
    }
}

/// The figures are blocks of 4 KiB.
pub fn repair_ended(
    cx: &mut impl Context<Comparer>,
    awaited: Awaited,
    repaired: u64,
    unrepairable: u64,
) {
    let Some(running) = cx.own().awaiting(awaited) else { return };
    running.result.repaired += repaired;
    running.result.unrepairable += unrepairable;
    one_less(cx);
}

/// A region or a repair is not in work any more.
fn one_less(cx: &mut impl Context<Comparer>) {
    if let Some(running) = &mut cx.own().running {
        running.active -= 1;
        fill_window(cx);
    }
}

pub fn repair_cut_short(cx: &mut impl Context<Comparer>, awaited: Awaited) {
    if cx.own().awaiting(awaited).is_some() {
        abandon(cx);
    }
}

pub fn region_failed(cx: &mut impl Context<Comparer>, id: u64) {
    if cx.own().regions.contains_key(&id) {
        abandon(cx);
    }
}

/// Ends the comparison under way, if any, without result.
pub fn abandon(cx: &mut impl Context<Comparer>) {
    let (own, core) = cx.split();
    own.report(core, false);
    while let Some((id, region)) = cx.own().regions.pop_first() {
        cx.withdraw(region.offset, Holder::Job(Job::Compare(id)));
    }
}
