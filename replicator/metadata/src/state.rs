//! The replicated state of the cluster. It is identical on all nodes at the same applied index.

use crate::backup::{BackupTimes, Restore};
use crate::codec::{self, CodecError};
use crate::constraints::Constraints;
use crate::event::Event;
use crate::generation::Lineage;
use crate::group::GroupSnapshot;
use crate::history::History;
use crate::key::WrappedKey;
use crate::loss::Losses;
use crate::migration::Migration;
use crate::node::{Location, Node, NodeStatus, PoolInfo};
use crate::share::{Share, ShareServer};
use crate::table::{Shared, Table};
use crate::timeline::{Position, Timeline};
use crate::version::ClusterVersion;
use crate::words::{FsType, PoolClass};
use core::fmt;
use core::ops::RangeInclusive;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use types::{
    BootId, EngineInstance, Epoch, Incarnation, IsrVersion, NodeId, PoolId, ReplicaId, SnapshotId,
    VolumeId,
};

/// How many events the state keeps; older ones are dropped.
pub(crate) const EVENTS_KEPT: usize = 512;

/// The lifecycle of a replica. ISR membership is separate: see [`Volume::isr`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaState {
    /// The replica's node has yet to create it.
    Creating,
    /// The replica exists.
    Ready,
    /// The replica is missing from its pool, or is an older image (R11).
    Failed,
    /// The replica's node has yet to delete it.
    Deleting,
}

impl ReplicaState {
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Creating => "creating",
            Self::Ready => "ready",
            Self::Failed => "failed",
            Self::Deleting => "deleting",
        }
    }
}

/// One replica of a volume, in one node's pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    pub replica: ReplicaId,
    /// Distinguishes this replica's data from any other data under the same id (R11).
    pub incarnation: Incarnation,
    pub node: NodeId,
    pub pool: PoolId,
    pub state: ReplicaState,
    /// The provisioned size in bytes.
    pub size: u64,
    /// The replica is being moved, and is released once the desired number of other replicas are in
    /// sync. Of a volume's replicas on one node, at most one is neither leaving nor being deleted.
    pub leaving: bool,
    /// The replica is outside the ISR and is not resynced, for lack of space or of a data path.
    pub paused: bool,
    /// The boot id of its pool when the replica was last admitted to the ISR.
    pub boot: BootId,
    /// The highest epoch that the replica is known to have sealed, either when it was last admitted
    /// to the ISR or for a fence. A replica that reports a lower epoch has been restored from an
    /// older image (R11).
    pub sealed: Epoch,
    /// When the replica last left the ISR. `None` if it is a member, never was one, or if that is
    /// not known.
    pub left: Option<Left>,
    /// A snapshot of another volume, as a clone of which the replica starts if its pool has it. The
    /// replica may contain that volume's data until it joins the ISR, which clears this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seed: Option<SnapshotId>,
}

impl Replica {
    #[must_use]
    pub const fn location(&self) -> Location {
        Location { node: self.node, pool: self.pool }
    }

    /// Whether it has never been in sync.
    #[must_use]
    pub fn is_new(&self) -> bool {
        self.sealed == Epoch(0) && self.left.is_none()
    }
}

/// The log entry with which a replica left the ISR.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Left {
    pub index: u64,
    /// By the leader's clock. Informational only.
    pub unix_ms: u64,
}

/// A move of a replica out of a pool, which rebalancing must not undo.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vacated {
    pub pool: PoolId,
    /// The volume's epoch when the move began.
    pub epoch: Epoch,
    /// By the leader's clock.
    pub unix_ms: u64,
}

/// The lifecycle of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Lifecycle {
    /// Not all replicas exist yet.
    Creating,
    /// An image is being imported into the volume. It can only be attached internally.
    Populating,
    /// The volume can be attached.
    Live,
    /// The volume has been deleted but still has snapshots. Its replicas keep only the snapshots'
    /// data, and are rebuilt and moved like those of a detached volume.
    SnapshotsOnly,
    /// The replicas are being deleted.
    Deleting,
}

/// Where a volume is attached.
///
/// ```text
///            BeginAttach           Activate
///  Detached ------------> Attaching -------> Attached
///   ^   ^                  |     |            |    |
///   |   +------ Detach ----+-----|----Detach--+    |
///   |                            +--Fence----------+   (node down; epoch + 1)
///   |                                v
///   |  BeginAttach (epoch + 1)    Fenced{sealed: no} --FenceSealed--> Fenced{sealed: yes}
///   +-- to Attaching <------------------------------------------------------+
/// ```
/// `BeginAttach` from the attached node itself leads from `Attaching` or `Attached` to `Attaching`
/// at the next epoch (R14).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Attachment {
    Detached,
    /// An epoch has been granted, but I/O has not started.
    Attaching {
        node: NodeId,
        instance: EngineInstance,
    },
    /// The engine may perform I/O.
    Attached {
        node: NodeId,
        instance: EngineInstance,
    },
    /// The volume has been taken away from a node that is down (R7).
    Fenced {
        /// The node that the volume was attached to.
        from: NodeId,
        /// The ISR member that was sealed at the fence's epoch. The workload may move only once
        /// this is set.
        sealed: Option<ReplicaId>,
    },
}

impl Attachment {
    /// The node that is attaching the volume or has it attached.
    #[must_use]
    pub const fn attached_node(&self) -> Option<NodeId> {
        match self {
            Self::Attaching { node, .. } | Self::Attached { node, .. } => Some(*node),
            Self::Detached | Self::Fenced { .. } => None,
        }
    }

    /// Whether a fenced node may still be able to write.
    #[must_use]
    pub const fn awaits_seal(&self) -> bool {
        matches!(self, Self::Fenced { sealed: None, .. })
    }

    /// The engine that is attaching the volume or has it attached.
    #[must_use]
    pub const fn instance(&self) -> Option<EngineInstance> {
        match self {
            Self::Attaching { instance, .. } | Self::Attached { instance, .. } => Some(*instance),
            Self::Detached | Self::Fenced { .. } => None,
        }
    }

    /// A short description for messages.
    #[must_use]
    pub const fn as_str(&self) -> &'static str {
        match self {
            Self::Detached => "detached",
            Self::Attaching { .. } => "attaching",
            Self::Attached { .. } => "attached",
            Self::Fenced { sealed: None, .. } => "fenced, not sealed",
            Self::Fenced { sealed: Some(_), .. } => "fenced",
        }
    }
}

/// A volume's I/O limits; `None` means unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// Reads, writes, discards and write-zeroes per second, combined. Within [`IOPS_LIMITS`].
    pub iops: Option<u64>,
    /// Bytes read and written per second, combined. Within [`BANDWIDTH_LIMITS`].
    pub bandwidth: Option<u64>,
    /// How long an I/O may wait, within [`types::IO_TIMEOUT_SECONDS`]. `None`: the node's timeout.
    pub io_timeout: Option<u64>,
    /// Even a plain write waits for all in-sync replicas (R28).
    pub write_through: bool,
}

/// The valid range of [`Limits::iops`]. At a lower limit, a filesystem's queue of requests would
/// take seconds to drain.
pub const IOPS_LIMITS: RangeInclusive<u64> = 100..=1_000_000;
/// The valid range of [`Limits::bandwidth`]: 1 MiB/s to 64 GiB/s.
pub const BANDWIDTH_LIMITS: RangeInclusive<u64> = 1 << 20..=64 << 30;

/// The record of one volume (R1).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    pub volume: VolumeId,
    /// Unique among the volumes that have not been deleted.
    pub name: String,
    /// The PersistentVolumeClaim as `namespace/name`, or empty.
    pub claim: String,
    /// What `holdfast adopt` needs to recreate the PersistentVolume, or empty. It is opaque to the
    /// cluster, and names Secrets but contains none.
    pub binding: String,
    /// Committed size in bytes.
    pub size: u64,
    /// The most recently requested size in bytes, before it was rounded up to `size`. This is the
    /// size that users and Kubernetes see.
    pub requested_size: u64,
    /// The size at creation, so that a repeated `CreateVolume` is still recognised after an
    /// expansion.
    pub created_size: u64,
    /// The target size while an expansion is in progress (R25).
    pub expanding: Option<u64>,
    /// The desired number of replicas.
    pub repl: u32,
    /// The preferred pool class, or `None` for any.
    pub class: Option<PoolClass>,
    pub fs_type: Option<FsType>,
    /// Whether the volume should only be used on nodes that have one of its replicas.
    pub pinned: bool,
    pub constraints: Constraints,
    /// The volume's initial contents; `None` for zeros.
    pub source: Option<Source>,
    /// The bytes that are reserved in the pool of each replica that the source has to be copied to.
    pub source_bytes: u64,
    pub lifecycle: Lifecycle,
    /// The highest epoch granted so far.
    pub epoch: Epoch,
    /// The in-sync replicas: those that every acknowledged write has reached.
    pub isr: BTreeSet<ReplicaId>,
    /// Incremented by every command that changes `isr` or must invalidate pending changes to it.
    pub isr_version: IsrVersion,
    /// All replicas, inside and outside the ISR.
    pub replicas: BTreeMap<ReplicaId, Replica>,
    /// How many replicas have been added since the volume was created.
    pub added: u64,
    /// How often the desired replica count, class, topology or limits have changed.
    pub modified: u64,
    pub attachment: Attachment,
    /// Whether the attachment has no block device, because it only serves a snapshot, an offline
    /// rebuild, a revert or an import.
    pub internal: bool,
    /// Whether no engine has been active since the last clean detach, so that all ISR members are
    /// identical (R20).
    pub clean: bool,
    pub limits: Limits,
    /// Tombstones of the most recently deleted or aborted snapshots, oldest first. They remove a
    /// snapshot from a replica that its record did not list (R31).
    pub deleted_snapshots: Vec<SnapshotId>,
    /// Whether a forced recovery kept this record without seeing any ISR member, so that it may be
    /// out of date. The volume cannot be attached until it continues from a single replica (R32).
    pub unconfirmed: bool,
    /// The pools that replicas were last moved out of, oldest first.
    pub vacated: Vec<Vacated>,
    /// The last epoch in which a user or a revert could change the data.
    pub last_written: Epoch,
    /// The latest revert.
    pub revert: Option<Revert>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backups: Option<BackupTimes>,
    /// The progress of a restore from a backup. It stays when the restore is complete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<Restore>,
    #[serde(default, skip_serializing_if = "Losses::is_empty")]
    pub losses: Losses,
    #[serde(default, skip_serializing_if = "Share::was_never_used")]
    pub share: Share,
    /// Its last user has allowed other nodes to begin a migration.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub migratable: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub migration: Option<Migration>,
    /// The first volume of the line that it was cloned or restored from. That volume may no longer exist.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<VolumeId>,
    /// The replicas that are to stay may lack a block that another one has. None is deleted before a
    /// complete scrub has repaired or recorded such blocks (R37).
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub needs_scrub: bool,
}

/// The return of a volume to one of its snapshots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revert {
    pub to: SnapshotId,
    /// The snapshot of the data that it replaces.
    pub undo: SnapshotId,
    /// The epoch in which it was carried out.
    pub done: Option<Epoch>,
}

impl Volume {
    /// The same for all volumes that may share blocks.
    pub(crate) fn family(&self) -> VolumeId {
        self.origin.unwrap_or(self.volume)
    }

    /// The name under which users know the volume: its claim, or else its own name.
    #[must_use]
    pub fn label(&self) -> &str {
        if self.claim.is_empty() { &self.name } else { &self.claim }
    }

    /// The attached node, unless the attachment is internal.
    #[must_use]
    pub fn user(&self) -> Option<NodeId> {
        self.attachment.attached_node().filter(|_| !self.internal)
    }

    /// The server of a shared volume, once it may admit clients. Its first activation may still end
    /// sessions without asking it.
    #[must_use]
    pub fn active_server(&self) -> Option<ShareServer> {
        let is_active = matches!(self.attachment, Attachment::Attached { .. });
        self.share.server.filter(|server| is_active || server.since < self.epoch)
    }

    /// Whether fewer nodes have an in-sync replica than desired.
    #[must_use]
    pub fn degraded(&self) -> bool {
        let in_sync = || self.isr.iter().filter_map(|id| self.replicas.get(id));
        let first = |r: &&Replica| {
            !in_sync().any(|other| other.node == r.node && other.replica < r.replica)
        };
        self.is_replicated() && in_sync().filter(first).count() < self.repl as usize
    }

    /// Whether the ISR has data that must be kept on the desired number of replicas (R27).
    #[must_use]
    pub fn is_replicated(&self) -> bool {
        matches!(self.lifecycle, Lifecycle::Live | Lifecycle::SnapshotsOnly)
    }

    /// Whether only its snapshots remain, and no engine is copying them. It can then spare any ISR member.
    pub(crate) fn is_deleted_and_idle(&self) -> bool {
        self.lifecycle == Lifecycle::SnapshotsOnly && self.attachment.attached_node().is_none()
    }

    /// The target of an unfinished revert. Meanwhile the volume can only be attached internally.
    #[must_use]
    pub fn reverting_to(&self) -> Option<SnapshotId> {
        self.revert
            .filter(|revert| revert.done.is_none() && self.lifecycle == Lifecycle::Live)
            .map(|revert| revert.to)
    }

    /// Whether the volume is deleted from a user's point of view.
    #[must_use]
    pub fn is_deleted(&self) -> bool {
        matches!(self.lifecycle, Lifecycle::SnapshotsOnly | Lifecycle::Deleting)
    }

    /// Whether the volume was created for an image that has not arrived completely.
    #[must_use]
    pub fn is_importing(&self) -> bool {
        self.source == Some(Source::Image)
            && matches!(self.lifecycle, Lifecycle::Creating | Lifecycle::Populating)
    }

    /// The bytes that each replica may eventually need, including a pending expansion.
    #[must_use]
    pub fn reserved(&self) -> u64 {
        self.expanding.unwrap_or(self.size).max(self.size)
    }
}

/// The initial contents of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Source {
    Snapshot(SnapshotId),
    /// Another volume, by way of a hidden snapshot of it.
    Clone {
        volume: VolumeId,
        snapshot: SnapshotId,
    },
    /// An image that a client sends. Only that client can populate the volume.
    Image,
}

impl Source {
    /// The snapshot whose extents the volume starts with.
    #[must_use]
    pub const fn snapshot(&self) -> Option<SnapshotId> {
        match self {
            Self::Snapshot(snapshot) | Self::Clone { snapshot, .. } => Some(*snapshot),
            Self::Image => None,
        }
    }

    /// Whether both describe the same request. The hidden snapshot of a clone is ignored, because
    /// each attempt takes a new one.
    #[must_use]
    pub fn same_request(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Clone { volume, .. }, Self::Clone { volume: other, .. }) => volume == other,
            _ => self == other,
        }
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Snapshot(snapshot) => write!(f, "snapshot {snapshot}"),
            Self::Clone { volume, .. } => write!(f, "volume {volume}"),
            Self::Image => f.write_str("an image"),
        }
    }
}

/// The lifecycle of a snapshot.
///
/// ```text
///  CreateSnapshot --> Creating --SnapshotTaken--> Ready --DeleteSnapshot--> Deleting --> gone
///                        |                          |        (last SnapshotDropped) ^
///                        +--AbortSnapshot--> gone   +---- (last replica removed) ---+
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotState {
    /// The snapshot is being taken, and no replica is recorded for it yet.
    Creating,
    /// Every member of the volume's ISR has the snapshot.
    Ready,
    /// The replicas are dropping the snapshot.
    Deleting,
}

impl SnapshotState {
    /// A short description for messages.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Creating => "being taken",
            Self::Ready => "ready",
            Self::Deleting => "being deleted",
        }
    }
}

/// A point-in-time image of a volume (R26). Each attempt to take one has its own id, which is never
/// reused. On a replica, a snapshot is a generation of the extent map.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    pub snapshot: SnapshotId,
    /// Unique among the snapshots that are neither hidden nor being deleted.
    pub name: String,
    /// The volume's record exists for as long as the snapshot's does.
    pub volume: VolumeId,
    /// The volume's size in bytes when the snapshot was taken.
    pub size: u64,
    /// The volume's requested size at that time. A new volume with this requested size is large
    /// enough for the snapshot.
    pub requested_size: u64,
    pub fs_type: Option<FsType>,
    /// When the attempt began, by the proposer's clock.
    pub created_unix_ms: u64,
    pub state: SnapshotState,
    /// The volume's replicas that have the snapshot. Empty only while it is being taken.
    pub replicas: BTreeSet<ReplicaId>,
    /// Whether the snapshot is invisible to users: it serves a clone, or its group is incomplete.
    pub hidden: bool,
    /// The VolumeSnapshot as `namespace/name`, or empty.
    pub claim: String,
    /// `None` again once the group has been deleted.
    pub group: Option<GroupSnapshot>,
    /// Orders the snapshots of a volume without a clock. `None` before cluster version 3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sequence: Option<u64>,
}

impl Snapshot {
    /// Whether users see the snapshot.
    #[must_use]
    pub fn is_visible(&self) -> bool {
        !self.hidden && self.state != SnapshotState::Deleting
    }
}

/// The members of the Raft group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    pub voters: BTreeSet<NodeId>,
    pub learners: BTreeSet<NodeId>,
}

impl Membership {
    /// Whether the node is a voter or a learner.
    #[must_use]
    pub fn contains(&self, node: NodeId) -> bool {
        self.voters.contains(&node) || self.learners.contains(&node)
    }
}

/// Everything the cluster agrees on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    /// The first field, where [`crate::Versions::check_encoded`] finds it.
    pub version: ClusterVersion,
    /// Raft index of the last applied entry.
    pub applied: u64,
    /// The term of that entry.
    pub applied_term: u64,
    pub lineage: Lineage,
    /// Raft members as of `applied`.
    pub membership: Membership,
    pub nodes: Shared<BTreeMap<NodeId, Node>>,
    /// Ids of removed nodes, which are never accepted again.
    pub removed_nodes: BTreeSet<NodeId>,
    pub volumes: Table<VolumeId, Volume>,
    /// Every member of a volume's ISR has all of the volume's ready snapshots.
    pub snapshots: Table<SnapshotId, Snapshot>,
    /// The most recent events, by sequence number.
    pub events: Table<u64, Event>,
    /// The sequence number of the latest event.
    pub last_event: u64,
    /// The wrapped keys. A volume is encrypted if and only if it has an entry here.
    pub keys: Table<VolumeId, WrappedKey>,
    #[serde(default, skip_serializing_if = "Timeline::is_empty")]
    pub timeline: Timeline,
    /// If set, it takes the place of each node's own `node_timeout_seconds`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure_timeout: Option<types::FailureTimeout>,
    /// See [`State::changes_since`]. It stays the last field, because it has no field number.
    #[serde(skip)]
    pub history: History,
}

impl State {
    /// The failure timeout that sets the pace of heartbeats, elections and leases. A node's own timeout
    /// is never below the default, and so does not.
    #[must_use]
    pub fn pace(&self) -> types::FailureTimeout {
        self.failure_timeout.unwrap_or(types::FailureTimeout::DEFAULT)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        codec::decode(bytes)
    }

    #[must_use]
    pub fn position(&self) -> Position {
        Position { applied: self.applied, timeline: self.timeline.clone() }
    }

    /// A hash that is the same on all nodes and in all builds at the same applied index (R33). It leaves
    /// out the events, so that a release may reword them. It takes time in proportion to the state.
    #[must_use]
    pub fn digest(&self) -> u64 {
        let bytes =
            codec::encode(&Self { events: Table::default(), last_event: 0, ..self.clone() });
        types::content_hash(EngineInstance::default(), &bytes.unwrap_or_default()) as u64
    }

    /// The newest cluster version that all members support, including those that are down.
    #[must_use]
    pub fn attainable_version(&self) -> ClusterVersion {
        let newest =
            |id| self.nodes.get(&id).map_or(self.version, |node| node.build.versions.newest);
        self.members().map(newest).min().unwrap_or_default().max(self.version)
    }

    /// The nodes that have a record or are in Raft. Most come twice.
    pub(crate) fn members(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.keys().chain(&self.membership.voters).chain(&self.membership.learners).copied()
    }

    /// Whether an in-sync replica certainly has all acknowledged but unflushed writes. That holds
    /// if its host has not rebooted since an engine found it in sync (R9), or if there are no such writes.
    #[must_use]
    pub fn retains_writes(&self, volume: &Volume, replica: &Replica) -> bool {
        volume.clean || self.pool(replica.location()).is_some_and(|pool| pool.boot == replica.boot)
    }

    /// Whether any ISR member is ready and on a node that is not down.
    #[must_use]
    pub fn has_live_replica(&self, volume: &Volume) -> bool {
        let in_sync = volume.isr.iter().filter_map(|id| volume.replicas.get(id));
        in_sync.into_iter().any(|r| r.state == ReplicaState::Ready && !self.is_unavailable(r))
    }

    /// Finds a ready snapshot of `volume` that `replica` has, and that no other healthy replica on
    /// a node that is up has.
    #[must_use]
    pub fn snapshot_only_on(&self, volume: &Volume, replica: ReplicaId) -> Option<SnapshotId> {
        let within_reach = |id: &ReplicaId| {
            let healthy = |r: &&Replica| r.replica != replica && r.state == ReplicaState::Ready;
            volume.replicas.get(id).filter(healthy).is_some_and(|r| !self.is_unavailable(r))
        };
        self.snapshots_of(volume.volume)
            .filter(|s| s.state == SnapshotState::Ready && s.replicas.contains(&replica))
            .find(|s| !s.replicas.iter().any(within_reach))
            .map(|s| s.snapshot)
    }

    /// The replica in pool `at` from which `snapshot` can be cloned.
    #[must_use]
    pub fn clone_source(&self, snapshot: SnapshotId, at: Location) -> Option<ReplicaId> {
        let is_there = |(_, replica): (_, &Replica)| {
            replica.location() == at && replica.state == ReplicaState::Ready
        };
        self.snapshots
            .get(&snapshot)?
            .replicas
            .iter()
            .copied()
            .find(|id| self.replica(*id).is_some_and(is_there))
    }

    /// All replicas in one pool, with their volumes.
    pub fn replicas_in(&self, at: Location) -> impl Iterator<Item = (&Volume, &Replica)> {
        self.replicas_on(at.node).filter(move |(_, r)| r.pool == at.pool)
    }

    #[must_use]
    pub fn pool(&self, at: Location) -> Option<&PoolInfo> {
        self.nodes.get(&at.node)?.pool(at.pool)
    }

    /// All pools, with their nodes.
    pub fn pools(&self) -> impl Iterator<Item = (&Node, &PoolInfo)> {
        self.nodes.values().flat_map(|node| node.pools.iter().map(move |pool| (node, pool)))
    }

    /// The node that has `pool` on record.
    #[must_use]
    pub fn owner_of(&self, pool: PoolId) -> Option<&Node> {
        self.nodes.values().find(|node| node.pool(pool).is_some())
    }

    /// Whether `replica` keeps its node from being removed. An unavailable replica that only had to
    /// be deleted does not: it is in no ISR, and nothing waits for it.
    #[must_use]
    pub fn blocks_removal(&self, replica: &Replica) -> bool {
        replica.state != ReplicaState::Deleting || !self.is_unavailable(replica)
    }

    /// How many replicas prevent `node` from being removed.
    #[must_use]
    pub fn replicas_blocking_removal(&self, node: NodeId) -> usize {
        self.replicas_on(node).filter(|(_, replica)| self.blocks_removal(replica)).count()
    }

    /// Whether the node is marked as down.
    #[must_use]
    pub fn is_down(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|n| n.status == NodeStatus::Down)
    }

    /// Whether `replica` cannot be relied on: its node is down, or its pool is out of service.
    #[must_use]
    pub fn is_unavailable(&self, replica: &Replica) -> bool {
        !self.nodes.get(&replica.node).is_some_and(|node| node.serves(replica.pool))
    }

    /// Events after `sequence`, oldest first.
    pub fn events_after(&self, sequence: u64) -> impl Iterator<Item = &Event> {
        self.events.after(Some(sequence))
    }
}
