//! The pool of a node: replicas of volumes on one flat device, as a state machine without I/O.
//!
//! [`Store::step`] takes what happened and says what to do; the daemon and the simulator call its two halves,
//! [`Store::take`] and [`Store::persist`].
//! This crate must never do I/O itself, read a clock, start a thread, or serve a byte that the
//! replica's own engine did not write there (R23).
//!
//! The folders, in reading order; each uses only those before it:
//!
//! - `format`: the bytes on disk. Where everything is, superblock, records, checkpoint, checksum pages.
//! - `state`: what is remembered, and the one function that changes it.
//! - `pool`: how records and data get to the disk. Log, checkpoints, free slots, checksums, syncs.
//! - `recovery`: making a pool, and opening one.
//! - `service`: who may do what (sessions, seals, leases), and what each request does.
#![forbid(unsafe_code)]

mod api;
mod error;
mod format;
mod pool;
mod recovery;
mod service;
mod slab;
mod state;
mod store;

pub use api::{
    Admin, Event, Input, IoId, IoResult, MAX_SESSION_OPS, Output, Place, PoolStats, ReplicaInfo,
    SessionId,
};
pub use error::{OpenError, StoreError};
pub use format::lost::lost_place;
pub use recovery::{DEFAULT_SLOT_SIZE, FormatOptions, OpenOptions, PoolDisk, format, identify};
pub use store::{Store, open};
