//! One repair while it has its range: check, fetch, write, check again.

use crate::api::LinkId;
use crate::core::{Answer, Core, Job, Mask, Outcome, Purpose, is_unreadable};
use core::ops::Range;
use types::{BLOCK, ContentHash, Era, HASH_BLOCK, crc32c};
use wire::{Reply, Request, WireError};

/// Rewrites of one unit: each of its blocks, and one more.
const MAX_TRIES: u32 = (HASH_BLOCK / BLOCK) as u32 + 1;

/// What follows a step.
#[must_use]
pub(super) enum Next {
    Wait,
    End,
    /// Who could give the block is gone, and may come back: then it is found again. The bad member may be all that
    /// is left meanwhile, and stays.
    Postpone,
    /// The bad member is gone, or refuses.
    Abandon,
}

#[derive(Default)]
pub(super) struct Rewrite {
    id: u64,
    bad: usize,
    /// The bad replica's link: behind another one it may have forgotten what is bad.
    link: Option<LinkId>,
    /// Of the whole range, in bytes.
    end: u64,
    /// The unit that is being checked, in bytes.
    at: u64,
    /// The range that is being rewritten: offset and length.
    fix: Option<(u64, u64)>,
    /// Who could not give its content.
    avoid: Mask,
    /// Rewrites of this unit so far.
    tries: u32,
    /// Era of the write under way.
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

    /// Blocks of 4 KiB that were rewritten, and those that nobody had.
    pub fn blocks(&self) -> (u64, u64) {
        (self.repaired, self.unrepairable)
    }

    /// Whether to give it up costs the copy its place: see the folder's text.
    pub fn has_written(&self) -> bool {
        self.era.is_some() || self.repaired > 0
    }

    /// Checks the current unit, or ends.
    pub fn check(&self, core: &mut Core) -> Next {
        if !self.is_same(core) {
            return Next::Abandon;
        }
        if self.at >= self.end || !core.is_active() {
            return Next::End;
        }
        let request = Request::Hash { offset: self.at, len: self.unit_len(), by: ContentHash::Sip };
        self.ask(core, self.bad, request)
    }

    pub fn answered(&mut self, core: &mut Core, Answer { member, outcome, .. }: Answer) -> Next {
        match outcome {
            Outcome::Replied(reply) => self.replied(core, member, reply),
            Outcome::Refused(error) => self.refused(core, member, &error),
            Outcome::Lost if member == self.bad => Next::Abandon,
            Outcome::Lost => match core.source(self.avoid.with(Mask::one(member))) {
                Some(_) => self.fetch_without(core, member),
                None => Next::Postpone,
            },
        }
    }

    /// Its write, if there is one, is waited for no more.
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
                self.ask(core, self.bad, Request::Write { offset, data, crc, era })
            }
            (Reply::Data { .. }, _) => self.fetch_without(core, member),
            (Reply::Done, _) => {
                if let Some((_, len)) = self.fix.take() {
                    self.repaired += len / BLOCK;
                    // For the next flush (R29): without one the damage may be back after a loss of power.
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
            // Its piece is a snapshot's as well, and there is no room for a copy: it stays as it was, and so does the member.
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
            // The disk does not say which block it cannot read.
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
        self.ask(core, source, Request::Read { offset, len: len as u32 })
    }

    /// Nobody has it: it stays an error, and the rest of its unit is left as it is.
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
        member.in_order() && member.link_id() == self.link
    }

    fn ask(&self, core: &mut Core, member: usize, request: Request) -> Next {
        core.ask(member, Purpose::Job(Job::Repair(self.id)), request);
        Next::Wait
    }
}
