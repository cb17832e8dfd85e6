//! Explains what a volume call is still waiting for. The text is returned just before the caller's
//! deadline, which would otherwise pass without any explanation.

use metadata::{NodeStatus, Replica, ReplicaState, State, Volume};
use types::{ErrorCode, NodeId, VolumeId};

/// The explanation when the command has not been committed.
const NOT_COMMITTED: &str = "not committed yet: the metadata leader cannot reach a quorum";

/// Lists the nodes of `replicas` by name, and marks those that are down.
fn nodes_of<'r>(state: &State, replicas: impl IntoIterator<Item = &'r Replica>) -> String {
    let names: Vec<_> =
        replicas.into_iter().map(|replica| node_label(state, replica.node)).collect();
    names.join(", ")
}

fn node_label(state: &State, id: NodeId) -> String {
    match state.nodes.get(&id) {
        Some(node) if node.status == NodeStatus::Down => format!("{} (down)", node.name),
        Some(node) => node.name.clone(),
        None => format!("node {id}"),
    }
}

/// Why the volume `name` is not ready yet.
pub(super) fn creation(state: &State, name: &str) -> String {
    let Some(record) = state.volume_by_name(name) else {
        return ErrorCode::NoQuorum.tag(format!("volume {name:?}: {NOT_COMMITTED}"));
    };
    let volume = record.volume;
    let creating =
        record.replicas.values().filter(|replica| replica.state == ReplicaState::Creating);
    let pending = nodes_of(state, creating);
    ErrorCode::VolumeNotReady.tag(format!(
        "volume {volume} is still being created: waiting for its replicas on {pending}"
    ))
}

/// Why `volume` does not have `size` bytes yet.
pub(super) fn expansion(state: &State, volume: VolumeId, size: u64) -> String {
    let Some(record) = state.volumes.get(&volume).filter(|record| record.reserved() >= size) else {
        return ErrorCode::NoQuorum.tag(format!("volume {volume}: {NOT_COMMITTED}"));
    };
    let in_sync = record.replicas.values().filter(|replica| record.isr.contains(&replica.replica));
    let too_small: Vec<_> = in_sync.filter(|replica| replica.size < size).collect();
    let down = too_small.iter().any(|replica| state.is_unavailable(replica));
    let small = nodes_of(state, too_small);
    let then = if down {
        "; it expands automatically when that node is back, or its replica has been rebuilt on another node"
    } else {
        ""
    };
    ErrorCode::ExpansionPending.tag(format!(
        "volume {volume} is not expanded yet: waiting for its replicas on {small}{then}"
    ))
}

/// Why `volume` has not been reverted yet.
pub(super) fn revert(state: &State, volume: VolumeId) -> String {
    ErrorCode::VolumeNotReady.tag(match state.volumes.get(&volume).and_then(Volume::reverting_to) {
        Some(_) => {
            format!("volume {volume} is still being reverted; that continues in the background")
        }
        None => format!(
            "volume {volume} is not reverted yet: a snapshot of its present data is being taken"
        ),
    })
}

/// Why the replicas of `volume` are not gone yet.
pub(super) fn deletion(state: &State, volume: VolumeId) -> String {
    match state.volumes.get(&volume).filter(|record| record.is_deleted()) {
        None => ErrorCode::NoQuorum.tag(format!("volume {volume}: {NOT_COMMITTED}")),
        Some(record) => {
            let available =
                record.replicas.values().filter(|replica| !state.is_unavailable(replica));
            let left = nodes_of(state, available);
            ErrorCode::VolumeDeleting
                .tag(format!("volume {volume} is still being deleted: waiting for {left}"))
        }
    }
}

/// Why a change that only needs the Raft voters is not done yet.
pub(super) fn decision(what: &str) -> String {
    ErrorCode::NoQuorum.tag(format!("{what}: {NOT_COMMITTED}"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use metadata::{Command, NewReplica, NodeInfo, PoolInfo};
    use types::{EngineInstance, Incarnation, PoolId, ReplicaId};
    use uuid::Uuid;

    const VOLUME: VolumeId = VolumeId(Uuid::from_u128(9));

    fn apply(state: &mut State, command: Command) {
        state.apply(state.applied + 1, 1, 0, &command).outcome.unwrap();
    }

    fn replica(node: u64) -> ReplicaId {
        ReplicaId(Uuid::from_u128(node.into()))
    }

    /// Nodes n1 and n2, on which the volume "db" is being created.
    fn state() -> State {
        let mut state = State::default();
        for node in 1..=2 {
            let pool = PoolInfo::new(PoolId(Uuid::from_u128(node.into())), String::new(), 1 << 40);
            let info = NodeInfo {
                node: NodeId(node),
                name: format!("n{node}"),
                control_address: "127.0.0.1:1".into(),
                data_address: "127.0.0.1:2".into(),
                pools: vec![pool],
                zone: None,
                process: EngineInstance::default(),
                build: metadata::Build::current(),
            };
            apply(&mut state, Command::RegisterNode(info));
        }
        assert!(creation(&state, "db").contains("not committed"));
        let new = |node| NewReplica {
            replica: replica(node),
            incarnation: Incarnation(Uuid::from_u128(1)),
            node: NodeId(node),
            pool: PoolId(Uuid::from_u128(node.into())),
            seed: None,
        };
        let create = Command::CreateVolume {
            volume: VOLUME,
            name: "db".into(),
            size: 1 << 30,
            requested_size: 1 << 30,
            claim: String::new(),
            repl: 2,
            class: None,
            fs_type: None,
            encrypted: false,
            pinned: false,
            constraints: metadata::Constraints::default(),
            source: None,
            source_bytes: 0,
            replicas: vec![new(1), new(2)],
        };
        apply(&mut state, create);
        state
    }

    #[test]
    fn message_names_the_nodes_that_are_waited_for() {
        let mut state = state();
        apply(&mut state, Command::ReplicaReady { replica: replica(1) });
        let text = creation(&state, "db");
        assert!(text.ends_with("replicas on n2"), "{text}");

        apply(&mut state, Command::ReplicaReady { replica: replica(2) });
        let size = 2 << 30;
        assert!(expansion(&state, VOLUME, size).contains("not committed"));
        apply(&mut state, Command::ExpandBegin { volume: VOLUME, size, requested_size: size });
        apply(&mut state, Command::ReplicaResized { replica: replica(1), size });
        let text = expansion(&state, VOLUME, size);
        assert!(text.ends_with("replicas on n2"), "{text}");
        apply(&mut state, Command::NodeDown { node: NodeId(2) });
        let text = expansion(&state, VOLUME, size);
        assert!(text.contains("replicas on n2 (down); it expands automatically"), "{text}");

        assert!(deletion(&state, VOLUME).contains("not committed"));
        apply(&mut state, Command::DeleteVolume { volume: VOLUME, only_if_incomplete: false });
        let text = deletion(&state, VOLUME);
        assert!(text.ends_with("waiting for n1"), "{text}");
    }
}
