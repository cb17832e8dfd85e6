//! The work that moves or checks data beside the foreground. Each job owns its state and knows no other: events and
//! answers come in, verbs of the core go out.

pub mod compare;
pub mod fill;
mod hashes;
pub mod repair;
pub mod resync;
pub mod snapshot;
pub mod sync_points;
