//! Tracks which logical extents of a family have yet to be swept for which removed versions.
//!
//! One cursor goes round the logical extents, and a removal ends when the cursor is back where that
//! removal began. Removals that overlap in time therefore share one pass.

use std::collections::VecDeque;

use super::radix::SparseArray;
use crate::format::layout::{LogicalExtent, ReplicaIndex, Version};

/// The positions of the cursor in one round.
const ROUND: u64 = 1 << u32::BITS;

/// Versions of one replica that have stopped mapping their extents.
#[derive(Clone, Debug)]
pub(super) struct Removal {
    pub(super) owner: ReplicaIndex,
    /// Ordered by rank.
    pub(super) versions: Vec<Version>,
    /// The versions were not removed, but remain and map nothing.
    pub(super) empties: bool,
    /// Counts from 1.
    number: u32,
    /// The position of the cursor at which the removal is complete.
    end: u64,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Sweep {
    /// Oldest first.
    removals: VecDeque<Removal>,
    /// The completed rounds times [`ROUND`], plus the next logical extent.
    position: u64,
    /// For each extent that was swept ahead of the cursor, the number of the newest removal at that time.
    ahead: SparseArray<u32>,
}

impl Sweep {
    /// The removals that are not complete, oldest first.
    pub(super) fn removals(&self) -> &VecDeque<Removal> {
        &self.removals
    }

    fn newest(&self) -> u32 {
        self.removals.back().map_or(0, |removal| removal.number)
    }

    pub(super) fn add(&mut self, owner: ReplicaIndex, versions: Vec<Version>, empties: bool) {
        let number = self.newest() + 1;
        let end = self.position + ROUND;
        self.removals.push_back(Removal { owner, versions, empties, number, end });
    }

    /// The logical extent at which the sweep continues.
    pub(super) fn cursor(&self) -> u32 {
        (self.position % ROUND) as u32
    }

    /// The position at which the cursor next reaches a logical extent.
    fn next_visit(&self, logical: LogicalExtent) -> u64 {
        self.position + u64::from(logical.0.wrapping_sub(self.cursor()))
    }

    /// The removals for which a logical extent has not been swept.
    pub(super) fn pending(&self, logical: LogicalExtent) -> impl Iterator<Item = &Removal> {
        let visit = self.next_visit(logical);
        let swept = self.ahead.get(logical.0);
        self.removals.iter().filter(move |removal| visit < removal.end && swept < removal.number)
    }

    /// A logical extent was swept out of turn.
    pub(super) fn swept_ahead(&mut self, logical: LogicalExtent) {
        self.ahead.set(logical.0, self.newest());
    }

    /// Moves the cursor past `swept`, or else to the start of the next round.
    pub(super) fn advance(&mut self, swept: Option<LogicalExtent>) {
        self.position = match swept {
            Some(logical) => self.next_visit(logical) + 1,
            None => (self.position / ROUND + 1) * ROUND,
        };
    }

    /// Takes the oldest removal, if it is complete.
    pub(super) fn take_complete(&mut self) -> Option<Removal> {
        if self.removals.front()?.end > self.position {
            return None;
        }
        let complete = self.removals.pop_front();
        if self.removals.is_empty() {
            *self = Self::default();
        }
        complete
    }
}
