//! Copies one region, or part of one, to a resync target (R19, R21). It hashes the range on both
//! sides, reads the blocks that differ from the source, and writes them to the target.

use super::what_to_copy;
use crate::core::{Answer, Core, Job, Mask, Outcome, Purpose, is_unreadable};
use crate::jobs::hashes::Hashes;
use types::{Buf, SnapshotId, crc32c};
use wire::{Reply, Request, WireError};

/// `len` bytes at `offset` of the live volume (the head), or of a snapshot that the target is
/// missing.
#[derive(Clone, Copy)]
pub(super) struct Region {
    pub target: usize,
    pub source: usize,
    pub snapshot: Option<SnapshotId>,
    pub offset: u64,
    pub len: u64,
}

/// What an answer means for the resync.
#[must_use]
pub(super) enum Copied {
    NotYet,
    /// The region is identical now.
    All,
    /// The source has deleted the snapshot.
    SnapshotGone,
    SourceUnreadable,
    Failed,
}

pub(super) struct RegionCopy {
    region: Region,
    purpose: Purpose,
    hashes: Hashes,
    /// The offsets and lengths that may differ, if the dirty bitmaps make hashing unnecessary.
    known: Option<Vec<(u64, u64)>>,
    /// Whether the comparison is over and data is being copied.
    copying: bool,
    /// The number of reads and writes in flight.
    in_flight: u32,
}

impl RegionCopy {
    pub fn new(id: u64, region: Region, known: Option<Vec<(u64, u64)>>) -> Self {
        let both = Mask::one(region.target).with(Mask::one(region.source));
        let (purpose, hashes) = (Purpose::Job(Job::Copy(id)), Hashes::new(both, region.len));
        Self { region, purpose, hashes, known, copying: false, in_flight: 0 }
    }

    pub fn region(&self) -> Region {
        self.region
    }

    /// Requests the hashes from both sides, or reads at once if the differences are known. The
    /// caller must keep writes out of the range from now on.
    pub fn begin(&mut self, core: &mut Core) {
        let Region { target, source, snapshot, offset, len } = self.region;
        if let Some(extents) = self.known.take() {
            self.read(core, extents);
        } else if let Some(snapshot) = snapshot {
            core.send_to(source, self.purpose, Request::HashSnapshot { snapshot, offset, len });
            core.send_to(target, self.purpose, Request::Hash { offset, len });
        } else {
            core.send_to_all(self.hashes.asked(), self.purpose, Request::Hash { offset, len });
        }
    }

    /// Handles an answer, and adds the bytes that the target has written to `copied`.
    pub fn answered(&mut self, core: &mut Core, answer: Answer, copied: &mut u64) -> Copied {
        match answer.outcome {
            Outcome::Replied(Reply::Hashes(hashes)) if self.hashes.fit(&hashes) => {
                self.hashed(core, answer.member, Some(hashes))
            }
            Outcome::Replied(Reply::Data { data, crc }) => match answer.request {
                Some(Request::Read { offset, len } | Request::ReadSnapshot { offset, len, .. }) => {
                    self.write(core, (offset, len), &data, crc)
                }
                _ => Copied::NotYet,
            },
            Outcome::Replied(Reply::Done) if self.in_flight > 0 => {
                self.in_flight -= 1;
                *copied += match answer.request {
                    Some(Request::Write { data, .. }) => data.len() as u64,
                    Some(Request::WriteZeroes { len, .. }) => len,
                    _ => 0,
                };
                if self.in_flight == 0 { Copied::All } else { Copied::NotYet }
            }
            Outcome::Refused(error) => self.refused(core, answer.member, &error),
            Outcome::Replied(_) | Outcome::Disconnected => Copied::Failed,
        }
    }

    fn refused(&mut self, core: &mut Core, member: usize, error: &WireError) -> Copied {
        let (by_source, hashing) = (member == self.region.source, !self.copying);
        match self.region.snapshot {
            // Data that the target cannot read is simply overwritten.
            _ if !by_source && hashing && is_unreadable(error) => self.hashed(core, member, None),
            // Only while hashing. Later, writes to the target may be in flight, and nothing would
            // wait for them.
            Some(_) if by_source && hashing && *error == WireError::NoSnapshot => {
                Copied::SnapshotGone
            }
            None if by_source && is_unreadable(error) => Copied::SourceUnreadable,
            _ => Copied::Failed,
        }
    }

    fn hashed(&mut self, core: &mut Core, member: usize, hashes: Option<Vec<u128>>) -> Copied {
        let Some(difference) = self.hashes.add(member, hashes) else { return Copied::NotYet };
        let extents = what_to_copy::extents(self.region.offset, self.region.len, difference);
        if extents.is_empty() {
            return Copied::All;
        }
        self.read(core, extents);
        Copied::NotYet
    }

    /// Sends all reads at once, because foreground writes may be waiting for the range.
    fn read(&mut self, core: &mut Core, extents: Vec<(u64, u64)>) {
        let Region { source, snapshot, .. } = self.region;
        (self.copying, self.in_flight) = (true, extents.len() as u32);
        for (offset, len) in extents {
            let len = len as u32;
            let request = match snapshot {
                None => Request::Read { offset, len },
                Some(snapshot) => Request::ReadSnapshot { snapshot, offset, len },
            };
            core.send_to(source, self.purpose, request);
        }
    }

    /// Writes the `len` bytes that the source has returned for `offset` to the target.
    fn write(
        &mut self,
        core: &mut Core,
        (offset, len): (u64, u32),
        data: &Buf,
        crc: u32,
    ) -> Copied {
        let fits = data.len() == len as usize && self.in_flight > 0;
        // A local source computed the checksum from this very buffer, so there is nothing to
        // verify.
        let local = core.member(self.region.source).is_local();
        if !fits || !local && crc32c(data.as_slice()) != crc {
            return Copied::Failed;
        }
        let runs = what_to_copy::runs(data);
        self.in_flight = self.in_flight - 1 + runs.len() as u32;
        for (range, zeros) in runs {
            let (offset, len) = (offset + range.start as u64, range.len() as u64);
            let request = if zeros {
                // Keep the target thin, so that it needs no more space than the source.
                Request::WriteZeroes { offset, len, era: core.era() }
            } else {
                let whole = range.len() == data.len();
                let data = data.slice(range);
                let crc = if whole { crc } else { crc32c(data.as_slice()) };
                Request::Write { offset, data, crc, era: core.era() }
            };
            core.send_to(self.region.target, self.purpose, request);
        }
        Copied::NotYet
    }
}
