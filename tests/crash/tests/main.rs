//! Power cuts and corruption. `planted.rs` is a program of its own, because it needs another build.
#![allow(clippy::unwrap_used)]

mod bit_rot;
mod power_cut;
#[cfg(feature = "raft-log")]
mod raft_log;
