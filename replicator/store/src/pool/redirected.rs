//! Tracks redirected blocks from submission until their confirmation is durable
//! (docs/internals/decisions/redirect-on-write.md).
//!
//! ```text
//! arriving ──────▶ written ──────▶ syncing ──────▶ confirmed ──────▶ forgotten
//!        the data        a sync          the sync ends;     that record
//!        write ends      starts          log `Confirmed`    is durable
//! ```
//!
//! The data and its `Redirected` record are submitted together, without a sync between them. Two
//! rules make that safe:
//!
//! - An arriving block is read as a hole, because its location in the new extent may still
//!   contain a previous owner's data.
//! - A block is not overwritten until its `Confirmed` record is durable. Otherwise recovery would
//!   see a fingerprint mismatch, conclude that the data never arrived, and fall back to the base,
//!   which would undo a flushed write.

use std::collections::VecDeque;
use std::mem::take;

use super::io::HeadBlock;
use super::journal::RecordSeq;
use crate::format::layout::{LogicalExtent, ReplicaIndex};
use crate::slab::Key;
use crate::state::ByExtent;

/// A sync starts after this many writes into holes, because each can cost recovery a seek.
const MAX_WRITES: usize = 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Arriving,
    /// Written or syncing.
    Written,
    Confirmed(RecordSeq),
}

#[derive(Debug, Default)]
pub(super) struct RedirectedBlocks {
    /// By logical extent, replica and block index. Holds at most a small multiple of
    /// `limit`.
    blocks: ByExtent<(ReplicaIndex, u8), Stage>,
    /// The number of them that are not confirmed.
    unconfirmed: usize,
    /// Upper bound of `unconfirmed`.
    limit: usize,
    /// The number of disk writes that `written` comes from.
    writes: usize,
    /// Blocks that the next sync will confirm.
    written: Vec<HeadBlock>,
    /// Blocks that the running sync will confirm.
    syncing: Vec<HeadBlock>,
    /// Confirmed blocks, in the order of their records.
    confirmed: VecDeque<(HeadBlock, RecordSeq)>,
    /// Requests that retry when a sync ends.
    waiting: Vec<Key>,
    woken: VecDeque<Key>,
}

impl RedirectedBlocks {
    pub(super) fn new(limit: usize) -> Self {
        Self { limit, ..Self::default() }
    }

    fn stage(&self, (index, block): HeadBlock) -> Option<Stage> {
        self.blocks.get(block.logical, (index, block.within)).copied()
    }

    fn stage_mut(&mut self, (index, block): HeadBlock) -> Option<&mut Stage> {
        self.blocks.get_mut(block.logical, (index, block.within))
    }

    fn set_stage(&mut self, (index, block): HeadBlock, stage: Stage) {
        match self.stage_mut((index, block)) {
            Some(old) => *old = stage,
            None => {
                self.blocks.insert(block.logical, (index, block.within), stage);
            }
        }
    }

    fn forget(&mut self, (index, block): HeadBlock) {
        self.blocks.remove(block.logical, (index, block.within));
    }

    /// The stages of those `blocks` that are being tracked.
    pub(super) fn stages(
        &self,
        blocks: impl Iterator<Item = HeadBlock>,
    ) -> impl Iterator<Item = Stage> {
        let blocks = blocks.take_while(|_| !self.blocks.is_empty());
        blocks.filter_map(|block| self.stage(block))
    }

    pub(super) fn is_arriving(&self, block: HeadBlock) -> bool {
        self.stage(block) == Some(Stage::Arriving)
    }

    /// The replicas in which a block of this logical extent is arriving.
    pub(super) fn arriving_in(&self, logical: LogicalExtent) -> impl Iterator<Item = ReplicaIndex> {
        let blocks = self.blocks.of(logical).iter();
        blocks.filter_map(|((index, _), stage)| (*stage == Stage::Arriving).then_some(*index))
    }

    pub(super) fn has_capacity(&self, blocks: usize) -> bool {
        self.unconfirmed + blocks <= self.limit
    }

    pub(super) fn wait(&mut self, op: Key) {
        self.waiting.push(op);
    }

    pub(super) fn begin(&mut self, block: HeadBlock) {
        self.set_stage(block, Stage::Arriving);
        self.unconfirmed += 1;
    }

    pub(super) fn write_ended(&mut self, blocks: impl Iterator<Item = HeadBlock>) {
        if self.unconfirmed == self.written.len() + self.syncing.len() {
            return;
        }
        let before = self.written.len();
        for block in blocks {
            if let Some(stage @ Stage::Arriving) = self.stage_mut(block) {
                *stage = Stage::Written;
                self.written.push(block);
            }
        }
        self.writes += usize::from(self.written.len() > before);
    }

    /// Whether a sync is due: a request waits for a confirmation, or many blocks are written.
    pub(super) fn needs_sync(&self) -> bool {
        let enough_blocks = if self.waiting.is_empty() { self.limit / 2 } else { 1 };
        self.written.len() >= enough_blocks || self.writes >= MAX_WRITES
    }

    pub(super) fn sync_began(&mut self) {
        self.writes = 0;
        self.syncing.append(&mut self.written);
    }

    /// Returns the blocks for which the caller must now call [`Self::confirmed`].
    pub(super) fn sync_ended(&mut self, is_durable: impl Fn(RecordSeq) -> bool) -> Vec<HeadBlock> {
        self.woken.extend(self.waiting.drain(..));
        while let Some(&(block, record)) = self.confirmed.front().filter(|(_, by)| is_durable(*by))
        {
            self.confirmed.pop_front();
            // The record may have been durable for a while, and the block may since have been
            // redirected again.
            if self.stage(block) == Some(Stage::Confirmed(record)) {
                self.forget(block);
            }
        }
        take(&mut self.syncing)
    }

    /// `record` must not be older than in the previous call.
    pub(super) fn confirmed(&mut self, block: HeadBlock, record: RecordSeq) {
        self.set_stage(block, Stage::Confirmed(record));
        self.confirmed.push_back((block, record));
        self.unconfirmed -= 1;
    }

    pub(super) fn next_woken(&mut self) -> Option<Key> {
        self.woken.pop_front()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::layout::LogicalBlock;

    const BLOCK: HeadBlock =
        (ReplicaIndex(0), LogicalBlock { logical: LogicalExtent(3), within: 5 });

    /// Advances the block to the confirmed stage.
    fn confirm(redirected: &mut RedirectedBlocks) {
        redirected.write_ended([BLOCK].into_iter());
        redirected.sync_began();
        assert_eq!(redirected.sync_ended(|_| false), [BLOCK]);
        redirected.confirmed(BLOCK, RecordSeq::NONE);
    }

    #[test]
    fn extent_is_arriving_only_in_its_replica_until_the_write_ends() {
        let mut redirected = RedirectedBlocks::default();
        let (index, block) = BLOCK;
        redirected.begin(BLOCK);
        assert!(redirected.arriving_in(block.logical).eq([index]));
        redirected.write_ended([BLOCK].into_iter());
        assert!(redirected.arriving_in(block.logical).next().is_none());
    }

    #[test]
    fn a_write_ends_however_many_blocks_are_written_and_syncing() {
        let block = |within| (BLOCK.0, LogicalBlock { within, ..BLOCK.1 });
        for (syncing, written) in (0..5).flat_map(|a| (0..5).map(move |b| (a, b))) {
            let mut redirected = RedirectedBlocks::default();
            let all = syncing + written;
            for within in 0..=all {
                redirected.begin(block(within));
            }
            redirected.write_ended((0..syncing).map(block));
            redirected.sync_began();
            redirected.write_ended((syncing..all).map(block));
            redirected.write_ended([block(all)].into_iter());
            assert!(
                redirected.arriving_in(BLOCK.1.logical).next().is_none(),
                "{syncing}, {written}"
            );
        }
    }

    #[test]
    fn block_redirected_again_survives_its_previous_confirmation() {
        let mut redirected = RedirectedBlocks::default();
        redirected.begin(BLOCK);
        confirm(&mut redirected);
        redirected.begin(BLOCK);
        redirected.sync_began();
        assert_eq!(redirected.sync_ended(|_| true), []);
        assert!(redirected.is_arriving(BLOCK));
        confirm(&mut redirected);
        for (durable, remembered) in [(false, 1), (true, 0)] {
            assert_eq!(redirected.sync_ended(|_| durable), []);
            assert_eq!(redirected.stages([BLOCK].into_iter()).count(), remembered);
        }
    }
}
