//! Flow control and fair queueing: decides when a request may use a node's memory, network and disk.
//!
//! ```text
//!            the engine's node                                the replica's node
//!
//! front-end ──▶ engine ──▶ Gate ───────▶ Path ─ ─ ─ ─ ─ ─ ─▶ PoolScheduler ──▶ store
//!     ▲           ▲        the peer's    the network's       the disk's          │
//! FrontendBudget  │        credit        window              window and pace     │
//!           RebuildBudget                     ◀─ ─ ─ ─ ─ ─ ─ Path ◀──────────────╯
//! ```
//!
//! Work waits here, where it can be reordered, and not in socket buffers, switches or disk caches,
//! where it cannot. Each stage waits only for later ones, and the acknowledgements that open a
//! [`Path`] wait for nothing, so nodes cannot deadlock each other. Pings are never queued.
//!
//! A *link* is one session between an engine and a replica, identified by a number that the caller
//! chooses. This crate does no I/O and reads no clock. See
//! `docs/internals/decisions/flow-control.md`.
#![forbid(unsafe_code)]

mod batch;
mod budget;
mod congestion;
mod duty_cycle;
mod gate;
mod markers;
mod pacer;
mod path;
mod pool;
mod queue;
mod window;

pub use budget::{Budgets, FrontendBudget, RebuildBudget, credit};
pub use gate::{Answered, Gate, Submission};
pub use path::{Fragment, Path};
pub use pool::PoolScheduler;
pub use queue::{Class, Lane};

#[cfg(test)]
mod tests;
