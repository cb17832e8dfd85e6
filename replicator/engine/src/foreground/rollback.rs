//! Rolls back a write that succeeded on some replicas while others were out of space.
//!
//! The write will wait for free space ([`super::space_wait`]), but the replicas must be identical
//! again before its range lock is released. The engine reads the old data from a member that
//! refused the write, and writes it to those that completed it. The range is already allocated
//! there, unless the write had only zeros. A member that runs out of space then is expelled.

use super::state::Foreground;
use super::write;
use crate::core::{Answer, Context, Event, Mask, Member, Outcome, Purpose};
use types::crc32c;
use wire::{Reply, Request};

/// Starts the rollback of write `seq`, which all members have answered.
pub(super) fn begin(cx: &mut impl Context<Foreground>, seq: u64) {
    let required = cx.which(Member::is_required);
    // Do not read from a joining replica: its ISR membership is not committed yet (R5).
    let readable = cx.which(|m| m.in_sync() && !m.stale);
    let Some(req) = cx.in_flight_mut(seq) else { return };
    let acked = req.acked();
    let full = req.out_of_space();
    let again = req.roll_back();
    if let Request::Write { offset, ref data, .. } = *req.request()
        && let Some(from) = full.common(readable).iter().next()
    {
        let len = u32::try_from(data.len()).unwrap_or(u32::MAX);
        return cx.send_to(
            from,
            Purpose::RollbackRead { write: seq },
            Request::Read { offset, len },
        );
    }
    // The old data is unavailable, or this is a zeroing request that may be too large to restore.
    // One side has to resync instead: the targets if only they completed the write, otherwise the
    // members that were out of space.
    if acked.common(required).is_empty() {
        for target in acked.iter() {
            cx.raise(Event::TargetUnavailable(target));
        }
        done(cx, seq);
    } else if again {
        // Reading the old data has already failed. The write counts as failed, so it does not wait
        // for these members to leave.
        req.exclude_from_rollback(full);
        for member in full.iter() {
            cx.expel(member);
        }
        done(cx, seq);
    } else {
        req.roll_forward();
        for member in full.iter() {
            cx.expel(member);
        }
    }
}

/// Handles the old data of write `seq`, read from a member that was out of space.
pub fn old_content_read(cx: &mut impl Context<Foreground>, seq: u64, answer: Answer) {
    // A member that has left the ISR in the meantime is corrected by its resync.
    let here = cx.which(|m| m.is_required() || m.is_syncing());
    let era = cx.era();
    let Some(req) = cx.in_flight_mut(seq) else { return };
    let Request::Write { offset, data: ref written, .. } = *req.request() else { return };
    let to = req.acked().common(here);
    let era = req.era().unwrap_or(era);
    match answer.outcome {
        Outcome::Replied(Reply::Data { data, crc })
            if data.len() == written.len() && crc32c(data.as_slice()) == crc =>
        {
            if to.is_empty() {
                return done(cx, seq);
            }
            let request = Request::write(offset, data, crc, era);
            cx.send_to_all(to, Purpose::RollbackWrite { write: seq }, request);
        }
        // This member cannot supply the old data, so it must leave and resync. Try another one that
        // was out of space. If there is none, the members that completed the write at least agree
        // with each other.
        _ => {
            req.exclude_from_rollback(Mask::one(answer.member));
            cx.expel(answer.member);
            begin(cx, seq);
        }
    }
}

/// Handles a member's answer to the restoring write. If it failed, the member differs and must
/// leave and resync.
pub fn old_content_written(cx: &mut impl Context<Foreground>, seq: u64, answer: Answer) {
    if !answer.succeeded() {
        cx.expel(answer.member);
    }
    if answer.last {
        done(cx, seq);
    }
}

fn done(cx: &mut impl Context<Foreground>, seq: u64) {
    // The restored data is as volatile as any write, so the next flush must cover it (R29).
    cx.count_write();
    if cx.in_flight_mut(seq).is_some_and(|req| !req.is_completed()) {
        write::out_of_space(cx, seq);
    }
    write::finish(cx, seq);
}
