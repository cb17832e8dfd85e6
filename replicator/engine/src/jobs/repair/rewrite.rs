//! The steps of one repair, which holds its range lock: check, fetch, write, and check again.

use crate::api::LinkId;
use crate::core::{Answer, Core, Job, Mask, Outcome, Purpose, is_unreadable};
use core::ops::Range;
use types::{BLOCK, Era, HASH_BLOCK, crc32c};
use wire::{Reply, Request, WireError};

/// The maximum number of rewrites per 64 KiB unit: one for each of its blocks, and one more.
const MAX_TRIES: u32 = (HASH_BLOCK / BLOCK) as u32 + 1;

/// What to do after a step.
#[must_use]
pub(super) enum Next {
    Wait,
    End,
    /// The source was disconnected. The bad member stays in the ISR, because it may be the only one
    /// left, and the bad block will be found again later.
    Postpone,
    /// The bad member was disconnected or refused a request.
    Abandon,
}

#[derive(Default)]
pub(super) struct Rewrite {
    id: u64,
    bad: usize,
    /// The bad member's link. After a reconnect, the replica may no longer know which blocks are
    /// bad.
    link: Option<LinkId>,
    /// The end of the whole range, in bytes.
    end: u64,
    /// The offset of the unit being checked, in bytes.
    at: u64,
    /// The offset and length being rewritten.
    fix: Option<(u64, u64)>,
    /// The members that could not supply that data.
    avoid: Mask,
    /// Rewrites of this unit so far.
    tries: u32,
    /// The era of the write in flight.
    era: Option<Era>,
    repaired: u64,
    unrepairable: u64,
}

impl Rewrite {
    pub fn new(core: &Core, id: u64, bad: usize, bytes: &Range<u64>) -> Self {
        let link = core.member(bad).link_id();
        Self { id, bad, link, at: bytes.start, end: bytes.end, ..Self::default() }
    }

    pub fn bad(&self) -> usize {
        self.bad
    }

    /// The numbers of repaired and unrepairable 4 KiB blocks.
    pub fn blocks(&self) -> (u64, u64) {
        (self.repaired, self.unrepairable)
    }

    /// Whether aborting now would expel the bad member; the parent module explains why.
    pub fn has_written(&self) -> bool {
        self.era.is_some() || self.repaired > 0
    }

    /// Checks the current unit, or ends the repair if none is left.
    pub fn check(&self, core: &mut Core) -> Next {
        if !self.is_same(core) {
            return Next::Abandon;
        }
        if self.at >= self.end || !core.is_active() {
            return Next::End;
        }
        let request = Request::Hash { offset: self.at, len: self.unit_len() };
        self.send_to(core, self.bad, request)
    }

    pub fn answered(&mut self, core: &mut Core, Answer { member, outcome, .. }: Answer) -> Next {
        match outcome {
            Outcome::Replied(reply) => self.replied(core, member, reply),
            Outcome::Refused(error) => self.refused(core, member, &error),
            Outcome::Disconnected if member == self.bad => Next::Abandon,
            Outcome::Disconnected => match core.source(self.avoid.with(Mask::one(member))) {
                Some(_) => self.fetch_without(core, member),
                None => Next::Postpone,
            },
        }
    }

    /// Releases the era of the write in flight, if any.
    pub fn leave_era(&mut self, core: &mut Core) {
        if let Some(era) = self.era.take() {
            core.leave_era(era);
        }
    }

    fn replied(&mut self, core: &mut Core, member: usize, reply: Reply) -> Next {
        match (reply, self.fix) {
            (Reply::Hashes(_), None) => self.next_unit(core),
            (Reply::Data { data, crc }, Some((offset, len)))
                if data.len() as u64 == len && crc32c(data.as_slice()) == crc =>
            {
                if !self.is_same(core) {
                    return Next::Abandon;
                }
                let era = core.enter_era();
                self.era = Some(era);
                self.send_to(core, self.bad, Request::Write { offset, data, crc, era })
            }
            (Reply::Data { .. }, _) => self.fetch_without(core, member),
            (Reply::Done, _) => {
                if let Some((_, len)) = self.fix.take() {
                    self.repaired += len / BLOCK;
                    // The next flush must cover the repair, or a power failure could undo it (R29).
                    core.count_write();
                }
                self.leave_era(core);
                self.check(core)
            }
            _ => Next::Abandon,
        }
    }

    fn refused(&mut self, core: &mut Core, member: usize, error: &WireError) -> Next {
        if self.era.is_some() && member == self.bad && *error == WireError::NoSpace {
            // The extent is shared with a snapshot and there is no space to redirect the write.
            // Nothing has changed, so the member stays.
            self.leave_era(core);
            return self.impossible(core);
        }
        if self.era.is_some() || !is_unreadable(error) {
            return Next::Abandon;
        }
        if member != self.bad {
            return self.fetch_without(core, member);
        }
        let unit = self.at..self.at + self.unit_len();
        self.fix = Some(match error {
            WireError::Checksum { offset } if unit.contains(offset) => {
                (offset - offset % BLOCK, BLOCK)
            }
            // A disk error does not identify the block, so rewrite the whole unit.
            _ => (self.at, self.unit_len()),
        });
        self.tries += 1;
        self.avoid = Mask::one(self.bad);
        if self.tries > MAX_TRIES { self.impossible(core) } else { self.fetch(core) }
    }

    fn fetch_without(&mut self, core: &mut Core, member: usize) -> Next {
        self.avoid.add(member);
        self.fetch(core)
    }

    fn fetch(&mut self, core: &mut Core) -> Next {
        let Some((offset, len)) = self.fix else { return Next::Abandon };
        let Some(source) = core.source(self.avoid) else { return self.impossible(core) };
        self.send_to(core, source, Request::Read { offset, len: len as u32 })
    }

    /// Counts the current blocks as unrepairable and skips the rest of their unit.
    fn impossible(&mut self, core: &mut Core) -> Next {
        if let Some((_, len)) = self.fix.take() {
            self.unrepairable += len / BLOCK;
        }
        self.next_unit(core)
    }

    fn next_unit(&mut self, core: &mut Core) -> Next {
        (self.at, self.tries) = (self.at + HASH_BLOCK, 0);
        self.check(core)
    }

    fn unit_len(&self) -> u64 {
        HASH_BLOCK.min(self.end - self.at)
    }

    fn is_same(&self, core: &Core) -> bool {
        let member = core.member(self.bad);
        member.is_required_and_healthy() && member.link_id() == self.link
    }

    fn send_to(&self, core: &mut Core, member: usize, request: Request) -> Next {
        core.send_to(member, Purpose::Job(Job::Repair(self.id)), request);
        Next::Wait
    }
}
