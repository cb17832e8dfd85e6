//! Messages between the control plane and the data thread.

use super::grants::Verdict;
use super::meter::Statistics;
use super::pool::OpenPool;
use super::write_back_log::WriteBackLog;
use encryption::DataKey;
use engine::{
    Barrier, CompareResult, IsrAnswer, IsrView, MemberSpec, SnapshotError, SnapshotTaken, Status,
    Waiting,
};
use metadata::Limits;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixListener;
use store::{Admin, PoolStats, ReplicaInfo, StoreError};
use thiserror::Error;
use tokio::sync::{mpsc, oneshot};
use types::{Epoch, InSync, IsrVersion, Panic, PoolId, ReplicaId, SnapshotId, VolumeId};
use wire::{Hello, SealInfo, WireError};

/// The attachment that an engine serves; see [`engine::EngineConfig`].
pub type EngineSpec = engine::EngineConfig;

/// The arguments of [`crate::DataHandle::snapshot`].
#[derive(Debug)]
pub struct SnapshotJob {
    pub snapshot: SnapshotId,
    pub barriers: Option<mpsc::UnboundedSender<Barrier>>,
}

/// Sends the requests of a volume's front-ends to the control plane instead of an engine (R36).
#[derive(Debug)]
pub struct Diversion {
    /// For [`DataEvent::LinkDead`].
    pub epoch: Epoch,
    /// Of the device, in bytes.
    pub size: u64,
    /// Bounded by the number of requests that each front-end has in flight.
    pub requests: mpsc::UnboundedSender<(types::IoId, types::BlockOp)>,
}

/// Why a command to the data thread failed.
#[derive(Clone, Debug, Error)]
pub enum DataError {
    /// The volume has no engine on this node.
    #[error("volume {0} is not attached on this node")]
    NotAttached(VolumeId),
    /// The volume already has an engine on this node.
    #[error("volume {0} already has an engine on this node")]
    Attached(VolumeId),
    /// The engine failed; every I/O gets an error.
    #[error("the engine failed: {0}")]
    Engine(String),
    /// The local store rejected the operation.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The pool is closed after a disk error, or could not be opened (R13).
    #[error("a pool of this node is out of service; see `holdfast status`")]
    PoolClosed,
    /// A replica refused or failed a request.
    #[error(transparent)]
    Replica(#[from] WireError),
    /// A replica could not be reached in time.
    #[error("replica {0} could not be reached")]
    Unreachable(ReplicaId),
    /// The replicas could not be compared: the volume is not active, or its ISR changed meanwhile.
    #[error(
        "the replicas were not compared: another comparison is running, the volume is not active, or an in-sync replica is unreachable; try again later"
    )]
    Comparison,
    /// A replica dropped out of a comparison.
    #[error(
        "the scrub has failed, because the replica on node {0} was disconnected or its disk has stalled; repeat the scrub when `holdfast status` shows all replicas in sync"
    )]
    ComparisonFailed(types::NodeId),
    /// A snapshot was aborted. Any part of it that individual replicas hold is invalid.
    #[error("no snapshot was taken: {0}")]
    Snapshot(SnapshotError),
    /// The volume could not be reverted to its snapshot.
    #[error("the volume could not be reverted: {0}")]
    Revert(String),
    /// The file descriptor could not be prepared for the ring.
    #[error("cannot serve the descriptor: {0}")]
    Descriptor(String),
    /// The thread has exited because the daemon is shutting down.
    #[error("the data thread has ended")]
    Ended,
}

/// What a panic has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Victim {
    /// It is closed, and the receiver reopens it as after [`DataEvent::PoolClosed`].
    Pool(PoolId),
    /// [`DataEvent::EngineFailed`] has been sent.
    Volume(VolumeId),
    /// A connection on the data port is broken, and its engine connects again.
    Connection,
}

/// What the data thread reports to the control plane on its own initiative.
#[derive(Clone, Debug)]
pub enum DataEvent {
    /// Asks Raft to remove replicas from the ISR (R4). The receiver must answer with
    /// [`super::DataHandle::isr_changed`].
    ShrinkIsr {
        volume: VolumeId,
        /// The change applies only if this is still the volume's epoch.
        epoch: Epoch,
        /// The change applies only if this is still the version of the ISR.
        isr_version: IsrVersion,
        remove: Vec<ReplicaId>,
        /// Identifies the request in the answer.
        ticket: u64,
    },
    /// Asks Raft to add a replica to the ISR (R5). The receiver must answer with
    /// [`super::DataHandle::isr_changed`].
    GrowIsr {
        volume: VolumeId,
        /// The change applies only if this is still the volume's epoch.
        epoch: Epoch,
        /// The change applies only if this is still the version of the ISR.
        isr_version: IsrVersion,
        add: InSync,
        /// The replica's resync has met a bad block on a source.
        met_damage: bool,
        /// Identifies the request in the answer.
        ticket: u64,
    },
    /// The engine failed. Every I/O of the volume gets an error from now on.
    EngineFailed {
        volume: VolumeId,
        epoch: Epoch,
        /// A human-readable cause.
        reason: String,
    },
    /// The pool was closed because of this errno (R13). Its lock is released with its last disk
    /// operation. The receiver reopens it and calls [`super::PoolThread::serve_pool`].
    PoolClosed { pool: PoolId, errno: i32 },
    /// A panic has failed `victim`, and the thread keeps running.
    PanicContained { victim: Victim, panic: Panic },
    /// A panic has ended a data thread.
    Panicked(Panic),
    /// A local engine found a replica missing, or not the one that it should be (R11).
    ReplicaFailed {
        /// See [`metadata::Command::ReplicaRolledBack`].
        rolled_back: bool,
        replica: ReplicaId,
        /// A human-readable cause.
        reason: String,
    },
    /// Blocks of a replica were corrupt or unreadable, and were rewritten from another.
    Repaired {
        volume: VolumeId,
        replica: ReplicaId,
        /// The number of 4 KiB blocks.
        blocks: u64,
    },
    /// See [`engine::Output::Checked`].
    Checked { volume: VolumeId, region: u32, lost: Vec<types::LostBlocks> },
    /// See [`engine::Output::SourceDamaged`].
    SourceDamaged { volume: VolumeId, region: u32 },
    /// The scrub found 64 KiB blocks in which in-sync replicas differ although each can be read.
    ReplicasDiffer { volume: VolumeId, blocks: u64 },
    /// A connection to a kernel device ended unexpectedly.
    LinkDead {
        volume: VolumeId,
        /// The epoch of the attachment that the device belongs to.
        epoch: Epoch,
        /// Connections that the device still has.
        left: usize,
    },
    /// The verdict on a session is not final. The receiver must determine the final one and call
    /// [`super::DataHandle::apply_verdict`].
    Unconfirmed {
        /// Identifies the thread and the connection in the answer.
        connection: (SocketAddr, u32),
        /// The node, volume and epoch that the peer claims.
        hello: Hello,
    },
    /// The data port refused a peer. Limited to four events per minute, one of each kind.
    Refused {
        /// The peer's `IP:PORT`, if it is still connected.
        peer: Option<String>,
        /// A human-readable cause.
        reason: String,
        /// Refusals of the same kind that were not reported since the previous event.
        suppressed: u64,
    },
    /// A pool has no free extent, or none for a volume that needs a new one.
    PoolFull { pool: PoolId },
    /// See [`store::Event::MetadataDamaged`].
    MetadataDamaged { pool: PoolId, part: store::MetadataPart },
    /// See [`store::Event::LogEndUnreadable`].
    LogEndUnreadable { pool: PoolId },
    /// See [`engine::Output::Paused`].
    Paused { volume: VolumeId, epoch: Epoch },
    /// Writes of a volume have been waiting for free space for several seconds, or the wait is
    /// over.
    SpaceWait {
        volume: VolumeId,
        epoch: Epoch,
        /// `None` when the wait is over.
        waiting: Option<Waiting>,
    },
    /// A resync finished.
    ResyncDone {
        volume: VolumeId,
        /// The replica that was resynchronized.
        replica: ReplicaId,
        /// Bytes in its resync set (R19).
        total: u64,
        /// Bytes copied.
        copied: u64,
    },
}

/// The channel for the result of a command.
pub type Answer<T> = oneshot::Sender<Result<T, DataError>>;

/// A request from the control plane. Each is documented at its method of [`super::DataHandle`].
#[derive(Debug)]
pub enum Command {
    Admin {
        admin: Admin,
        answer: Answer<()>,
    },
    ServePool {
        pool: OpenPool,
    },
    ClosePool {
        answer: Answer<()>,
    },
    Listen,
    Suspects {
        answer: Answer<Vec<(ReplicaId, u32)>>,
    },
    Unverified {
        answer: Answer<Vec<(ReplicaId, u64)>>,
    },
    Replicas {
        answer: Answer<Vec<ReplicaInfo>>,
    },
    ReplicasAmong {
        ids: Vec<types::ReplicaId>,
        answer: Answer<Vec<ReplicaInfo>>,
    },
    Catalog {
        answer: Answer<Vec<u8>>,
    },
    Pool {
        answer: Answer<PoolStats>,
    },
    Statistics {
        answer: Answer<Statistics>,
    },
    Seal {
        hello: Hello,
        address: Option<SocketAddr>,
        answer: Answer<SealInfo>,
    },
    StartEngine {
        spec: Box<EngineSpec>,
        key: Option<DataKey>,
        answer: Answer<Vec<InSync>>,
    },
    Activate {
        volume: VolumeId,
        view: IsrView,
        answer: Answer<()>,
    },
    SetMembers {
        volume: VolumeId,
        members: Vec<MemberSpec>,
    },
    SetLimits {
        volume: VolumeId,
        limits: Limits,
    },
    Resize {
        volume: VolumeId,
        size: u64,
        answer: Answer<()>,
    },
    StopEngine {
        volume: VolumeId,
        answer: Answer<bool>,
    },
    FailEngine {
        volume: VolumeId,
    },
    AttachFuse {
        volume: VolumeId,
        fd: OwnedFd,
        name: String,
        answer: Answer<()>,
    },
    AttachNbd {
        volume: VolumeId,
        listener: UnixListener,
        answer: Answer<()>,
    },
    AttachUblk {
        volume: VolumeId,
        queue: hostio::ublk::Queue,
        answer: Answer<()>,
    },
    AttachKernelNbd {
        volume: VolumeId,
        socket: OwnedFd,
        answer: Answer<()>,
    },
    ExpectEnd {
        volume: VolumeId,
        answer: Answer<()>,
    },
    LogWriteBack {
        volume: VolumeId,
        log: WriteBackLog,
        answer: Answer<()>,
    },
    DetachFrontends {
        volume: VolumeId,
        answer: Answer<()>,
    },
    Status {
        volume: VolumeId,
        answer: Answer<Status>,
    },
    Compare {
        volume: VolumeId,
        bytes: core::ops::Range<u64>,
        answer: Answer<CompareResult>,
    },
    Snapshot {
        volume: VolumeId,
        job: SnapshotJob,
        answer: Answer<SnapshotTaken>,
    },
    Notify {
        volume: VolumeId,
        input: engine::Input,
        answer: Answer<()>,
    },
    Revert {
        volume: VolumeId,
        snapshot: SnapshotId,
        answer: Answer<()>,
    },
    Io {
        volume: VolumeId,
        op: types::BlockOp,
        answer: Answer<types::BlockResult>,
    },
    Lost {
        volume: VolumeId,
        offset: u64,
        action: engine::LostAction,
        answer: Answer<types::BlockResult>,
    },
    Divert {
        volume: VolumeId,
        diversion: Diversion,
    },
    CompleteDiverted {
        id: types::IoId,
        result: types::BlockResult,
    },
    EndDiversion {
        volume: VolumeId,
    },
    DeviceSize {
        volume: VolumeId,
        answer: Answer<u64>,
    },
    IsrChanged {
        volume: VolumeId,
        ticket: u64,
        result: IsrAnswer,
    },
    ApplyVerdict {
        connection: u32,
        hello: Hello,
        verdict: Verdict,
    },
    Shutdown,
}
