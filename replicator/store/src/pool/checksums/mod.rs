//! The checksum table: the CRC32C of every allocated block, stored separately from the data and
//! cached in a fixed amount of memory (docs/internals/decisions/pool-format.md).
//!
//! A read of data fetches a missing page at the same time. A write needs no page: its checksums
//! are kept as *changes* until a write-out, so that an overwrite costs a single disk write.
//!
//! A page may be written at any time, but it *must* be written only when an era is closed or a
//! snapshot is taken. After a restart, the stored checksums of a region are therefore *distrusted*
//! if its write-intent record is later than the last closed era. (R17 makes that record durable
//! before the data.) They count as unknown, and the replica's next write-out stores that.
//!
//! A clean shutdown writes all pages, and nothing is distrusted after it.
//!
//! An unknown checksum is learned only when the block is written, or when an engine compares it with the
//! other replicas (docs/internals/decisions/repair.md). A block that was found damaged before the
//! crash keeps its checksum (docs/internals/decisions/repair.md).

mod page;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use types::plant::{Bug, planted};
use types::{BLOCK, Buf, EngineInstance, PoolId, content_hash, crc32c, is_zeros};
use wire::{Block, Digest};

use self::page::CachedPage;
pub(super) use self::page::Owner;
use super::io::{InFlight, Io, PageRead, Ticket};
use crate::api::Output;
use crate::format::checksum_page::{ChecksumPage, UNKNOWN, WRITING, known};
use crate::format::crcs::BlockCrcs;
use crate::format::known_damage::{self, KnownDamage};
use crate::format::layout::{Layout, PhysicalExtent, ReplicaIndex};
use crate::format::lost::{MarkerSecret, is_lost};
use crate::format::span::Span;
use crate::format::superblock::{Shutdown, Superblock};
use crate::state::{PoolState, SparseArray};

/// The memory of a page that is loaded.
const PAGE_BYTES: usize = size_of::<ChecksumPage>() + page::OVERHEAD;

/// The most blocks in [`ChecksumTable::damaged`].
const MAX_DAMAGED: usize = 1 << 16;

/// How the data of a read compare with their checksums.
#[derive(Debug, Default)]
pub(super) struct Verification {
    /// The byte offset within the data of the first corrupt block.
    pub(super) corrupt: Option<usize>,
    /// A block was written during the read, so it may be either old data or corrupt.
    pub(super) inconclusive: bool,
    /// Pool offset and CRC of each block whose checksum can be learned.
    pub(super) unknown: Vec<(u64, u32)>,
}

/// A block whose content contradicts its word.
#[derive(Clone, Copy, Debug)]
struct Mismatch {
    /// In the pool.
    offset: u64,
    word: u32,
    crc: u32,
}

/// The pages that a write-out covers.
#[derive(Clone, Copy, Debug)]
pub(super) enum Scope {
    Of(Owner),
    /// The pages whose changes take memory.
    Changed,
    /// The changed pages and the distrusted ones.
    All,
}

/// The pages that a write-out writes between two syncs.
#[derive(Debug)]
pub(super) struct Batch {
    pub(super) pages: VecDeque<u32>,
    /// The page at which to continue, if the scope has more.
    pub(super) next: Option<u32>,
}

/// An encoded page, and the pool offsets to which it must be written, in that order.
#[derive(Debug)]
pub(super) struct PageVersion {
    pub(super) data: Buf,
    pub(super) first: u64,
    pub(super) second: u64,
}

/// The checksums of a pool.
#[derive(Debug)]
pub(crate) struct ChecksumTable {
    /// Used only for positions, which do not change when the pool grows.
    layout: Layout,
    pool: PoolId,
    secret: MarkerSecret,
    pages: BTreeMap<u32, CachedPage>,
    /// The loaded pages, in the order in which they are considered for eviction.
    loaded: VecDeque<u32>,
    /// The pages that each owner's write-out must write. No set is empty.
    modified: BTreeMap<Owner, BTreeSet<u32>>,
    /// For each page, one bit per extent whose stored checksums are distrusted.
    distrusted: SparseArray<u64>,
    /// The pool offsets of the blocks that were found damaged since the pool was opened.
    damaged: BTreeSet<u64>,
    /// Bytes for loaded pages and changes together. Changes may take half.
    budget: usize,
    changed_bytes: usize,
    /// Outranks all stored versions, even of a page whose copies cannot be read at the moment.
    sequence: u64,
    last_ticket: Ticket,
}

/// Construction and queries.
impl ChecksumTable {
    /// Reads nothing. `superblock` must have the new generation of this open.
    pub(crate) fn new(superblock: &Superblock, state: &PoolState, budget: u64) -> Self {
        let Superblock { layout, pool, secret, generation, .. } = *superblock;
        let mut distrusted = SparseArray::<u64>::default();
        let mut modified = BTreeMap::<_, BTreeSet<_>>::new();
        if superblock.shutdown == Shutdown::Unclean {
            for (index, _) in state.replicas() {
                for physical in state.recently_written(index) {
                    let page = physical.0 / layout.page_extents;
                    distrusted
                        .set(page, distrusted.get(page) | 1 << (physical.0 % layout.page_extents));
                    modified.entry(Owner::Replica(index)).or_default().insert(page);
                }
            }
        }
        Self {
            layout,
            pool,
            secret,
            pages: BTreeMap::new(),
            loaded: VecDeque::new(),
            modified,
            distrusted,
            damaged: BTreeSet::new(),
            budget: budget as usize,
            changed_bytes: 0,
            sequence: generation.0 << 32,
            last_ticket: Ticket(0),
        }
    }

    /// The approximate memory in use.
    pub(super) fn cached_bytes(&self) -> usize {
        self.loaded.len() * PAGE_BYTES + self.changed_bytes
    }

    /// Whether changes should be written out to release their memory.
    pub(super) fn is_filling(&self) -> bool {
        self.changed_bytes > self.budget / 8 * 3
    }

    /// Whether further changes have to wait for a write-out.
    pub(super) fn is_full(&self) -> bool {
        self.changed_bytes > self.budget / 2
    }

    /// The number of pages that the next write-out of a replica has to write.
    pub(super) fn modified_pages(&self, index: ReplicaIndex) -> usize {
        self.modified.get(&Owner::Replica(index)).map_or(0, BTreeSet::len)
    }

    /// Whether the next write-out of a replica has to write the page of this extent.
    pub(super) fn is_modified(&self, index: ReplicaIndex, physical: PhysicalExtent) -> bool {
        let page = physical.0 / self.layout.page_extents;
        self.modified.get(&Owner::Replica(index)).is_some_and(|pages| pages.contains(&page))
    }

    /// The checksum of each block of a span, where it is known. Pages that are not in memory come
    /// from `read`, which returns the block at a pool offset unless it is unreadable. With the span's `data`,
    /// known damage is recognised in those pages.
    pub(crate) fn look_up(
        &self,
        span: Span,
        data: Option<&[u8]>,
        mut read: impl FnMut(u64) -> Option<Buf>,
    ) -> Vec<Option<u32>> {
        let mut checksums = Vec::new();
        for (number, words) in self.layout.words(span) {
            let mut load =
                || self.decode(number, &[0, 1].map(|copy| read(self.layout.page(number, copy))));
            let mut stored = None;
            for at in words {
                let cached = self.pages.get(&number).and_then(|page| page.get(at));
                let mut word = cached
                    .unwrap_or_else(|| stored.get_or_insert_with(&mut load).words[usize::from(at)]);
                if word == UNKNOWN
                    && let Some(stored) = &stored
                    && let Some(data) = data
                {
                    let crc = crc32c(&data[checksums.len() * BLOCK as usize..][..BLOCK as usize]);
                    let listed = known_damage::decode(&stored.words[self.first_spare()..]);
                    word = known_damage::expected(listed, at, crc).unwrap_or(UNKNOWN);
                }
                checksums.push((!matches!(word, UNKNOWN | WRITING)).then_some(word));
            }
        }
        checksums
    }
}

/// The cache.
impl ChecksumTable {
    /// Changes a page, and accounts for its memory.
    fn update<T>(&mut self, number: u32, change: impl FnOnce(&mut CachedPage) -> T) -> T {
        let page = self.pages.entry(number).or_default();
        self.changed_bytes -= page.changed_bytes();
        let result = change(page);
        self.changed_bytes += page.changed_bytes();
        if page.is_empty() {
            self.pages.remove(&number);
        }
        result
    }

    fn read_page(&self, page: u32, part: PageRead, ios: &mut InFlight) -> Output {
        let (copy, copies) = match part {
            PageRead::Both => (0, 2),
            PageRead::First => (0, 1),
            PageRead::Second(_) => (1, 1),
        };
        let span = Span { offset: self.layout.page(page, copy), len: copies * BLOCK };
        ios.read(Io::PageRead { page, part }, span)
    }

    /// A read of a page ended, with `data` unless it failed. Returns the next read, or `None` if
    /// the page is loaded now. A copy that fails again when it is read alone counts as damaged.
    pub(super) fn page_read(
        &mut self,
        number: u32,
        part: PageRead,
        data: Option<Buf>,
        ios: &mut InFlight,
    ) -> Option<Output> {
        let block = |nth: usize| {
            let bytes = nth * BLOCK as usize..(nth + 1) * BLOCK as usize;
            data.as_ref().filter(|data| data.len() >= bytes.end).map(|data| data.slice(bytes))
        };
        let copies = match part {
            PageRead::Both if block(1).is_none() => {
                return Some(self.read_page(number, PageRead::First, ios));
            }
            PageRead::Both => [block(0), block(1)],
            PageRead::First => {
                return Some(self.read_page(number, PageRead::Second(block(0)), ios));
            }
            PageRead::Second(first) => [first, block(0)],
        };
        let stored = self.decode(number, &copies);
        self.update(number, |page| page.loaded(stored));
        self.loaded.push_back(number);
        None
    }

    fn decode(&self, number: u32, copies: &[Option<Buf>; 2]) -> Box<ChecksumPage> {
        let copies = copies.each_ref().map(|copy| copy.as_ref().map(Buf::as_slice));
        let mut page = ChecksumPage::decode(self.pool, number, copies);
        let distrusted = self.distrusted.get(number);
        let extents = page.words.chunks_exact_mut(self.layout.extent_blocks()).enumerate();
        for (_, words) in extents.filter(|(nth, _)| distrusted >> nth & 1 == 1) {
            words.fill(UNKNOWN);
        }
        page
    }

    /// Evicts pages down to the budget, by the clock algorithm. Nothing else drops a loaded page.
    #[inline]
    pub(super) fn evict(&mut self) {
        let mut attempts = 2 * self.loaded.len();
        while self.cached_bytes() > self.budget
            && attempts > 0
            && let Some(number) = self.loaded.pop_front()
        {
            if !self.update(number, CachedPage::try_evict) {
                self.loaded.push_back(number);
            }
            attempts -= 1;
        }
    }
}

/// Changes.
impl ChecksumTable {
    /// A write to a span begins. Its blocks cannot be verified until [`Self::set`] is called.
    pub(super) fn write_begins(&mut self, span: Span) {
        for (number, words) in self.layout.words(span) {
            self.update(number, |page| page.set(words, || WRITING));
        }
    }

    /// The blocks of a span have a new content, with these words.
    pub(super) fn set(&mut self, owner: Owner, span: Span, values: impl Iterator<Item = u32>) {
        self.change(owner, span, values, true);
        // The new content may equal the damaged one, as zeros do, so its entry must not outlast the era.
        while let Some(&offset) = self.damaged.range(span.range()).next() {
            self.damaged.remove(&offset);
            for (number, _) in self.layout.words(Span::block(offset)) {
                self.write_out_soon(number);
            }
        }
    }

    /// Adopts [`Verification::unknown`], unless there is no memory for it.
    pub(super) fn learn(&mut self, owner: ReplicaIndex, blocks: &[(u64, u32)]) {
        if self.is_full() {
            return;
        }
        for run in blocks.chunk_by(|a, b| a.0 + BLOCK == b.0) {
            let span = Span { offset: run[0].0, len: run.len() as u64 * BLOCK };
            self.change(Owner::Replica(owner), span, run.iter().map(|(_, crc)| known(*crc)), false);
        }
    }

    /// Learns the checksums of the unverified `blocks` that the read with `ticket` has found in a span. They
    /// stay unverified if there is no memory for that, or if they were written meanwhile.
    pub(super) fn trust(
        &mut self,
        owner: ReplicaIndex,
        ticket: Ticket,
        span: Span,
        blocks: &mut [Block],
    ) {
        if self.is_full() {
            return;
        }
        let mut learned = Vec::new();
        let offsets = (span.offset..).step_by(BLOCK as usize);
        for ((block, at), (word, overwritten)) in
            blocks.iter_mut().zip(offsets).zip(self.words(span, Some(ticket)))
        {
            if let Block::Unverified(digest) = *block
                && word == UNKNOWN
                && !overwritten
            {
                learned.push((at, digest.crc));
                *block = Block::Verified(digest);
            }
        }
        self.learn(owner, &learned);
    }

    /// The block at this pool offset has been repaired. Reads in flight are not told, because old data that
    /// they return must fail.
    pub(super) fn repaired(&mut self, owner: ReplicaIndex, offset: u64, crc: u32) {
        self.change(Owner::Replica(owner), Span::block(offset), std::iter::once(known(crc)), false);
    }

    fn change(
        &mut self,
        owner: Owner,
        span: Span,
        mut values: impl Iterator<Item = u32>,
        written: bool,
    ) {
        for (number, words) in self.layout.words(span) {
            let first = self.update(number, |page| {
                if written {
                    page.tell_readers(&words);
                }
                page.set(words, || values.next().unwrap_or(UNKNOWN));
                page.add_owner(owner)
            });
            if first {
                self.modified.entry(owner).or_default().insert(number);
            }
        }
    }

    pub(super) fn remove_replica(&mut self, index: ReplicaIndex) {
        self.modified.remove(&Owner::Replica(index));
    }
}

/// Known damage.
impl ChecksumTable {
    fn first_spare(&self) -> usize {
        self.layout.page_extents as usize * self.layout.extent_blocks()
    }

    /// The word that applies to the block at a pool offset, if its content has this CRC and its own word
    /// is unknown.
    fn recall(&self, offset: u64, crc: u32) -> u32 {
        let listed = self.layout.words(Span::block(offset)).find_map(|(number, words)| {
            known_damage::expected(self.pages[&number].damage(self.first_spare()), words.start, crc)
        });
        listed.unwrap_or(UNKNOWN)
    }

    fn remember(&mut self, mismatches: &[Mismatch]) {
        let first_spare = self.first_spare();
        for &Mismatch { offset, word, crc } in mismatches {
            for (number, words) in self.layout.words(Span::block(offset)) {
                let damage = KnownDamage { index: words.start, expected: word, found: crc };
                if self.update(number, |page| page.add_damage(damage, first_spare)) {
                    self.write_out_soon(number);
                }
            }
            if self.damaged.len() < MAX_DAMAGED {
                self.damaged.insert(offset);
            }
        }
    }

    /// Has each copy of a page rewritten. Returns false if that was already due.
    pub(super) fn write_out_soon(&mut self, number: u32) -> bool {
        let is_new = self.update(number, |page| page.add_owner(Owner::Damage));
        if is_new {
            self.modified.entry(Owner::Damage).or_default().insert(number);
        }
        is_new
    }

    /// A merge copies `data`, which have these `words`, from one pool offset to another. The words of the
    /// source must be in memory.
    pub(super) fn carry_damage(&mut self, from: u64, to: u64, data: &[u8], words: &[u32]) {
        let mut mismatches = Vec::new();
        for ((within, crc), &word) in BlockCrcs::of(data).at(0).zip(words) {
            let word = if word == UNKNOWN { self.recall(from + within, crc) } else { word };
            if word != crc && !matches!(word, UNKNOWN | WRITING) {
                mismatches.push(Mismatch { offset: to + within, word, crc });
            }
        }
        self.remember(&mismatches);
    }

    /// Whether a list of damaged blocks has changed since its page was written.
    pub(super) fn has_new_damage(&self) -> bool {
        self.modified.contains_key(&Owner::Damage)
    }
}

/// Reads of data.
impl ChecksumTable {
    /// Loads the words of a span, and keeps them in memory until [`Self::read_ended`].
    pub(super) fn read_begins(
        &mut self,
        span: Span,
        ios: &mut InFlight,
        out: &mut Vec<Output>,
    ) -> Ticket {
        self.last_ticket.0 += 1;
        for (number, words) in self.layout.words(span) {
            let page = self.pages.entry(number).or_default();
            page.add_reader(self.last_ticket, words.clone());
            if !page.has(&words) && page.begin_load() {
                out.push(self.read_page(number, PageRead::Both, ios));
            }
        }
        self.last_ticket
    }

    /// A page that is still being loaded for the read of this span.
    pub(super) fn awaited(&self, span: Span) -> Option<u32> {
        self.layout
            .words(span)
            .find_map(|(number, words)| (!self.pages[&number].has(&words)).then_some(number))
    }

    /// The words of a span, which must be in memory, and whether each block was overwritten during
    /// the read with `ticket`.
    pub(super) fn words(
        &self,
        span: Span,
        ticket: Option<Ticket>,
    ) -> impl Iterator<Item = (u32, bool)> {
        self.layout.words(span).flat_map(move |(number, words)| {
            let page = &self.pages[&number];
            assert!(page.has(&words), "checksum page {number} is not loaded");
            let overwritten = ticket.map_or(&[][..], |ticket| page.overwritten(ticket));
            words.filter_map(move |at| Some((page.get(at)?, overwritten.contains(&at))))
        })
    }

    /// Verifies `data`, with checksums `crcs`, which was read from pool offset `offset`.
    pub(super) fn verify(
        &mut self,
        ticket: Ticket,
        offset: u64,
        data: &[u8],
        crcs: &BlockCrcs,
    ) -> Verification {
        let mut result = Verification::default();
        let mut mismatches = Vec::new();
        let blocks = data.chunks_exact(BLOCK as usize).zip(crcs.at(offset));
        for ((block, (at, crc)), (word, overwritten)) in
            blocks.zip(self.words(Span { offset, len: crcs.bytes() }, Some(ticket)))
        {
            let word = if word == UNKNOWN { self.recall(at, crc) } else { word };
            let raced = word == WRITING || overwritten && word != known(crc);
            result.inconclusive |= raced;
            let verifiable = !raced && word != UNKNOWN && !planted(Bug::SkipChecksums);
            let wrong = if verifiable { word != crc } else { is_lost(block, self.secret, at) };
            if wrong {
                result.corrupt.get_or_insert((at - offset) as usize);
                if verifiable {
                    mismatches.push(Mismatch { offset: at, word, crc });
                }
            } else if word == UNKNOWN && !raced {
                result.unknown.push((at, crc));
            }
        }
        self.remember(&mismatches);
        result
    }

    /// The state of each block of a span. `data` is `None` if the read has failed.
    pub(super) fn inspect(
        &mut self,
        ticket: Ticket,
        span: Span,
        data: Option<&[u8]>,
        key: EngineInstance,
    ) -> Vec<Block> {
        let damaged = |word: u32| Block::Damaged { expected: (word > WRITING).then_some(word) };
        let mut blocks = Vec::new();
        let mut mismatches = Vec::new();
        for (nth, (word, overwritten)) in self.words(span, Some(ticket)).enumerate() {
            let Some(data) = data else {
                blocks.push(damaged(word));
                continue;
            };
            let bytes = &data[nth * BLOCK as usize..][..BLOCK as usize];
            let offset = span.offset + nth as u64 * BLOCK;
            let crc = crc32c(bytes);
            let word = if word == UNKNOWN { self.recall(offset, crc) } else { word };
            let hash =
                if is_zeros(bytes) { Digest::ZEROS.hash } else { content_hash(key, bytes) as u64 };
            let is_verifiable = !overwritten && !matches!(word, UNKNOWN | WRITING);
            blocks.push(if is_verifiable && word != crc {
                mismatches.push(Mismatch { offset, word, crc });
                damaged(word)
            } else if !is_verifiable && is_lost(bytes, self.secret, offset) {
                Block::Lost
            } else if word == known(crc) {
                // That includes a block whose CRC is a reserved value, of which no more can be learned.
                Block::Verified(Digest { crc, hash })
            } else {
                Block::Unverified(Digest { crc, hash })
            });
        }
        self.remember(&mismatches);
        blocks
    }

    pub(super) fn read_ended(&mut self, ticket: Ticket, span: Span) {
        for (number, _) in self.layout.words(span) {
            self.update(number, |page| page.remove_reader(ticket));
        }
    }
}

/// Write-out.
impl ChecksumTable {
    /// Starts a batch with the next pages of `scope`, from page `from` on. The caller must write them all.
    pub(super) fn begin_batch(&mut self, scope: Scope, from: u32) -> Batch {
        self.sequence += 1;
        let most = (self.budget / 16 / PAGE_BYTES).max(1);
        // One page more than a batch holds is collected, to learn where the next batch begins.
        let changed = self.pages.range(from..).filter(|(_, page)| page.is_modified());
        let changed = changed.map(|(number, _)| *number).take(most + 1);
        let mut pages: VecDeque<u32> = match scope {
            Scope::Of(owner) => {
                let pages = self.modified.get(&owner).into_iter().flat_map(|all| all.range(from..));
                pages.copied().take(most + 1).collect()
            }
            Scope::Changed => changed.collect(),
            Scope::All => {
                let distrusted = self.distrusted.range(from..u32::MAX).map(|(number, _)| number);
                let both: BTreeSet<u32> = changed.chain(distrusted.take(most + 1)).collect();
                both.into_iter().take(most + 1).collect()
            }
        };
        let next = pages.remove(most);
        if let Scope::Of(owner) = scope {
            for number in &pages {
                self.unlist(owner, *number);
            }
        }
        Batch { pages, next }
    }

    fn unlist(&mut self, owner: Owner, number: u32) {
        let Some(pages) = self.modified.get_mut(&owner) else { return };
        let was_listed = pages.remove(&number);
        if was_listed && pages.is_empty() {
            self.modified.remove(&owner);
        }
    }

    /// Loads a page, and keeps it in memory until [`Self::unpin`].
    pub(super) fn pin(&mut self, number: u32, ios: &mut InFlight) -> Option<Output> {
        let page = self.pages.entry(number).or_default();
        page.set_pinned(true);
        page.begin_load().then(|| self.read_page(number, PageRead::Both, ios))
    }

    /// Whether the page is pinned, so that one copy may be newer than the other.
    pub(super) fn is_being_written(&self, number: u32) -> bool {
        self.pages.get(&number).is_some_and(CachedPage::is_pinned)
    }

    /// Like [`Self::write_out_soon`]. The intact copy is kept until the `damaged` one is durable.
    pub(super) fn repair_page(&mut self, number: u32, damaged: u32) -> bool {
        // The write-out rewrites each copy. If its own load asked for another, a sector that no write
        // cures would keep it busy forever.
        if self.is_being_written(number) {
            return false;
        }
        self.update(number, |page| page.set_damaged(damaged));
        self.write_out_soon(number)
    }

    pub(super) fn unpin(&mut self, number: u32) {
        self.update(number, |page| page.set_pinned(false));
    }

    /// Encodes the next version of a pinned page, unless it is still being loaded.
    pub(super) fn next_version(&mut self, number: u32) -> Option<PageVersion> {
        let pool = self.pool;
        let sequence = self.sequence;
        let first_spare = self.first_spare();
        let ((block, first), owners) = self.update(number, |page| {
            let (stored, owners) = page.apply_changes(first_spare)?;
            Some((stored.next_version(pool, number, sequence), owners))
        })?;
        for owner in owners {
            self.unlist(owner, number);
        }
        self.distrusted.set(number, 0);
        Some(PageVersion {
            data: block,
            first: self.layout.page(number, first),
            second: self.layout.page(number, 1 - first),
        })
    }
}
