//! Starts flushes (R29). A flush is sent only to the members that may have a write in their cache.

use super::acknowledge;
use super::state::Foreground;
use crate::core::{Context, Io, Kind, Requester};
use types::Instant;

/// Starts a flush of the user.
pub(super) fn submit(cx: &mut impl Context<Foreground>, requester: Requester) {
    // Nothing has been written since the last successful flush.
    if cx.is_flushed() && cx.leases_held() {
        cx.own().writes.flushes_done += 1;
        return cx.complete(requester, Ok(None));
    }
    let now = cx.now();
    begin(cx, requester, now);
}

/// Starts a flush that covers the writes completed so far, for a request that `arrived` at that time.
pub(super) fn begin(cx: &mut impl Context<Foreground>, requester: Requester, arrived: Instant) {
    cx.count_flush();
    launch(cx, requester, arrived);
}

/// Like [`begin`], for a flush that the user has not asked for.
pub(super) fn launch(cx: &mut impl Context<Foreground>, requester: Requester, arrived: Instant) {
    let io = Io { requester, kind: Kind::Flush { covers: cx.completed_writes() } };
    let plan = cx.plan_flush();
    if plan.is_empty() {
        return acknowledge::acknowledge(cx, io, arrived);
    }
    let seq = cx.launch_flush(io, arrived, plan);
    if !plan.postpone.is_empty() {
        cx.own().writes.postponed_flushes.push(seq);
    }
}

/// Continues the flushes that were waiting for `member` to confirm its writes, after it has confirmed one.
pub(super) fn write_confirmed(cx: &mut impl Context<Foreground>, member: usize) {
    for seq in core::mem::take(&mut cx.own().writes.postponed_flushes) {
        resume(cx, seq, member);
        if cx.in_flight_mut(seq).is_some_and(|req| !req.postponed().is_empty()) {
            cx.own().writes.postponed_flushes.push(seq);
        }
    }
}

fn resume(cx: &mut impl Context<Foreground>, seq: u64, member: usize) {
    let req = cx.in_flight_mut(seq).filter(|req| req.postponed().has(member));
    let Some(io @ Io { kind: Kind::Flush { covers }, .. }) = req.and_then(|req| req.io()) else {
        return;
    };
    if cx.lagging_behind(covers).has(member) {
        return;
    }
    // The reply to a later write has come first, so the order in which the member did them is unknown.
    if !cx.is_synced(member) {
        return cx.resend(seq, member);
    }
    if let Some(req) = cx.in_flight_mut(seq) {
        req.done_by(member);
    }
    acknowledge::finish_if_done(cx, seq, io);
}
