//! Blocks on their way into an overlay (decision 40).
//!
//! ```text
//! data and record ──▶ arriving ──▶ written ──▶ syncing ──▶ confirmed ──▶ forgotten
//! are submitted              data end    a sync      it ends:      that record
//!                                        begins      a record      is durable
//! ```
//!
//! While a block is arriving it is read from the base: its place in the overlay may hold what an earlier owner wrote.
//! Until it is forgotten it is not written again: recovery would take other data for data that never arrived, and go
//! back to the base, behind a flush.

use std::collections::VecDeque;
use std::mem::take;

use super::io::HeadBlock;
use super::journal::RecordSeq;
use crate::format::layout::{MAX_UNCONFIRMED, ReplicaIndex, VSlot};
use crate::slab::Key;
use crate::state::ByPiece;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Arriving,
    /// Or syncing.
    Written,
    Confirmed(RecordSeq),
}

#[derive(Debug, Default)]
pub(super) struct Redirects {
    /// By replica and place in their piece; a few times [`MAX_UNCONFIRMED`] at most.
    blocks: ByPiece<(ReplicaIndex, u8), Stage>,
    /// How many of them are not confirmed.
    unconfirmed: usize,
    /// Those that the next sync confirms…
    written: Vec<HeadBlock>,
    /// …that the running one does…
    syncing: Vec<HeadBlock>,
    /// …and that are confirmed, in the order of their records.
    confirmed: VecDeque<(HeadBlock, RecordSeq)>,
    /// Requests that try again when a sync has ended.
    waiting: Vec<Key>,
    woken: VecDeque<Key>,
}

impl Redirects {
    fn stage(&self, (index, block): HeadBlock) -> Option<Stage> {
        self.blocks.get(block.vslot, (index, block.within)).copied()
    }

    fn stage_mut(&mut self, (index, block): HeadBlock) -> Option<&mut Stage> {
        self.blocks.get_mut(block.vslot, (index, block.within))
    }

    fn set_stage(&mut self, (index, block): HeadBlock, stage: Stage) {
        match self.stage_mut((index, block)) {
            Some(old) => *old = stage,
            None => _ = self.blocks.insert(block.vslot, (index, block.within), stage),
        }
    }

    fn forget(&mut self, (index, block): HeadBlock) {
        self.blocks.remove(block.vslot, (index, block.within));
    }

    /// Of those of `blocks` that are on their way.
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

    /// Whether any block of a replica's piece is arriving.
    pub(super) fn is_arriving_in(&self, index: ReplicaIndex, vslot: VSlot) -> bool {
        let mut blocks = self.blocks.of(vslot).iter();
        blocks.any(|((of, _), stage)| *of == index && *stage == Stage::Arriving)
    }

    pub(super) fn has_room(&self, blocks: usize) -> bool {
        self.unconfirmed + blocks <= MAX_UNCONFIRMED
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
        for block in blocks {
            if let Some(stage @ Stage::Arriving) = self.stage_mut(block) {
                *stage = Stage::Written;
                self.written.push(block);
            }
        }
    }

    /// Whether a sync would confirm blocks, and somebody waits for that or soon would.
    pub(super) fn needs_sync(&self) -> bool {
        self.written.len() >= if self.waiting.is_empty() { MAX_UNCONFIRMED / 2 } else { 1 }
    }

    pub(super) fn sync_began(&mut self) {
        self.syncing.append(&mut self.written);
    }

    /// Returns the blocks that are to be [`Self::confirmed`] now.
    pub(super) fn sync_ended(&mut self, is_durable: impl Fn(RecordSeq) -> bool) -> Vec<HeadBlock> {
        self.woken.extend(self.waiting.drain(..));
        while let Some(&(block, record)) = self.confirmed.front().filter(|(_, by)| is_durable(*by))
        {
            self.confirmed.pop_front();
            // Its record may have been durable for a while, and it on its way into another overlay since.
            if self.stage(block) == Some(Stage::Confirmed(record)) {
                self.forget(block);
            }
        }
        take(&mut self.syncing)
    }

    /// By a `record` that is not older than the last one's.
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
    use crate::format::layout::VBlock;

    const BLOCK: HeadBlock = (ReplicaIndex(0), VBlock { vslot: VSlot(3), within: 5 });

    /// Takes the block as far as its confirmation.
    fn confirm(redirects: &mut Redirects) {
        redirects.write_ended([BLOCK].into_iter());
        redirects.sync_began();
        assert_eq!(redirects.sync_ended(|_| false), [BLOCK]);
        redirects.confirmed(BLOCK, RecordSeq::NONE);
    }

    #[test]
    fn a_piece_is_arriving_in_one_replica_until_the_write_ends() {
        let (mut redirects, (index, block)) = (Redirects::default(), BLOCK);
        redirects.begin(BLOCK);
        assert!(redirects.is_arriving_in(index, block.vslot));
        assert!(!redirects.is_arriving_in(ReplicaIndex(1), block.vslot));
        redirects.write_ended([BLOCK].into_iter());
        assert!(!redirects.is_arriving_in(index, block.vslot));
    }

    #[test]
    fn a_write_ends_however_many_blocks_are_written_and_syncing() {
        let block = |within| (BLOCK.0, VBlock { within, ..BLOCK.1 });
        for (syncing, written) in (0..5).flat_map(|a| (0..5).map(move |b| (a, b))) {
            let (mut redirects, all) = (Redirects::default(), syncing + written);
            (0..=all).for_each(|within| redirects.begin(block(within)));
            redirects.write_ended((0..syncing).map(block));
            redirects.sync_began();
            redirects.write_ended((syncing..all).map(block));
            redirects.write_ended([block(all)].into_iter());
            assert!(!redirects.is_arriving_in(BLOCK.0, BLOCK.1.vslot), "{syncing}, {written}");
        }
    }

    #[test]
    fn a_block_that_is_on_its_way_again_is_not_forgotten_with_its_last_confirmation() {
        let mut redirects = Redirects::default();
        redirects.begin(BLOCK);
        confirm(&mut redirects);
        redirects.begin(BLOCK);
        redirects.sync_began();
        assert_eq!(redirects.sync_ended(|_| true), []);
        assert!(redirects.is_arriving(BLOCK));
        confirm(&mut redirects);
        for (durable, remembered) in [(false, 1), (true, 0)] {
            assert_eq!(redirects.sync_ended(|_| durable), []);
            assert_eq!(redirects.stages([BLOCK].into_iter()).count(), remembered);
        }
    }
}
