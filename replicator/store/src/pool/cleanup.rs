//! Returns the extents that changes have freed to the allocator, and drives the cleanup after removals
//! (docs/decisions/0100-bounded-steps.md).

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
        if !self.state().is_freeing() {
            self.space.retry_postponed();
        }
    }

    /// The logical extents in which a merge has come to free an extent since the last call.
    pub(crate) fn take_wasteful(&mut self) -> Vec<FamilyExtent> {
        std::mem::take(&mut self.wasteful)
    }
}
