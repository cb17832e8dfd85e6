//! The records of lost blocks, and how clones and reverts pass them on.

use super::Scenario;
use super::scenario::{VOLUME, snapshot};
use crate::{Command, Losses, State, decode, encode};
use core::ops::Range;
use types::LostBlocks;

fn in_volume(offset: u64) -> LostBlocks {
    LostBlocks { snapshot: None, offset, blocks: 1 }
}

fn in_snapshot(name: &str, offset: u64) -> LostBlocks {
    LostBlocks { snapshot: Some(snapshot(name)), offset, blocks: 1 }
}

fn record(scenario: &mut Scenario, checked: Range<u64>, lost: Vec<LostBlocks>) {
    let command = Command::RecordLoss {
        volume: VOLUME,
        checked_from: checked.start,
        checked_to: checked.end,
        lost,
    };
    scenario.apply(&command).unwrap();
}

fn reported(scenario: &Scenario) -> Vec<LostBlocks> {
    scenario.state.lost_blocks(scenario.volume()).copied().collect()
}

/// The volume has lost its first block, and its snapshot s the second.
fn damaged() -> Scenario {
    let mut scenario =
        Scenario::attached().then("snap s; taken s ab; snap u hidden; taken u ab; detach clean");
    record(&mut scenario, 0..0, vec![in_volume(0), in_snapshot("s", 4096)]);
    scenario
}

#[test]
fn check_replaces_only_the_losses_in_its_range() {
    let mut scenario = damaged();
    record(&mut scenario, 0..4096, vec![in_volume(8192)]);
    assert_eq!(reported(&scenario), [in_volume(8192), in_snapshot("s", 4096)]);
}

#[test]
fn losses_in_deleted_data_are_not_reported() {
    assert_eq!(reported(&damaged().then("delete")), [in_snapshot("s", 4096)]);
    assert_eq!(reported(&damaged().then("unsnap s; dropped s a; dropped s b")), [in_volume(0)]);
}

#[test]
fn accepted_loss_stays_listed_but_is_not_reported() {
    let mut scenario = damaged();
    let accept =
        Command::AcceptLoss { volume: VOLUME, snapshots: [snapshot("s"), snapshot("x")].into() };
    for _ in 0..2 {
        scenario.apply(&accept).unwrap();
        assert_eq!(reported(&scenario), [in_volume(0)]);
        assert_eq!(scenario.volume().losses.blocks.len(), 2);
        assert_eq!(scenario.volume().losses.accepted, [snapshot("s")].into());
    }
}

#[test]
fn full_list_prefers_the_losses_of_the_volume_itself() {
    let mut scenario = damaged();
    let lost: Vec<_> = (0..100).map(|block| in_volume(block * 8192)).collect();
    record(&mut scenario, 0..0, lost.clone());
    assert_eq!(reported(&scenario), lost[..Losses::MAX_LISTED]);
}

#[test]
fn new_volume_inherits_the_losses_of_its_source() {
    for (source, offset) in [("source=s", 4096), ("clone=u", 0)] {
        let scenario = damaged().then(&format!("create new id=9 on=AB {source}"));
        let losses = &scenario.state.volume_by_name("new").unwrap().losses;
        assert_eq!(losses.blocks, [in_volume(offset)].into(), "{source}");
    }
}

#[test]
fn losses_follow_the_data_through_a_revert() {
    let scenario = damaged().then("revert s u 1; begin 1 internal; activate ab; reverted s");
    assert_eq!(reported(&scenario), [in_volume(4096), in_snapshot("s", 4096), in_snapshot("u", 0)]);
}

#[test]
fn losses_and_differences_between_replicas_are_stored() {
    let mut differing = Scenario::new();
    assert!(differing.volume().losses.is_empty());
    differing.apply(&Command::RecordComparison { volume: VOLUME, replicas_differ: true }).unwrap();
    assert!(differing.volume().losses.replicas_differ);

    for state in [differing.state, damaged().state] {
        assert_eq!(decode::<State>(&encode(&state).unwrap()).unwrap(), state);
    }
}
