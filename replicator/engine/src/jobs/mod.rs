//! Background jobs that copy or check data alongside the foreground I/O. Each job owns its state
//! and knows no other job. It reacts to events and answers, and acts through the core.

pub mod check;
pub mod resync;
pub mod snapshot;
pub mod sync_points;
