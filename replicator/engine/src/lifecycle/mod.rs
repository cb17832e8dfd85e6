//! Starts and stops the engine, and enforces its timeouts.

pub mod attach;
pub mod stop;
pub mod watchdog;
