//! Decides which writes are durable ones, and which members a flush must therefore be sent to (R29,
//! docs/internals/decisions/replication.md).
//!
//! A write is sent as a durable one to a member whose disk has no cache, because that is free, and to all
//! members if a flush is expected next. Its reply says as much as that of a flush.

use super::mask::Mask;
use super::member::Member;
use super::state::Core;
use types::plant::{Bug, planted};
use wire::{DiskCache, Durability};

/// What a member may have only in its disk's cache. It describes one link, because a new one may lead to
/// another release.
#[derive(Debug)]
pub(super) struct CachedWrites {
    pub disk: DiskCache,
    /// `None` if all changes that the member has confirmed are durable. Otherwise, any flush or durable write
    /// from this sequence number on covers them, because it was sent after their replies had arrived.
    covered_from: Option<u64>,
}

impl CachedWrites {
    /// The state of a link whose first request after the seal gets `next_seq` or a later number.
    pub fn unknown(next_seq: u64) -> Self {
        Self { disk: DiskCache::Unknown, covered_from: Some(next_seq) }
    }

    /// Records that the member has completed the flush or durable write `seq`.
    pub fn synced(&mut self, seq: u64) {
        if self.is_covered_by(seq) {
            self.covered_from = None;
        }
    }

    /// Records that the member has confirmed a change that need not be durable.
    pub fn changed(&mut self, next_seq: u64) {
        if !planted(Bug::FlushTrustsCache) {
            self.covered_from = Some(next_seq);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.covered_from.is_none()
    }

    fn is_covered_by(&self, seq: u64) -> bool {
        self.covered_from.is_none_or(|first| seq >= first)
    }
}

/// The members that must make a write durable before they reply, and what their requests say.
#[derive(Clone, Copy, Debug)]
pub(super) struct DurableOn {
    pub members: Mask,
    pub durability: Durability,
}

impl DurableOn {
    pub const NONE: Self = Self { members: Mask::EMPTY, durability: Durability::Cached };

    pub fn of(self, member: usize) -> Durability {
        if self.members.has(member) { self.durability } else { Durability::Cached }
    }
}

/// What a flush needs from the required members. The others have all that it covers on stable storage.
#[derive(Clone, Copy, Debug, Default)]
pub struct FlushPlan {
    /// They get the flush.
    pub send: Mask,
    /// Their replies to durable writes are on the way, and will do instead.
    pub postpone: Mask,
}

impl FlushPlan {
    pub fn is_empty(self) -> bool {
        self.send.with(self.postpone).is_empty()
    }
}

impl Core {
    /// Chooses where the mutation that is about to be launched must be durable.
    pub(super) fn plan_write(&mut self, is_write: bool, fua: bool) -> DurableOn {
        let is_flush_next = self.flush_predictor.written() || fua;
        if !is_write {
            return DurableOn::NONE;
        }
        let members = self.which(|member| match member.cached.disk {
            DiskCache::Unknown => false,
            DiskCache::WriteBack => member.is_required() && is_flush_next,
            DiskCache::WriteThrough => member.is_required(),
        });
        // A member without a cache may never see a flush. It learns of each from the write that follows.
        let is_commit = is_flush_next || self.flush_predictor.follows_flush();
        let durability = if is_commit { Durability::Commit } else { Durability::Durable };
        DurableOn { members, durability }
    }

    /// Plans a flush of all writes that have been acknowledged so far.
    pub fn plan_flush(&self) -> FlushPlan {
        let required = self.which(Member::is_required);
        // Without the leases, only a reply can show that this epoch is still the newest (guarantee 3).
        if !self.leases_held() {
            return FlushPlan { send: required, ..FlushPlan::default() };
        }
        let mut plan = FlushPlan::default();
        for member in required.iter() {
            match self.flush_need(member) {
                FlushNeed::Nothing => {}
                FlushNeed::Replies => plan.postpone.add(member),
                FlushNeed::Flush => plan.send.add(member),
            }
        }
        plan
    }

    fn flush_need(&self, index: usize) -> FlushNeed {
        let member = &self.members[index];
        if !member.is_healthy() {
            return FlushNeed::Flush;
        }
        let mut need = if member.cached.is_empty() { FlushNeed::Nothing } else { FlushNeed::Flush };
        for seq in self.unreplicated.up_to(u64::MAX) {
            let Some(write) = self.in_flight.get(seq).filter(|req| req.waiting().has(index)) else {
                continue;
            };
            if !write.is_durable_on(index) {
                return FlushNeed::Flush;
            }
            if member.cached.is_covered_by(seq) {
                need = FlushNeed::Replies;
            }
        }
        need
    }

    /// Whether the member has all changes that it has confirmed on stable storage.
    pub fn is_synced(&self, member: usize) -> bool {
        self.members[member].cached.is_empty()
    }
}

/// What a flush needs from one member.
enum FlushNeed {
    Nothing,
    Replies,
    Flush,
}
