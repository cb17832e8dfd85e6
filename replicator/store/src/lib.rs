//! Stores the replicas of a node in its pool, a single raw device or file. The store is a state
//! machine that does no I/O.
//!
//! [`Store::step`] takes an event (a request, an I/O completion, a timer) and returns actions (disk
//! operations, replies). The daemon and the simulator call its two halves, [`Store::take`] and
//! [`Store::persist`]. See [`Store`] for an example. This crate must never do I/O itself, read a
//! clock, start a thread, or return a byte that was not written to the replica or its source (R23).
//!
//! # Terms
//!
//! - A *block* is 4 KiB. An *extent* is the unit of allocation, 64 KiB to 1 MiB, fixed per pool.
//!   Replicas are thin: each maps its *logical extents* to *physical extents* of the pool on first
//!   write.
//! - A *region* is 1 MiB of a replica. Its *write-intent record* holds the epoch and era of its
//!   last write and is durable before the data, like md's write-intent bitmap (R17).
//! - The *head* is the current, writable version of a replica, as opposed to its snapshots.
//! - A *clone* is a replica that starts as a copy of a snapshot. Related replicas form a *family*.
//! - Snapshots and clones use redirect-on-write. A write to a shared extent goes to a new
//!   *redirect extent*, which holds only the blocks written since. Its other blocks are *holes*,
//!   and are read from its *base* until a background *merge* copies them.
//! - On a disk that cannot zero a range by itself, a first write goes to a *sparse extent*: a
//!   redirect extent without a base, whose holes read as zeros.
//! - A *record* is an entry of the metadata log. It is *written* once it is on the disk or in the
//!   disk's cache, and *durable* once it would survive a power failure.
//!
//! # Modules
//!
//! In reading order; each uses only those before it:
//!
//! - `format`: the on-disk format (layout, superblock, log records, checkpoint, checksum pages).
//! - `state`: the persistent state, and the one function that changes it.
//! - `pool`: write ordering (log, checkpoints, allocation, checksums, syncs), and the metadata scrub.
//! - `recovery`: formatting and opening a pool, and reading one offline.
//! - `service`: sessions, seals and leases, and the handler of each request.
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
    Admin, BlockLocation, Event, FamilyInfo, Input, IoId, IoResult, MAX_SESSION_OPS, MetadataPart,
    Output, PoolFeature, PoolStats, ReplicaInfo, SessionId, Usage,
};
pub use error::{OpenError, StoreError};
pub use format::lost::{MarkerSecret, lost_block_offset};
pub use pool::is_out_of_space;
pub use recovery::{
    Chunk, DEFAULT_CHECKSUM_CACHE, DEFAULT_EXTENT_SIZE, FormatOptions, Image, OfflinePool,
    OfflineReplica, OpenOptions, PoolDisk, PoolSummary, format, identify, wipe,
};
pub use store::{Store, open};
