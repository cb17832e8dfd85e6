//! Generations: the histories of a cluster that forced recoveries separate (R32).
//!
//! A recovery starts its log at a term and an index far above all that the old history can reach.
//! Every Raft message and every catalog therefore shows which history it belongs to, and indexes
//! keep rising across a recovery.

use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use types::NodeId;

/// Terms per generation.
const TERMS: u64 = 1_000_000_000;
/// Generations per recovery. The recovering node's id picks one, so that two nodes which are
/// recovered in isolation from each other do not take each other's entries for their own.
const LANES: u64 = 1000;

/// The generation of a Raft term; 0 in a cluster that was never recovered.
#[must_use]
pub const fn of(term: u64) -> u64 {
    term / TERMS
}

/// The lowest term that a history which contains `index` can have.
#[must_use]
pub(crate) const fn lowest_term_at(index: u64) -> u64 {
    index - index % (TERMS * LANES)
}

/// The first term and index of a generation that `node` starts. `highest` is the highest term or
/// index that is known.
#[must_use]
pub const fn next(highest: u64, node: NodeId) -> u64 {
    lowest_term_at(highest).saturating_add(TERMS * (LANES + node.0 % LANES))
}

/// The generation of a history, and all that its recoveries have knowingly superseded. Generation 0
/// is implied. A higher number alone proves nothing, because a recovery may have been unaware of
/// another.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lineage(pub BTreeSet<u64>);

impl Lineage {
    /// The history's own generation.
    #[must_use]
    pub fn generation(&self) -> u64 {
        self.0.last().copied().unwrap_or(0)
    }

    /// Whether this history is of `generation`, or has superseded it.
    #[must_use]
    pub fn includes(&self, generation: u64) -> bool {
        generation == 0 || self.0.contains(&generation)
    }

    /// Whether the two histories were recovered separately, so that either may have the newer data.
    #[must_use]
    pub fn conflicts_with(&self, other: &Self) -> bool {
        !self.includes(other.generation()) && !other.includes(self.generation())
    }
}
