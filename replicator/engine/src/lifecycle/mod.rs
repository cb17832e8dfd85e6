//! Starts and stops the engine, and enforces its timeouts.

pub mod attach;
mod catch_up;
pub mod stop;
pub mod watchdog;
