//! Tests in-memory clusters of drivers, with a network that can be partitioned and stores that
//! survive a restart.
#![allow(clippy::unwrap_used)]

mod cluster;
mod elections;
mod fuzz;
mod generations;
mod halt;
mod keys;
mod log;
mod members;
mod restart;
mod screening;
mod suspension;
mod versions;

use cluster::Cluster;
