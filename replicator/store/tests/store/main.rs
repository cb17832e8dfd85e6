//! The store driven through its public door, on a disk that loses and tears what it may.
#![allow(clippy::unwrap_used, missing_docs)]

mod cost;
mod dirty;
mod disk;
mod faults;
mod io;
mod model;
mod node;
mod overlays;
mod pool;
mod reserve;
mod sessions;
mod snapshots;
mod trace;
