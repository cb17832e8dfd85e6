//! Plans the fencing of volumes whose node is down (R7). The plan is a pure function of the applied
//! state, so a new leader finishes what its predecessor started.

#[cfg(test)]
mod tests;

use core::net::SocketAddr;
use metadata::{Attachment, ReplicaState, State, Volume};
use types::{EngineInstance, Epoch, Incarnation, NodeId, ReplicaId, VolumeId};
use uuid::Uuid;

/// One step of fencing a volume. Steps are idempotent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Commit the fence.
    Fence {
        volume: VolumeId,
        expected_epoch: Epoch,
        /// The attached node, which is down.
        node: NodeId,
    },
    /// Seal one of these ISR members at `epoch`, then commit `FenceSealed`.
    Seal {
        volume: VolumeId,
        /// The fence's epoch.
        epoch: Epoch,
        /// Never empty.
        candidates: Vec<Candidate>,
    },
}

impl Action {
    #[must_use]
    pub const fn volume(&self) -> VolumeId {
        match self {
            Self::Fence { volume, .. } | Self::Seal { volume, .. } => *volume,
        }
    }
}

/// An ISR member that may be sealed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    pub replica: ReplicaId,
    pub incarnation: Incarnation,
    /// The highest epoch that it is known to have sealed (R11).
    pub sealed: Epoch,
    pub node: NodeId,
    /// The node's data address, or `None` if the replica is on this node.
    pub address: Option<SocketAddr>,
}

/// The next step for every volume that needs one, seen from node `here`.
#[must_use]
pub fn plan(state: &State, here: NodeId) -> Vec<Action> {
    state.volumes.values().filter_map(|volume| step(state, volume, here)).collect()
}

fn step(state: &State, volume: &Volume, here: NodeId) -> Option<Action> {
    match &volume.attachment {
        Attachment::Attaching { node, .. } | Attachment::Attached { node, .. } => {
            state.is_down(*node).then_some(Action::Fence {
                volume: volume.volume,
                expected_epoch: volume.epoch,
                node: *node,
            })
        }
        Attachment::Fenced { sealed: None, .. } => {
            let candidates = candidates(state, volume, here);
            (!candidates.is_empty()).then_some(Action::Seal {
                volume: volume.volume,
                epoch: volume.epoch,
                candidates,
            })
        }
        Attachment::Fenced { sealed: Some(_), .. } | Attachment::Detached => None,
    }
}

/// The ISR members on nodes that are up, or all of them if there are none. A node that the leader
/// considers down may still serve its replica, and a seal there is equally valid.
fn candidates(state: &State, volume: &Volume, here: NodeId) -> Vec<Candidate> {
    let members =
        volume.isr.iter().filter_map(|id| volume.replicas.get(id)).filter_map(|replica| {
            let node = state.nodes.get(&replica.node)?;
            let address =
                if replica.node == here { None } else { Some(node.data_address.parse().ok()?) };
            let usable = replica.state == ReplicaState::Ready;
            usable.then_some((
                node.serves_replicas(),
                Candidate {
                    replica: replica.replica,
                    incarnation: replica.incarnation,
                    sealed: replica.sealed,
                    node: replica.node,
                    address,
                },
            ))
        });
    let (up, rest): (Vec<_>, Vec<_>) = members.partition(|(up, _)| *up);
    // A node that a recovery could not see may use its replica in another generation (R32).
    let chosen = if up.is_empty() && !volume.unconfirmed { rest } else { up };
    chosen.into_iter().map(|(_, candidate)| candidate).collect()
}

/// The instance id that a fence uses to seal. It is the same for every leader, because a replica
/// accepts only one instance per epoch (R3). No engine ever runs under a fence's epoch.
#[must_use]
pub fn fence_instance(volume: VolumeId, epoch: Epoch) -> EngineInstance {
    EngineInstance(Uuid::from_u128(volume.0.as_u128() ^ u128::from(epoch.0)))
}
