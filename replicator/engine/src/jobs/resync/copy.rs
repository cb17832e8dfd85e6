//! Copies one region, or part of one, to a resync target (R19, R21). It hashes the range on both
//! sides, reads the blocks that differ from the source, and writes them to the target. If either side has a
//! bad block, the range is copied [block by block](bad_blocks) instead.
//!
//! Data with holes are first compared with the target's blocks. Writing the unchanged blocks beside a discarded
//! one would give the target its own copy of an extent that the source still shares (R24).

use super::bad_blocks::{self, Action, History, SourceBlock};
use super::hashes::Hashes;
use super::what_to_copy::{self, Segment, Span};
use crate::api::Output;
use crate::core::{Answer, Core, Job, Mask, Outcome, Purpose, is_unreadable};
use std::collections::BTreeMap;
use types::{BLOCK, Buf, Era, SnapshotId, crc32c};
use wire::{Block, Digest, Reply, Request, WireError};

const MISMATCH: &str = "a reply did not match its request";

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
    /// The region is identical now, except for [withheld](RegionCopy::withheld) blocks.
    All,
    /// The source has deleted the snapshot.
    SnapshotGone,
    /// The copy has failed, for this human-readable reason.
    Failed(String),
}

/// One member's reply to [`Request::Check`].
struct Report {
    member: usize,
    blocks: Vec<Block>,
}

impl Report {
    /// The check has no base, so a shared block is unallocated. So are all blocks if the list is empty.
    fn state_of(&self, block: usize) -> Block {
        match self.blocks.get(block) {
            None | Some(Block::Shared) => Block::Verified(Digest::ZEROS),
            Some(state) => *state,
        }
    }
}

/// ```text
/// Hashing ──▶ Copying
///    └───────────┴──▶ Interrupted ──▶ Checking ──▶ CopyingBlocks
///       a bad block
/// ```
enum Stage {
    Hashing(Hashes),
    Copying,
    /// A bad block was met, and the requests in flight are ending.
    Interrupted,
    /// The state of each block is being requested. These members have reported it.
    Checking(Vec<Report>),
    /// The [`Action`] for each block is being carried out.
    CopyingBlocks,
    /// The source has deleted the snapshot, and the requests in flight are ending.
    Gone,
}

pub(super) struct RegionCopy {
    region: Region,
    purpose: Purpose,
    stage: Stage,
    /// The parts that may differ, if they are known without hashing.
    known: Option<Vec<Span>>,
    /// The number of requests in flight.
    in_flight: u32,
    /// The members whose blocks were checked as possible sources.
    sources: Mask,
    /// Those of them whose pool was opened while the target was in sync.
    opened_with_target: Mask,
    /// By offset, the actions that need another step once their request is answered.
    unfinished: BTreeMap<u64, Action>,
    /// By offset, the data with holes for which the target has yet to report its blocks.
    comparing: BTreeMap<u64, Buf>,
    /// The offset of a block for which the plan is [`Action::Withhold`].
    withheld: Option<u64>,
    is_source_damaged: bool,
    writes_to_source: bool,
}

impl RegionCopy {
    pub fn new(id: u64, region: Region, known: Option<Vec<Span>>) -> Self {
        Self {
            region,
            purpose: Purpose::Job(Job::Copy(id)),
            stage: Stage::Hashing(Hashes::new(region.len)),
            known,
            in_flight: 0,
            sources: Mask::default(),
            opened_with_target: Mask::default(),
            unfinished: BTreeMap::new(),
            comparing: BTreeMap::new(),
            withheld: None,
            is_source_damaged: false,
            writes_to_source: false,
        }
    }

    pub fn region(&self) -> Region {
        self.region
    }

    /// Whether the source has failed to read a block.
    pub fn is_source_damaged(&self) -> bool {
        self.is_source_damaged
    }

    /// The offset of a block that the target must keep although it may be outdated, if there is one.
    pub fn withheld(&self) -> Option<u64> {
        self.withheld
    }

    /// Whether a write to the source may be in flight.
    pub fn writes_to_source(&self) -> bool {
        self.writes_to_source
    }

    /// Requests the hashes from both sides, or reads at once if the differences are known. The
    /// caller must keep writes out of the range from now on.
    pub fn begin(&mut self, core: &mut Core) {
        let Region { target, source, snapshot, offset, len } = self.region;
        if let Some(spans) = self.known.take() {
            self.copy(core, spans);
        } else if let Some(snapshot) = snapshot {
            self.send(core, source, Request::HashSnapshot { snapshot, offset, len });
            self.send(core, target, Request::Hash { offset, len });
        } else {
            self.in_flight = 2;
            let both = Mask::one(target).with(Mask::one(source));
            core.send_to_all(both, self.purpose, Request::Hash { offset, len });
        }
    }

    /// Handles an answer, and adds to `copied` the bytes from the source that the target now has.
    pub fn answered(&mut self, core: &mut Core, answer: Answer, copied: &mut u64) -> Copied {
        let Answer { member, request, outcome, .. } = answer;
        self.in_flight -= 1;
        match outcome {
            Outcome::Disconnected => return Copied::Failed("a replica was disconnected".into()),
            // The target keeps the block, and the check that follows its return repairs the source.
            Outcome::Refused(_) if matches!(request, Some(Request::Repair { .. })) => {}
            Outcome::Refused(error) => {
                if let Some(end) = self.refused(member, request.as_ref(), &error) {
                    return end;
                }
            }
            // These stages only wait for the requests in flight to end.
            Outcome::Replied(_) if matches!(self.stage, Stage::Interrupted | Stage::Gone) => {}
            Outcome::Replied(reply) => {
                let handled = match reply {
                    Reply::Done => self.change_confirmed(core, member, request, copied),
                    reply => self.read_answered(core, member, request, reply, copied),
                };
                if let Err(reason) = handled {
                    return Copied::Failed(reason.into());
                }
            }
        }
        if self.in_flight > 0 { Copied::NotYet } else { self.stage_ended(core) }
    }

    /// Starts the next stage, if there is one, once no request is in flight.
    fn stage_ended(&mut self, core: &mut Core) -> Copied {
        match core::mem::replace(&mut self.stage, Stage::CopyingBlocks) {
            Stage::Interrupted => self.check(core),
            Stage::Checking(reports) => self.copy_blocks(core, &reports),
            Stage::Gone => return Copied::SnapshotGone,
            Stage::Hashing(_) | Stage::Copying | Stage::CopyingBlocks => {}
        }
        if self.in_flight == 0 { Copied::All } else { Copied::NotYet }
    }

    /// Handles the reply to a request that changes nothing. An error is the reason why the copy fails.
    fn read_answered(
        &mut self,
        core: &mut Core,
        member: usize,
        request: Option<Request>,
        reply: Reply,
        copied: &mut u64,
    ) -> Result<(), &'static str> {
        match (reply, request, &mut self.stage) {
            (Reply::Hashes(found), _, Stage::Hashing(hashes)) if hashes.fit(&found) => {
                self.hashed(core, found);
            }
            (Reply::Blocks(blocks), _, Stage::Checking(reports))
                if blocks.is_empty() || blocks.len() as u64 == self.region.len / BLOCK =>
            {
                reports.push(Report { member, blocks });
            }
            (Reply::Blocks(blocks), Some(Request::Check { offset, len, .. }), Stage::Copying)
                if blocks.is_empty() || blocks.len() as u64 == u64::from(len) / BLOCK =>
            {
                let data = self.comparing.remove(&offset).ok_or(MISMATCH)?;
                *copied += self.write_lacking(core, offset, &data, &blocks);
            }
            (Reply::Mark(mark), _, Stage::Checking(_)) => {
                if mark.lists(core.member(self.region.target).spec.replica) {
                    self.opened_with_target.add(member);
                }
            }
            (
                Reply::Data { data, crc },
                Some(Request::Read { offset, len } | Request::ReadSnapshot { offset, len, .. }),
                _,
            ) => {
                // A local source computed the checksum from this very buffer, so there is nothing to
                // verify.
                let is_local = core.member(member).is_local();
                if data.len() != len as usize || !is_local && crc32c(data.as_slice()) != crc {
                    return Err("data were damaged in transit");
                }
                self.data_read(core, offset, &data, crc);
            }
            _ => return Err(MISMATCH),
        }
        Ok(())
    }

    /// Handles [`Reply::Done`]. An error is the reason why the copy fails.
    fn change_confirmed(
        &mut self,
        core: &mut Core,
        member: usize,
        request: Option<Request>,
        copied: &mut u64,
    ) -> Result<(), &'static str> {
        match request {
            Some(Request::Repair { .. }) => {
                core.checksums_changed();
                let replica = core.member(member).spec.replica;
                core.emit(Output::Repaired { replica, blocks: 1 });
            }
            Some(Request::RepairChecksum { .. }) => {}
            Some(Request::MarkLost { offset, .. }) => {
                *copied += BLOCK;
                if let Some(Action::MarkLost { expected: Some(crc) }) =
                    self.unfinished.remove(&offset)
                {
                    let request = Request::RepairChecksum { snapshot: None, offset, crc };
                    self.send(core, member, request);
                }
            }
            Some(Request::Write { data, .. }) => *copied += data.len() as u64,
            Some(Request::WriteZeroes { len, .. }) => *copied += len,
            _ => return Err(MISMATCH),
        }
        Ok(())
    }

    /// Returns `None` if the copy can continue.
    fn refused(
        &mut self,
        member: usize,
        request: Option<&Request>,
        error: &WireError,
    ) -> Option<Copied> {
        let Region { source, target, .. } = self.region;
        let is_gone = member != target && *error == WireError::NoSnapshot;
        if is_gone || matches!(self.stage, Stage::Gone) && is_unreadable(error) {
            self.stage = Stage::Gone;
            return None;
        }
        // Only the last answer brings its request back. The one request that goes to two members asks for
        // hashes, so an answer without its request belongs to a read.
        if is_unreadable(error) && request.is_none_or(Request::is_read) {
            self.is_source_damaged |= member == source;
            if matches!(self.stage, Stage::Hashing(_) | Stage::Copying | Stage::Interrupted) {
                self.stage = Stage::Interrupted;
                return None;
            }
        }
        let side = if member == target { "target" } else { "source" };
        Some(Copied::Failed(format!("on the {side}: {error}")))
    }

    fn hashed(&mut self, core: &mut Core, found: Vec<u128>) {
        let Stage::Hashing(hashes) = &mut self.stage else { return };
        if let Some(blocks) = hashes.add(found) {
            self.copy(core, what_to_copy::spans(self.region.offset, self.region.len, blocks));
        }
    }

    /// Sends all reads at once, because foreground writes may be waiting for the range.
    fn copy(&mut self, core: &mut Core, spans: Vec<Span>) {
        self.stage = Stage::Copying;
        for Span { offset, len } in spans {
            self.read(core, self.region.source, offset, len);
        }
    }

    /// Asks the target and all possible sources for the state of each block.
    fn check(&mut self, core: &mut Core) {
        let Region { target, source, snapshot, .. } = self.region;
        self.sources = Mask::one(source);
        // During the attach, the other members may differ from the source.
        if core.is_active() {
            self.sources = self.sources.with(core.which(|m| m.is_source() && m.has_sealed()));
        }
        self.stage = Stage::Checking(Vec::new());
        for member in self.sources.iter() {
            self.send(core, member, self.check_request(snapshot));
            if core.member(member).info.is_some_and(|info| info.opening_mark) {
                self.send(core, member, Request::OpeningMark);
            }
        }
        // The target is written in its head, also while a snapshot is transferred.
        self.send(core, target, self.check_request(None));
    }

    fn check_request(&self, snapshot: Option<SnapshotId>) -> Request {
        let Region { offset, len, .. } = self.region;
        Request::Check { snapshot, base: None, offset, len: len as u32, trust: false }
    }

    fn history(&self, core: &Core) -> History {
        let target = self.region.target;
        // A third member may have been reconciled with the source's block before that was damaged.
        let is_only_target = core.which(|member| member.spec.in_isr).len() == 2;
        if core.is_attaching() && is_only_target && !core.lagging_at_resume().has(target) {
            History::Complete
        } else if core.member(target).spec.is_new {
            History::New
        } else {
            History::Returning
        }
    }

    /// Plans each block from the members' `reports`, and starts to carry that out.
    fn copy_blocks(&mut self, core: &mut Core, reports: &[Report]) {
        let Region { offset, len, .. } = self.region;
        let history = self.history(core);
        let mut actions = Vec::new();
        for block in 0..(len / BLOCK) as usize {
            actions.push(self.plan_block(block, reports, history));
        }

        // Consecutive blocks from the same source share one read.
        let mut at = offset;
        for run in actions.chunk_by(|a, b| a == b && matches!(a, Action::Copy(_))) {
            let len = run.len() as u64 * BLOCK;
            self.carry_out(core, run[0], at, len);
            at += len;
        }
    }

    /// Decides the action for one block, and notes whether a source has lost the block.
    fn plan_block(&mut self, block: usize, reports: &[Report], history: History) -> Action {
        let mut sources = Vec::new();
        let mut of_target = Block::Lost;
        for report in reports {
            let member = report.member;
            let state = report.state_of(block);
            if member == self.region.target {
                of_target = state;
            } else {
                self.is_source_damaged |= state.digest().is_none();
                let opened_with_target = self.opened_with_target.has(member);
                sources.push(SourceBlock { member, state, opened_with_target });
            }
        }
        bad_blocks::plan(&sources, of_target, history)
    }

    /// Only a copy from a source covers more than one block.
    fn carry_out(&mut self, core: &mut Core, action: Action, offset: u64, len: u64) {
        let request = match action {
            Action::Keep => return,
            Action::Withhold => {
                self.withheld.get_or_insert(offset);
                return;
            }
            Action::Copy(source) => return self.read(core, source, offset, len),
            Action::MarkLost { .. } => Request::MarkLost { offset, era: core.era() },
            Action::Supply | Action::Inspect { .. } | Action::CopyBack => {
                Request::Read { offset, len: BLOCK as u32 }
            }
        };
        self.unfinished.insert(offset, action);
        self.send(core, self.region.target, request);
    }

    /// Passes on the `data` that a source or the target has at `offset`.
    fn data_read(&mut self, core: &mut Core, offset: u64, data: &Buf, crc: u32) {
        let Region { source, target, snapshot, .. } = self.region;
        match self.unfinished.remove(&offset) {
            // Only reads from the target are recorded, so these data come from a source.
            None if matches!(self.stage, Stage::Copying) && what_to_copy::has_holes(data) => {
                self.comparing.insert(offset, data.clone());
                let len = data.len() as u32;
                self.send(
                    core,
                    target,
                    Request::Check { snapshot: None, base: None, offset, len, trust: false },
                );
            }
            None => self.write(core, target, offset, data, crc),
            Some(Action::CopyBack) => {
                self.writes_to_source = true;
                self.write(core, source, offset, data, crc);
            }
            Some(Action::Inspect { crc }) if bad_blocks::contains_own_crc(data.as_slice()) => {
                let action = bad_blocks::unproved(self.history(core), Some(crc));
                self.carry_out(core, action, offset, BLOCK);
            }
            // The block is supplied, either as planned or because it has passed the inspection.
            Some(_) => {
                for member in self.sources.iter() {
                    self.send(
                        core,
                        member,
                        Request::Repair { snapshot, offset, data: data.clone() },
                    );
                }
            }
        }
    }

    fn read(&mut self, core: &mut Core, source: usize, offset: u64, len: u64) {
        let len = len as u32;
        let request = match self.region.snapshot {
            None => Request::Read { offset, len },
            Some(snapshot) => Request::ReadSnapshot { snapshot, offset, len },
        };
        self.send(core, source, request);
    }

    /// Writes the `data` that were read at `offset` to member `to`.
    fn write(&mut self, core: &mut Core, to: usize, offset: u64, data: &Buf, crc: u32) {
        for segment in what_to_copy::segments(data) {
            let crc = if segment.range.len() == data.len() { Some(crc) } else { None };
            self.send(core, to, segment_request(offset, data, segment, crc, core.era()));
        }
    }

    /// Writes those of the `data` at `offset` that differ from the target's `blocks`. Returns the number of
    /// the other bytes.
    fn write_lacking(&mut self, core: &mut Core, offset: u64, data: &Buf, blocks: &[Block]) -> u64 {
        // A target that stores nothing here has nothing to keep shared, so it gets few large writes.
        let segments = if blocks.is_empty() {
            what_to_copy::segments(data)
        } else {
            what_to_copy::lacking(data, blocks, core.config().instance)
        };
        let mut present = data.len();
        for segment in segments {
            present -= segment.range.len();
            let request = segment_request(offset, data, segment, None, core.era());
            self.send(core, self.region.target, request);
        }
        present as u64
    }

    fn send(&mut self, core: &mut Core, member: usize, request: Request) {
        self.in_flight += 1;
        core.send_to(member, self.purpose, request);
    }
}

/// The request that writes one segment of the `data` at `offset`. `crc` is that of the segment, if it is known.
fn segment_request(
    offset: u64,
    data: &Buf,
    segment: Segment,
    crc: Option<u32>,
    era: Era,
) -> Request {
    let offset = offset + segment.range.start as u64;
    if segment.is_zeros {
        // Keep the target thin, so that it needs no more space than the source.
        return Request::WriteZeroes { offset, len: segment.range.len() as u64, era };
    }
    let data = data.slice(segment.range);
    let crc = crc.unwrap_or_else(|| crc32c(data.as_slice()));
    Request::write(offset, data, crc, era)
}
