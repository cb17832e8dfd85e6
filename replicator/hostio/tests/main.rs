//! Tests that need loop devices and mounts.
#![allow(clippy::unwrap_used)]

mod pool;
mod users;
