//! Resync brings a replica that is outside the ISR (the *target*) up to date from an in-sync
//! *source*, while the volume stays in use (R19).
//!
//! The write-intent records of both sides tell which 1 MiB regions were written after the last era
//! that both have closed. The target's records matter too, because it may have writes that the
//! source never received. Each such region is locked, compared by hashes of 64 KiB blocks, and
//! copied where it differs. If both sides have kept a dirty bitmap since they were last identical,
//! the dirty chunks are copied without hashing ([`dirty`]). So is a region in which the target is empty,
//! or unchanged since a snapshot that both have ([`differences`]).
//!
//! ```text
//! OutOfSync ◀── any failure aborts only the resync, which is retried later (R21)
//!   ▼
//! Syncing:  Draining   writes that were launched without the target finish
//!           Listing    both sides list the regions that may differ
//!           Copying    region by region, under the range lock
//!   ▼
//! Joining:  Draining   writes that did not wait for the target finish
//!           Flushing   the target syncs its disk
//!           Ready      `Grow` is proposed
//!   ▼
//! InSync
//! ```
//!
//! From the first step on, the target receives every new write, except in regions that the resync
//! has yet to reach. A target that is missing snapshots gets those first; see [`run`].

mod bad_blocks;
mod copy;
mod differences;
mod dirty;
mod hashes;
mod listing;
mod queue;
mod rounds;
mod run;
mod targets;
mod what_to_copy;

pub use targets::{
    Resyncs, abandon, abandon_from, answered, cancel, copy_answered, copy_failed, poll, reconcile,
    restart_for_revert, rewind_for_snapshot,
};
