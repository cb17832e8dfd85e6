//! The engine's configuration, inputs, outputs and status.

use core::ops::Range;
use core::time::Duration;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use thiserror::Error;
use types::{
    BlockOp, BlockResult, ClusterId, EngineInstance, Epoch, InSync, Incarnation, Instant, IoId,
    IsrVersion, LostBlocks, NodeId, PoolId, Process, ReplicaId, SnapshotId, Timeouts, VolumeId,
};
use wire::{Hello, Reply, Request};

/// One replica of the volume, as recorded in Raft.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberSpec {
    pub replica: ReplicaId,
    /// Distinguishes this replica's data from any other data under the same id (R11).
    pub incarnation: Incarnation,
    /// The highest epoch that the replica is known to have sealed (R11).
    pub sealed: Epoch,
    pub node: NodeId,
    pub pool: PoolId,
    /// The pool's data address, or `None` if the replica is on this node.
    pub address: Option<SocketAddr>,
    /// Whether the replica is in the committed ISR.
    pub in_isr: bool,
    /// Whether the replica has never been in the ISR.
    pub is_new: bool,
    /// Whether the node is marked as down, in which case an attach usually does not wait for it.
    /// This only affects speed; safety never depends on it (R8).
    pub node_down: bool,
    /// The snapshot of another volume that the replica was cloned from, until it is in sync for the
    /// first time. This only affects speed.
    pub seed: Option<SnapshotId>,
}

/// An attachment that Raft has granted by committing `BeginAttach`.
#[derive(Clone, Debug)]
pub struct EngineConfig {
    pub cluster: ClusterId,
    pub volume: VolumeId,
    /// The volume's size in bytes.
    pub size: u64,
    /// The granted epoch.
    pub epoch: Epoch,
    /// Identifies this engine. A replica accepts only one instance per epoch.
    pub instance: EngineInstance,
    /// Identifies the daemon process that runs the engine.
    pub process: Process,
    /// Whether the engine takes over a block device from an earlier engine (R14). The device's user
    /// relies on that engine's acknowledged writes, so this one fails rather than silently lose
    /// them (R10).
    pub resumed: bool,
    /// If `resumed`, the byte ranges of the acknowledged writes that only the local replica may have, as
    /// the last active engine left them in its [`Output::Unreplicated`]. `None` if they are unknown.
    pub unreplicated: Option<Vec<Range<u64>>>,
    /// Whether the volume was deleted, so that a resync copies only its snapshots. The replicas'
    /// current contents are undefined, and must not be read.
    pub snapshots_only: bool,
    /// The version of the ISR that `members` describes.
    pub isr_version: IsrVersion,
    /// All replicas of the volume, at most 16.
    pub members: Vec<MemberSpec>,
    /// The node's timeouts. [`Input::IoTimeout`] overrides the one for I/O.
    pub timeouts: Timeouts,
}

/// Identifies one connection to a replica. An engine never reuses an id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LinkId(pub u64);

/// A change of the ISR that Raft must commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IsrChange {
    /// Remove these replicas (R4).
    Shrink(Vec<ReplicaId>),
    /// Add this replica (R5), or record the new boot id of a member that lost nothing in a reboot (R10).
    Grow {
        add: InSync,
        /// Its resync has met a bad block on a source, so the ISR may lack data that another replica has (R37).
        met_damage: bool,
    },
}

/// The committed ISR of this engine's epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IsrView {
    pub version: IsrVersion,
    pub isr: Vec<ReplicaId>,
}

/// The outcome of a proposed [`IsrChange`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IsrAnswer {
    /// The proposal was decided. This is the current ISR, whether the change was applied or
    /// refused.
    View(IsrView),
    /// A newer epoch has been granted.
    Superseded,
    /// The outcome is unknown. The engine will propose again.
    Unavailable,
}

/// An event for [`crate::Engine::step`].
#[derive(Clone, Debug)]
pub enum Input {
    /// Starts the attach: connect to the ISR members and seal them.
    Start,
    /// Answers [`Output::Activate`]: Raft has committed this ISR, and I/O may start.
    Activated(IsrView),
    /// A block request from the front-end.
    Io {
        /// Returned in [`Output::Complete`].
        id: IoId,
        op: BlockOp,
    },
    /// Answers [`Output::Connect`]: the link is established and its [`Hello`] has been sent.
    Connected { link: LinkId },
    /// The link could not be established, or has been closed.
    Disconnected { link: LinkId },
    /// A replica has replied to an [`Output::Send`].
    Reply {
        link: LinkId,
        /// The `seq` of the request, or 0 for an error that concerns the whole session.
        seq: u64,
        reply: Reply,
    },
    /// Answers [`Output::Propose`].
    IsrAnswer { ticket: u64, answer: IsrAnswer },
    /// The volume's replicas or the liveness of their nodes have changed in Raft. Lists all ready
    /// replicas; `in_isr` is ignored.
    Members(Vec<MemberSpec>),
    /// The volume has been expanded to this many bytes (R25).
    Resize(u64),
    /// Sets the volume's I/O timeout, also for requests that are waiting. `None` restores the node's.
    IoTimeout(Option<Duration>),
    /// Sets the length of the read leases to ask for: whole milliseconds, at most and at first
    /// [`types::LEASE`]. A fence waits that long for this engine (R8).
    LeaseLength(Duration),
    /// Whether a write may be acknowledged once the local replica has it (R28). At first it may not.
    WriteBack(bool),
    /// The volume's share of its node's rebuild budget has changed (R21).
    ResyncWindow(ResyncWindow),
    /// The attachment was superseded by a newer epoch, or force-detached. The engine fails immediately.
    Fenced,
    /// Check and compare all in-sync replicas block by block, with their snapshots, and repair them.
    Compare {
        /// Returned in [`Output::Compared`].
        ticket: u64,
        /// It is extended to whole regions, and limited to the volume's size.
        bytes: Range<u64>,
    },
    /// Check the region with this index soon, and report it in an [`Output::Checked`].
    Recheck(u32),
    /// Change the block at this offset, like a write. It is answered by an [`Output::Complete`].
    Lost { id: IoId, offset: u64, action: LostAction },
    /// Take a snapshot (R26).
    Snapshot {
        /// Returned in [`Output::Snapshot`].
        ticket: u64,
        /// An id that has never been used.
        snapshot: SnapshotId,
        /// Whether the snapshot belongs to a group, and so waits at each [`Barrier`].
        grouped: bool,
    },
    /// Answers [`Output::AtBarrier`]: all members of the group have reached `barrier`.
    PassBarrier { snapshot: SnapshotId, barrier: Barrier },
    /// Abort this snapshot, if it is being taken.
    AbortSnapshot { snapshot: SnapshotId, reason: String },
    /// Replace the contents of a volume that has no user with one of its snapshots. The engine fails if
    /// that may have happened on only some members.
    Revert {
        /// Returned in [`Output::Reverted`].
        ticket: u64,
        snapshot: SnapshotId,
    },
    /// Stop cleanly: drain requests, flush, close the era and end the sessions.
    Stop,
    /// The time returned by [`crate::Engine::next_timer`] has been reached.
    Tick,
}

/// What [`Input::Lost`] does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LostAction {
    /// Makes reads of the block fail until it is overwritten.
    Mark,
    /// Writes zeros to the block, but only if no replica can read it.
    Accept,
}

/// The points, in order, at which the members of a group snapshot wait for each other. Consistency
/// depends only on the last. The others keep slow preparations out of the pause.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Barrier {
    /// The engine is about to close its era.
    Started,
    /// The engine is about to hold writes.
    Prepared,
    /// The engine holds writes, and will not release them before it passes or aborts.
    Held,
}

/// A snapshot that is durable on every ISR member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotTaken {
    pub epoch: Epoch,
    /// The ISR version at the time of the snapshot.
    pub isr_version: IsrVersion,
    /// The replicas that have it: all ISR members, and possibly one that is about to join.
    pub replicas: Vec<ReplicaId>,
    /// How long writes were held back.
    pub pause: Duration,
}

/// Why no snapshot was taken.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum SnapshotError {
    /// The pool of an in-sync replica has reached its limit of snapshots.
    #[error("the pool of replica {0} cannot store another snapshot; delete one first")]
    Full(ReplicaId),
    /// A temporary failure, with a human-readable reason. A retry may succeed.
    #[error("{0}")]
    Aborted(String),
}

/// The result of comparing the in-sync replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CompareResult {
    /// Bytes compared.
    pub bytes: u64,
    /// The number of 64 KiB blocks in which any two replicas differ.
    pub different: u64,
    /// The replicas that may be wrong in those blocks: each one whose repair has failed, or all of them if
    /// no checksum says which is right.
    pub doubted: BTreeSet<ReplicaId>,
    /// The number of replicas compared.
    pub replicas: u32,
    /// The number of 4 KiB blocks that were unreadable on one replica and were rewritten from
    /// another.
    pub repaired: u64,
    /// The number of offsets at which no replica can read a 4 KiB block, in the volume or in a snapshot.
    pub unrepairable: u64,
    /// Those blocks, in at most [`Self::MAX_LISTED`] entries.
    pub lost: Vec<LostBlocks>,
}

impl CompareResult {
    /// The limit of [`Self::lost`].
    pub const MAX_LISTED: usize = 1 << 16;
}

/// The number of slots of [`Output::Unreplicated`].
pub const UNREPLICATED_SLOTS: usize = 500;

/// An action that the caller of [`crate::Engine::step`] must carry out, or a notification.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Answers [`Input::Io`].
    Complete { id: IoId, result: BlockResult },
    /// A write is about to be acknowledged early (R28), or has reached all members. Record that where it
    /// outlives this process, before carrying out the next output. See [`EngineConfig::unreplicated`].
    Unreplicated {
        /// Below [`UNREPLICATED_SLOTS`]. All slots are empty when the engine becomes active.
        slot: usize,
        /// Whole blocks. An empty range empties the slot.
        bytes: Range<u64>,
    },
    /// Connect to a replica and send `hello`. Answer with [`Input::Connected`] or
    /// [`Input::Disconnected`].
    Connect {
        link: LinkId,
        /// The replica's node, or `None` for the local store.
        address: Option<SocketAddr>,
        hello: Hello,
    },
    /// Send a request to a replica, and pass its answer back as [`Input::Reply`].
    Send {
        link: LinkId,
        /// Identifies the request. A mirrored request has the same number on all links.
        seq: u64,
        request: Request,
        /// It belongs to a resync or scrub, and may yield to other requests (R21).
        background: bool,
    },
    /// Close a link, and deliver no further inputs from it.
    Disconnect { link: LinkId },
    /// The replicas are sealed and reconciled. Commit `Activate` with this ISR in Raft (R2), then
    /// answer with [`Input::Activated`].
    Activate {
        /// A non-empty subset of the committed ISR.
        isr: Vec<InSync>,
    },
    /// Commit a change of the ISR in Raft, then answer with [`Input::IsrAnswer`].
    Propose {
        /// Returned in the answer.
        ticket: u64,
        /// The change applies only if the ISR still has this version (R1).
        version: IsrVersion,
        change: IsrChange,
    },
    /// A resync has finished. The engine will now propose the replica for the ISR.
    Resynced { replica: ReplicaId, progress: Progress },
    /// A replica is missing or outdated (R11), and this engine no longer uses it.
    ReplicaFailed {
        /// It has the right seal, but lacks an era or a write of this engine.
        rolled_back: bool,
        replica: ReplicaId,
        /// A human-readable cause.
        reason: String,
    },
    /// Bad blocks of an in-sync replica were rewritten from another.
    Repaired {
        replica: ReplicaId,
        /// The number of 4 KiB blocks.
        blocks: u64,
    },
    /// A region with known or suspected damage was checked, other than for an [`Input::Compare`].
    Checked {
        region: u32,
        /// All its blocks that no in-sync replica can read.
        lost: Vec<LostBlocks>,
    },
    /// The source of a resync could not read part of a region. The engine may end before it has checked it.
    SourceDamaged { region: u32 },
    /// Blocks differ between in-sync replicas, and cannot be repaired.
    ReplicasDiffer {
        /// The number of 64 KiB blocks.
        blocks: u64,
    },
    /// Answers [`Input::Compare`].
    Compared {
        ticket: u64,
        /// `None` if the comparison could not be started or was interrupted.
        result: Option<CompareResult>,
    },
    /// Replaces [`Output::Compared`] if a replica was disconnected, left the ISR or hung during the
    /// comparison. A repetition might cover only the others.
    ComparisonFailed {
        ticket: u64,
        /// The node of that replica.
        node: NodeId,
    },
    /// Answers [`Input::Snapshot`]. After an error, some replicas may have the snapshot, and the
    /// control plane must drop it there.
    Snapshot { ticket: u64, result: Result<SnapshotTaken, SnapshotError> },
    /// A snapshot of a group waits for [`Input::PassBarrier`].
    AtBarrier { ticket: u64, barrier: Barrier },
    /// Answers [`Input::Revert`]. On success the revert is durable on all ISR members.
    Reverted {
        ticket: u64,
        /// The error is human-readable.
        result: Result<(), String>,
    },
    /// Writes have been waiting for free space for several seconds, or have stopped waiting.
    SpaceWait {
        /// `None` once no write is waiting any more.
        waiting: Option<Waiting>,
    },
    /// I/O has been waiting for several seconds. [`Status::pause`] tells why, and when that ends.
    Paused,
    /// The engine has failed permanently. All further requests get an error.
    Failed {
        /// A human-readable cause.
        reason: String,
    },
    /// Answers [`Input::Stop`].
    Stopped {
        /// Whether all ISR members were flushed and closed their last era, so that they are
        /// identical (R20).
        clean: bool,
    },
}

/// The progress of a resync, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The size of the regions that may differ (R19).
    pub total: u64,
    /// Compared so far.
    pub compared: u64,
    /// Copied so far.
    pub copied: u64,
}

/// The writes that are waiting for free space in the pool of an in-sync replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Waiting {
    /// The number of waiting writes.
    pub writes: usize,
    /// When the oldest of them arrived.
    pub since: Instant,
    /// The replicas whose pools are out of space.
    pub replicas: Vec<(NodeId, ReplicaId)>,
}

/// I/O is waiting for in-sync replicas that make no progress and cannot be dropped (R4).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pause {
    /// The age of the oldest waiting request.
    pub waited: Duration,
    /// The nodes whose replicas cannot be reached.
    pub unreachable: Vec<NodeId>,
    /// The nodes that answer with an older image of their replica (R11).
    pub older: Vec<NodeId>,
    /// The nodes whose disks have stalled.
    pub stalled: Vec<NodeId>,
}

/// A replica's part in replication, as its engine sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberRole {
    /// In the committed ISR.
    InSync,
    /// Being resynced, or waiting for Raft to add it to the ISR.
    Resyncing,
    /// Outside the ISR and not being resynced, usually because it is unreachable.
    OutOfSync,
    /// Failed permanently.
    Failed,
}

/// The status of one replica, as its engine sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberStatus {
    pub replica: ReplicaId,
    pub node: NodeId,
    pub role: MemberRole,
    /// The progress of the current or most recent resync.
    pub progress: Progress,
    /// Why the last link to the replica failed; empty if none has.
    pub disconnect_reason: &'static str,
    /// Why its most recent resync was aborted; empty if none was, or if one has succeeded since.
    pub last_error: String,
}

/// The engine's state and counters, for the control API and metrics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    pub epoch: Epoch,
    /// The volume's size in bytes.
    pub size: u64,
    /// Whether the engine is serving I/O.
    pub active: bool,
    /// Why the engine has failed, if it has.
    pub failed: Option<String>,
    pub members: Vec<MemberStatus>,
    /// Reads completed successfully.
    pub reads: u64,
    /// Writes completed successfully.
    pub writes: u64,
    /// Flushes completed successfully.
    pub flushes: u64,
    /// The number of 4 KiB blocks that were unreadable on one replica and were rewritten from
    /// another.
    pub repaired: u64,
    /// The number of 4 KiB blocks of the current contents that this engine knows to be lost.
    pub unrepairable: u64,
    pub scrub: ScrubStatus,
    /// The bytes compared so far, while an [`Input::Compare`] is running.
    pub compared: Option<u64>,
    /// The writes that are waiting for free space, if any.
    pub waiting: Option<Waiting>,
    /// Set once I/O has been waiting for replicas for several seconds.
    pub pause: Option<Pause>,
    /// How long a request may wait before the engine fails.
    pub io_timeout: Duration,
}

/// Totals of the scrub and of on-demand comparisons since the engine started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScrubStatus {
    /// Bytes of the volume that were read and checked on every in-sync replica.
    pub checked: u64,
    /// The number of 64 KiB blocks that differed, and that no repair has made equal.
    pub different: u64,
    /// When the last complete pass over the volume ended.
    pub finished: Option<Instant>,
}

/// How much each resync of a volume may have in progress. One step is always allowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ResyncWindow {
    pub bytes: u64,
    /// Take the smallest steps, which disturb small I/O the least.
    pub small_steps: bool,
}

impl Default for ResyncWindow {
    fn default() -> Self {
        Self { bytes: 2 * types::REGION, small_steps: false }
    }
}

impl ResyncWindow {
    const MIN_STEP: u64 = types::REGION / 8;
    /// A step may make a request for every 32 KiB, and a store limits the requests of a session.
    const MAX_BYTES: u64 = 8 * types::REGION;

    /// The length of a step in bytes: a region, or a half, quarter or eighth of one.
    pub(crate) fn step(self) -> u64 {
        let longest = if self.small_steps { Self::MIN_STEP } else { types::REGION };
        1 << (self.bytes / 2).clamp(Self::MIN_STEP, longest).ilog2()
    }

    /// How many bytes of acknowledged writes may be outstanding at the targets. Beyond that,
    /// acknowledgements wait for the targets too.
    pub(crate) fn backlog(self) -> u64 {
        2 * self.bytes.clamp(types::REGION / 4, Self::MAX_BYTES)
    }

    /// The number of concurrent steps.
    pub(crate) fn steps(self) -> u64 {
        (self.bytes.min(Self::MAX_BYTES) / self.step()).max(1)
    }
}
