//! Checksum write-out: writes modified checksum pages, in batches.
//!
//! ```text
//! load the pages ──▶ write one copy of each ──▶ sync ──▶ write the other copy ──▶ sync
//! ```
//!
//! A torn write therefore leaves the previous version intact, and one lost write or one bad block
//! does not lose a page. Only one batch runs at a time, so when a batch begins, every change is
//! either durable or still listed as modified. Tasks take turns, one batch each.
//!
//! No request waits for the last sync, and the next batch's sync can replace it. Without it, an idle
//! pool could depend on the first copies alone for as long as its disk caches the others.

use std::collections::VecDeque;

use types::{Buf, Instant};

use super::catch_up::CatchUps;
use super::checksums::{Batch, ChecksumTable, Owner, PageVersion, Scope};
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
pub(super) enum Reason {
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
    /// The pool is about to be shut down, or the caller has asked for all checksums to be written.
    All(Waiter),
}

impl Reason {
    /// The pages to write, or `None` if the request is gone. `replica` is as in [`WriteOut::pump`].
    fn scope(self, replica: impl Fn(Key) -> Option<ReplicaIndex>) -> Option<Scope> {
        Some(match self {
            Self::Barrier(key) => Scope::Of(Owner::Replica(replica(key)?)),
            Self::CatchUp(index) => Scope::Of(Owner::Replica(index)),
            Self::Merges => Scope::Of(Owner::Merges),
            Self::Memory => Scope::Changed,
            Self::Damage => Scope::Of(Owner::Damage),
            Self::All(_) => Scope::All,
        })
    }

    /// The waiter to wake after the sync of the last batch.
    fn waiter(self) -> Option<Waiter> {
        match self {
            Self::Barrier(key) => Some(Waiter::Op(key)),
            Self::Merges => Some(Waiter::Merges),
            Self::All(waiter) => Some(waiter),
            Self::CatchUp(_) | Self::Memory | Self::Damage => None,
        }
    }
}

/// A write-out that waits for its next turn.
#[derive(Clone, Copy, Debug)]
struct Task {
    reason: Reason,
    /// The page at which it continues.
    from: u32,
}

/// The write of a page's second copy, which has to wait until the first copy is durable.
#[derive(Debug)]
struct SecondCopy {
    page: u32,
    /// In the pool.
    offset: u64,
    data: Buf,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    /// No batch is running, or only its second copies are left.
    #[default]
    Done,
    /// The pages of the batch are being loaded, and their first copies written.
    Writing,
    /// The first copies are written, and wait for a sync.
    Syncing,
}

/// A page of the running batch moves from `unstarted` through `loading` to `second_copies`. It is pinned in
/// the checksum table from the start of its load until its second copy is written.
#[derive(Debug, Default)]
pub(super) struct WriteOut {
    tasks: VecDeque<Task>,
    /// The page at which the next [`Reason::Memory`] starts, so that it finds the oldest changes.
    memory_cursor: u32,
    stage: Stage,
    /// The waiter of the task whose last batch is running.
    waiter: Option<Waiter>,
    unstarted: VecDeque<u32>,
    loading: VecDeque<u32>,
    second_copies: VecDeque<SecondCopy>,
    /// Second copies have been issued since the last sync was asked for.
    has_unsynced: bool,
    /// The page writes in flight. They are second copies in [`Stage::Done`], and otherwise first copies.
    writes: usize,
    /// Write requests that wait for memory.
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
        self.unstarted.len() + self.loading.len() + self.second_copies.len()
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
    pub(super) fn enqueue(&mut self, reason: Reason) {
        self.tasks.push_back(Task { reason, from: 0 });
    }

    /// Returns whether there is memory for the checksums of a write. If not, wakes `op` later.
    pub(super) fn poll_memory(&mut self, checksums: &ChecksumTable, op: Key) -> bool {
        // A new write does not overtake those that already wait.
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
        // Only the second copy is a page's last write.
        if self.stage == Stage::Done {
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
        if self.stage == Stage::Done {
            self.write_second_copies(ios, out);
            // A new version of a page must not overtake the second copy of its previous version.
            if self.writes == 0 {
                self.enqueue_background_tasks(checksums);
                if let Some(request) = self.begin_batch(replica, checksums, syncs) {
                    return Some(request);
                }
                // If a batch has begun, its sync covers the second copies too.
                let has_unsynced = std::mem::take(&mut self.has_unsynced);
                if has_unsynced && self.stage == Stage::Done {
                    syncs.want();
                }
            }
        }
        if self.stage == Stage::Writing {
            self.write_first_copies(checksums, ios, out);
            // A sync covers only the writes that have completed before it starts.
            if self.pages_in_flight() == 0 {
                self.stage = Stage::Syncing;
                syncs.wait(SyncWake::WriteOut);
            }
        }
        None
    }

    /// The number of pages that are being loaded or written.
    fn pages_in_flight(&self) -> usize {
        self.writes + self.loading.len()
    }

    /// Queues the tasks that follow from the state of the table, each at most once.
    fn enqueue_background_tasks(&mut self, checksums: &ChecksumTable) {
        if checksums.is_filling() && !self.is_queued(Reason::Memory) {
            self.tasks.push_back(Task { reason: Reason::Memory, from: self.memory_cursor });
        }
        if checksums.has_new_damage() && !self.is_queued(Reason::Damage) {
            self.enqueue(Reason::Damage);
        }
        for index in self.catch_ups.behind(|index| checksums.modified_pages(index)) {
            let reason = Reason::CatchUp(index);
            if !self.is_queued(reason) {
                self.tasks.push_back(Task { reason, from: 0 });
            }
        }
    }

    fn is_queued(&self, reason: Reason) -> bool {
        self.tasks.iter().any(|task| task.reason == reason)
    }

    /// Begins a batch of the next task that has work, or returns a request that has none.
    fn begin_batch(
        &mut self,
        replica: impl Fn(Key) -> Option<ReplicaIndex>,
        checksums: &mut ChecksumTable,
        syncs: &Syncs,
    ) -> Option<Key> {
        while let Some(Task { reason, from }) = self.tasks.pop_front() {
            let Some(scope) = reason.scope(&replica) else { continue };
            let Batch { pages, next } = checksums.begin_batch(scope, from);
            match reason {
                // The checksums are durable already. The request still needs a batch if its data are not.
                Reason::Barrier(key) if pages.is_empty() && !has_unsynced_data(scope, syncs) => {
                    return Some(key);
                }
                // A batch without pages is not skipped here, because a waiter relies on its sync for data.
                Reason::Barrier(_) | Reason::Merges | Reason::All(_) => self.requeue(reason, next),
                Reason::Damage => self.requeue(reason, next),
                Reason::CatchUp(_) if pages.is_empty() => continue,
                // It is queued again for as long as the replica is behind.
                Reason::CatchUp(_) => {}
                Reason::Memory if pages.is_empty() => {
                    // The cursor has reached the end of the table, and wraps around.
                    if from > 0 {
                        self.enqueue(Reason::Memory);
                    }
                    continue;
                }
                // It is queued again for as long as the changes take too much memory.
                Reason::Memory => self.memory_cursor = next.unwrap_or(0),
            }
            self.stage = Stage::Writing;
            self.unstarted = pages;
            let is_last_batch = next.is_none();
            self.waiter = if is_last_batch { reason.waiter() } else { None };
            break;
        }
        None
    }

    /// Gives a task another turn after all others, if it has a `next` page.
    fn requeue(&mut self, reason: Reason, next: Option<u32>) {
        if let Some(from) = next {
            self.tasks.push_back(Task { reason, from });
        }
    }

    /// Starts to load further pages, and writes the first copies of those that are loaded, in order.
    fn write_first_copies(
        &mut self,
        checksums: &mut ChecksumTable,
        ios: &mut InFlight,
        out: &mut Vec<Output>,
    ) {
        while self.pages_in_flight() < PAGE_IOS
            && let Some(page) = self.unstarted.pop_front()
        {
            out.extend(checksums.pin(page, ios));
            self.loading.push_back(page);
        }
        while let Some(&page) = self.loading.front()
            && let Some(PageVersion { data, first, second }) = checksums.next_version(page)
        {
            self.loading.pop_front();
            self.second_copies.push_back(SecondCopy { page, offset: second, data: data.clone() });
            self.writes += 1;
            out.push(ios.write(Io::PageWrite { page }, first, data));
        }
    }

    /// Must not be called before the first copies are durable.
    #[inline]
    fn write_second_copies(&mut self, ios: &mut InFlight, out: &mut Vec<Output>) {
        while self.writes < PAGE_IOS
            && let Some(SecondCopy { page, offset, data }) = self.second_copies.pop_front()
        {
            self.writes += 1;
            self.has_unsynced = true;
            out.push(ios.write(Io::PageWrite { page }, offset, data));
        }
    }

    /// The batch's sync has ended. Returns the waiter that can continue.
    pub(super) fn synced(&mut self) -> Option<Waiter> {
        self.stage = Stage::Done;
        self.waiter.take()
    }
}

/// Whether `scope` is that of a replica with finished writes that no sync has covered.
fn has_unsynced_data(scope: Scope, syncs: &Syncs) -> bool {
    matches!(scope, Scope::Of(Owner::Replica(index)) if syncs.is_needed(index))
}
