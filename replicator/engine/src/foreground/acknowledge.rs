//! Decides when a write or flush is complete: once every required member has confirmed it (R4).
//! With write-back, a write may be acknowledged before that (R28).
//!
//! Resync targets receive writes too, but normally do not delay the acknowledgement. A write keeps
//! its range lock until they have answered as well.

use super::state::Foreground;
use super::{flush, read, rollback, write};
use crate::core::{Context, Event, Io, Kind, Requester};
use types::Instant;
use types::plant::{Bug, planted};
use wire::{Reply, WireError};

/// The minimum that one write adds to the backlog of the resync targets, in bytes.
const MIN_BACKLOG_CHARGE: u64 = 128 << 10;

/// Handles the reply of `member` to the foreground request `seq`.
#[inline]
pub fn replied(cx: &mut impl Context<Foreground>, seq: u64, io: Io, member: usize, reply: Reply) {
    if io.kind == Kind::Read {
        return read::replied(cx, seq, io.requester, member, reply);
    }
    let (own, core) = cx.split();
    let lags = matches!(io.kind, Kind::Flush { covers } if core.lagging_behind(covers).has(member));
    let local = core.member(member).is_local();
    let Some(req) = core.in_flight_mut(seq) else { return };
    let is_required = req.waiting().has(member);
    match reply {
        // The flush may have missed a write that the member has not confirmed (R29).
        Reply::Done if lags => core.resend(seq, member),
        Reply::Done => {
            req.done_by(member);
            let arrived = req.arrived();
            if req.is_answered() {
                finish_if_done(cx, seq, io);
            } else if local && core.try_write_back(seq) {
                acknowledge(cx, io, arrived);
            }
            if let Requester::WriteBack(_) = io.requester {
                flush::write_confirmed(cx, member);
            }
        }
        // An acknowledged write cannot be rolled back. It waits until the member has left the ISR.
        Reply::Failed(WireError::NoSpace) if is_required && req.is_unreplicated() => {
            cx.expel(member)
        }
        Reply::Failed(WireError::NoSpace) if is_required && req.era().is_some() => {
            req.out_of_space_at(member);
            own.space_wait.record_full_pool(&core.member(member).spec);
            finish_if_done(cx, seq, io);
        }
        // A resync target that has missed a write must start over. Nothing else is affected (R21).
        Reply::Failed(WireError::NoSpace) if !is_required => {
            cx.raise(Event::TargetUnavailable(member))
        }
        // The request keeps waiting until the member succeeds or has left the ISR (R4).
        Reply::Failed(error) => cx.member_error(member, &error),
        _ => cx.fail_link(member, "the reply does not match the request"),
    }
}

/// Handles a member that will not reply to request `seq`. The core has already decided whether its
/// answer is still required.
pub fn unanswered(cx: &mut impl Context<Foreground>, seq: u64, io: Io, member: usize) {
    match io.kind {
        Kind::Read => read::retry_elsewhere(cx, seq, member),
        Kind::Mutation { .. } | Kind::Flush { .. } => finish_if_done(cx, seq, io),
    }
}

/// Completes the request once all required members have answered, and removes it once the resync
/// targets have too.
pub(super) fn finish_if_done(cx: &mut impl Context<Foreground>, seq: u64, io: Io) {
    let (own, core) = cx.split();
    let Some(req) = core.in_flight_mut(seq).filter(|req| req.is_answered()) else { return };
    if req.is_completed() {
        return write::finish(cx, seq);
    }
    let arrived = req.arrived();
    let targets_pending = !req.extra().is_empty();
    if targets_pending && own.writes.backlog >= own.resync_window.backlog() {
        // Without this backpressure, a fast writer would keep a slow target from ever catching up.
        return;
    }
    let acked = req.acked();
    let full = req.out_of_space();
    if !full.is_empty() {
        // A target that completed the write must be rolled back too, so wait for its answer.
        if targets_pending {
            return;
        }
        if !acked.is_empty() && !planted(Bug::SkipRollback) {
            return rollback::begin(cx, seq);
        }
    }
    req.complete();
    if targets_pending && let Kind::Mutation { start, end, .. } = io.kind {
        req.notes.backlog = (end - start).max(MIN_BACKLOG_CHARGE);
        own.writes.backlog += req.notes.backlog;
    }
    if full.is_empty() {
        acknowledge(cx, io, arrived);
    } else {
        write::out_of_space(cx, seq);
    }
    write::finish(cx, seq);
}

pub(super) fn acknowledge(cx: &mut impl Context<Foreground>, io: Io, arrived: Instant) {
    // The write was acknowledged early, and has now reached all members (R28).
    if let Requester::WriteBack(position) = io.requester {
        return cx.replicated(position);
    }
    match io.kind {
        Kind::Mutation { fua, .. } => {
            cx.count_write();
            if cx.own().space_wait.succeeded(io.requester) {
                write::retry_waiting_writes(cx);
            }
            // A FUA write is a write and then a flush, whose completion answers the requester.
            if fua {
                return flush::begin(cx, io.requester, arrived);
            }
            // A flush waits for the ISR mark (R30).
            if cx.is_departure_unmarked() {
                return flush::launch(cx, io.requester, arrived);
            }
            cx.own().writes.done += 1;
        }
        Kind::Flush { covers } => {
            if cx.flush_waits_for_mark(io, arrived) {
                return;
            }
            cx.flushed(covers);
            cx.own().writes.flushes_done += 1;
        }
        Kind::Read => {}
    }
    cx.complete(io.requester, Ok(None));
}
