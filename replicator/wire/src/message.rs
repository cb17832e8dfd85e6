//! The messages between an engine and a replica, in decoded form.
//!
//! Offsets and lengths are in bytes, and offsets count from the start of the volume.

use crate::checksum::Checksum;
use core::time::Duration;
use thiserror::Error;
use types::{
    BootId, Buf, ClusterId, EngineInstance, Epoch, Era, EraStamp, Incarnation, IsrMark, NodeId,
    PoolId, Process, ReplicaId, SnapshotId, VolumeId,
};

/// What a session is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Role {
    /// An engine. Only the engine knows whether the replica is an ISR member or a resync target
    /// (R5), because that changes during a session.
    Engine = 0,
    /// Only seals the replica, to fence an engine whose node is down (R7).
    Sealer = 1,
    /// Only reads snapshots. Because snapshots are immutable, the session needs no epoch, seal or
    /// lease, and a seal does not close it.
    Reader = 2,
}

/// The first message of a session. It identifies the replica and the sender, and changes no durable
/// state. The first request after it must be [`Request::Seal`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// A replica of any other cluster refuses the session.
    pub cluster: ClusterId,
    /// The intended node. Another node may have taken over its address. That node refuses the
    /// session, because reporting the replica as missing would be wrong.
    pub to: NodeId,
    /// The intended pool. Any other pool refuses the session, for the same reason.
    pub pool: PoolId,
    pub volume: VolumeId,
    pub replica: ReplicaId,
    /// The replica's incarnation according to Raft (R11).
    pub incarnation: Incarnation,
    /// The epoch that the replica has sealed according to Raft. A replica with a lower sealed epoch
    /// has been rolled back to an older image, and refuses the session (R11).
    pub sealed: Epoch,
    /// Epoch that Raft granted to the sender.
    pub epoch: Epoch,
    /// The sender's engine (or, for [`Role::Sealer`], the fencing action).
    pub instance: EngineInstance,
    /// The sender's daemon. If it succeeds the daemon that holds the lease, that lease has ended
    /// (R3).
    pub process: Process,
    pub role: Role,
}

/// What the reply to a [`Request::Write`] promises (R29).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Durability {
    /// The data may be in the disk's volatile cache.
    Cached = 0,
    /// The write is durable, and so is every write that completed before it arrived. A replica whose
    /// [`DiskCache`] is unknown may ignore that.
    Durable = 1,
    /// Like [`Self::Durable`]. It stands for a flush that may not be sent, so flow control counts it as a commit.
    Commit = 2,
}

/// What a replica says about its disk. Only speed depends on whether it is still true.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DiskCache {
    /// It has not said. Release 0.4.0 never does, and ignores a write's [`Durability`].
    #[default]
    Unknown,
    /// A durable write costs a flush of the disk's cache.
    WriteBack,
    /// A durable write costs no more than any other.
    WriteThrough,
}

/// A request within a session. Each request is sent with a sequence number that is unique in the
/// session and is repeated in the reply. Replies may arrive in any order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Durably promises to refuse every epoch below the one in the session's [`Hello`] (R3). The
    /// replica replies after older sessions are closed, their I/O has completed and their lease has
    /// ended. Idempotent for the same (epoch, instance).
    Seal,
    /// Writes `data` at `offset`. The replica replies when the disk write has completed (R28).
    Write {
        offset: u64,
        /// Block-aligned payload, at most [`types::MAX_IO`].
        data: Buf,
        /// Computed once by the engine when it took the payload from the kernel (R15).
        crc: Checksum,
        /// Era of the write (R17).
        era: Era,
        durability: Durability,
    },
    /// Reads `len` bytes at `offset`.
    Read {
        offset: u64,
        /// At most [`types::MAX_IO`] bytes.
        len: u32,
    },
    /// Makes every write durable that completed before this request arrived (R29).
    Flush,
    /// Like [`Self::Flush`], but first waits for all writes that were sent before it on its link.
    OrderedFlush,
    /// Makes a range read as zeros and frees its space (R24).
    Discard { offset: u64, len: u64, era: Era },
    /// Makes a range read as zeros (R24). The store decides whether to free its space.
    WriteZeroes { offset: u64, len: u64, era: Era },
    /// Durably sets the write-intent records of a range to `era`, without writing data (R17).
    ///
    /// A resync sends this for ranges where the target already matches the source. Without it, a
    /// third replica that left the ISR before the source's write would not be compared with the
    /// target there (R19).
    MarkIntent { offset: u64, len: u64, era: Era },
    /// Durably records which replicas are in sync, unless the replica has a later mark (R30). The
    /// mark must be of the session's epoch.
    MarkIsr(IsrMark),
    /// Asks for the ISR mark that the replica had when its pool was opened. A block without a checksum has
    /// not been written since, so each replica in that mark has its flushed content (R37). It needs
    /// [`SealInfo::opening_mark`].
    OpeningMark,
    /// Announces that the former member `target` is about to be made equal to `snapshot`. If that is older than
    /// the opening of the pool, the member's blocks may go back in time, and the opening mark is forgotten.
    /// It needs [`SealInfo::opening_mark`].
    AnnounceTransfer { snapshot: SnapshotId, target: ReplicaId },
    /// Never waits for the disk. Its reply renews the lease (R8).
    Ping {
        /// The length of the leases that this reply and the session's later ones grant: whole milliseconds,
        /// up to [`types::LEASE`]. Release 0.4.0 always grants that much.
        lease: Duration,
    },
    /// Reports that `era` of the session's epoch is complete and synced on every ISR member. The
    /// replica durably records it as its last closed era (R18). Sent only to ISR members.
    CloseEra { era: Era },
    /// Lists the regions whose write-intent record is later than `above` (R19).
    Intents {
        /// Lower bound, exclusive.
        above: EraStamp,
        /// The region index to start at. One reply holds at most [`types::MAX_IO`] / 4 regions.
        first: u32,
    },
    /// Reports that every change which the replica received before the previous sync point has
    /// completed on all replicas. The replica may clear those changes from its dirty bitmap (R19).
    SyncPoint {
        /// Counts within the session's epoch.
        number: u32,
    },
    /// Reads the dirty bitmap (R19).
    Dirty {
        /// The region index to start at.
        first: u32,
    },
    /// Returns the [`types::content_hash`] of each 64 KiB block of a range, keyed with the instance
    /// in the session's [`Hello`]. Each bound must be a multiple of 64 KiB or the end of the
    /// volume. Unverified blocks are trusted from now on, because the sender is comparing them.
    Hash {
        offset: u64,
        /// At most 64 MiB.
        len: u64,
    },
    /// Durably takes a snapshot of the current content (R26). No write may be in flight on the
    /// session. Idempotent for the same id.
    Snapshot {
        /// Must not have been used before.
        snapshot: SnapshotId,
        /// The volume's size at this time. It must not exceed the replica's size, and nothing may
        /// have been written beyond it.
        size: u64,
    },
    /// Durably replaces the current content with that of a snapshot, and keeps all snapshots. No write
    /// may be in flight. For a resync it counts as a write of all data in `era` (R19).
    Revert { snapshot: SnapshotId, era: Era },
    /// Lists the replica's snapshots.
    Snapshots,
    /// Like [`Request::Read`], for a snapshot.
    ReadSnapshot {
        snapshot: SnapshotId,
        offset: u64,
        /// At most [`types::MAX_IO`] bytes.
        len: u32,
    },
    /// Like [`Request::Hash`], for a snapshot.
    HashSnapshot {
        snapshot: SnapshotId,
        offset: u64,
        /// At most 64 MiB.
        len: u64,
    },
    /// Lists the regions that may contain non-zero data. The reply is a [`Reply::Regions`], which
    /// may cover fewer regions than requested.
    Allocated {
        /// `None` for the current content.
        snapshot: Option<SnapshotId>,
        /// The region index to start at.
        first: u32,
        /// The most regions to examine.
        count: u32,
    },
    /// Like [`Request::Allocated`], for the regions of `snapshot` that may differ from `base`.
    Changed { base: SnapshotId, snapshot: SnapshotId, first: u32 },
    /// Lists the chunks in which a version may differ from `base`, in a [`Reply::Dirty`] without a sync
    /// point. It reads no data. This and the next five requests need [`SealInfo::checks`].
    Differences {
        /// `None` for the current content.
        snapshot: Option<SnapshotId>,
        /// A snapshot of the replica, or of a clone or source of it in its pool. `None` for zeros.
        base: Option<SnapshotId>,
        /// The region index to start at.
        first: u32,
    },
    /// Reads a range and reports the state of each block in a [`Reply::Blocks`]. Damage does not fail
    /// the request.
    Check {
        /// `None` for the current content, to which no write may be in flight in this range.
        snapshot: Option<SnapshotId>,
        /// Blocks that are shared with this snapshot are not read.
        base: Option<SnapshotId>,
        offset: u64,
        /// The range must lie within one region.
        len: u32,
        /// Whether unverified blocks are known to be right, so that their checksums are trusted from
        /// now on.
        trust: bool,
    },
    /// Overwrites one damaged or unverified block in place, for all snapshots and clones that share it.
    /// It does nothing if the block is verified, and is refused if `data` contradicts a trusted checksum.
    /// It therefore changes no content, and belongs to no era. The reply follows when the block is durable.
    Repair { snapshot: Option<SnapshotId>, offset: u64, data: Buf },
    /// Gives an unverified or lost block the checksum that another replica has for it. It does nothing to
    /// any other block.
    RepairChecksum { snapshot: Option<SnapshotId>, offset: u64, crc: u32 },
    /// Like a write of one block, after which reads of that block fail until it is overwritten.
    MarkLost { offset: u64, era: Era },
    /// Lists the regions that have had no [`Request::Check`] since a crash made their checksums unknown.
    Unverified {
        /// The region index to start at.
        first: u32,
    },
    /// Is answered when so few checksums are left to write out that a snapshot would be quick. Until then,
    /// and until the snapshot or for at least 5 s, the replica slows down scattered writes.
    PrepareSnapshot,
    /// The last request of a session. The engine has stopped and releases its lease (R3).
    Close {
        /// All acknowledged writes are flushed and the last era is closed on all ISR members, so
        /// the members are identical (R20).
        clean: bool,
    },
}

/// The state that a replica reports in its reply to [`Request::Seal`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SealInfo {
    /// The epoch now sealed.
    pub epoch: Epoch,
    /// The last era closed by [`Request::CloseEra`] (R18, R19).
    pub last_closed: EraStamp,
    /// False if the host has rebooted since the replica was last written, without a clean close in
    /// between. Acknowledged but unflushed writes may then be lost (R9).
    pub same_boot: bool,
    /// True if the last engine closed cleanly and nothing was written since.
    pub clean: bool,
    /// [`IsrMark::write_back`] of the replica's mark.
    pub write_back: bool,
    /// Whether the replica supports [`Request::OpeningMark`], which 0.4.0 does not.
    pub opening_mark: bool,
    /// Whether [`Request::Unverified`] would list any region.
    pub unverified: bool,
    /// Size of the replica in bytes.
    pub size: u64,
    /// The boot id of the replica's host.
    pub boot: BootId,
}

/// A [`Request::SyncPoint`] that a replica has received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SyncPoint {
    /// The epoch of the engine that sent it.
    pub epoch: Epoch,
    pub number: u32,
}

impl SyncPoint {
    /// Whether this point directly follows `earlier`. If so, both were sent to the same replicas.
    #[must_use]
    pub fn follows(self, earlier: Self) -> bool {
        self.epoch == earlier.epoch && earlier.number.checked_add(1) == Some(self.number)
    }
}

/// A snapshot that is stored on a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredSnapshot {
    pub snapshot: SnapshotId,
    /// Size of the volume at that time in bytes.
    pub size: u64,
}

/// The content of a block, for comparing it with another replica's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Digest {
    /// CRC32C, as in the checksum table.
    pub crc: u32,
    /// Part of its [`types::content_hash`], keyed as for [`Request::Hash`].
    pub hash: u64,
}

impl Digest {
    /// The digest of a block of zeros, whether it is allocated or not.
    pub const ZEROS: Self = Self { crc: 0x98f9_4189, hash: 0 };
}

/// What a [`Request::Check`] has found in a block of 4 KiB.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Block {
    /// It was not read, because it is the same as in the base. Without a base, it is unallocated.
    Shared,
    /// It matches its checksum.
    Verified(Digest),
    /// It is readable, but has no trusted checksum.
    Unverified(Digest),
    /// It is unreadable, or does not match its checksum.
    Damaged {
        /// The CRC32C that it should have, if that is known. Never 0.
        expected: Option<u32>,
    },
    /// It is marked as lost.
    Lost,
}

impl Block {
    /// The block's content, if a read would return it.
    #[must_use]
    pub const fn digest(self) -> Option<Digest> {
        match self {
            Self::Verified(digest) | Self::Unverified(digest) => Some(digest),
            Self::Shared | Self::Damaged { .. } | Self::Lost => None,
        }
    }
}

impl Request {
    /// A write that may stay in the disk's cache. `crc` is the CRC32C of `data`, which the store verifies.
    #[must_use]
    pub const fn write(offset: u64, data: Buf, crc: u32, era: Era) -> Self {
        Self::Write { offset, data, crc: Checksum::Whole(crc), era, durability: Durability::Cached }
    }

    /// Sets the durability of a write. Other requests have none.
    #[must_use]
    pub const fn with_durability(mut self, wanted: Durability) -> Self {
        if let Self::Write { durability, .. } = &mut self {
            *durability = wanted;
        }
        self
    }

    /// Whether the request may change the replica's data.
    #[must_use]
    pub const fn is_change(&self) -> bool {
        matches!(
            self,
            Self::Write { .. }
                | Self::Discard { .. }
                | Self::WriteZeroes { .. }
                | Self::MarkLost { .. }
        )
    }

    /// Whether the request only reads. A disk error on such a request does not fail the replica
    /// (R13).
    #[must_use]
    pub const fn is_read(&self) -> bool {
        matches!(
            self,
            Self::Read { .. }
                | Self::Hash { .. }
                | Self::Intents { .. }
                | Self::Dirty { .. }
                | Self::Differences { .. }
                | Self::ReadSnapshot { .. }
                | Self::HashSnapshot { .. }
                | Self::Check { .. }
        )
    }
}

/// The reply to a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// To [`Request::Seal`].
    Sealed(SealInfo),
    /// To requests without a result.
    Done,
    /// To [`Request::Ping`].
    Pong {
        /// How long the pool's disk has had work without making progress, in milliseconds.
        stalled_ms: u64,
        /// The bytes that the replica may still allocate in its pool.
        available: u64,
        /// A region in which a read has met damage, until a [`Request::Check`] covers it. Releases up to
        /// 0.4.0 neither send nor heed it.
        suspect: Option<u32>,
        cache: DiskCache,
    },
    /// To [`Request::Read`].
    Data {
        data: Buf,
        /// CRC32C of `data`.
        crc: u32,
    },
    /// To [`Request::Intents`], [`Request::Allocated`], [`Request::Changed`] and
    /// [`Request::Unverified`].
    Regions {
        /// Region indices, ascending.
        regions: Vec<u32>,
        /// The first region that this reply does not cover; `None` at the end.
        next: Option<u32>,
    },
    /// To [`Request::Dirty`] and [`Request::Differences`]: the chunks that have changed.
    Dirty {
        /// The last sync point, provided that the replica also received the previous one and has
        /// tracked every change since that one.
        since: Option<SyncPoint>,
        /// At most [`crate::MAX_DIRTY`] ascending region indices, each with one bit per changed
        /// [`types::DIRTY_CHUNK`]. Bit 0 is the region's first chunk.
        regions: Vec<(u32, u64)>,
        /// The first region that this reply does not cover; `None` at the end.
        next: Option<u32>,
    },
    /// To [`Request::Hash`]: one hash per 64 KiB block. The last block may be shorter.
    Hashes(Vec<u128>),
    /// To [`Request::Check`]: one entry per block, or none if all are [`Block::Shared`].
    Blocks(Vec<Block>),
    /// To [`Request::Snapshots`], oldest first.
    Snapshots(Vec<StoredSnapshot>),
    /// To [`Request::OpeningMark`]. It lists no replica if the mark says nothing about the present content.
    Mark(IsrMark),
    /// The request failed.
    Failed(WireError),
}

/// Why a replica refused or failed a request.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum WireError {
    /// The session's epoch is below the sealed epoch. The session is closed (R3).
    #[error("epoch superseded: the replica sealed {sealed}")]
    Fenced { sealed: Epoch },
    /// The replica is missing, has another incarnation, or was rolled back to an older image (R11).
    #[error("the replica failed: {reason}")]
    ReplicaFailed { reason: String },
    /// The disk could not read the requested data.
    #[error("disk error {errno}")]
    Disk { errno: i32 },
    /// The replica does not have that snapshot.
    #[error("the replica does not have the snapshot")]
    NoSnapshot,
    /// The pool has no free extent. Nothing was changed.
    #[error("the pool is full")]
    NoSpace,
    /// A checksum did not match: on the wire (write) or on the disk (read).
    #[error("checksum mismatch at {offset}")]
    Checksum { offset: u64 },
    /// The request is malformed for this replica (bounds, alignment, order).
    #[error("invalid request: {reason}")]
    Invalid { reason: String },
    /// The request is for another cluster, node or protocol version, or the disk cannot currently
    /// read the data that it needs.
    #[error("refused: {reason}")]
    Refused { reason: String },
}
