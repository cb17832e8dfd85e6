//! A node acts for itself only: who may propose a command, and who may use an epoch at a copy
//! (docs/decisions/0037-a-node-acts-for-itself.md).
//!
//! It must never be what keeps two writers apart: that is the seal (R3). It only refuses more.

#[cfg(test)]
mod tests;

use crate::fence::fence_instance;
use core::cmp::Ordering;
use metadata::{Attachment, Command, State};
use types::{EngineInstance, Epoch, NodeId, VolumeId};

/// Why a node may not have the leader propose a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Objection {
    /// The leader decides that by itself.
    LeaderOnly,
    /// It concerns the attachment or the disk of this other node.
    BelongsTo(NodeId),
    /// Nobody has that epoch yet; by the time it is applied another node may.
    NotGranted(Epoch),
    /// What a former holder may say late, in good faith. The engine of the `current` epoch looks for itself.
    Late {
        /// The volume.
        volume: VolumeId,
        /// Its epoch.
        current: Epoch,
    },
}

/// Why `proposer`, who does not lead, may not have `command` proposed. An objection is final only if `state` was read behind a
/// read index (R6).
#[must_use]
pub fn objection(state: &State, proposer: NodeId, command: &Command) -> Option<Objection> {
    let only = |node: NodeId| (node != proposer).then_some(Objection::BelongsTo(node));
    let only_holder = |volume: &VolumeId, epoch: &Epoch| {
        let record = state.volumes.get(volume)?;
        match epoch.cmp(&record.epoch) {
            // Refused when it is applied (R1), which is how a former holder learns that it is one.
            Ordering::Less => None,
            Ordering::Equal => only(record.attachment.holder()?),
            Ordering::Greater => Some(Objection::NotGranted(*epoch)),
        }
    };
    match command {
        Command::RegisterNode(_)
        | Command::NodeUp { .. }
        | Command::NodeLost { .. }
        | Command::Fence { .. }
        | Command::FenceSealed { .. }
        | Command::AddReplica { .. }
        | Command::RemoveReplica { .. }
        | Command::ReleaseReplica { .. } => Some(Objection::LeaderOnly),
        Command::BeginAttach { node, .. } => only(*node),
        Command::Activate { volume, epoch, .. }
        | Command::Detach { volume, epoch, .. }
        | Command::ShrinkIsr { volume, epoch, .. }
        | Command::GrowIsr { volume, epoch, .. }
        | Command::Filled { volume, epoch } => only_holder(volume, epoch),
        Command::SnapshotTaken { snapshot, epoch, .. } => {
            only_holder(&state.snapshots.get(snapshot)?.volume, epoch)
        }
        Command::ReplicaReady { replica }
        | Command::ReplicaResized { replica, .. }
        | Command::ReplicaDeleted { replica }
        | Command::SnapshotDropped { replica, .. } => only(state.replica(*replica)?.1.node),
        // Without a holder anybody may: the attach that found the failure may have been given up by now.
        Command::ReplicaFailed { replica, .. } => {
            let (record, replica) = state.replica(*replica)?;
            (proposer != replica.node && proposer != record.attachment.holder()?)
                .then_some(Objection::Late { volume: record.volume, current: record.epoch })
        }
        // The rest is what root on a node may ask for with the command line.
        _ => None,
    }
}

/// What a node says when it opens a session with a copy.
#[derive(Clone, Copy, Debug)]
pub struct Claim {
    /// Who, by its certificate.
    pub node: NodeId,
    /// The volume.
    pub volume: VolumeId,
    /// The epoch that it wants sealed.
    pub epoch: Epoch,
    /// In whose name it seals for a fence (R7); `None` for an engine.
    pub sealer: Option<EngineInstance>,
}

/// What a state says of a [`Claim`]. The first three hold however old the state is: an epoch is granted once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// Raft has granted it.
    Granted,
    /// Whoever had the epoch has it no more; this is the volume's.
    Over(Epoch),
    /// The epoch is another node's, or a fence's.
    Foreign,
    /// The state is older than the claim, and it is what an attach or a failover does next.
    Plausible,
    /// The state is older than the claim, which would take the volume from a live node, or skip epochs.
    Doubtful,
}

/// Judges `claim` by the applied state of the copy's node, which follows `leader`.
#[must_use]
pub fn standing(state: &State, leader: Option<NodeId>, claim: &Claim) -> Standing {
    let Some(record) = state.volumes.get(&claim.volume) else { return Standing::Plausible };
    let holder = record.attachment.holder();
    if claim.epoch > record.epoch {
        let in_turn = match holder.filter(|holder| *holder != claim.node) {
            None => claim.epoch == record.epoch.next(),
            // The fence, then the attach.
            Some(holder) => state.is_lost(holder) && claim.epoch <= record.epoch.next().next(),
        };
        // Without a leader there is nobody to ask, and the leader would be asked about itself.
        let plausible = in_turn || leader.is_none_or(|leader| leader == claim.node);
        return if plausible { Standing::Plausible } else { Standing::Doubtful };
    }
    if claim.epoch < record.epoch || record.attachment == Attachment::Detached {
        return Standing::Over(record.epoch);
    }
    let granted = match claim.sealer {
        // A committed fence is nobody's: a former leader may still be at work on it.
        Some(instance) => holder.is_none() && instance == fence_instance(claim.volume, claim.epoch),
        None => holder == Some(claim.node),
    };
    if granted { Standing::Granted } else { Standing::Foreign }
}
