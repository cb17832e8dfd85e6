//! Authorizes nodes: which node may propose a command, and which may use an epoch at a replica. A
//! node may only act on its own behalf, and has no administrative commands
//! (docs/internals/decisions/authorization.md).
//!
//! These checks only refuse additional requests. Keeping two writers apart is the job of the seal
//! (R3), and must never depend on this module.

#[cfg(test)]
mod tests;

use crate::fence::fence_instance;
use core::cmp::Ordering;
use metadata::{Attachment, Command, FailoverStep, Lifecycle, State};
use types::{EngineInstance, Epoch, NodeId, SnapshotId, VolumeId};

/// Why the leader refuses to propose a command for another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Denial {
    /// Only the leader itself may issue this command.
    LeaderOnly,
    /// The command is for an administrator or a controller, whose call the leader itself must serve.
    Administrative,
    /// The node must show that an administrator has asked it for this command.
    NeedsMandate,
    /// The command concerns the attachment or the pool of this other node.
    BelongsTo(NodeId),
    /// The epoch has not been granted yet, and may belong to another node by the time the command
    /// is applied.
    NotGranted(Epoch),
    /// Probably a delayed but honest report from a node that used to have the volume attached. The
    /// engine of the current epoch detects failures itself.
    Late { volume: VolumeId, current: Epoch },
}

/// Whether `node` has joined and was not removed. An initial voter has no record before its first heartbeat.
#[must_use]
pub fn is_member(state: &State, node: NodeId) -> bool {
    state.nodes.contains_key(&node) || state.membership.contains(node)
}

/// Whether `node` has a replica of `volume` or has it attached, and so sees its data in any case.
#[must_use]
pub fn has_data_of(state: &State, node: NodeId, volume: VolumeId) -> bool {
    state.volumes.get(&volume).is_some_and(|record| {
        record.attachment.attached_node() == Some(node)
            || record.replicas.values().any(|replica| replica.node == node)
    })
}

/// Checks whether `proposer`, which is not the leader, may have `command` proposed. A denial is
/// final only if `state` was read behind a read index (R6).
#[must_use]
pub fn denial(state: &State, proposer: NodeId, command: &Command) -> Option<Denial> {
    let only = |node: NodeId| (node != proposer).then_some(Denial::BelongsTo(node));
    let only_attached = |volume: &VolumeId, epoch: &Epoch| {
        let record = state.volumes.get(volume)?;
        match epoch.cmp(&record.epoch) {
            // Applying will refuse it (R1), which is how the node learns that it was superseded.
            Ordering::Less => None,
            Ordering::Equal => only(record.attachment.attached_node()?),
            Ordering::Greater => Some(Denial::NotGranted(*epoch)),
        }
    };
    // For commands without an epoch, which an honest node may send just after it has lost the volume.
    let late_unless_attached = |volume: &VolumeId| {
        let record = state.volumes.get(volume)?;
        if record.attachment.attached_node() == Some(proposer) {
            return None;
        }
        Some(Denial::Late { volume: *volume, current: record.epoch })
    };
    // There is no wildcard, so that each new command needs a decision.
    match command {
        Command::RegisterNode(_)
        | Command::NodeUp { .. }
        | Command::FinalizeUpgrade { .. }
        | Command::Rejoin { .. }
        | Command::ReplaceNode { .. }
        | Command::NodeDown { .. }
        | Command::FenceSealed { .. }
        | Command::AddReplica { .. }
        | Command::RemoveReplica { .. }
        | Command::PauseResync { .. }
        | Command::BeginRevert { .. }
        | Command::AbortPopulate { .. }
        | Command::ReleaseReplica { .. } => Some(Denial::LeaderOnly),
        Command::BeginAttach { node, .. }
        | Command::JoinShare { node, .. }
        | Command::LeaveShare { node, .. }
        | Command::BeginMigration { node, .. }
        | Command::EndMigration { node, .. }
        | Command::ReplacePool { node, .. } => only(*node),
        Command::Activate { volume, epoch, .. }
        | Command::Detach { volume, epoch, .. }
        | Command::ShrinkIsr { volume, epoch, .. }
        | Command::GrowIsr { volume, epoch, .. }
        | Command::Scrubbed { volume, epoch, .. }
        | Command::ConfirmShare { volume, epoch, .. }
        | Command::AllowMigration { volume, epoch }
        | Command::Reverted { volume, epoch, .. }
        | Command::RecordRestore { volume, epoch, .. }
        | Command::Populated { volume, epoch } => only_attached(volume, epoch),
        Command::SnapshotTaken { snapshot, epoch, .. } => {
            only_attached(&state.snapshots.get(snapshot)?.volume, epoch)
        }
        Command::ReplicaReady { replica }
        | Command::ReplicaRestored { replica, .. }
        | Command::ReplicaResized { replica, .. }
        | Command::ReplicaDeleted { replica }
        | Command::SnapshotDropped { replica, .. } => only(state.replica(*replica)?.1.node),
        Command::ReplicaAhead { found, .. } => only(state.replica(found.replica)?.1.node),
        Command::SalvageVolume { from, .. } => {
            let foreign = state.replica(from.replica).and_then(|(_, replica)| only(replica.node));
            foreign.or(Some(Denial::NeedsMandate))
        }
        Command::RemovePool { at } => only(at.node),
        Command::AdoptReplica(adoption) => only(adoption.node).or(Some(Denial::NeedsMandate)),
        Command::AdoptSnapshot(_) | Command::DeleteOrphanSnapshot { .. } => {
            Some(Denial::NeedsMandate)
        }
        // If the volume is not attached, any node may report this: the attach that found the
        // failure may have been aborted since.
        Command::ReplicaFailed { replica, .. } | Command::ReplicaRolledBack { replica, .. } => {
            let (record, replica) = state.replica(*replica)?;
            let attached = record.attachment.attached_node()?;
            if proposer == replica.node || proposer == attached {
                return None;
            }
            Some(Denial::Late { volume: record.volume, current: record.epoch })
        }
        Command::SetKey { volume, key } => {
            // The first key must be stored before the first attach. It cannot replace another.
            let is_first = key.generation == 1
                && state.volumes.get(volume)?.lifecycle != Lifecycle::Populating;
            if is_first { None } else { late_unless_attached(volume) }
        }
        // A node with a replica finds lost blocks when it serves a backup.
        Command::RecordLoss { volume, .. } | Command::ReportLoss { volume, .. }
            if has_data_of(state, proposer, *volume) =>
        {
            None
        }
        Command::RecordLoss { volume, .. }
        | Command::ReportLoss { volume, .. }
        | Command::RecordComparison { volume, .. }
        | Command::AcceptLoss { volume, .. } => late_unless_attached(volume),
        Command::RecordFailover {
            node,
            step: FailoverStep::Attached | FailoverStep::Written,
            ..
        } if *node == proposer => None,
        // The first step of attaching a volume whose node is down. Applying refuses it for any other.
        Command::Fence { .. } => None,
        // The leader marks the message as the proposer's.
        Command::RecordAction { .. } => None,
        // The no-op with which a node catches up.
        Command::AbortSnapshot { snapshot } if *snapshot == SnapshotId::default() => None,
        Command::AddNode { .. }
        | Command::RemoveNode { .. }
        | Command::AbandonReplicas { .. }
        | Command::SetPoolMode { .. }
        | Command::SetFailureTimeout { .. }
        | Command::CreateVolume { .. }
        | Command::ModifyVolume { .. }
        | Command::LimitVolume { .. }
        | Command::RestrictVolume { .. }
        | Command::ExpandBegin { .. }
        | Command::DeleteVolume { .. }
        | Command::MoveReplica { .. }
        | Command::BindVolume { .. }
        | Command::BindSnapshot { .. }
        | Command::CreateSnapshot { .. }
        | Command::AbortSnapshot { .. }
        | Command::DeleteSnapshot { .. }
        | Command::CommitGroup { .. }
        | Command::DeleteGroup { .. }
        | Command::FenceClient { .. }
        | Command::AbortMigration { .. }
        | Command::RecordBackup { .. }
        | Command::RecordFailover { .. } => Some(Denial::Administrative),
    }
}

/// What a node claims when it opens a session with a replica.
#[derive(Clone, Copy, Debug)]
pub struct Claim {
    /// The node, as identified by its certificate.
    pub node: NodeId,
    pub volume: VolumeId,
    /// The epoch that the replica is asked to seal.
    pub epoch: Epoch,
    /// The instance that seals for a fence (R7), or `None` for an engine.
    pub sealer: Option<EngineInstance>,
}

/// How a [`Claim`] compares with the applied state. The first three results hold even if the state
/// is stale, because each epoch is granted only once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimStatus {
    /// Raft has granted the epoch to the claimant.
    Granted,
    /// The claimed epoch has ended. Carries the volume's current epoch.
    Superseded(Epoch),
    /// The epoch belongs to another node or to a fence.
    Foreign,
    /// The state is older than the claim, and the claim is the expected next step of an attach or a
    /// failover.
    Plausible,
    /// The state is older than the claim, and the claim would take the volume from a live node or
    /// skip epochs.
    Doubtful,
}

/// Checks `claim` against the applied state of the replica's node, whose current Raft leader is
/// `leader`.
#[must_use]
pub fn check_claim(state: &State, leader: Option<NodeId>, claim: &Claim) -> ClaimStatus {
    let Some(record) = state.volumes.get(&claim.volume) else { return ClaimStatus::Plausible };
    let attached = record.attachment.attached_node();
    if claim.epoch > record.epoch {
        let in_turn = match attached.filter(|attached| *attached != claim.node) {
            None => claim.epoch == record.epoch.next(),
            // One epoch for the fence, and one for the attach.
            Some(attached) => state.is_down(attached) && claim.epoch <= record.epoch.next().next(),
        };
        // A doubt is resolved by asking the leader, which is pointless if there is none or if it is
        // the claimant.
        let plausible = in_turn || leader.is_none_or(|leader| leader == claim.node);
        return if plausible { ClaimStatus::Plausible } else { ClaimStatus::Doubtful };
    }
    if claim.epoch < record.epoch || record.attachment == Attachment::Detached {
        return ClaimStatus::Superseded(record.epoch);
    }
    let granted = match claim.sealer {
        // Any node may seal a committed fence, because a former leader may still be working on it.
        Some(instance) => {
            attached.is_none() && instance == fence_instance(claim.volume, claim.epoch)
        }
        None => attached == Some(claim.node),
    };
    if granted { ClaimStatus::Granted } else { ClaimStatus::Foreign }
}
