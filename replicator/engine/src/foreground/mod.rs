//! The foreground I/O path: reads, writes and flushes, from submission to completion.
//!
//! `submit` validates a request and splits off parts that are smaller than a block. A read goes to
//! one member. A write takes its range lock, goes to all members, and is acknowledged once all
//! required ones have answered. If a pool is out of space, the write is rolled back on the other
//! members and waits to be retried.
//!
//! ```text
//! submit ─┬─▶ read: one member, under all leases (R8)
//!         └─▶ write: range (R16), era (R17), all members ─▶ acknowledge (R4) ─┬─▶ done
//!              ▲   (partial: the rest of its block is read first)             │ a pool is full
//!              └───────────────── space_wait ◀── rollback ◀───────────────────┘
//! ```

mod acknowledge;
mod deferred_reads;
mod flush;
mod partial;
mod read;
mod rollback;
mod space_wait;
mod split;
mod state;
mod submit;
mod write;

pub use acknowledge::{replied, unanswered};
pub use partial::block_read;
pub use read::{avoid_stalled_disks, launch as retry_read, retry_deferred_reads, unpark};
pub use rollback::{old_content_read, old_content_written};
pub use state::Foreground;
pub use submit::{fragment_completed, submit, submit_lost};
pub use write::{
    abandon, fail_waiting_writes, launch as range_granted, release, retry_waiting_writes,
};
