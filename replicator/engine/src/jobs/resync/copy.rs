//! One region, or a part of it, on its way to a target (R19, R21): hash it on both sides, read what differs, write it.

use super::what_to_copy;
use crate::core::{Answer, Core, Job, Mask, Outcome, Purpose, is_unreadable};
use crate::jobs::hashes::Hashes;
use types::{Buf, SnapshotId, crc32c};
use wire::{Reply, Request, WireError};

/// `len` bytes at `offset` of the head, or of a snapshot that the target is to have.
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
    /// The source has dropped the snapshot.
    SnapshotGone,
    SourceUnreadable,
    Failed,
}

pub(super) struct RegionCopy {
    region: Region,
    purpose: Purpose,
    hashes: Hashes,
    /// What may differ, as offsets and lengths, if that is known without them.
    known: Option<Vec<(u64, u64)>>,
    /// The hashes are compared: what differs is on its way.
    copying: bool,
    /// Reads and writes of that which are not answered.
    under_way: u32,
}

impl RegionCopy {
    pub fn new(id: u64, region: Region, known: Option<Vec<(u64, u64)>>) -> Self {
        let both = Mask::one(region.target).with(Mask::one(region.source));
        let (purpose, hashes) = (Purpose::Job(Job::Copy(id)), Hashes::new(both, region.len));
        Self { region, purpose, hashes, known, copying: false, under_way: 0 }
    }

    pub fn region(&self) -> Region {
        self.region
    }

    /// Asks both for their hashes, unless what they would tell is known. No write may come between from here on.
    pub fn begin(&mut self, core: &mut Core) {
        let Region { target, source, snapshot, offset, len } = self.region;
        let by = self.hashes.kind(core);
        if let Some(extents) = self.known.take() {
            self.read(core, extents);
        } else if let Some(snapshot) = snapshot {
            core.ask(source, self.purpose, Request::HashSnapshot { snapshot, offset, len, by });
            core.ask(target, self.purpose, Request::Hash { offset, len, by });
        } else {
            core.ask_all(self.hashes.asked(), self.purpose, Request::Hash { offset, len, by });
        }
    }

    /// Adds the bytes that the target has written to `copied`.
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
            Outcome::Replied(Reply::Done) if self.under_way > 0 => {
                self.under_way -= 1;
                *copied += match answer.request {
                    Some(Request::Write { data, .. }) => data.len() as u64,
                    Some(Request::WriteZeroes { len, .. }) => len,
                    _ => 0,
                };
                if self.under_way == 0 { Copied::All } else { Copied::NotYet }
            }
            Outcome::Refused(error) => self.refused(core, answer.member, &error),
            Outcome::Replied(_) | Outcome::Lost => Copied::Failed,
        }
    }

    fn refused(&mut self, core: &mut Core, member: usize, error: &WireError) -> Copied {
        let (by_source, hashing) = (member == self.region.source, !self.copying);
        match self.region.snapshot {
            // What cannot be read there is about to be overwritten.
            _ if !by_source && hashing && is_unreadable(error) => self.hashed(core, member, None),
            // Not once something is on its way to the target: nothing else would wait for that.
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

    /// All at once: writes may wait for the range.
    fn read(&mut self, core: &mut Core, extents: Vec<(u64, u64)>) {
        let Region { source, snapshot, .. } = self.region;
        (self.copying, self.under_way) = (true, extents.len() as u32);
        for (offset, len) in extents {
            let len = len as u32;
            let request = match snapshot {
                None => Request::Read { offset, len },
                Some(snapshot) => Request::ReadSnapshot { snapshot, offset, len },
            };
            core.ask(source, self.purpose, request);
        }
    }

    /// The source has answered a read of `len` bytes at `offset`.
    fn write(
        &mut self,
        core: &mut Core,
        (offset, len): (u64, u32),
        data: &Buf,
        crc: u32,
    ) -> Copied {
        let fits = data.len() == len as usize && self.under_way > 0;
        // A local source has made that from these very bytes.
        let local = core.member(self.region.source).is_local();
        if !fits || !local && crc32c(data.as_slice()) != crc {
            return Copied::Failed;
        }
        let runs = what_to_copy::runs(data);
        self.under_way = self.under_way - 1 + runs.len() as u32;
        for (range, zeros) in runs {
            let (offset, len) = (offset + range.start as u64, range.len() as u64);
            let request = if zeros {
                // As a discard was: the target needs no more room than the source.
                Request::WriteZeroes { offset, len, era: core.era() }
            } else {
                let whole = range.len() == data.len();
                let data = data.slice(range);
                let crc = if whole { crc } else { crc32c(data.as_slice()) };
                Request::Write { offset, data, crc, era: core.era() }
            };
            core.ask(self.region.target, self.purpose, request);
        }
        Copied::NotYet
    }
}
