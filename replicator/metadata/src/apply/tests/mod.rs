//! Table-driven tests of all commands. Each row is a sequence of steps and the expected outcome of
//! the last one.
#![allow(clippy::unwrap_used)]

mod attach;
mod catalogs;
mod imports;
mod keys;
mod lookups;
mod losses;
mod migrations;
mod nodes;
mod orphans;
mod parameters;
mod pools;
mod rejoin;
mod repair;
mod replicas;
mod salvage;
mod scenario;
mod shares;
mod snapshots;
mod versions;
mod volumes;

use scenario::{Scenario, check};
