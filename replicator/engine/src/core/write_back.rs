//! Acknowledges a small write as soon as the local replica has it (R28,
//! docs/internals/decisions/replication.md).
//!
//! Such a write is *unreplicated*. It stays in the in-flight table, with its range lock and its era,
//! until all members have it. Resyncs, snapshots, eras, timeouts and the stop therefore treat it like
//! any write in flight. Only four things have to know that its requester is no longer waiting:
//!
//! - A read must not go to a member that lacks it.
//! - A flush must cover it. The flush follows it on each link, without waiting for the reply (R29).
//! - It cannot be rolled back, so it is acknowledged early only if all members have reported space.
//! - If this process dies, only the local replica has it. The ISR mark says so on every member
//!   beforehand, and an engine that resumes the device accepts no source that may lack it (R10).

use super::mask::Mask;
use super::member::Member;
use super::purpose::{Kind, Requester};
use super::state::Core;
use crate::api::{Output, UNREPLICATED_SLOTS};
use core::ops::Range;
use core::time::Duration;
use types::plant::{Bug, planted};
use wire::Request;

/// How often a member is asked for its free space while writes exceed its last report.
const SPACE_REPORT_INTERVAL: Duration = Duration::from_millis(50);

/// The slot of [`Output::Unreplicated`] for the write at `position`.
fn slot_of(position: u64) -> usize {
    (position % UNREPLICATED_SLOTS as u64) as usize
}

impl Core {
    /// During the attach, the members that may lack writes which the previous engine acknowledged to a user
    /// who is still running. They can be reconciled, but cannot be the source.
    pub fn lagging_at_resume(&self) -> Mask {
        let all_replicated = self.config().unreplicated.as_ref().is_some_and(Vec::is_empty);
        if !self.config().resumed || all_replicated || planted(Bug::ResumeFromLaggingMember) {
            return Mask::default();
        }
        self.which(|m| !m.is_local() && !m.caught_up && m.was_marked_for_write_back())
    }

    fn writes_back(&self) -> bool {
        // While a replica moves between two pools of this node, a successor could not tell which of
        // the two has an unreplicated write.
        let local = self.members.iter().filter(|m| m.is_local() && (!m.removed || m.is_required()));
        self.is_write_back_allowed()
            && local.count() == 1
            && self.is_active()
            && self.members.iter().any(|m| m.is_local() && m.is_source() && !m.removed)
            && self.members.iter().any(|m| !m.is_local() && m.is_required())
    }

    pub fn has_unreplicated_writes(&self) -> bool {
        self.unreplicated.oldest().is_some()
    }

    /// The value of [`types::IsrMark::write_back`] for the current mark.
    pub(super) fn may_members_lag(&self) -> bool {
        // What the previous engine left unreplicated stays so until the members are reconciled.
        self.writes_back()
            || self.has_unreplicated_writes()
            || self.is_attaching() && self.members.iter().any(Member::was_marked_for_write_back)
    }

    /// Takes over write `seq`, which the local member has just completed, if that is allowed now. The
    /// caller must then acknowledge it, and so make it the next of the completed writes.
    #[must_use]
    pub fn try_write_back(&mut self, seq: u64) -> bool {
        // While all leases are held, no later epoch can be active (guarantee 3).
        let open = self.writes_back() && self.unreplicated.is_window_open() && self.leases_held();
        if !open || self.which(Member::is_required) != self.which(Member::is_required_and_healthy) {
            return false;
        }
        // Every member's mark must announce write-back first, and the write must not run out of space on
        // any of them, because it could not be rolled back.
        if !self.unmarked().is_empty() || !self.check_space() {
            return false;
        }
        let position = self.completed_writes() + 1;
        let oldest = self.unreplicated.oldest().unwrap_or(position);
        // The slots are used in a cycle, and that of the oldest write is still taken.
        if position - oldest >= UNREPLICATED_SLOTS as u64 {
            return false;
        }
        let Some(req) = self.in_flight.get_mut(seq) else { return false };
        if req.is_unreplicated() || !req.out_of_space().is_empty() {
            return false;
        }
        let Request::Write { offset, data, .. } = req.request() else { return false };
        let bytes = *offset..offset + data.len() as u64;
        req.set_requester(Requester::WriteBack(position));
        self.unreplicated.insert(position, seq);
        self.emit(Output::Unreplicated { slot: slot_of(position), bytes });
        true
    }

    /// Whether all writes in flight fit on the remote members. Asks those again for which they may not.
    fn check_space(&mut self) -> bool {
        let short = self
            .which(|m| m.is_required() && !m.is_local() && !self.unreplicated.fits(m.space_limit));
        let due = self.which(|m| self.now().since(m.pinged) >= SPACE_REPORT_INTERVAL);
        for member in short.common(due).iter() {
            self.ping(member);
        }
        short.is_empty()
    }

    /// Records that all required members have the unreplicated write at `position`.
    pub fn replicated(&mut self, position: u64) {
        self.unreplicated.remove(position);
        self.emit(Output::Unreplicated { slot: slot_of(position), bytes: 0..0 });
    }

    /// The members that lack an acknowledged write to any of these bytes.
    pub fn lagging_in(&self, bytes: &Range<u64>) -> Mask {
        self.lagging(u64::MAX, |kind| {
            kind.changes_any_of(bytes) && !planted(Bug::ReadLaggingMember)
        })
    }

    /// The members that lack any of the first `count` acknowledged writes.
    pub fn lagging_behind(&self, count: u64) -> Mask {
        self.lagging(count, |_| !planted(Bug::FlushOvertakesWrites))
    }

    /// The members that lack an unreplicated write up to `position` whose kind `matters`.
    fn lagging(&self, position: u64, matters: impl Fn(Kind) -> bool) -> Mask {
        let writes = self.unreplicated.up_to(position).filter_map(|seq| self.in_flight.get(seq));
        let writes = writes.filter(|req| req.io().is_some_and(|io| matters(io.kind)));
        writes.fold(Mask::default(), |lagging, req| lagging.with(req.waiting()))
    }
}
