//! Repairs blocks of an in-sync replica that fail their checksum or that its disk cannot read, by
//! overwriting them with the data of another in-sync replica.
//!
//! ```text
//!            range lock (R16)
//!  ─▶ check a unit of 64 KiB on the bad replica ──good──▶ next unit ──▶ … ──▶ end
//!       │ bad block          ▲
//!       ▼                    │ Done: checked again
//!     read it from ─────▶ write it to
//!     another member       the bad one (as a normal write, R17)
//! ```
//!
//! A repair's write belongs to the current era, which stays open until the write has finished
//! (R18). If a repair is aborted after it has written, the bad replica must leave the ISR. When its
//! daemon restarts, it forgets the checksums of regions written since the last closed era, so other
//! bad blocks in that region would go undetected; only a resync can find them.

mod repairs;
mod rewrite;

pub use repairs::{Repairs, abandon, answered, begin, range_granted};
