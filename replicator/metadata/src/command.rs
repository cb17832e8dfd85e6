//! The commands of the replicated state machine. Each one is a compare-and-set: it carries the
//! epoch or version that its proposer saw, and is refused with a typed reason if the state has
//! moved on (R1).

use crate::backup::Restore;
use crate::codec::{self, CodecError, present};
use crate::constraints::{Constraints, Segment};
use crate::failover::FailoverStep;
use crate::key::WrappedKey;
use crate::node::{Location, NodeInfo};
use crate::share::Session;
use crate::state::{Snapshot, Source, Volume};
use crate::version::ClusterVersion;
use crate::words::{FsType, PoolClass, PoolMode};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use types::{
    BootId, EngineInstance, Epoch, GroupSnapshotId, InSync, Incarnation, IsrVersion, NodeId,
    PoolId, ReplicaId, SnapshotId, VolumeId,
};

/// A replica to be created. The proposer generates the ids, which are never reused (R11).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewReplica {
    pub replica: ReplicaId,
    /// Distinguishes this replica's data from any other data under the same id (R11).
    pub incarnation: Incarnation,
    /// The node and the pool that [`crate::placement::place`] chose.
    pub node: NodeId,
    pub pool: PoolId,
    /// See [`crate::Replica::seed`]. The first replicas of a volume have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seed: Option<SnapshotId>,
}

/// A replica as its pool has it, which may differ from its record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundReplica {
    pub replica: ReplicaId,
    pub sealed: Epoch,
    /// Bytes.
    pub size: u64,
    pub snapshots: Vec<SnapshotId>,
    /// Whether a resync of it has begun and not finished.
    pub partly_resynced: bool,
}

/// An orphan replica and the volume that it is to become (R31).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Adoption {
    /// The volume id that the replica has in its pool.
    pub volume: VolumeId,
    pub name: String,
    pub node: NodeId,
    pub pool: PoolId,
    pub incarnation: Incarnation,
    pub found: FoundReplica,
    /// Whether the replica has only snapshots, because its volume had been deleted.
    pub snapshots_only: bool,
    /// The last record in the pool's catalog, from which the parameters are restored.
    pub former: Option<Volume>,
    /// The records of the replica's snapshots.
    pub snapshots: Vec<Snapshot>,
    pub key: Option<WrappedKey>,
}

/// One entry of the Raft log. A proposer that did not learn the outcome of a command may safely
/// propose it again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Records a node's addresses and pools, and marks the node as up. Refused if the id belongs to
    /// a removed node, if the name or a pool belongs to another node, or if a pool that has replicas
    /// is left out (R11).
    RegisterNode(NodeInfo),
    /// Records a node before it joins Raft, so that the other nodes can reach it.
    AddNode {
        /// An id that has never been used.
        node: NodeId,
        name: String,
        /// `ip:port` of the node's control API.
        control_address: String,
    },
    /// Removes a node; its id can never be used again. Refused while the node has replicas or
    /// attached volumes, or is a Raft member. If the node is down, replicas that it still had to
    /// delete are dropped from the state.
    RemoveNode { node: NodeId },
    /// Marks a node as down because the leader has missed its heartbeats. This never changes an
    /// ISR. Refused if it would leave no quorum of voters that are up.
    NodeDown { node: NodeId },
    /// Marks a node that was down as up again.
    NodeUp {
        node: NodeId,
        /// Identifies the current run of the node's daemon.
        process: EngineInstance,
    },

    /// Creates a volume. Idempotent by name: repeating the command with the same name, size,
    /// replica count, class, filesystem and source returns the existing volume.
    CreateVolume {
        /// The id to use if the volume does not exist yet.
        volume: VolumeId,
        /// 1 to 128 printable bytes.
        name: String,
        /// Size in bytes, a multiple of 1 MiB.
        size: u64,
        /// The size in bytes before rounding, at most `size`.
        requested_size: u64,
        /// The PersistentVolumeClaim as `namespace/name`, or empty. Informational only.
        claim: String,
        /// The number of replicas, 1 to 3.
        repl: u32,
        /// The preferred pool class, or `None` for any.
        class: Option<PoolClass>,
        /// The filesystem to create when the volume is first staged.
        fs_type: Option<FsType>,
        /// Whether the volume should only be used on nodes that have one of its replicas.
        pinned: bool,
        constraints: Constraints,
        /// The initial contents: a ready snapshot no larger than the volume, or `None` for zeros.
        source: Option<Source>,
        /// See [`crate::Volume::source_bytes`].
        source_bytes: u64,
        /// Exactly `repl` replicas, on different nodes.
        ///
        /// With a snapshot as the source, those in its pools share its extents and form the ISR, and the others
        /// are rebuilt. If none may stay in such a pool, one more follows that is there only until then.
        replicas: Vec<NewReplica>,
        /// Whether the volume is encrypted. Must match the source, if there is one.
        encrypted: bool,
    },
    /// Reports that a node has created a replica. Once all replicas exist, the volume can be
    /// attached, or receive its image.
    ReplicaReady { replica: ReplicaId },
    /// Reports that a replica is missing or outdated (R11). If the volume is not attached, the
    /// replica leaves the ISR unless it is the last member. Otherwise the engine shrinks the ISR.
    ReplicaFailed {
        replica: ReplicaId,
        /// A human-readable cause.
        reason: String,
    },
    /// Like `ReplicaFailed`, for a replica that went back in time within one epoch. Its seal cannot
    /// prove that the right data are back, so `ReplicaRestored` never accepts it.
    ReplicaRolledBack { replica: ReplicaId, reason: String },
    /// Reports that a failed replica is in its pool again, sealed at `sealed` (R11).
    ReplicaRestored { replica: ReplicaId, sealed: Epoch },
    /// Replaces the dead pool `old` of `node` by the empty pool `new`, and drops its replicas. An ISR
    /// member that cannot leave the ISR yet, or is its last, is marked as failed instead.
    ReplacePool { node: NodeId, old: PoolId, new: PoolId },
    /// Cordons, drains or reactivates a pool. The last command wins.
    SetPoolMode { at: Location, mode: PoolMode },
    /// Forgets the replicas of a pool, if they only had to be deleted, and keeps new ones out. The
    /// pool's record goes when its node stops reporting it; the last heartbeat would restore it now.
    RemovePool { at: Location },
    /// Adds a replica outside the ISR to an existing volume (R27).
    AddReplica {
        volume: VolumeId,
        /// The value of [`crate::Volume::added`] that the proposer saw. It stops a delayed
        /// duplicate from recreating a replica that has since been removed (R11).
        added: u64,
        replica: NewReplica,
    },
    /// Removes a replica that is outside the ISR; its node then deletes it (R27). The ISR must be
    /// the one that the proposer saw, because an ISR that has shrunk since may need the replica
    /// again. For a deleted volume with snapshots, each snapshot must also exist on another healthy
    /// replica on a node that is up.
    RemoveReplica {
        volume: VolumeId,
        replica: ReplicaId,
        /// The version that the proposer saw.
        isr_version: IsrVersion,
    },
    /// Pauses or resumes the resync of a replica that is outside the ISR. If a delayed duplicate
    /// reverses a later decision, the leader decides again.
    PauseResync { replica: ReplicaId, paused: bool },
    /// Deletes a volume that cannot be populated, and records `reason` in an event. Refused if the
    /// volume has been completed meanwhile.
    AbortPopulate { volume: VolumeId, reason: String },
    /// Changes a volume's desired replica count or pool class. The leader then adds, moves and
    /// releases replicas to match. A field that is `None` stays unchanged.
    ModifyVolume {
        volume: VolumeId,
        /// The value of [`crate::Volume::modified`] that the proposer saw. It stops a delayed
        /// duplicate from undoing a newer change.
        modified: u64,
        /// The number of replicas, 1 to 3.
        repl: Option<u32>,
        /// The pool class; `Some(None)` means any.
        #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "present")]
        class: Option<Option<PoolClass>>,
    },
    /// Changes a volume's I/O limits. `None` leaves a limit unchanged, and `Some(None)` removes it.
    LimitVolume {
        volume: VolumeId,
        /// As for [`Command::ModifyVolume`].
        modified: u64,
        /// The new [`crate::Limits::iops`].
        #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "present")]
        iops: Option<Option<u64>>,
        /// The new [`crate::Limits::bandwidth`].
        #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "present")]
        bandwidth: Option<Option<u64>>,
        /// The new [`crate::Limits::io_timeout`].
        #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "present")]
        io_timeout: Option<Option<u64>>,
        /// The new [`crate::Limits::write_through`].
        write_through: Option<bool>,
    },
    /// Sets [`crate::Volume::claim`] and [`crate::Volume::binding`]. The last command wins: the
    /// controller repeats it while the record differs from Kubernetes.
    BindVolume { volume: VolumeId, claim: String, binding: String },
    /// Sets [`crate::Snapshot::claim`].
    BindSnapshot { snapshot: SnapshotId, claim: String },
    /// Replaces an in-sync replica with one in another pool. `from` can be released only after `to`
    /// has been created and resynced.
    MoveReplica {
        volume: VolumeId,
        /// As for [`Command::AddReplica`].
        added: u64,
        from: ReplicaId,
        to: NewReplica,
    },
    /// Takes a surplus replica out of the ISR and has its node delete it. Requires that the desired
    /// number of other replicas are in sync on nodes that are up. The engine does not have to
    /// agree: until it learns of the change, it merely writes to more replicas than necessary.
    ReleaseReplica {
        volume: VolumeId,
        replica: ReplicaId,
        /// The version that the proposer saw.
        isr_version: IsrVersion,
    },
    /// Deletes a volume, and succeeds if there is none. Refused while the volume is attached to a
    /// live node (except for populating it), and while a snapshot of it is being taken. A volume
    /// with ready snapshots becomes [`crate::Lifecycle::SnapshotsOnly`] and disappears with its
    /// last snapshot.
    DeleteVolume {
        volume: VolumeId,
        /// Delete the volume only if its creation has not finished. A creator that has timed out
        /// sets this, because a retry may have completed the volume in the meantime.
        only_if_incomplete: bool,
    },
    /// Reports that a node has deleted a replica and freed its space. The record of a deleted
    /// volume is dropped with its last replica.
    ReplicaDeleted { replica: ReplicaId },
    /// Records the intent to expand a volume (R25). The new size is committed once the replicas
    /// have been resized.
    ExpandBegin {
        volume: VolumeId,
        /// The new size in bytes, a multiple of 1 MiB. A size at or below the current one succeeds
        /// without effect.
        size: u64,
        /// The size in bytes before rounding, at most `size`.
        requested_size: u64,
    },
    /// Reports that a replica has durably been resized to `size` bytes. The size is committed once
    /// all ISR members have reported it.
    ReplicaResized { replica: ReplicaId, size: u64 },

    /// Grants the next epoch to a new attachment (R2). From then on, all commands of the old epoch
    /// are refused.
    BeginAttach {
        volume: VolumeId,
        /// The node that will run the engine.
        node: NodeId,
        instance: EngineInstance,
        /// The epoch that the proposer saw. The granted epoch is one higher.
        expected_epoch: Epoch,
        /// Attach without a block device, to snapshot, revert or rebuild a detached volume or to import a
        /// new one. Other attaches wait until it ends. An internal attach never takes a volume away
        /// from a user.
        internal: bool,
    },
    /// Reports that the engine has sealed and reconciled the replicas in `isr`, so that I/O may
    /// start (R2).
    Activate {
        volume: VolumeId,
        /// The epoch granted by [`Command::BeginAttach`].
        epoch: Epoch,
        instance: EngineInstance,
        /// The new ISR, a non-empty subset of the committed one.
        isr: Vec<InSync>,
        /// The version that the proposer saw.
        isr_version: IsrVersion,
    },
    /// Ends an attachment.
    Detach {
        volume: VolumeId,
        epoch: Epoch,
        instance: EngineInstance,
        /// Whether all writes were flushed and the last era was closed on every ISR member (R20).
        clean: bool,
    },
    /// Takes a volume away from a node that is down, by raising its epoch (R7).
    Fence {
        volume: VolumeId,
        /// The epoch that the proposer saw.
        expected_epoch: Epoch,
    },
    /// Reports that an ISR member has been sealed: it durably refuses epochs below `epoch` (R3,
    /// R7).
    FenceSealed {
        volume: VolumeId,
        /// The fence's epoch.
        epoch: Epoch,
        replica: ReplicaId,
    },
    /// Removes members from the ISR. Must commit before a write that they missed is acknowledged
    /// (R4).
    ShrinkIsr {
        volume: VolumeId,
        /// The attachment's epoch.
        epoch: Epoch,
        /// The version that the proposer saw.
        isr_version: IsrVersion,
        /// The members to remove; at least one must remain.
        remove: Vec<ReplicaId>,
    },
    /// Adds a replica to the ISR, unless the ISR already has the desired size and needs none of its
    /// blocks (R37). The replica must be in sync (R5) and have all ready snapshots of the volume; it is
    /// recorded as a replica of each of them.
    ///
    /// From cluster version 3, it also records the new boot id of a member that the engine has kept
    /// through a reboot (R10). The ISR and its version then stay as they are.
    GrowIsr {
        volume: VolumeId,
        /// The attachment's epoch.
        epoch: Epoch,
        /// The version that the proposer saw.
        isr_version: IsrVersion,
        add: InSync,
        /// Its resync has met a bad block on a source, which sets [`Volume::needs_scrub`].
        #[serde(default, skip_serializing_if = "core::ops::Not::not")]
        met_damage: bool,
    },

    /// Starts one attempt to take a snapshot of a live volume (R26). Idempotent by name: a ready
    /// snapshot with the same name and volume is returned, and one that is still being taken makes
    /// the command fail.
    CreateSnapshot {
        /// A new id for each attempt.
        snapshot: SnapshotId,
        /// 1 to 128 printable bytes; not validated if `hidden`.
        name: String,
        volume: VolumeId,
        /// The proposer's wall-clock time. Informational only.
        created_unix_ms: u64,
        /// Whether the snapshot only serves a clone. It is then invisible, and is deleted once the
        /// clone exists.
        hidden: bool,
    },
    /// Reports that the snapshot is durable on `replicas`, which must include the whole ISR. The
    /// volume must still be attached at `epoch` and have the size that it had when the attempt
    /// began.
    SnapshotTaken {
        snapshot: SnapshotId,
        /// The epoch of the engine that took the snapshot.
        epoch: Epoch,
        /// The ISR version at the time of the snapshot.
        isr_version: IsrVersion,
        replicas: Vec<ReplicaId>,
    },
    /// Aborts an attempt. Refused if the snapshot is already ready; succeeds if there is no such
    /// snapshot.
    AbortSnapshot { snapshot: SnapshotId },
    /// Deletes a snapshot, or aborts it if it is still being taken. Succeeds if there is no such
    /// snapshot. Refused for a member of a group, and while a volume is being created from it or reverted.
    DeleteSnapshot { snapshot: SnapshotId },
    /// Makes hidden, ready snapshots of different volumes visible as a group, all or none. Each is
    /// named `GROUP.VOLUME`, or by its id if that name is too long or in use.
    CommitGroup { group: GroupSnapshotId, name: String, members: Vec<SnapshotId> },
    /// Deletes all members of a group, or none. Succeeds if there is no such group.
    DeleteGroup { group: GroupSnapshotId },
    /// Reports that a node has dropped a deleted snapshot from one replica. The snapshot's record
    /// is dropped with its last replica.
    SnapshotDropped { snapshot: SnapshotId, replica: ReplicaId },
    /// Reports that a new volume has been populated from an image and flushed on its ISR. It can
    /// now be attached.
    Populated {
        volume: VolumeId,
        /// The epoch of the internal attachment that populated the volume.
        epoch: Epoch,
    },
    /// Decides that a volume without a user returns to its snapshot `to`. It gets no user until
    /// [`Self::Reverted`]; see [`crate::State::check_revert`].
    BeginRevert {
        volume: VolumeId,
        /// [`crate::Volume::last_written`], as it was while the volume had no user, before `undo` was taken.
        last_written: Epoch,
        to: SnapshotId,
        /// A hidden snapshot of the present data, which becomes visible as `undo_name`.
        undo: SnapshotId,
        undo_name: String,
    },
    /// Reports that the engine of `epoch` has durably reverted every ISR member.
    Reverted { volume: VolumeId, epoch: Epoch, to: SnapshotId },
    /// Records when a step of a failover happened, by the proposer's clock. Informational only.
    RecordFailover {
        volume: VolumeId,
        /// The fence's epoch.
        epoch: Epoch,
        /// The node that went down, was sealed, or took over the volume, depending on the step.
        node: NodeId,
        step: FailoverStep,
        /// Milliseconds since the Unix epoch.
        unix_ms: u64,
    },
    /// Records an operator's action as an event. Informational only.
    RecordAction {
        /// The volume that the action concerns, if any.
        volume: Option<VolumeId>,
        /// Names the user and the action.
        message: String,
    },
    /// The operator's override of R2: makes `from` the only ISR member, at a new epoch. The records
    /// of replicas that may be newer are dropped, and so are the snapshots that `from` lacks.
    /// Refused while an in-sync replica is available.
    SalvageVolume {
        volume: VolumeId,
        /// The version that the operator saw.
        isr_version: IsrVersion,
        from: FoundReplica,
        /// Names the operator.
        user: String,
    },
    /// Reports that a replica is larger or sealed later than its volume, so that it has a history
    /// which the metadata lack (R31). If it is in sync the volume continues from it, and otherwise
    /// it becomes an orphan. Does nothing if the reporter's state was merely behind.
    ReplicaAhead {
        found: FoundReplica,
        /// The volume's key in the pool's catalog.
        key: Option<WrappedKey>,
    },
    /// Creates a volume from an orphan replica (R31).
    AdoptReplica(Box<Adoption>),
    /// Records an orphan snapshot, which all ISR members of its volume must have (R31).
    AdoptSnapshot(Snapshot),
    /// Has all replicas of a volume drop an orphan snapshot (R31).
    DeleteOrphanSnapshot { volume: VolumeId, snapshot: SnapshotId },
    /// Stores an encrypted volume's first key, or the same key wrapped with a new passphrase. Also
    /// applies to a deleted volume with snapshots.
    SetKey {
        volume: VolumeId,
        /// Its generation must be one higher than the current one.
        key: WrappedKey,
    },
    /// Records that a suspended node asks for a new Raft log. Any state that includes this command
    /// may become that log (R32).
    Rejoin {
        node: NodeId,
        /// The node's pool may be an older image, so its replicas leave the ISR where they can.
        rolled_back: bool,
        /// The current boot ids of its pools.
        boots: Vec<BootId>,
    },
    /// Gives the replicas of `old` to the node that now has its pools, and removes `old`, which must
    /// be down, fenced and no longer a Raft member.
    ReplaceNode { old: NodeId, new: NodeInfo },
    /// Drops the records of all replicas on a node that is down, so that it can be removed. Refused
    /// if a volume or snapshot depends on one of them.
    AbandonReplicas { node: NodeId },
    /// Replaces a volume's allowed topology. The leader then moves the replicas that are outside.
    RestrictVolume {
        volume: VolumeId,
        /// The current [`Volume::modified`].
        modified: u64,
        allowed: BTreeSet<Segment>,
    },
    /// Raises the cluster version, if all members support it (R33).
    FinalizeUpgrade { version: ClusterVersion },
    /// Updates [`Volume::backups`]. The backup of an earlier snapshot does not replace that of a later one.
    RecordBackup {
        volume: VolumeId,
        last_unix_ms: u64,
        due_unix_ms: Option<u64>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        sequence: Option<u64>,
    },
    /// Records how far the engine of `epoch` has restored a backup into a volume that is being populated.
    RecordRestore { volume: VolumeId, epoch: Epoch, restore: Restore },
    /// Adds `lost` to [`Volume::losses`], in place of the entries between the two byte offsets, where the
    /// volume and all its snapshots have been checked.
    RecordLoss {
        volume: VolumeId,
        checked_from: u64,
        checked_to: u64,
        lost: Vec<types::LostBlocks>,
    },
    /// Sets [`crate::Losses::replicas_differ`].
    RecordComparison { volume: VolumeId, replicas_differ: bool },
    /// Stops reporting the recorded lost blocks of these snapshots of the volume. From cluster version 4,
    /// it also deletes the former ISR members that lack one of them (R37).
    AcceptLoss { volume: VolumeId, snapshots: BTreeSet<SnapshotId> },

    /// Makes `node` a client of the volume, in place of its previous session (R35). `session` must
    /// follow [`crate::Share::last_session`], so that a delayed duplicate revives no session.
    JoinShare { volume: VolumeId, node: NodeId, session: Session },
    /// Ends a session of `node`, unless it is being fenced.
    LeaveShare { volume: VolumeId, node: NodeId, session: Session },
    /// Reports that the server of `epoch` listens on `port`, and that no request of the fenced sessions
    /// in `cut_off` can reach the filesystem any more.
    ConfirmShare { volume: VolumeId, epoch: Epoch, port: u16, cut_off: Vec<Session> },
    /// Fences a session whose node is down, and the volume too if that node is the server.
    FenceClient { volume: VolumeId, session: Session },

    /// The user of `epoch` allows other nodes to begin a migration (R36).
    AllowMigration { volume: VolumeId, epoch: Epoch },
    /// Makes `node` the target of a migration from the user of `epoch`.
    BeginMigration { volume: VolumeId, epoch: Epoch, node: NodeId, id: EngineInstance },
    /// Ends a migration of which `node` is the source or the target.
    EndMigration { volume: VolumeId, node: NodeId, id: EngineInstance },
    /// Ends the migration to `target`, which must be down and must not have attached the volume.
    AbortMigration { volume: VolumeId, target: NodeId },

    /// Updates [`Volume::losses`], and has the volume's relatives check the blocks that are newly lost.
    /// It replaces [`Self::RecordLoss`].
    ReportLoss { volume: VolumeId, report: crate::LossReport },
    /// Clears [`Volume::needs_scrub`]. The members of this ISR have been scrubbed completely, and what they
    /// have lost is recorded.
    Scrubbed { volume: VolumeId, epoch: Epoch, isr_version: IsrVersion },

    /// Sets [`crate::State::failure_timeout`].
    SetFailureTimeout { timeout: Option<types::FailureTimeout> },
}

impl Command {
    /// The cluster version that introduced the command, or a field of it that is set. Before that
    /// version it must not enter the log, where older members could not apply it (R33).
    #[must_use]
    pub const fn since(&self) -> ClusterVersion {
        match self {
            Self::GrowIsr { met_damage: true, .. }
            | Self::ReportLoss { .. }
            | Self::Scrubbed { .. }
            | Self::SetFailureTimeout { .. } => ClusterVersion::LAST_COPY,
            _ => ClusterVersion::FIRST,
        }
    }

    /// Decodes a log entry into the time of its proposal, in Unix milliseconds, and its command.
    pub(crate) fn from_entry(data: &[u8]) -> Result<(u64, Self), CodecError> {
        codec::decode(data)
    }
}
