//! Plans the leader's work on snapshots (R26) and on volumes that are populated from them. The plan
//! is a pure function of the applied state and of the snapshots that this leader is using.

#[cfg(test)]
mod tests;

use metadata::{
    Attachment, Command, Lifecycle, NodeStatus, Replica, ReplicaState, Snapshot, SnapshotKey,
    SnapshotState, State, Volume, VolumeKey,
};
use std::collections::BTreeSet;
use types::{NodeId, SnapshotId, VolumeId};

/// One step. Steps are idempotent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Have `node` populate the volume from its source.
    Populate {
        /// A volume that is not attached.
        volume: VolumeId,
        /// A node with one of the volume's replicas.
        node: NodeId,
    },
    /// Abort an attempt whose leader is gone.
    Abort { snapshot: SnapshotId },
    /// Delete the hidden snapshot of a clone that is complete or was never created.
    Drop { snapshot: SnapshotId },
}

impl Action {
    /// The Raft command for this action, or `None` if it is a request to a node.
    #[must_use]
    pub const fn command(self) -> Option<Command> {
        match self {
            Self::Populate { .. } => None,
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
            SnapshotState::Ready if record.hidden && state.populating_from(snapshot).is_none() => {
                Some(Action::Drop { snapshot })
            }
            SnapshotState::Ready | SnapshotState::Deleting => None,
        }
    });
    snapshots
        .chain(
            state.volumes.find(VolumeKey::Populating).filter_map(|volume| populate(state, volume)),
        )
        .collect()
}

fn populate(state: &State, volume: &Volume) -> Option<Action> {
    let free = matches!(
        volume.attachment,
        Attachment::Detached | Attachment::Fenced { sealed: Some(_), .. }
    );
    if volume.lifecycle != Lifecycle::Populating || !free {
        return None;
    }
    let source = source(state, volume)?;
    let sources: Vec<NodeId> =
        readable_replicas(state, source).map(|replica| replica.node).collect();
    sources.first()?;
    // Prefer a node that can read the source from its own pool.
    let nodes: Vec<NodeId> = in_sync(state, volume).map(|replica| replica.node).collect();
    let node = nodes.iter().find(|node| sources.contains(node)).or(nodes.first())?;
    Some(Action::Populate { volume: volume.volume, node: *node })
}

/// The snapshot that `volume` is populated from, if it is ready.
#[must_use]
pub fn source<'s>(state: &'s State, volume: &Volume) -> Option<&'s Snapshot> {
    let source = volume.source?;
    state.snapshots.get(&source.snapshot()?).filter(|s| s.state == SnapshotState::Ready)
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

/// The in-sync replicas of `volume` that are available now.
pub(crate) fn in_sync<'s>(
    state: &'s State,
    volume: &'s Volume,
) -> impl Iterator<Item = &'s Replica> {
    let replicas = volume.replicas.values();
    replicas.filter(|r| volume.isr.contains(&r.replica) && usable(state, r))
}

fn usable(state: &State, replica: &Replica) -> bool {
    replica.state == ReplicaState::Ready && !state.is_unavailable(replica)
}
