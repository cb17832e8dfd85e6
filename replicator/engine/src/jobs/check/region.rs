//! The check of one region: first in each snapshot, oldest first, and then in the live volume (the head),
//! under its range lock (R16). A member reads only the blocks that a version does not share with the one
//! before it.
//!
//! ```text
//!                  ┌────────────── next version ──────────────┐
//!                  ▼                                          │
//! Listing ──▶ Checking ──▶ Trusting (if any block is unverified)
//!               ▲    │ bad blocks
//!               │    ▼
//!              Repairing
//! ```
//!
//! A repair changes no content, so a check can be aborted at any point.

use super::findings::{ChecksumRepair, Findings, Repair, Report, judge};
use crate::api::LinkId;
use crate::core::{Answer, Core, Job, Mask, Member, Outcome, Purpose};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use types::{BLOCK, HASH_BLOCK, LostBlocks, REGION, SnapshotId, crc32c};
use wire::{Block, Digest, Reply, Request, StoredSnapshot, WireError};

/// How often a version is repaired. A block may move during its repair, and a disk may not keep what is
/// written to it.
const MAX_REPAIRS: u32 = 3;

/// What to do after a step.
#[must_use]
pub(super) enum Next {
    Wait,
    /// Lock the region, and then call [`RegionCheck::check`].
    Lock,
    Done,
    Abort,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Listing,
    Checking,
    Repairing,
    Trusting,
}

/// What a check has found and done so far.
#[derive(Debug, Default)]
pub(super) struct Tally {
    /// By member, the number of 4 KiB blocks.
    pub repaired: BTreeMap<usize, u64>,
    /// The 64 KiB blocks of the region that differ in any version.
    pub different: BTreeSet<u64>,
    /// The members that may be wrong in those blocks.
    pub doubted: Mask,
    pub lost: Vec<LostBlocks>,
}

/// A member that takes part in a check.
struct Participant {
    member: usize,
    /// Its link when the check began. On another link, it may have left the ISR in between.
    link: Option<LinkId>,
}

pub(super) struct RegionCheck {
    job: Job,
    offset: u64,
    /// The bytes of the region in the head.
    len: u64,
    participants: Vec<Participant>,
    stage: Stage,
    /// The first is being checked. Without any, the head is.
    snapshots: VecDeque<StoredSnapshot>,
    /// The snapshot that `reports` describe, if the next check may refer to it.
    base: Option<SnapshotId>,
    reports: Vec<Report>,
    /// The answers that the stage still waits for.
    pending: u32,
    /// A member no longer has the snapshot that is being checked, or the base.
    is_deleted: bool,
    /// By offset, the blocks that are being repaired.
    repairs: BTreeMap<u64, Repair>,
    /// How often this version was repaired.
    attempts: u32,
    pub tally: Tally,
}

/// The members to check, or `None` unless all in-sync members can take part. One that cannot might be the
/// only one with the right data.
pub(super) fn participants(core: &Core) -> Option<Mask> {
    let members = core.which(Member::may_be_in_sync);
    let able = core.which(|member| member.is_healthy() && member.has_sealed());
    let is_possible = core.is_active() && !core.is_reverting() && members.without(able).is_empty();
    is_possible.then_some(members)
}

impl RegionCheck {
    /// `members` are the [`participants`].
    pub fn begin(core: &mut Core, job: Job, region: u32, members: Mask) -> Self {
        let offset = u64::from(region) * REGION;
        let mut check = Self {
            job,
            offset,
            len: REGION.min(core.config().size - offset),
            participants: members
                .iter()
                .map(|member| Participant { member, link: core.member(member).link_id() })
                .collect(),
            stage: Stage::Listing,
            snapshots: VecDeque::new(),
            base: None,
            reports: members.iter().map(|member| Report { member, blocks: Vec::new() }).collect(),
            pending: 0,
            is_deleted: false,
            repairs: BTreeMap::new(),
            attempts: 0,
            tally: Tally::default(),
        };
        if let Some(nearest) = core.nearest(members) {
            check.send(core, nearest, Request::Snapshots);
        }
        check
    }

    pub fn job(&self) -> Job {
        self.job
    }

    pub fn region(&self) -> u32 {
        (self.offset / REGION) as u32
    }

    /// The bytes of the region in the head.
    pub fn bytes(&self) -> core::ops::Range<u64> {
        self.offset..self.offset + self.len
    }

    /// Whether [`Next::Lock`] has been returned.
    pub fn has_requested_lock(&self, core: &Core) -> bool {
        self.stage != Stage::Listing && self.snapshots.is_empty() && !core.config().snapshots_only
    }

    pub fn members(&self) -> impl Iterator<Item = usize> {
        self.participants.iter().map(|participant| participant.member)
    }

    /// Asks all members for the state of the current version.
    pub fn check(&mut self, core: &mut Core) -> Next {
        self.stage = Stage::Checking;
        if !self.is_current(core) {
            return Next::Abort;
        }
        for member in self.members().collect::<Vec<_>>() {
            self.send(core, member, self.check_request(self.base, false));
        }
        Next::Wait
    }

    pub fn answered(&mut self, core: &mut Core, answer: Answer) -> Next {
        self.pending -= 1;
        let Answer { member, request, outcome, .. } = answer;
        if !self.is_current(core) {
            return Next::Abort;
        }
        let is_valid = match (request, outcome) {
            (_, Outcome::Replied(Reply::Snapshots(all))) if self.stage == Stage::Listing => {
                self.snapshots =
                    all.into_iter().filter(|stored| stored.size > self.offset).collect();
                self.stage = Stage::Checking;
                return self.begin_version(core);
            }
            (Some(Request::Check { base, .. }), Outcome::Replied(Reply::Blocks(blocks))) => {
                self.add_report(member, base, &blocks)
            }
            (
                Some(Request::Read { offset, .. } | Request::ReadSnapshot { offset, .. }),
                Outcome::Replied(Reply::Data { data, .. }),
            ) => self.forward(core, offset, &data),
            (Some(Request::Repair { .. }), Outcome::Replied(Reply::Done)) => {
                *self.tally.repaired.entry(member).or_default() += 1;
                core.checksums_changed();
                true
            }
            (Some(Request::RepairChecksum { .. }), Outcome::Replied(Reply::Done)) => {
                core.checksums_changed();
                true
            }
            (_, Outcome::Refused(WireError::NoSnapshot)) => {
                self.is_deleted = true;
                true
            }
            // The next check shows what is still wrong.
            (_, Outcome::Refused(_)) => self.stage == Stage::Repairing,
            _ => false,
        };
        if !is_valid {
            return Next::Abort;
        }
        if self.pending > 0 {
            return Next::Wait;
        }
        self.stage_ended(core)
    }

    fn stage_ended(&mut self, core: &mut Core) -> Next {
        if core::mem::take(&mut self.is_deleted) {
            return self.snapshot_deleted(core);
        }
        if self.stage == Stage::Repairing {
            // The repairs may have changed blocks that are shared with the base.
            self.base = None;
            return self.check(core);
        }

        let findings = judge(&self.reports);
        let needs_repair = !findings.repairs.is_empty() || !findings.checksums.is_empty();
        if needs_repair && self.attempts < MAX_REPAIRS {
            return self.repair(core, findings);
        }
        // Unverified blocks must not become trusted while a known checksum does not confirm them.
        if !findings.checksums.is_empty() {
            return Next::Abort;
        }
        self.count_differences(&findings);
        if !findings.unverified.is_empty() {
            return self.trust(core, findings.unverified);
        }

        let lost: Vec<u64> = findings.lost.into_iter().map(|block| self.offset_of(block)).collect();
        self.tally.lost.extend(LostBlocks::at(self.snapshot(), &lost));
        let Some(checked) = self.snapshots.pop_front() else { return Next::Done };
        self.base = Some(checked.snapshot);
        self.begin_version(core)
    }

    /// Counts the blocks for which no checksum decides, and those whose repairs have failed.
    fn count_differences(&mut self, findings: &Findings) {
        let unrepaired = findings.repairs.iter().map(|repair| repair.block);
        let different = findings.different.iter().copied().chain(unrepaired);
        self.tally.different.extend(different.map(|block| block as u64 * BLOCK / HASH_BLOCK));
        for repair in &findings.repairs {
            self.tally.doubted = self.tally.doubted.with(repair.targets);
        }
        if !findings.different.is_empty() {
            for report in &self.reports {
                self.tally.doubted.add(report.member);
            }
        }
    }

    /// Continues after a member has replied that the current snapshot or the base no longer exists.
    fn snapshot_deleted(&mut self, core: &mut Core) -> Next {
        // If the base was not to blame, the repeated check fails too.
        if self.base.take().is_some() {
            return self.check(core);
        }
        match self.snapshots.pop_front() {
            Some(_) => self.begin_version(core),
            None => Next::Abort,
        }
    }

    /// Has `members` trust their unverified blocks, which have now been compared. The check is aborted if
    /// they have just been asked to, and still report such blocks.
    fn trust(&mut self, core: &mut Core, members: Mask) -> Next {
        if self.stage == Stage::Trusting {
            return Next::Abort;
        }
        self.stage = Stage::Trusting;
        for member in members.iter() {
            self.send(core, member, self.check_request(None, true));
        }
        core.checksums_changed();
        Next::Wait
    }

    fn begin_version(&mut self, core: &mut Core) -> Next {
        self.attempts = 0;
        if !self.snapshots.is_empty() {
            self.check(core)
        } else if core.config().snapshots_only {
            Next::Done
        } else {
            Next::Lock
        }
    }

    /// Reads the right content of each bad block, or passes on its checksum.
    fn repair(&mut self, core: &mut Core, findings: Findings) -> Next {
        self.stage = Stage::Repairing;
        self.attempts += 1;
        for ChecksumRepair { block, crc, targets } in findings.checksums {
            let offset = self.offset_of(block);
            for target in targets.iter() {
                let request = Request::RepairChecksum { snapshot: self.snapshot(), offset, crc };
                self.send(core, target, request);
            }
        }
        for repair in findings.repairs {
            let offset = self.offset_of(repair.block);
            let request = match self.snapshot() {
                Some(snapshot) => Request::ReadSnapshot { snapshot, offset, len: BLOCK as u32 },
                None => Request::Read { offset, len: BLOCK as u32 },
            };
            self.repairs.insert(offset, repair);
            self.send(core, repair.source, request);
        }
        Next::Wait
    }

    /// Sends a block to the members that need it, unless it was damaged in transit. Returns false if it was
    /// not requested.
    fn forward(&mut self, core: &mut Core, offset: u64, data: &types::Buf) -> bool {
        let Some(repair) = self.repairs.remove(&offset) else { return false };
        if data.len() as u64 == BLOCK && crc32c(data.as_slice()) == repair.digest.crc {
            for target in repair.targets.iter() {
                self.send(
                    core,
                    target,
                    Request::Repair { snapshot: self.snapshot(), offset, data: data.clone() },
                );
            }
        }
        true
    }

    /// Returns false if `blocks` do not fit the request.
    fn add_report(&mut self, member: usize, base: Option<SnapshotId>, blocks: &[Block]) -> bool {
        let count = (self.version_len() / BLOCK) as usize;
        let Some(report) = self.reports.iter_mut().find(|report| report.member == member) else {
            return false;
        };
        // With a base, the member's previous report stays valid for the blocks that are shared with it.
        let known = &mut report.blocks;
        if base.is_none() {
            known.clear();
        }
        known.resize(count, Block::Verified(Digest::ZEROS));
        for (known, block) in known.iter_mut().zip(blocks) {
            if *block != Block::Shared {
                *known = *block;
            }
        }
        blocks.is_empty() || blocks.len() == count
    }

    /// Whether all participants have stayed in sync since the check began.
    fn is_current(&self, core: &Core) -> bool {
        self.participants.iter().all(|participant| {
            let member = core.member(participant.member);
            member.may_be_in_sync() && member.is_healthy() && member.link_id() == participant.link
        })
    }

    fn snapshot(&self) -> Option<SnapshotId> {
        self.snapshots.front().map(|stored| stored.snapshot)
    }

    fn version_len(&self) -> u64 {
        self.snapshots.front().map_or(self.len, |stored| REGION.min(stored.size - self.offset))
    }

    fn offset_of(&self, block: usize) -> u64 {
        self.offset + block as u64 * BLOCK
    }

    fn check_request(&self, base: Option<SnapshotId>, trust: bool) -> Request {
        let len = self.version_len() as u32;
        Request::Check { snapshot: self.snapshot(), base, offset: self.offset, len, trust }
    }

    fn send(&mut self, core: &mut Core, member: usize, request: Request) {
        self.pending += 1;
        core.send_to(member, Purpose::Job(self.job), request);
    }
}
