//! A deterministic simulator of whole clusters. One thread runs the production state machines on
//! simulated clocks, networks and disks, with injected faults, clients and invariant checkers. A
//! seed determines the entire run.
//!
//! Reading order:
//! 1. `event`, `world`: the event loop.
//! 2. `node`, `drive`, `disk`, `net`: the simulated hardware.
//! 3. `data`, `meta`, `control`: the daemon's three parts, which drive the state machines.
//! 4. `client`, `operator`: the workload.
//! 5. `plan`, `faults`, `accidents`, `pools`: fault injection.
//! 6. `check`: the invariants.
//! 7. `run`: one run from start to end.
//!
//! Each part keeps its data in a `state` module. `World` owns that data, and the part's behaviour
//! is implemented as methods of `World`.
#![forbid(unsafe_code)]

mod accidents;
pub mod check;
pub mod client;
pub mod clock;
pub mod content;
mod control;
pub mod counters;
pub mod data;
pub mod disk;
pub mod drive;
pub mod event;
pub mod faults;
mod hardware;
mod hiccups;
mod members;
pub mod meta;
pub mod net;
pub mod node;
pub mod operator;
mod peek;
pub mod plan;
mod pools;
pub mod queue;
pub mod rng;
pub mod run;
pub mod seeds;
pub mod shrink;
mod start;
mod swap;
pub mod trace;
pub mod world;
