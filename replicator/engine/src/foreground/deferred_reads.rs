//! Holds back the error of a read that no ISR member can answer, while a returning replica may have the block
//! (docs/internals/decisions/repair.md).
//!
//! Applications take an error as final: PostgreSQL's recovery ends at the first block of its log that it
//! cannot read. The wait is limited, because a resync may take hours and need not cure the block.

use super::state::{DeferredRead, Foreground};
use crate::core::{Context, HUNG_DISK, Member, Requester};
use core::time::Duration;

/// It is longer than the pause before a resync starts, or is tried for the second time.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// Enough for the resync to meet a slow bad sector on both sides.
const MAX_WAIT: Duration = HUNG_DISK.saturating_mul(2);

/// Whether a replica has been in sync, and is connected again.
fn has_returned(member: &Member) -> bool {
    !member.spec.is_new && !member.in_sync() && member.is_up() && !member.broken && !member.removed
}

/// Schedules another attempt of the read `seq` if that may succeed. Returns whether it did.
pub(super) fn defer(cx: &mut impl Context<Foreground>, seq: u64) -> bool {
    let returned = cx.which(has_returned);
    if returned.is_empty() || !cx.is_active() {
        return false;
    }
    let is_resyncing = !returned.common(cx.which(Member::is_target)).is_empty();
    let retry = cx.now().after(RETRY_INTERVAL);
    let max_wait = MAX_WAIT.min(cx.io_timeout() / 2);
    let Some(req) = cx.in_flight_mut(seq) else { return false };
    // The read of a partial write holds a range lock that the resync needs.
    let holds_lock = req.io().is_some_and(|io| matches!(io.requester, Requester::Partial(_)));
    let is_in_vain = req.notes.found_no_resync && !is_resyncing;
    if holds_lock || is_in_vain || retry.since(req.arrived()) > max_wait {
        return false;
    }
    req.notes.note_deferral(is_resyncing);
    req.clear_avoided();
    cx.own().reads.deferred.push_back(DeferredRead { seq, retry });
    true
}

/// Takes the next read whose attempt is due.
pub(super) fn next_due(cx: &mut impl Context<Foreground>) -> Option<u64> {
    let now = cx.now();
    let deferred = &mut cx.own().reads.deferred;
    if deferred.front()?.retry > now {
        return None;
    }
    deferred.pop_front().map(|read| read.seq)
}
