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
use crate::format::layout::{MAX_UNCONFIRMED, ReplicaIndex};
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

    /// `None` forgets the block.
    fn set_stage(&mut self, (index, block): HeadBlock, stage: Option<Stage>) {
        let key = (index, block.within);
        match (stage, self.blocks.get_mut(block.vslot, key)) {
            (Some(stage), Some(old)) => *old = stage,
            (Some(stage), None) => _ = self.blocks.insert(block.vslot, key, stage),
            (None, _) => _ = self.blocks.remove(block.vslot, key),
        }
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

    pub(super) fn has_room(&self, blocks: usize) -> bool {
        self.unconfirmed + blocks <= MAX_UNCONFIRMED
    }

    pub(super) fn wait(&mut self, op: Key) {
        self.waiting.push(op);
    }

    pub(super) fn begin(&mut self, block: HeadBlock) {
        self.set_stage(block, Some(Stage::Arriving));
        self.unconfirmed += 1;
    }

    pub(super) fn write_ended(&mut self, blocks: impl Iterator<Item = HeadBlock>) {
        if self.unconfirmed == self.written.len() + self.syncing.len() {
            return;
        }
        for block in blocks {
            if self.is_arriving(block) {
                self.set_stage(block, Some(Stage::Written));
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
                self.set_stage(block, None);
            }
        }
        take(&mut self.syncing)
    }

    /// By a `record` that is not older than the last one's.
    pub(super) fn confirmed(&mut self, block: HeadBlock, record: RecordSeq) {
        self.set_stage(block, Some(Stage::Confirmed(record)));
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
    use crate::format::layout::{VBlock, VSlot};

    const BLOCK: HeadBlock = (ReplicaIndex(0), VBlock { vslot: VSlot(3), within: 5 });

    /// Takes the block as far as its confirmation.
    fn confirm(redirects: &mut Redirects) {
        redirects.write_ended([BLOCK].into_iter());
        redirects.sync_began();
        assert_eq!(redirects.sync_ended(|_| false), [BLOCK]);
        redirects.confirmed(BLOCK, RecordSeq::NONE);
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
