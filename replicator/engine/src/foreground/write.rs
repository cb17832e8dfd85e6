//! Launches writes. A write may first have to wait for its range lock, for a snapshot
//! to end, or for free space.

use super::read;
use super::state::Foreground;
use crate::core::{Context, Event, Io, Kind, LockOwner, Requester};
use core::mem::take;
use types::{BLOCK, IoError};
use wire::Request;

/// Registers a mutation and requests its range lock.
#[inline]
pub(super) fn begin(cx: &mut impl Context<Foreground>, io: Io, request: Request) {
    let now = cx.now();
    let seq = cx.open(io, request, now);
    if let Kind::Mutation { start, end, .. } = io.kind {
        cx.lock(start, end, LockOwner::Write(seq));
    }
}

/// Launches write `seq`, which now holds its range lock (R16).
#[inline]
pub fn launch(cx: &mut impl Context<Foreground>, seq: u64) {
    if cx.holds_writes() {
        return cx.own().writes.held.push(seq);
    }
    if cx.launch_write(seq) {
        return;
    }
    // A sub-block write needs the rest of its block first; see `partial`.
    let Some(req) = cx.in_flight_mut(seq) else { return };
    let Request::Write { offset, .. } = *req.request() else { return };
    let block = Request::Read { offset: offset - offset % BLOCK, len: BLOCK as u32 };
    let arrived = req.arrived();
    read::begin(cx, Requester::Partial(seq), block, arrived);
}

/// Launches the writes that were held back for a snapshot.
pub fn release(cx: &mut impl Context<Foreground>) {
    for seq in take(&mut cx.own().writes.held) {
        launch(cx, seq);
    }
}

/// Removes a completed request once the resync targets have answered it too.
pub(super) fn finish(cx: &mut impl Context<Foreground>, seq: u64) {
    let (own, core) = cx.split();
    let Some(req) = core.in_flight_mut(seq) else { return };
    if req.is_completed() && req.extra().is_empty() {
        own.writes.backlog -= req.notes.backlog;
        cx.finish(seq);
        cx.raise(Event::WriteFinished);
    }
}

/// Handles write `seq`, which ran out of space and has left no trace on any replica. Its in-flight
/// entry is completed, and the write either waits for free space or fails.
pub(super) fn out_of_space(cx: &mut impl Context<Foreground>, seq: u64) {
    let (own, core) = cx.split();
    let Some(req) = core.in_flight_mut(seq) else { return };
    let Some(io) = req.io() else { return };
    req.complete();
    // Discards are advisory, so they do not wait for free space.
    let waits = !matches!(req.request(), Request::Discard { .. });
    // Keep the original sub-block write, because the rest of its block may change while it waits.
    let request = req.notes.part.as_deref().unwrap_or(req.request()).clone();
    let since = own.space_wait.end_try(io.requester).unwrap_or(req.arrived());
    if waits && core.is_active() {
        own.space_wait.hold(io, request, since, core.now());
    } else {
        cx.complete(io.requester, Err(IoError::NoSpace));
    }
}

/// Retries waiting writes that are due, and fails the engine if one has waited too long.
pub fn retry_waiting_writes(cx: &mut impl Context<Foreground>) {
    let (own, core) = cx.split();
    let Some(oldest) = own.space_wait.oldest() else { return own.space_wait.all_clear(core) };
    let age = core.waited(oldest);
    if age >= core.io_timeout() {
        let reason = format!(
            "writes waited {} s for free space in a full pool; unflushed data is lost, as in a crash",
            core.io_timeout().as_secs()
        );
        return cx.fail(IoError::Io, &reason);
    }
    own.space_wait.report_if_long(core, age);
    if own.space_wait.is_due(core.now()) {
        while let Some((io, request)) = cx.own().space_wait.begin_try() {
            begin(cx, io, request);
        }
    }
}

/// Completes all writes that are waiting for free space with `error`.
pub fn fail_waiting_writes(cx: &mut impl Context<Foreground>, error: IoError) {
    let mut space_wait = take(&mut cx.own().space_wait);
    for requester in space_wait.requesters() {
        cx.complete(requester, Err(error));
    }
    space_wait.all_clear(cx);
}

/// Cleans up when the engine ends. Waiting writes are not in the in-flight table, so they get
/// `error` here.
pub fn abandon(cx: &mut impl Context<Foreground>, error: IoError) {
    cx.own().writes.backlog = 0;
    cx.own().writes.held.clear();
    cx.own().writes.postponed_flushes.clear();
    fail_waiting_writes(cx, error);
}
