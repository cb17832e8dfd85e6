//! Plans the leader's work on snapshots (R26) and on volumes that are reverted to them. The plan
//! is a pure function of the applied state and of the snapshots that this leader is using.

#[cfg(test)]
mod tests;

use crate::family::{arriving, in_sync};
use metadata::{
    Attachment, Command, NodeStatus, Replica, ReplicaState, Snapshot, SnapshotKey, SnapshotState,
    State, Volume, VolumeKey,
};
use std::collections::BTreeSet;
use types::{Epoch, NodeId, SnapshotId, VolumeId};

/// One step. Steps are idempotent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Have `node` carry out the pending revert of the volume.
    Revert {
        /// A volume that is not attached.
        volume: VolumeId,
        /// A node with one of the volume's replicas.
        node: NodeId,
    },
    /// Abort an attempt whose leader is gone.
    Abort { snapshot: SnapshotId },
    /// Delete a hidden snapshot that nothing needs any more.
    Drop { snapshot: SnapshotId },
}

impl Action {
    /// The Raft command for this action, or `None` if it is a request to a node.
    #[must_use]
    pub const fn command(self) -> Option<Command> {
        match self {
            Self::Revert { .. } => None,
            // Refused if the attempt has succeeded since, because its caller may already have been
            // told so.
            Self::Abort { snapshot } => Some(Command::AbortSnapshot { snapshot }),
            Self::Drop { snapshot } => Some(Command::DeleteSnapshot { snapshot }),
        }
    }
}

/// The next steps. `own` lists the snapshots that this leader is taking or cloning from.
#[must_use]
pub fn plan(state: &State, own: &BTreeSet<SnapshotId>) -> Vec<Action> {
    let others =
        state.snapshots.find(SnapshotKey::Temporary).filter(|s| !own.contains(&s.snapshot));
    let snapshots = others.filter_map(|record| {
        let snapshot = record.snapshot;
        match record.state {
            SnapshotState::Creating => Some(Action::Abort { snapshot }),
            SnapshotState::Ready if record.hidden && !is_needed(state, snapshot) => {
                Some(Action::Drop { snapshot })
            }
            SnapshotState::Ready | SnapshotState::Deleting => None,
        }
    });
    snapshots
        .chain(state.volumes.find(VolumeKey::Reverting).filter_map(|volume| revert(state, volume)))
        .collect()
}

/// Whether a volume is being created from `snapshot` or reverted to it, or a replica is being built on it.
fn is_needed(state: &State, snapshot: SnapshotId) -> bool {
    let is_seed = state
        .volumes
        .find(VolumeKey::Seed(snapshot))
        .any(|volume| arriving(state, volume).any(|replica| replica.seed == Some(snapshot)));
    is_seed || state.depending_on(snapshot).is_some()
}

fn revert(state: &State, volume: &Volume) -> Option<Action> {
    Some(Action::Revert { volume: volume.volume, node: snapshot_node(state, volume)? })
}

/// The snapshot that the engine of `epoch` must revert `volume` to. A state from another epoch does not
/// tell: it may show a revert that was finished long ago.
#[must_use]
pub fn revert_target(state: &State, volume: VolumeId, epoch: Epoch) -> Option<SnapshotId> {
    state.volumes.get(&volume).filter(|record| record.epoch == epoch)?.reverting_to()
}

/// The replicas that `snapshot` can be read from now.
pub fn readable_replicas<'s>(
    state: &'s State,
    snapshot: &'s Snapshot,
) -> impl Iterator<Item = &'s Replica> {
    let volume = state.volumes.get(&snapshot.volume);
    let replicas = volume.into_iter().flat_map(|volume| volume.replicas.values());
    replicas.filter(|r| snapshot.replicas.contains(&r.replica) && usable(state, r))
}

/// The node that should take a snapshot of `volume`: the attached node, or any node with an in-sync
/// replica if there is none. `None` if the snapshot has to wait.
#[must_use]
pub fn snapshot_node(state: &State, volume: &Volume) -> Option<NodeId> {
    let up = |node: &NodeId| state.nodes.get(node).is_some_and(|n| n.status == NodeStatus::Up);
    match volume.attachment {
        Attachment::Attached { node, .. } if !volume.internal => Some(node).filter(up),
        Attachment::Detached | Attachment::Fenced { sealed: Some(_), .. } => {
            in_sync(state, volume).map(|replica| replica.node).next()
        }
        Attachment::Attached { .. } | Attachment::Attaching { .. } | Attachment::Fenced { .. } => {
            None
        }
    }
}

fn usable(state: &State, replica: &Replica) -> bool {
    replica.state == ReplicaState::Ready && !state.is_unavailable(replica)
}
