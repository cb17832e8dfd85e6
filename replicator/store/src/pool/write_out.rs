//! Checksum write-out: writes modified checksum pages, in batches.
//!
//! ```text
//! load the pages ──▶ write one copy of each ──▶ sync ──▶ write the other copy ──▶ sync
//! ```
//!
//! A torn write therefore leaves the previous version intact, and one lost write or one bad block
//! does not lose a page. Only one batch runs at a time, so when a batch begins, every change is
//! either durable or still listed as modified. Jobs take turns, one batch each.
//!
//! No request waits for the last sync, and the next batch's sync can replace it. Without it, an idle
//! pool could depend on the first copies alone for as long as its disk caches the others.

use std::collections::VecDeque;

use types::{Buf, Instant};

use super::catch_up::CatchUps;
use super::checksums::{ChecksumTable, Owner, Scope};
use super::io::{InFlight, Io};
use super::journal::Waiter;
use super::sync::{SyncWake, Syncs};
use crate::api::Output;
use crate::format::layout::ReplicaIndex;
use crate::slab::Key;

/// Maximum number of pages with a read or a write in flight.
const PAGE_IOS: usize = 32;

/// Why pages are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Job {
    /// A request needs the data and the checksums of its replica to be durable.
    Barrier(Key),
    /// A replica is [catching up](super::catch_up) before a snapshot.
    CatchUp(ReplicaIndex),
    /// A round of merges needs the holes that it has filled, and their checksums, to be durable.
    Merges,
    /// The changes take too much memory.
    Memory,
    /// A crash must not hide the damage that has been found.
    Damage,
    /// The pool is about to be shut down.
    All(Waiter),
}

#[derive(Clone, Copy, Debug, Default)]
enum Stage {
    /// No batch is running, or only its second copies are left.
    #[default]
    Done,
    Writing,
    Syncing,
}

#[derive(Debug, Default)]
pub(super) struct WriteOut {
    /// Each job with the page at which it continues.
    jobs: VecDeque<(Job, u32)>,
    /// The page at which the next [`Job::Memory`] starts, so that it finds the oldest changes.
    sweep: u32,
    stage: Stage,
    /// The waiter of the job whose last batch is running.
    waiter: Option<Waiter>,
    /// The pages of the batch that have not been started.
    pages: VecDeque<u32>,
    loading: VecDeque<u32>,
    /// Page, pool offset and data of the second copies.
    behind: VecDeque<(u32, u64, Buf)>,
    /// Second copies have been issued since the last sync was asked for.
    has_unsynced: bool,
    writes: usize,
    /// Writes that wait for memory.
    throttled: Vec<Key>,
    woken: VecDeque<Key>,
    catch_ups: CatchUps,
}

/// See [`super::catch_up`].
impl WriteOut {
    pub(super) fn begin_catch_up(&mut self, index: ReplicaIndex, request: Key, now: Instant) {
        self.catch_ups.begin(index, request, now);
    }

    pub(super) fn end_catch_up(&mut self, index: ReplicaIndex) {
        self.catch_ups.end(index);
    }

    pub(super) fn is_catching_up(&self, index: ReplicaIndex) -> bool {
        self.catch_ups.contains(index)
    }

    /// The pages of the running batch whose last write has not been issued.
    fn unfinished(&self) -> usize {
        self.pages.len() + self.loading.len() + self.behind.len()
    }

    /// See [`CatchUps::poll`].
    pub(super) fn poll_catch_up(
        &mut self,
        checksums: &ChecksumTable,
        index: ReplicaIndex,
        write: Key,
        pages: usize,
    ) -> bool {
        let backlog = checksums.modified_pages(index) + self.unfinished();
        self.catch_ups.poll(index, write, pages, backlog)
    }

    /// See [`CatchUps::update`].
    #[inline]
    pub(super) fn update_catch_ups(&mut self, checksums: &ChecksumTable, now: Instant) {
        let unfinished = self.unfinished();
        self.catch_ups.update(now, |index| checksums.modified_pages(index) + unfinished);
    }

    #[inline]
    pub(super) fn next_caught_up(&mut self) -> Option<Key> {
        self.catch_ups.next_woken()
    }
}

impl WriteOut {
    pub(super) fn enqueue(&mut self, job: Job) {
        self.jobs.push_back((job, 0));
    }

    /// Returns whether there is memory for the checksums of a write. If not, wakes `op` later.
    pub(super) fn poll_memory(&mut self, checksums: &ChecksumTable, op: Key) -> bool {
        let admitted = !checksums.is_full() && self.throttled.is_empty();
        if !admitted {
            self.throttled.push(op);
        }
        admitted
    }

    pub(super) fn next_woken(&mut self) -> Option<Key> {
        self.woken.pop_front()
    }

    pub(super) fn page_written(&mut self, page: u32, checksums: &mut ChecksumTable) {
        self.writes -= 1;
        self.catch_ups.page_written();
        if matches!(self.stage, Stage::Done) {
            checksums.unpin(page);
        }
        if !checksums.is_full() {
            self.woken.extend(self.throttled.drain(..));
        }
    }

    /// Issues the page I/O that is due. `replica` returns the replica of a request that still
    /// exists. Returns a request that needed neither a write nor a sync.
    #[inline]
    pub(super) fn pump(
        &mut self,
        replica: impl Fn(Key) -> Option<ReplicaIndex>,
        checksums: &mut ChecksumTable,
        syncs: &mut Syncs,
        ios: &mut InFlight,
        out: &mut Vec<Output>,
    ) -> Option<Key> {
        if matches!(self.stage, Stage::Done) {
            while self.writes < PAGE_IOS
                && let Some((page, offset, data)) = self.behind.pop_front()
            {
                self.writes += 1;
                self.has_unsynced = true;
                out.push(ios.write(Io::PageWrite { page }, offset, data));
            }
            // A new version of a page must not overtake the second copy of its previous version.
            if self.writes == 0 {
                if let Some(done) = self.begin_batch(replica, checksums, syncs) {
                    return Some(done);
                }
                if std::mem::take(&mut self.has_unsynced) && matches!(self.stage, Stage::Done) {
                    syncs.want();
                }
            }
        }
        if matches!(self.stage, Stage::Writing) {
            self.write_first_copies(checksums, ios, out);
            if self.writes + self.loading.len() == 0 {
                self.stage = Stage::Syncing;
                syncs.wait(SyncWake::WriteOut);
            }
        }
        None
    }

    /// Begins a batch of the next job that has work, or returns a request that has none.
    fn begin_batch(
        &mut self,
        replica: impl Fn(Key) -> Option<ReplicaIndex>,
        checksums: &mut ChecksumTable,
        syncs: &Syncs,
    ) -> Option<Key> {
        if checksums.is_filling() && self.jobs.iter().all(|(job, _)| *job != Job::Memory) {
            self.jobs.push_back((Job::Memory, self.sweep));
        }
        if checksums.has_new_damage() && self.jobs.iter().all(|(job, _)| *job != Job::Damage) {
            self.enqueue(Job::Damage);
        }
        for index in self.catch_ups.behind(|index| checksums.modified_pages(index)) {
            if self.jobs.iter().all(|(job, _)| *job != Job::CatchUp(index)) {
                self.jobs.push_back((Job::CatchUp(index), 0));
            }
        }
        loop {
            let (job, from) = self.jobs.pop_front()?;
            let (scope, waiter, needs_sync) = match job {
                Job::Barrier(key) => {
                    let Some(index) = replica(key) else { continue };
                    (
                        Scope::Of(Owner::Replica(index)),
                        Some(Waiter::Op(key)),
                        syncs.is_needed(index),
                    )
                }
                Job::CatchUp(index) => (Scope::Of(Owner::Replica(index)), None, false),
                Job::Merges => (Scope::Of(Owner::Merges), Some(Waiter::Merges), true),
                Job::Memory => (Scope::Changed, None, false),
                Job::Damage => (Scope::Of(Owner::Damage), None, false),
                Job::All(waiter) => (Scope::All, Some(waiter), true),
            };
            let (pages, next) = checksums.begin_batch(scope, from);
            match job {
                Job::Barrier(key) if pages.is_empty() && !needs_sync => return Some(key),
                Job::CatchUp(_) if pages.is_empty() => continue,
                // It is queued again for as long as the replica is behind.
                Job::CatchUp(_) => {}
                Job::Memory if pages.is_empty() => {
                    // The sweep has reached the end of the table, and wraps around.
                    if from > 0 {
                        self.jobs.push_back((job, 0));
                    }
                    continue;
                }
                Job::Memory => self.sweep = next.unwrap_or(0),
                _ => {
                    if let Some(next) = next {
                        self.jobs.push_back((job, next));
                    }
                }
            }
            self.stage = Stage::Writing;
            self.pages = pages;
            let is_last_batch = next.is_none();
            self.waiter = if is_last_batch { waiter } else { None };
            return None;
        }
    }

    fn write_first_copies(
        &mut self,
        checksums: &mut ChecksumTable,
        ios: &mut InFlight,
        out: &mut Vec<Output>,
    ) {
        while self.writes + self.loading.len() < PAGE_IOS
            && let Some(page) = self.pages.pop_front()
        {
            out.extend(checksums.pin(page, ios));
            self.loading.push_back(page);
        }
        while let Some(&page) = self.loading.front()
            && let Some((data, [first, second])) = checksums.next_version(page)
        {
            self.loading.pop_front();
            self.behind.push_back((page, second, data.clone()));
            self.writes += 1;
            out.push(ios.write(Io::PageWrite { page }, first, data));
        }
    }

    /// The batch's sync has ended. Returns the waiter that can continue.
    pub(super) fn synced(&mut self) -> Option<Waiter> {
        self.stage = Stage::Done;
        self.waiter.take()
    }
}
