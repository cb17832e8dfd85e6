//! What a call about a volume still waits for: said before its caller gives up, who else hears nothing.

use metadata::{Lifecycle, NodeStatus, Replica, ReplicaState, State, Volume};
use types::{NodeId, VolumeId};

/// That nothing was decided: of a leader that others do not answer.
const UNDECIDED: &str =
    "it is not decided yet: the metadata leader hears no majority of the nodes that vote";

/// Nodes with their names, and whether they are lost.
fn named(state: &State, nodes: impl Iterator<Item = NodeId>) -> String {
    let name = |id: NodeId| match state.nodes.get(&id) {
        Some(node) if node.status == NodeStatus::Lost => format!("{} (lost)", node.name),
        Some(node) => node.name.clone(),
        None => format!("node {id}"),
    };
    nodes.map(name).collect::<Vec<_>>().join(", ")
}

fn on<'r>(
    record: &'r Volume,
    which: impl Fn(&Replica) -> bool + 'r,
) -> impl Iterator<Item = NodeId> + 'r {
    record.replicas.values().filter(move |replica| which(replica)).map(|replica| replica.node)
}

/// Why the volume `name` is not there yet.
pub(super) fn creation(state: &State, name: &str) -> String {
    let Some(record) = state.volume_by_name(name) else {
        return format!("volume {name:?}: {UNDECIDED}");
    };
    let volume = record.volume;
    if record.lifecycle == Lifecycle::Filling {
        let under_way = record.attachment.holder().is_some();
        let how = if under_way { "is being" } else { "waits to be" };
        return format!("volume {volume} {how} filled from its source; ask again");
    }
    let unmade = named(state, on(record, |replica| replica.state == ReplicaState::Creating));
    format!("volume {volume} is still being created: waiting for its copies on {unmade}")
}

/// Why `volume` does not have `size` bytes yet.
pub(super) fn growth(state: &State, volume: VolumeId, size: u64) -> String {
    let Some(record) = state.volumes.get(&volume).filter(|record| record.reserved() >= size) else {
        return format!("volume {volume}: {UNDECIDED}");
    };
    let small = |replica: &Replica| record.isr.contains(&replica.replica) && replica.size < size;
    let lost = on(record, small).any(|node| state.is_lost(node));
    let small = named(state, on(record, small));
    let then = if lost {
        "; it grows by itself when that node is back, or its copy has been made again on another one"
    } else {
        ""
    };
    format!("volume {volume} has not grown yet: waiting for its copies on {small}{then}")
}

/// Why the copies of `volume` are not gone yet.
pub(super) fn deletion(state: &State, volume: VolumeId) -> String {
    match state.volumes.get(&volume).filter(|record| record.is_deleted()) {
        None => format!("volume {volume}: {UNDECIDED}"),
        Some(record) => {
            let left = named(state, on(record, |replica| !state.is_lost(replica.node)));
            format!("volume {volume} is still being deleted: waiting for {left}")
        }
    }
}

/// Why a change that needs no node but the voters is not there yet.
pub(super) fn decision(what: &str) -> String {
    format!("{what}: {UNDECIDED}")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use metadata::{Command, NewReplica, NodeInfo, PoolInfo};
    use types::{BootId, EngineInstance, Incarnation, PoolId, ReplicaId};
    use uuid::Uuid;

    const VOLUME: VolumeId = VolumeId(Uuid::from_u128(9));

    fn apply(state: &mut State, command: Command) {
        state.apply(state.applied + 1, 1, 0, &command).outcome.unwrap();
    }

    fn replica(node: u64) -> ReplicaId {
        ReplicaId(Uuid::from_u128(node.into()))
    }

    /// Two nodes, n1 and n2, that are to have the volume "db".
    fn state() -> State {
        let mut state = State::default();
        for node in 1..=2 {
            let pool = PoolInfo { id: PoolId(Uuid::from_u128(node.into())), bytes: 1 << 40 };
            let info = NodeInfo {
                node: NodeId(node),
                name: format!("n{node}"),
                control_address: "127.0.0.1:1".into(),
                data_address: "127.0.0.1:2".into(),
                pool: Some(pool),
                class: None,
                zone: None,
                boot: BootId(Uuid::from_u128(1)),
                process: EngineInstance::default(),
            };
            apply(&mut state, Command::RegisterNode(info));
        }
        assert!(creation(&state, "db").contains("not decided"));
        let new = |node| NewReplica {
            replica: replica(node),
            incarnation: Incarnation(Uuid::from_u128(1)),
            node: NodeId(node),
        };
        let create = Command::CreateVolume {
            volume: VOLUME,
            name: "db".into(),
            size: 1 << 30,
            asked: 1 << 30,
            claim: String::new(),
            repl: 2,
            class: None,
            fs_type: None,
            encrypted: false,
            pinned: false,
            source: None,
            replicas: vec![new(1), new(2)],
        };
        apply(&mut state, create);
        state
    }

    #[test]
    fn who_waits_hears_for_whom() {
        let mut state = state();
        apply(&mut state, Command::ReplicaReady { replica: replica(1) });
        let text = creation(&state, "db");
        assert!(text.ends_with("copies on n2"), "{text}");

        apply(&mut state, Command::ReplicaReady { replica: replica(2) });
        let size = 2 << 30;
        assert!(growth(&state, VOLUME, size).contains("not decided"));
        apply(&mut state, Command::ExpandBegin { volume: VOLUME, size, asked: size });
        apply(&mut state, Command::ReplicaResized { replica: replica(1), size });
        let text = growth(&state, VOLUME, size);
        assert!(text.ends_with("copies on n2"), "{text}");
        apply(&mut state, Command::NodeLost { node: NodeId(2) });
        let text = growth(&state, VOLUME, size);
        assert!(text.contains("copies on n2 (lost); it grows by itself"), "{text}");

        assert!(deletion(&state, VOLUME).contains("not decided"));
        apply(&mut state, Command::DeleteVolume { volume: VOLUME, unmade: false });
        let text = deletion(&state, VOLUME);
        assert!(text.ends_with("waiting for n1"), "{text}");
    }
}
