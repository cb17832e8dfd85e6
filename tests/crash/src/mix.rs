//! What distinguishes the workloads of different seeds.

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
    /// The pool gets [`store::PoolFeature::CopyBack`] at some point.
    pub copies_back: bool,
}
