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

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;

use super::io::HeadBlock;
use super::journal::RecordSeq;
use crate::format::layout::MAX_UNCONFIRMED;
use crate::slab::Key;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Arriving,
    Written,
    Syncing,
    Confirmed(RecordSeq),
}

#[derive(Debug, Default)]
pub(super) struct Redirects {
    blocks: BTreeMap<HeadBlock, Stage>,
    /// How many of them are not confirmed…
    unconfirmed: usize,
    /// …and how many are [`Stage::Written`].
    written: usize,
    /// Requests that try again when a sync has ended.
    waiting: Vec<Key>,
    woken: VecDeque<Key>,
}

impl Redirects {
    pub(super) fn stages(&self, blocks: RangeInclusive<HeadBlock>) -> impl Iterator<Item = Stage> {
        self.blocks.range(blocks).map(|(_, stage)| *stage)
    }

    pub(super) fn is_arriving(&self, blocks: RangeInclusive<HeadBlock>) -> bool {
        self.stages(blocks).any(|stage| stage == Stage::Arriving)
    }

    pub(super) fn has_room(&self, blocks: usize) -> bool {
        self.unconfirmed + blocks <= MAX_UNCONFIRMED
    }

    pub(super) fn wait(&mut self, op: Key) {
        self.waiting.push(op);
    }

    pub(super) fn begin(&mut self, block: HeadBlock) {
        self.blocks.insert(block, Stage::Arriving);
        self.unconfirmed += 1;
    }

    pub(super) fn write_ended(&mut self, blocks: RangeInclusive<HeadBlock>) {
        for (_, stage) in self.blocks.range_mut(blocks).filter(|(_, at)| **at == Stage::Arriving) {
            *stage = Stage::Written;
            self.written += 1;
        }
    }

    /// Whether a sync would confirm blocks, and somebody waits for that or soon would.
    pub(super) fn needs_sync(&self) -> bool {
        self.written >= if self.waiting.is_empty() { MAX_UNCONFIRMED / 2 } else { 1 }
    }

    pub(super) fn sync_began(&mut self) {
        self.written = 0;
        for stage in self.blocks.values_mut().filter(|stage| **stage == Stage::Written) {
            *stage = Stage::Syncing;
        }
    }

    /// Returns the blocks that are to be [`Self::confirmed`] now.
    pub(super) fn sync_ended(&mut self, is_durable: impl Fn(RecordSeq) -> bool) -> Vec<HeadBlock> {
        self.woken.extend(self.waiting.drain(..));
        self.blocks.retain(|_, stage| !matches!(stage, Stage::Confirmed(by) if is_durable(*by)));
        let synced = self.blocks.iter().filter(|(_, stage)| **stage == Stage::Syncing);
        synced.map(|(block, _)| *block).collect()
    }

    pub(super) fn confirmed(&mut self, block: HeadBlock, record: RecordSeq) {
        self.blocks.insert(block, Stage::Confirmed(record));
        self.unconfirmed -= 1;
    }

    pub(super) fn next_woken(&mut self) -> Option<Key> {
        self.woken.pop_front()
    }
}
