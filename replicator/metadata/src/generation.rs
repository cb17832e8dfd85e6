//! Generations: the histories of a cluster that forced recoveries separate (R32).
//!
//! A recovery starts its log at a term and an index far above all that the old history can reach.
//! Every Raft message and every catalog therefore shows which history it belongs to, and indexes
//! keep rising across a recovery.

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
