//! Reads the metadata of an open pool back, and rewrites what is damaged
//! (docs/internals/decisions/pool-format.md).
//!
//! ```text
//! label ──▶ superblocks, checkpoints, log ──▶ catalogs ──▶ checksum pages of used extents
//! ```
//!
//! Most of it is otherwise read only when the pool is opened, and a second bad block could join the
//! first unnoticed. One read is in flight at a time. The owner of each part repairs it in its usual
//! crash-safe order. Only the label is written here.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use types::{BLOCK, Buf, Instant};

use super::catalog::CatalogWriter;
use super::checksums::ChecksumTable;
use super::growth::Growth;
use super::io::{InFlight, Io};
use super::journal::{Journal, JournalCheck};
use crate::api::{Event, MetadataPart, Output};
use crate::error::StoreError;
use crate::format::catalog::Catalog;
use crate::format::checksum_page::{Copies, compare_copies};
use crate::format::label;
use crate::format::layout::PhysicalExtent;
use crate::format::span::Span;

/// The most bytes in one read.
const CHUNK: u64 = 256 << 10;
/// The pause after each read of checksum pages, which take 0.2% of a pool. It limits them to 5 MB/s.
const PAGE_INTERVAL: Duration = Duration::from_millis(50);
/// The most checksum pages that one step looks at.
const PAGES_PER_STEP: u32 = 1024;

#[derive(Debug, Default)]
enum Stage {
    #[default]
    Idle,
    /// Waiting for the pool to finish growing, which moves the label.
    BeforeLabel,
    /// The blocks that are left, with their pool offsets.
    Label(VecDeque<(u64, Buf)>),
    BeforeJournal,
    Journal(VecDeque<JournalCheck>),
    BeforeCatalog {
        copy: u64,
    },
    Catalog {
        copy: u64,
        /// The catalog's sequence number when the first part was read.
        sequence: u64,
        found: Vec<u8>,
    },
    Pages {
        /// The pages of the read in flight. Otherwise, the scrub continues at its end.
        reading: Range<u32>,
        /// The pages before this one are read one at a time, because a longer read has failed.
        singly_until: u32,
    },
    /// Reading the first copy of an unreadable page, to learn which copy is bad.
    FirstCopy {
        page: u32,
        singly_until: u32,
    },
}

/// The parts of a pool that know what its metadata should be, and that repair it.
pub(super) struct Parts<'a> {
    pub(super) journal: &'a mut Journal,
    pub(super) catalog: &'a mut CatalogWriter,
    pub(super) checksums: &'a mut ChecksumTable,
    pub(super) growth: &'a Growth,
    pub(super) ios: &'a mut InFlight,
    pub(super) now: Instant,
}

#[derive(Debug, Default)]
pub(super) struct Scrub {
    stage: Stage,
    /// The administrative operations that wait for its end.
    ops: Vec<u64>,
    has_io: bool,
    has_probe_failed: bool,
    /// No read begins before this time.
    resume: Instant,
    /// What recovery has repaired, until the first step reports it.
    unreported: Vec<Event>,
}

impl Scrub {
    /// Whether the pool must wait before it grows, which turns the label's end into data.
    pub(super) fn is_at_label(&self) -> bool {
        matches!(self.stage, Stage::Label(_))
    }

    /// A probe has read the first block of the label. A bad sector there would delay every probe, so it
    /// is repaired at once. That is tried only once, because a write may not cure it.
    pub(super) fn probe_ended(&mut self, is_readable: bool) {
        if !is_readable && !self.has_probe_failed {
            self.start();
        }
        self.has_probe_failed = !is_readable;
    }

    /// Starts a scrub, unless one is running.
    fn start(&mut self) {
        if matches!(self.stage, Stage::Idle) {
            self.stage = Stage::BeforeLabel;
        }
    }

    /// Fails the waiting operations, because the pool has failed.
    pub(super) fn abandon(&mut self, errno: i32, out: &mut Vec<Output>) {
        for op in self.ops.drain(..) {
            out.push(Output::AdminDone { op, result: Err(StoreError::PoolFailed { errno }) });
        }
    }
}

fn report(part: MetadataPart, out: &mut Vec<Output>) {
    out.push(Output::Event(Event::MetadataDamaged { part }));
}

impl Scrub {
    /// Reports the findings of recovery in the first step.
    pub(super) fn report_later(&mut self, events: Vec<Event>) {
        self.unreported = events;
    }

    /// Starts [`crate::Admin::ScrubMetadata`].
    pub(super) fn request(&mut self, op: u64) {
        self.ops.push(op);
        self.start();
    }

    /// When a scrub that pauses continues.
    pub(super) fn timer(&self) -> Instant {
        self.resume
    }

    /// Starts the next read, if one is due.
    #[inline]
    pub(super) fn pump(&mut self, pool: &mut Parts<'_>, out: &mut Vec<Output>) {
        if !self.unreported.is_empty() {
            out.extend(self.unreported.drain(..).map(Output::Event));
        }
        if !matches!(self.stage, Stage::Idle)
            && !self.has_io
            && pool.now >= self.resume
            && let Some(span) = self.next_read(pool, out)
        {
            self.has_io = true;
            out.push(pool.ios.read(Io::ScrubRead, span));
        }
    }

    /// Advances to the next span to read. Returns `None` if the scrub has to wait, or has ended.
    fn next_read(&mut self, pool: &Parts<'_>, out: &mut Vec<Output>) -> Option<Span> {
        let layout = *pool.journal.state().layout();
        loop {
            self.stage = match &mut self.stage {
                Stage::Idle => return None,
                Stage::BeforeLabel => Stage::Label(pool.growth.label(pool.journal.pool())?.into()),
                Stage::Label(blocks) => match blocks.front() {
                    Some((offset, _)) => return Some(Span::block(*offset)),
                    None => Stage::BeforeJournal,
                },
                // Each wait ends with the completion of an I/O, which is followed by a step.
                Stage::BeforeJournal => Stage::Journal(pool.journal.checks()?.into()),
                Stage::Journal(checks) => match checks.front() {
                    Some(check) => match check.next_read(&layout, CHUNK) {
                        Some(span) => return Some(span),
                        None => {
                            checks.pop_front();
                            continue;
                        }
                    },
                    None => Stage::BeforeCatalog { copy: 0 },
                },
                Stage::BeforeCatalog { copy: 2 } => Stage::Pages { reading: 0..0, singly_until: 0 },
                Stage::BeforeCatalog { copy } => {
                    let sequence = pool.catalog.settled()?.sequence;
                    Stage::Catalog { copy: *copy, sequence, found: Vec::new() }
                }
                Stage::Catalog { copy, found, .. } => {
                    let done = found.len() as u64;
                    let left = pool.catalog.used().saturating_sub(done);
                    if left > 0 {
                        let offset = layout.catalog(*copy) + done;
                        return Some(Span { offset, len: left.min(CHUNK) });
                    }
                    Stage::BeforeCatalog { copy: *copy + 1 }
                }
                Stage::Pages { reading, singly_until } => {
                    let from = reading.end;
                    let singly_until = *singly_until;
                    return self.next_pages(pool, from, singly_until, out);
                }
                Stage::FirstCopy { page, .. } => return Some(Span::block(layout.page(*page, 0))),
            };
        }
    }

    /// Chooses adjacent checksum pages from page `from` on. Ends the scrub after the last page.
    fn next_pages(
        &mut self,
        pool: &Parts<'_>,
        from: u32,
        singly_until: u32,
        out: &mut Vec<Output>,
    ) -> Option<Span> {
        let layout = pool.journal.state().layout();
        let pages = layout.extents.div_ceil(layout.page_extents);
        let searched = pages.min(from + PAGES_PER_STEP);
        let Some(first) = (from..searched).find(|page| pool.is_page_used(*page)) else {
            if searched < pages {
                self.stage = Stage::Pages { reading: searched..searched, singly_until };
                out.push(Output::Timer(pool.now));
            } else {
                self.stage = Stage::Idle;
                for op in self.ops.drain(..) {
                    out.push(Output::AdminDone { op, result: Ok(()) });
                }
            }
            return None;
        };
        let offset = layout.page(first, 0);
        let most = if first < singly_until { 2 * BLOCK } else { CHUNK };
        let mut end = first + 1;
        let mut len = 2 * BLOCK;
        while len < most
            && end < pages
            && layout.page(end, 0) == offset + len
            && pool.is_page_used(end)
        {
            end += 1;
            len += 2 * BLOCK;
        }
        self.stage = Stage::Pages { reading: first..end, singly_until };
        Some(Span { offset, len })
    }

    /// The repair of a block of the label has been written.
    pub(super) fn write_ended(&mut self) {
        self.has_io = false;
    }

    /// The scrub's read has ended, with `data` unless it failed.
    pub(super) fn read_ended(
        &mut self,
        pool: &mut Parts<'_>,
        data: Option<&[u8]>,
        out: &mut Vec<Output>,
    ) {
        self.has_io = false;
        let layout = *pool.journal.state().layout();
        match &mut self.stage {
            Stage::Label(blocks) => {
                let Some((offset, expected)) = blocks.pop_front() else { return };
                // A larger difference is another program's work, which is never overwritten.
                if data.is_none_or(|data| label::has_one_flipped_bit(data, expected.as_slice())) {
                    report(MetadataPart::Label, out);
                    self.has_io = true;
                    out.push(pool.ios.write_durably(Io::ScrubWrite, offset, expected));
                }
            }
            Stage::Journal(checks) => {
                let Some(mut check) = checks.pop_front() else { return };
                if !data.is_some_and(|data| check.verify(&layout, data)) {
                    if let Some(part) = pool.journal.repair(&check) {
                        report(part, out);
                    }
                } else if !check.is_one_block() {
                    checks.push_front(check);
                }
            }
            Stage::Catalog { copy, sequence, found } => {
                let copy = *copy;
                found.extend_from_slice(data.unwrap_or_default());
                if data.is_some() && (found.len() as u64) < pool.catalog.used() {
                    return;
                }
                // An update in the meantime makes the comparison meaningless.
                if let Some(expected) = pool.catalog.settled()
                    && expected.sequence == *sequence
                    && Catalog::decode_all(found).is_none_or(|(found, _)| found != *expected)
                {
                    report(MetadataPart::Catalog, out);
                    out.extend(pool.catalog.rewrite(copy, pool.ios));
                }
                self.stage = Stage::BeforeCatalog { copy: copy + 1 };
            }
            Stage::Pages { reading, singly_until } => {
                let pages = reading.clone();
                match data {
                    Some(data) => pool.verify_pages(pages, data, out),
                    None if pages.len() == 1 => {
                        self.stage =
                            Stage::FirstCopy { page: pages.start, singly_until: *singly_until };
                    }
                    None => {
                        *singly_until = pages.end;
                        *reading = pages.start..pages.start;
                    }
                }
                self.resume = pool.now.after(PAGE_INTERVAL);
                out.push(Output::Timer(self.resume));
            }
            &mut Stage::FirstCopy { page, singly_until } => {
                pool.repair_page(page, u32::from(data.is_some()), out);
                self.stage = Stage::Pages { reading: page..page + 1, singly_until };
            }
            Stage::Idle
            | Stage::BeforeLabel
            | Stage::BeforeJournal
            | Stage::BeforeCatalog { .. } => {}
        }
    }
}

impl Parts<'_> {
    fn is_page_used(&self, page: u32) -> bool {
        let state = self.journal.state();
        let first = page * state.layout().page_extents;
        let end = state.layout().extents.min(first + state.layout().page_extents);
        (first..end).any(|physical| state.is_used(PhysicalExtent(physical)))
    }

    fn verify_pages(&mut self, pages: Range<u32>, data: &[u8], out: &mut Vec<Output>) {
        for (page, copies) in pages.zip(data.chunks_exact(2 * BLOCK as usize)) {
            if self.checksums.is_being_written(page) {
                continue;
            }
            match compare_copies(self.journal.pool(), page, copies) {
                Copies::Equal | Copies::Invalid => {}
                // A power cut does that. If the newer copy went bad, intact data would be refused.
                Copies::OneOutdated => {
                    self.checksums.write_out_soon(page);
                }
                Copies::OneDamaged(copy) => self.repair_page(page, copy, out),
            }
        }
    }

    /// Rewrites a checksum page, beginning with the `damaged` copy (0 or 1).
    pub(super) fn repair_page(&mut self, page: u32, damaged: u32, out: &mut Vec<Output>) {
        if self.checksums.repair_page(page, damaged) {
            report(MetadataPart::ChecksumPage, out);
        }
    }
}
