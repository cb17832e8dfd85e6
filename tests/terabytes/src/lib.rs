//! Measures pools of terabytes on an ordinary machine (docs/internals/benchmarks.md).
//!
//! The real store allocates every extent, on a [`disk`] that keeps the metadata and invents the data.
//! The tests assert the counts on smaller pools, and `bench large-pool` prints them.
#![forbid(unsafe_code)]

pub mod busy;
pub mod disk;
pub mod driver;
pub mod measure;
pub mod pauses;
