//! Checks the in-sync replicas against their checksums and against each other, one region at a time, and
//! repairs what another replica still has (docs/internals/decisions/repair.md).
//!
//! The same [check of a region](region) serves the scrub, a comparison on demand, a read that has met a bad
//! block, and the blocks that a crash has left without a trusted checksum. It covers the snapshots too.

mod checks;
mod findings;
mod region;
mod scrub;
mod verification;

pub use checks::{
    Checks, abort_all, answered, isr_changed, listed, on_demand, postpone, range_granted, suspect,
    tick, unreadable,
};
