//! Node registration, liveness and removal; events; encoding of the state.

use super::scenario::info;
use super::{Scenario, check};
use crate::state::EVENTS_KEPT;
use crate::{
    Command, EventKind, FailoverStep, NodeInfo, NodeStatus, Refused, Source, State, decode, encode,
};
use types::{NodeId, PoolId, SnapshotId, VolumeId};
use uuid::Uuid;

#[test]
fn down_and_up() {
    check(
        Scenario::new,
        &[
            ("down 1", "Ok"),
            ("down 1; down 1", "Ok"),
            ("down 4", "NoNode"),
            // A quorum of voters always stays up.
            ("down 1; down 2", "TooManyDown"),
            ("down 1; up 1; down 2", "Ok"),
            ("down 1; register 1; down 2", "Ok"),
            ("up 1", "Ok"),
            ("up 4", "NoNode"),
            ("register 4; down 1; down 4", "Ok"),
        ],
    );
}

#[test]
fn remove() {
    check(
        Scenario::new,
        &[
            ("remove 1", "NodeInUse"),
            ("remove 9", "NoNode"),
            ("register 4; remove 4", "Ok"),
            ("register 4; remove 4; remove 4", "Ok"),
            ("register 4; remove 4; register 4", "NodeRemoved"),
            ("register 4; begin 4; remove 4", "NodeInUse"),
            ("register 4; add d; remove 4", "NodeInUse"),
        ],
    );
}

#[test]
fn register() {
    let mut scenario = Scenario::new();
    let refused = |scenario: &mut Scenario, info: NodeInfo| {
        scenario.apply(&Command::RegisterNode(info)).unwrap_err()
    };
    let pool =
        |id: u128| vec![crate::PoolInfo::new(PoolId(Uuid::from_u128(id)), String::new(), 1 << 30)];
    // A swapped or missing pool, another node's pool, another node's name, and id 0 (R11).
    let changed = refused(&mut scenario, NodeInfo { pools: pool(99), ..info(1) });
    assert!(matches!(changed, Refused::PoolMissing { .. }), "{changed}");
    let gone = refused(&mut scenario, NodeInfo { pools: Vec::new(), ..info(1) });
    assert!(matches!(gone, Refused::PoolMissing { .. }), "{gone}");
    let twice = refused(&mut scenario, NodeInfo { pools: pool(1), ..info(4) });
    assert!(matches!(twice, Refused::Conflict { .. }), "{twice}");
    let name = refused(&mut scenario, NodeInfo { name: "node1".into(), ..info(4) });
    assert!(matches!(name, Refused::Conflict { .. }), "{name}");
    let zero = refused(&mut scenario, info(0));
    assert!(matches!(zero, Refused::Invalid { .. }), "{zero}");
    // A node without replicas may change its pool. An unchanged registration causes no event.
    scenario.apply(&Command::RegisterNode(NodeInfo { pools: pool(99), ..info(3) })).unwrap();
    scenario.events.clear();
    scenario.must("register 2");
    assert!(scenario.events.is_empty());
    scenario.must("down 3");
    scenario.must("register 3");
    assert_eq!(
        scenario.events,
        [EventKind::NodeDown, EventKind::NodeUp, EventKind::PoolChanged, EventKind::PoolChanged]
    );
}

#[test]
fn a_node_can_be_known_before_it_registers() {
    let mut scenario = Scenario::new();
    let add = |name: &str| Command::AddNode {
        node: NodeId(4),
        name: name.into(),
        control_address: "10.0.0.4:7420".into(),
    };
    scenario.apply(&add("node4")).unwrap();
    scenario.apply(&add("node4")).unwrap();
    assert!(matches!(scenario.apply(&add("other")), Err(Refused::Conflict { .. })));
    assert_eq!(scenario.state.nodes[&NodeId(4)].status, NodeStatus::Unknown);
    assert!(matches!(scenario.step("begin 4"), Err(Refused::NotRegistered { .. })));
    assert!(matches!(scenario.step("up 4"), Err(Refused::NotRegistered { .. })));
    scenario.must("register 4");
    assert_eq!(scenario.state.nodes[&NodeId(4)].status, NodeStatus::Up);
}

#[test]
fn old_events_are_dropped_and_sequence_numbers_continue() {
    let mut scenario = Scenario::new();
    for _ in 0..EVENTS_KEPT {
        scenario.must("down 1");
        scenario.must("up 1");
    }
    assert_eq!(scenario.state.events.len(), EVENTS_KEPT);
    let last = scenario.state.last_event;
    assert_eq!(scenario.state.events_after(last - 5).count(), 5);
    assert_eq!(scenario.state.events_after(last).count(), 0);
    assert_eq!(scenario.state.events_after(0).count(), EVENTS_KEPT);
    assert_eq!(scenario.state.events_after(u64::MAX).count(), 0);
}

#[test]
fn failover_steps_are_recorded_once_and_change_nothing_else() {
    let mut scenario = Scenario::new();
    "begin 1; activate ab; down 1; fence; sealed b"
        .split(';')
        .for_each(|step| scenario.must(step.trim()));
    let (volume, record) = scenario.state.volumes.iter().next().unwrap();
    let volume = *volume;
    let record = record.clone();
    scenario.events.clear();
    let note = |step, unix_ms| Command::RecordFailover {
        volume,
        epoch: record.epoch,
        node: NodeId(1),
        step,
        unix_ms,
    };
    for command in [
        note(FailoverStep::Down, 5_000),
        note(FailoverStep::Down, 6_000),
        note(FailoverStep::Moved, 7_000),
    ] {
        scenario.apply(&command).unwrap();
    }
    assert_eq!(
        scenario.events,
        [EventKind::Failover(FailoverStep::Down), EventKind::Failover(FailoverStep::Moved)],
        "only the first report is recorded"
    );
    let times: Vec<_> = scenario.state.events.values().rev().take(2).map(|e| &e.message).collect();
    assert_eq!(times, ["7000", "5000"]);
    assert_eq!(scenario.state.volumes[&volume], record);
    let unknown = Command::RecordFailover {
        volume: types::VolumeId::from_bytes([9; 16]),
        epoch: record.epoch,
        node: NodeId(1),
        step: FailoverStep::LastHeartbeat,
        unix_ms: 1,
    };
    assert!(matches!(scenario.apply(&unknown), Err(Refused::NoVolume { .. })));
}

#[test]
fn an_action_is_an_event_of_its_volume() {
    let mut scenario = Scenario::new();
    let note = |volume| Command::RecordAction { volume, message: "ada asks".into() };
    let first = scenario.state.volumes.keys().next().copied();
    for volume in [first, None] {
        scenario.apply(&note(volume)).unwrap();
        let event = scenario.state.events.values().next_back().unwrap();
        assert_eq!(
            (event.kind, event.volume, &*event.message),
            (EventKind::Action, volume, "ada asks")
        );
    }
    let unknown = note(Some(types::VolumeId::from_bytes([9; 16])));
    assert!(matches!(scenario.apply(&unknown), Err(Refused::NoVolume { .. })));
}

#[test]
fn the_state_survives_its_encoding() {
    let mut scenario = Scenario::new();
    "begin 1; activate ab; down 1; fence; sealed b; expand 2048"
        .split(';')
        .for_each(|step| scenario.must(step.trim()));
    let bytes = encode(&scenario.state).unwrap();
    assert_eq!(decode::<State>(&bytes).unwrap(), scenario.state);
    for cut in 0..bytes.len() {
        assert!(decode::<State>(&bytes[..cut]).is_err(), "cut at {cut}");
    }
    let mut longer = bytes.clone();
    longer.push(0);
    assert!(decode::<State>(&longer).is_err());
    let mut newer = bytes;
    newer[0] = u8::MAX;
    assert!(decode::<State>(&newer).is_err());
}

#[test]
fn removing_a_down_node_drops_its_pending_deletions() {
    let remove_after = |steps: &[&str]| {
        let mut scenario = Scenario::new();
        steps.iter().for_each(|step| scenario.must(step));
        scenario.state.membership.voters.remove(&NodeId(2));
        scenario.step("remove 2")
    };
    let replaced = ["failed b", "remove-replica b"];
    assert!(matches!(remove_after(&replaced), Err(Refused::NodeInUse { .. })), "it is up");
    assert!(matches!(remove_after(&["down 2"]), Err(Refused::NodeInUse { .. })), "in the ISR");
    remove_after(&["failed b", "remove-replica b", "down 2"]).unwrap();

    let mut scenario = Scenario::new();
    for step in ["failed b", "remove-replica b", "down 2", "delete", "deleted a"] {
        scenario.must(step);
    }
    assert_eq!(scenario.volume().replicas.len(), 1, "the record waits for the node");
    scenario.state.membership.voters.remove(&NodeId(2));
    scenario.must("remove 2");
    assert!(scenario.state.volumes.is_empty() && scenario.state.removed_nodes.contains(&NodeId(2)));
}

#[test]
fn source_names_what_the_user_requested() {
    let volume = VolumeId::default();
    let snapshot = SnapshotId::default();
    assert_eq!(Source::Snapshot(snapshot).to_string(), format!("snapshot {snapshot}"));
    assert_eq!(Source::Clone { volume, snapshot }.to_string(), format!("volume {volume}"));
}
