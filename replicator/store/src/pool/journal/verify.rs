//! Compares the journal on the disk with what was written, for the [scrub](crate::pool::scrub).
//!
//! Checkpoints continue meanwhile. A finding counts only if its blocks cannot have been rewritten
//! since the check was planned. Every repair is a checkpoint from the state in memory.

use types::{BLOCK, crc32c_append};

use super::Journal;
use crate::api::MetadataPart;
use crate::format::checkpoint::{Body, Checkpoint};
use crate::format::layout::{Area, Layout, Lsn};
use crate::format::log_block;
use crate::format::redundancy::{LogArea, Parity};
use crate::format::span::Span;
use crate::format::superblock::{Found, Superblock};

/// A part of the journal, and how much of it has been verified.
#[derive(Debug)]
pub(in crate::pool) enum JournalCheck {
    Superblock {
        offset: u64,
    },
    Header {
        of: LogArea,
        offset: u64,
    },
    Parity {
        of: LogArea,
        offset: u64,
        expected: Parity,
    },
    /// The log blocks from `next` up to `end`. Later ones are written before they are needed.
    Log {
        of: LogArea,
        next: Lsn,
        end: Lsn,
    },
    /// The inactive area's body matters too, because the next checkpoint appends to it.
    Body {
        area: Area,
        /// See [`super::Areas::images`].
        image: u64,
        expected: Body,
        done: u64,
        crc: u32,
    },
}

impl JournalCheck {
    /// The next span to read, of at most `most` bytes, or `None` if the part is intact.
    pub(in crate::pool) fn next_read(&self, layout: &Layout, most: u64) -> Option<Span> {
        match *self {
            Self::Superblock { offset }
            | Self::Header { offset, .. }
            | Self::Parity { offset, .. } => Some(Span::block(offset)),
            Self::Log { of, next, end } => {
                let offset = of.format.log(layout, of.area, next.0 - of.first.0);
                (next < end).then(|| Span {
                    offset,
                    len: most.min((end.0 - next.0) * of.format.log_stride()),
                })
            }
            Self::Body { area, expected, done, .. } => (done < expected.len).then(|| {
                let (offset, contiguous) = layout.body(area, done);
                Span { offset, len: most.min(contiguous).min(expected.len - done) }
            }),
        }
    }

    /// Whether one read covers the part.
    pub(in crate::pool) fn is_one_block(&self) -> bool {
        !matches!(self, Self::Log { .. } | Self::Body { .. })
    }

    /// Takes the data of that read, and returns whether the part is intact so far.
    pub(in crate::pool) fn verify(&mut self, layout: &Layout, data: &[u8]) -> bool {
        match self {
            Self::Superblock { .. } => matches!(Superblock::decode(data), Ok(Found::Valid(_))),
            Self::Header { of, .. } => Checkpoint::decode(data, layout, of.generation).is_ok(),
            Self::Parity { expected, .. } => data == expected.bytes(),
            Self::Log { of, next, .. } => {
                for copies in data.chunks_exact(of.format.log_stride() as usize) {
                    for copy in copies.chunks_exact(BLOCK as usize) {
                        if log_block::decode(copy, of.generation)
                            .is_none_or(|block| block.lsn != *next)
                        {
                            return false;
                        }
                    }
                    next.0 += 1;
                }
                true
            }
            Self::Body { expected, done, crc, .. } => {
                *done += data.len() as u64;
                *crc = crc32c_append(*crc, data);
                *done < expected.len || *crc == expected.crc
            }
        }
    }
}

impl Journal {
    /// The checks of all parts, or `None` while a checkpoint or a superblock is being written.
    pub(in crate::pool) fn checks(&self) -> Option<Vec<JournalCheck>> {
        if !self.checkpointer.is_idle() {
            return None;
        }
        let layout = self.state.layout();
        let of = self.log.active();
        let mut checks = Vec::new();
        for offset in layout.superblocks() {
            checks.push(JournalCheck::Superblock { offset });
        }
        for offset in of.format.headers(layout, of.area) {
            checks.push(JournalCheck::Header { of, offset });
        }
        if let Some(offset) = of.format.parity(layout, of.area)
            && let Some(stored) = self.areas.stored(of.area)
        {
            checks.push(JournalCheck::Parity { of, offset, expected: stored.parity.clone() });
        }
        let (_, last_written) = self.log.written_mark();
        checks.push(JournalCheck::Log { of, next: of.first, end: Lsn(last_written.0 + 1) });
        for area in [of.area, of.area.other()] {
            if let Some(stored) = self.areas.stored(area) {
                let image = self.areas.images(area);
                let expected = stored.body;
                checks.push(JournalCheck::Body { area, image, expected, done: 0, crc: 0 });
            }
        }
        Some(checks)
    }

    /// Starts to repair the part that has failed `check`. Returns `None` if the finding is outdated.
    pub(in crate::pool) fn repair(&mut self, check: &JournalCheck) -> Option<MetadataPart> {
        let active = self.log.active();
        match *check {
            JournalCheck::Superblock { offset }
                if self.state.layout().superblocks().contains(&offset) =>
            {
                self.checkpointer.request();
                Some(MetadataPart::Superblock)
            }
            JournalCheck::Header { of, .. } | JournalCheck::Parity { of, .. } if of == active => {
                self.areas.mark_damaged(of.area);
                Some(MetadataPart::Checkpoint)
            }
            JournalCheck::Log { of, .. } if of == active => {
                self.checkpointer.request();
                Some(MetadataPart::Log)
            }
            JournalCheck::Body { area, image, .. } if image == self.areas.images(area) => {
                self.areas.mark_damaged(area);
                Some(MetadataPart::Checkpoint)
            }
            _ => None,
        }
    }
}
