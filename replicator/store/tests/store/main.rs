//! Tests of the store through its public API, on a simulated disk that loses and tears unsynced
//! writes.
#![allow(clippy::unwrap_used, missing_docs)]

mod amplification;
mod cache;
mod catalog;
mod cleanup;
mod clones;
mod cost;
mod damage;
mod differences;
mod dirty;
mod disk;
mod disk_errors;
mod faults;
mod growth;
mod io;
mod model;
mod node;
mod offline;
mod pool;
mod redirects;
mod reserve;
mod sessions;
mod snapshots;
mod sparse;
mod trace;
