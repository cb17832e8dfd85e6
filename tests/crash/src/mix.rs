//! What distinguishes the workloads of different seeds.

use kit::Rng;
use store::PoolFeature;

/// The workload parameters of a seed.
#[derive(Clone, Copy, Debug)]
pub struct Mix {
    /// The device cannot zero ranges.
    pub no_zero: bool,
    /// Favors eras (1), no flushes or eras (2), filling the log (3), snapshots (4), ends of sharing (5), or a
    /// schedule of snapshots and rebuilds (6).
    pub bias: u64,
    /// Maximum number of completions per action.
    pub max_completions: u64,
    /// The device is enlarged whenever the pool is nearly full.
    pub grows: bool,
    /// The pool gets [`PoolFeature::CopyBack`] at some point.
    pub copies_back: bool,
    /// The pool gets the features of cluster version 4, each at some point.
    pub redundant: bool,
    /// All writes are durable ones, and the store is told that the disk has no cache. It has one nevertheless.
    pub is_write_through: bool,
}

impl Mix {
    /// The feature to enable after an action, if any.
    pub(crate) fn next_feature(&self, rng: &mut Rng) -> Option<PoolFeature> {
        match rng.below(20) {
            0 if self.copies_back => Some(PoolFeature::CopyBack),
            1 if self.redundant => Some(PoolFeature::RedundantJournal),
            2 if self.redundant => Some(PoolFeature::ZeroMarks),
            _ => None,
        }
    }
}
