//! Resync (R19): regions whose tag on source or target is above what both have sealed are compared
//! by hashes of 64 KiB blocks, and what differs is copied. Where both have noted what they changed since they were
//! equal, that is copied without hashes ([`dirty`]).
//!
//! ```text
//! Away ──▶ Syncing: Draining ─▶ Listing ─▶ Copying ──▶ Joining: Draining ─▶ Flushing ─▶ Ready ──▶ InSync
//!  ▲                 (older writes    (tags)   (regions      (writes that did not     (its disk)  (Grow
//!  │                  finish)                   under lock)   count finish)                        committed)
//!  └──────────── any failure: only the resync ends (R21), and starts over later
//! ```
//!
//! From the first step on the target gets every new write, except in regions that are still to come. A target that lacks
//! snapshots is given those before the first step; see [`run`].

mod copy;
mod dirty;
mod pace;
mod queue;
mod run;
mod targets;
mod what_to_copy;

pub use pace::PAUSE;
pub use targets::{
    Resyncs, abandon, abandon_from, answered, cancel, copy_answered, copy_failed,
    make_way_for_snapshot, poll, reconcile, tick,
};
