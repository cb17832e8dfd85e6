//! Errors of formatting, opening and administering a pool. All sizes and offsets are in bytes.

use thiserror::Error;
use types::{ClusterId, ErrorCode, PoolId, ReplicaId, SnapshotId};

/// Failure of an administrative operation; nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum StoreError {
    /// The size is zero, misaligned or too large.
    #[error("invalid size of {size} bytes: it must be a multiple of 4096 between 4096 and {max}")]
    BadSize { size: u64, max: u64 },
    /// The pool's metadata cannot describe that much provisioned capacity.
    #[error(
        "cannot provision {requested} more bytes: the pool already has {provisioned} bytes of volumes, and its limit is {limit}"
    )]
    OverProvisioned { requested: u64, provisioned: u64, limit: u64 },
    /// The pool's metadata cannot describe another replica.
    #[error("the pool already holds the maximum of {limit} replicas")]
    TooManyReplicas { limit: u32 },
    /// The catalog does not fit into its area.
    #[error(
        "the catalog has {size} bytes, but this pool has space for {limit}: delete snapshots or move replicas to a larger pool"
    )]
    CatalogTooLarge { size: u64, limit: u64 },
    /// The replica exists with another volume or incarnation, or is smaller.
    #[error("replica {replica} already exists with a different {field}")]
    Exists { replica: ReplicaId, field: &'static str },
    /// The replica does not exist.
    #[error("replica {replica} is not in this pool")]
    Unknown { replica: ReplicaId },
    /// The source of a clone does not exist.
    #[error("snapshot {snapshot} of replica {replica} is not in this pool")]
    NoSnapshot { replica: ReplicaId, snapshot: SnapshotId },
    #[error("a clone of {size} bytes is too small: its source has {least}")]
    SmallerThanSource { size: u64, least: u64 },
    /// The pool's metadata cannot describe more differences between clones and snapshots.
    #[error("the pool's extent maps are full: delete clones or snapshots")]
    MapsFull,
    /// Replicas never shrink (R25).
    #[error("replica {replica} has {size} bytes and cannot shrink to {requested}")]
    Shrink { replica: ReplicaId, size: u64, requested: u64 },
    /// The device does not have the space, or another program may be using it.
    #[error("the pool cannot grow to {size} bytes: {reason}")]
    CannotGrow { size: u64, reason: String },
    /// The disk failed, and the operation may or may not have taken effect (R13).
    #[error("the pool was closed after I/O error {errno}")]
    PoolFailed { errno: i32 },
}

/// Why a pool cannot be formatted or opened. The store never initializes or repairs a device on a
/// guess.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum OpenError {
    /// The device begins with zeros and has no superblock.
    #[error(
        "the device is blank: it has not been formatted as a pool (see `replicator pool init`)"
    )]
    Blank,
    /// The device holds something else.
    #[error("the device is not a Holdfast pool: it holds {found}")]
    Foreign { found: String },
    /// The device was a pool, and has since been given other data.
    #[error(
        "the device was pool {pool}, but now holds {found}, so Holdfast does not write to it; \
         `replicator pool verify` shows what is left, and \
         docs/tasks/recover/overwritten-disk.md how to get it back"
    )]
    Overwritten { pool: PoolId, found: String },
    /// The device is the partition in a pool's label.
    #[error("the device is the partition that marks the disk of pool {pool}; name the whole disk")]
    Partition { pool: PoolId },
    /// The device to be formatted is not blank.
    #[error(
        "{} the device holds {found}; formatting destroys it and must be forced",
        ErrorCode::DeviceNotBlank
    )]
    NotBlank { found: String },
    /// The pool belongs to another cluster (R11).
    #[error(
        "{} the pool belongs to cluster {found}, this is cluster {expected}; to keep its volumes, \
         configure cluster id {found} on the nodes and run `holdfast cluster recover`",
        ErrorCode::ClusterMismatch
    )]
    OtherCluster {
        /// In the superblock.
        found: ClusterId,
        /// Of this node.
        expected: ClusterId,
    },
    /// The device holds another pool than expected, for example because disks were swapped (R11).
    #[error("{} the device is pool {found}, expected pool {expected}", ErrorCode::PoolMismatch)]
    OtherPool {
        /// In the superblock.
        found: PoolId,
        /// Recorded for this node.
        expected: PoolId,
    },
    /// The device is too small.
    #[error("the device has {size} bytes, at least {needed} are needed")]
    TooSmall { size: u64, needed: u64 },
    /// The extent size is not a power of two between 64 KiB and 1 MiB.
    #[error(
        "invalid extent size of {extent_size} bytes: it must be a power of two between 65536 and 1048576"
    )]
    BadExtentSize { extent_size: u64 },
    /// The pool was formatted by a version of Holdfast with another on-disk format.
    #[error(
        "the pool has format version {found}, but this build supports only version {supported}; \
         run the Holdfast version that formatted the pool"
    )]
    UnsupportedFormat { found: u32, supported: u32 },
    /// A later release has used additions to the format.
    #[error(
        "the pool uses features that this build does not know (flags {unknown:#x}); run the release that last used it, or a later one"
    )]
    UnsupportedFeatures { unknown: u64 },
    /// No superblock is intact.
    #[error("all superblocks of the pool are corrupt")]
    SuperblocksCorrupt,
    /// A superblock has a valid checksum but an impossible value.
    #[error("the superblock is invalid: {field} is {value}")]
    SuperblockInvalid { field: &'static str, value: u64 },
    /// The checkpoint that the superblock points to is damaged.
    #[error("the metadata checkpoint is corrupt: {reason} (see `replicator pool verify`)")]
    CheckpointCorrupt { reason: String },
    /// A log block that was durable is damaged, or a record contradicts the state.
    #[error(
        "the metadata log is corrupt at block {block}: {reason} (see `replicator pool verify`)"
    )]
    LogCorrupt {
        /// Index in the log.
        block: u64,
        reason: String,
    },
    /// The disk works, but a block of the checkpoint or the log is unreadable and cannot be
    /// reconstructed.
    #[error(
        "the pool's metadata is unreadable at offset {offset} (I/O error {errno}), but the rest of \
         the disk can be read (see `replicator pool verify`)"
    )]
    MetadataUnreadable { errno: i32, offset: u64 },
    /// The disk failed.
    #[error("I/O error {errno} at pool offset {offset}")]
    Io { errno: i32, offset: u64 },
}
