//! A deterministic simulator of whole clusters. One thread runs the daemon's data threads, its Raft
//! member and its control plane on simulated clocks, networks and disks, with injected faults, clients
//! and invariant checkers. A seed determines the entire run.
//!
//! Reading order:
//! 1. `event`, `world`: the event loop. `executor`, `tasks`, `mailbox`: how async code runs in it.
//! 2. `node`, `drive`, `disk`, `net`, `sockets`: the simulated hardware and kernel.
//! 3. `daemon` starts a control plane, and `threads`, `meta`, `storage`, `devices` and `calls` serve it.
//! 4. `client`, `pods`, `operator`: the workload. New work is one call of `World::request`.
//! 5. `plan`, `faults`, `accidents`, `pools`: fault injection.
//! 6. `check`: the invariants.
//! 7. `run`: one run from start to end. `seeds`, `coverage`: many runs, and what they must exercise.
//!
//! Each part keeps its data in a `state` module. `World` owns that data, and the part's behaviour
//! is implemented as methods of `World`.
#![forbid(unsafe_code)]

mod accidents;
mod calls;
pub mod check;
pub mod client;
pub mod clock;
pub mod content;
pub mod counters;
pub mod coverage;
mod daemon;
mod devices;
pub mod disk;
pub mod drive;
mod encryption;
pub mod event;
mod executor;
pub mod faults;
mod hardware;
mod hiccups;
mod log;
mod mailbox;
mod members;
pub mod meta;
pub mod net;
pub mod node;
pub mod operator;
mod peek;
pub mod plan;
mod pods;
mod pools;
pub mod queue;
pub mod rng;
pub mod run;
pub mod seeds;
pub mod shrink;
mod sockets;
mod storage;
mod swap;
mod tasks;
pub mod threads;
pub mod trace;
pub mod world;
