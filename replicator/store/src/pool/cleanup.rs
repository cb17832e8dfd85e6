//! Returns the extents that changes have freed to the allocator, and drives the cleanup after removals
//! (docs/internals/decisions/extent-maps.md).

use types::plant::{Bug, planted};

use super::Pool;
use super::io::FamilyExtent;
use super::journal::{RecordSeq, Wake};
use crate::api::Output;
use crate::state::Released;

impl Pool {
    /// See [`crate::Store::limit_cleanup`].
    pub(crate) fn limit_cleanup(&mut self, work: usize) {
        self.cleanup_work = work;
    }

    /// Frees extents once `record` is durable. If a crash lost it, the previous owner would get them back.
    pub(super) fn release(&mut self, record: RecordSeq, released: Released) {
        self.wasteful.extend(released.wasteful);
        if released.freed.is_empty() {
            return;
        }
        self.space.unmapping(released.freed.len());
        if self.journal.is_durable(record) || planted(Bug::ReuseBeforeUnmapped) {
            self.space.unmapped(released.freed);
        } else {
            self.journal.when_durable(record, Wake::Release(released.freed));
        }
    }

    /// Does one step of the cleanup, unless the allocator has yet to take the extents of earlier ones.
    pub(super) fn clean_up(&mut self, out: &mut Vec<Output>) {
        if !self.space.is_reclaiming() {
            let (record, released) = self.journal.clean_up(self.cleanup_work);
            self.release(record, released);
        }
        if self.state().needs_cleanup() {
            out.push(Output::Timer(self.now));
        }
    }

    /// Whether more extents are about to be freed, so that a request waits instead of being refused.
    pub(super) fn is_freeing(&self) -> bool {
        self.state().is_freeing() || self.expects_merges || !self.wasteful.is_empty()
    }

    /// Sets whether merges are about to free extents. Returns true if requests have waited for space in
    /// vain, which [`Self::next_served`] then returns.
    #[inline]
    pub(crate) fn expect_merges(&mut self, expected: bool) -> bool {
        self.expects_merges = expected;
        let has_ended = self.space.has_postponed() && !self.is_freeing();
        if has_ended {
            self.space.retry_postponed();
        }
        has_ended
    }

    /// The logical extents in which a merge has come to free an extent since the last call.
    pub(crate) fn take_wasteful(&mut self) -> Vec<FamilyExtent> {
        std::mem::take(&mut self.wasteful)
    }
}
