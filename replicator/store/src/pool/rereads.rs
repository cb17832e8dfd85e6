//! Finds out which blocks of a failed read are unreadable (docs/internals/decisions/repair.md).
//!
//! An error says little. The kernel merges adjacent reads that are in flight together, and fails all of
//! them if one block is bad. So a block counts as unreadable only if it fails in an *isolated* read: one of
//! that block alone, while no other read touches it.
//!
//! A failure may take 30 s, and a success milliseconds. A failed read is therefore repeated block by block
//! rather than in halves, which meets each bad block exactly once more. Later reads go around the
//! [bad sectors](super::bad_sectors).

use std::collections::VecDeque;

use types::{BLOCK, Buf, BufMut, Instant};

use super::bad_sectors::BadSectors;
use super::completion::{BadBlock, DiskData};
use super::io::{DataRead, InFlight, Io, Purpose};
use crate::api::Output;
use crate::format::span::Span;

/// A read that is carried out in parts.
#[derive(Debug)]
struct Reread {
    read: DataRead,
    data: BufMut,
    unreadable: Vec<BadBlock>,
    /// The bytes that have been read, or found unreadable.
    done: u64,
    /// Whether it has failed already, so that any of its blocks may be bad.
    has_failed: bool,
}

impl Reread {
    /// The span that is left.
    fn rest(&self) -> Span {
        Span { offset: self.read.span.offset + self.done, len: self.read.span.len - self.done }
    }

    fn is_complete(&self) -> bool {
        // One bad block fails a request, whatever the others are.
        let is_request = matches!(self.read.purpose, Purpose::Request { .. });
        self.done == self.read.span.len || (is_request && !self.unreadable.is_empty())
    }

    fn add_data(&mut self, data: &Buf) {
        self.data.as_mut_slice()[self.done as usize..][..data.len()]
            .copy_from_slice(data.as_slice());
        self.done += data.len() as u64;
    }

    fn add_bad_block(&mut self, errno: i32) {
        self.unreadable.push(BadBlock { within: self.done, errno });
        self.done += BLOCK;
    }
}

/// The next part of the first reread.
#[derive(Clone, Copy, Debug)]
struct Part {
    span: Span,
    is_isolated: bool,
    /// `None` while it waits for the reads that touch it.
    submitted: Option<Instant>,
    /// A write has ended since it was submitted, so a failure would say nothing about the new content.
    is_overwritten: bool,
}

/// One part is read at a time, so parts are never merged with each other.
#[derive(Debug, Default)]
pub(super) struct Rereads {
    queue: VecDeque<Reread>,
    part: Option<Part>,
    bad_sectors: BadSectors,
}

impl Rereads {
    /// Whether the disk has no bad sector that is known or being searched.
    #[inline]
    pub(super) fn is_unused(&self) -> bool {
        self.queue.is_empty() && self.bad_sectors.is_empty()
    }

    /// Whether [`Self::next`] has work that no disk operation will trigger.
    #[inline]
    pub(super) fn is_due(&self) -> bool {
        self.part.is_none() && !self.queue.is_empty()
    }

    /// Submits a new read, or queues it if it includes a bad sector or would touch an isolated read.
    #[inline]
    pub(super) fn submit(&mut self, read: DataRead, ios: &mut InFlight, out: &mut Vec<Output>) {
        let disturbs =
            self.part.is_some_and(|part| part.is_isolated && part.span.touches(read.span));
        if disturbs || self.bad_sectors.first_in(read.span).is_some() {
            self.enqueue(read, false);
        } else {
            out.push(ios.read(Io::Read(read), read.span));
        }
    }

    /// A read that was submitted as a whole has failed.
    pub(super) fn failed(&mut self, read: DataRead) {
        self.enqueue(read, true);
    }

    #[cold]
    fn enqueue(&mut self, read: DataRead, has_failed: bool) {
        let data = BufMut::zeroed(read.span.len as usize);
        self.queue.push_back(Reread { read, data, unreadable: Vec::new(), done: 0, has_failed });
    }

    /// A write to this span has ended.
    pub(super) fn written(&mut self, span: Span) {
        self.bad_sectors.written(span);
        if let Some(part) = &mut self.part {
            part.is_overwritten |= (span.range()).contains(&part.span.offset);
        }
    }

    /// The length in bytes of the part that is being read.
    pub(super) fn part_len(&self) -> u64 {
        self.part.map_or(0, |part| part.span.len)
    }

    /// The read of a part has ended, with its data or errno.
    pub(super) fn part_ended(&mut self, result: Result<Buf, i32>, now: Instant) {
        let Some(part) = self.part.take() else { return };
        let Some(reread) = self.queue.front_mut() else { return };
        match result {
            Ok(data) => {
                self.bad_sectors.remove(part.span.offset);
                reread.add_data(&data);
            }
            Err(_) if !part.is_isolated => reread.has_failed = true,
            Err(errno) => {
                if !part.is_overwritten {
                    self.bad_sectors.failed(
                        part.span.offset,
                        errno,
                        part.submitted.unwrap_or(now),
                        now,
                    );
                }
                reread.add_bad_block(errno);
            }
        }
    }

    /// Returns the next read that is complete, or else submits the next part if it can.
    #[inline]
    pub(super) fn next(
        &mut self,
        ios: &mut InFlight,
        out: &mut Vec<Output>,
    ) -> Option<(DataRead, DiskData)> {
        while self.part.is_none() {
            let reread = self.queue.front_mut()?;
            if reread.is_complete() {
                let Reread { read, data, unreadable, .. } = self.queue.pop_front()?;
                return Some((read, DiskData { data: data.freeze(), unreadable }));
            }
            match self.bad_sectors.errno(reread.rest().offset, ios.now()) {
                Some(errno) => reread.add_bad_block(errno),
                None => self.part = Some(next_part(reread, &self.bad_sectors)),
            }
        }
        let part = self.part.as_mut().filter(|part| part.submitted.is_none())?;
        if !part.is_isolated || !ios.data_reads().any(|span| span.touches(part.span)) {
            part.submitted = Some(ios.now());
            part.is_overwritten = false;
            out.push(ios.read(Io::Reread, part.span));
        }
        None
    }
}

/// One block if it may be bad, and otherwise all blocks up to the next bad sector.
fn next_part(reread: &Reread, bad_sectors: &BadSectors) -> Part {
    let Span { offset, len: rest } = reread.rest();
    let unsuspected = bad_sectors.first_in(reread.rest()).map_or(rest, |bad| bad - offset);
    let is_isolated = reread.has_failed || unsuspected == 0;
    let len = if is_isolated { BLOCK } else { unsuspected };
    Part { span: Span { offset, len }, is_isolated, submitted: None, is_overwritten: false }
}
