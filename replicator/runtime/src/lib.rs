//! The timers, tasks and random ids of code that runs both in the daemon and in the simulator
//! (docs/internals/decisions/testing.md).
//!
//! The functions have the names and the meaning of tokio's, and use tokio unless the thread has
//! entered a [`Simulation`]. tokio's channels and locks need no runtime, and are used directly.
#![forbid(unsafe_code)]

mod simulation;
mod task;
#[cfg(test)]
mod tests;
mod time;

pub use simulation::{Simulation, enter, new_uuid, simulated};
pub use task::{JoinError, JoinHandle, JoinSet, can_spawn, spawn, spawn_blocking};
pub use time::{Elapsed, Instant, sleep, sleep_until, timeout, timeout_at};
