//! Checksum write-back: writes a replica's modified checksum pages, and then syncs.
//!
//! Only one write-back runs at a time, because replicas share pages. After the sync, the second
//! copy of each page is written as well, so that one lost write or one bad block does not lose a
//! page.

use std::collections::VecDeque;

use super::checksums::ChecksumTable;
use super::io::{InFlight, Io};
use super::sync::{SyncWake, Syncs};
use crate::api::Output;
use crate::format::layout::ReplicaIndex;
use crate::slab::Key;

/// Maximum number of page writes in flight.
const PAGE_WRITES: u32 = 32;

#[derive(Debug, Default)]
pub(super) struct Writeback {
    queue: VecDeque<Key>,
    running: Option<Key>,
    pages: VecDeque<u32>,
    /// Pages whose second copy is out of date.
    behind: VecDeque<u32>,
    writes: u32,
    /// A sync is needed before the request may log its record.
    needs_sync: bool,
    syncing: bool,
}

impl Writeback {
    /// Queues a write-back for the replica of request `key`.
    pub(super) fn enqueue(&mut self, key: Key) {
        self.queue.push_back(key);
    }

    pub(super) fn page_written(&mut self) {
        self.writes -= 1;
    }

    /// Issues the page writes that are due. `owner` returns the replica of a request that still
    /// exists. Returns a request that needed neither a write nor a sync.
    #[inline]
    pub(super) fn pump(
        &mut self,
        owner: impl Fn(Key) -> Option<ReplicaIndex>,
        checksums: &mut ChecksumTable,
        syncs: &mut Syncs,
        ios: &mut InFlight,
        out: &mut Vec<Output>,
    ) -> Option<Key> {
        // A new version of a page must not overtake the second copy of its previous version.
        while self.running.is_none() && self.behind.is_empty() && self.writes == 0 {
            let key = self.queue.pop_front()?;
            let Some(index) = owner(key) else { continue };
            let Some(pages) = checksums.take_modified(index) else { continue };
            self.needs_sync = !pages.is_empty() || syncs.is_needed(index);
            self.pages = pages.into_iter().collect();
            self.running = Some(key);
        }
        let first = self.running.is_some();
        while self.writes < PAGE_WRITES {
            let pages = if first { &mut self.pages } else { &mut self.behind };
            let Some(page) = pages.pop_front() else { break };
            let (offset, data) = if first {
                self.behind.push_back(page);
                checksums.write_first_copy(page)
            } else {
                checksums.write_second_copy(page)
            };
            self.writes += 1;
            out.push(ios.write(Io::Page, offset, data));
        }
        if first && self.writes == 0 && !self.syncing {
            if !self.needs_sync {
                return self.running.take();
            }
            self.syncing = true;
            syncs.wait(SyncWake::Writeback);
        }
        None
    }

    /// The write-back's sync has ended. Returns the request that can continue.
    pub(super) fn synced(&mut self) -> Option<Key> {
        self.syncing = false;
        self.running.take()
    }
}
