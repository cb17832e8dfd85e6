//! The records of lost blocks, and how clones and reverts pass them on.

use super::Scenario;
use super::scenario::{VOLUME, snapshot};
use crate::{ByteRanges, Command, LossReport, Losses, State, decode, encode};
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

const ALL: Range<u64> = 0..u64::MAX;

fn report(scenario: &mut Scenario, checked: Range<u64>, lost: &[LostBlocks]) {
    let report = LossReport::new(checked, lost);
    scenario.apply(&Command::ReportLoss { volume: VOLUME, report }).unwrap();
}

fn accept(scenario: &mut Scenario, name: &str) {
    let snapshots = [snapshot(name)].into();
    scenario.apply(&Command::AcceptLoss { volume: VOLUME, snapshots }).unwrap();
}

/// An attached volume with the snapshot s, at cluster version 4.
fn with_snapshot() -> Scenario {
    Scenario::attached().then("finalize 4; snap s; taken s ab")
}

fn losses_of<'s>(scenario: &'s Scenario, name: &str) -> &'s Losses {
    &scenario.state.volume_by_name(name).unwrap().losses
}

#[test]
fn losses_beyond_the_list_are_reported_until_they_are_checked() {
    let mut scenario = with_snapshot();
    let lost: Vec<_> = (0..300).map(|block| in_volume(block * 8192)).collect();
    report(&mut scenario, ALL, &lost);
    assert!(scenario.state.bytes_to_check(scenario.volume()).is_empty(), "the list is full");

    report(&mut scenario, 0..lost[Losses::MAX_LISTED].offset, &[]);
    assert_eq!(reported(&scenario), []);
    assert!(scenario.state.has_lost_blocks(scenario.volume()));
    let to_check = scenario.state.bytes_to_check(scenario.volume());
    assert!(lost[Losses::MAX_LISTED..].iter().all(|run| to_check.covers(run)));
    assert_eq!(to_check.iter().count(), Losses::MAX_LISTED);

    report(&mut scenario, ALL, &[]);
    assert!(scenario.volume().losses.is_empty());
}

#[test]
fn snapshot_gets_the_losses_of_its_volume_even_if_the_list_is_full() {
    let mut scenario = with_snapshot();
    let lost: Vec<_> = (0..100).map(|block| in_volume(block * 8192)).collect();
    report(&mut scenario, ALL, &lost);
    assert!(reported(&scenario.then("snap t; taken t ab")).contains(&in_snapshot("t", 0)));
}

#[test]
fn loss_that_a_reader_found_outlives_its_snapshot_until_the_volume_is_checked() {
    for (checked, remains) in [(0..0, true), (ALL, false)] {
        let mut scenario = with_snapshot();
        report(&mut scenario, checked, &[in_snapshot("s", 4096)]);
        let scenario = scenario.then("unsnap s");
        assert_eq!(scenario.state.has_lost_blocks(scenario.volume()), remains);
    }
}

#[test]
fn accepting_hides_only_the_losses_that_were_known() {
    for count in [1, 100] {
        let mut scenario = with_snapshot();
        let mut lost: Vec<_> = (0..count).map(|block| in_snapshot("s", block * 8192)).collect();
        report(&mut scenario, ALL, &lost);
        accept(&mut scenario, "s");
        report(&mut scenario, ALL, &lost);
        assert!(!scenario.state.has_lost_blocks(scenario.volume()), "{count}");

        lost.push(in_snapshot("s", 64 << 20));
        report(&mut scenario, ALL, &lost);
        assert_eq!(reported(&scenario), [in_snapshot("s", 64 << 20)]);

        let scenario = scenario.then("create new id=9 on=AB source=s");
        let inherited = losses_of(&scenario, "new");
        let known = ByteRanges::of(&inherited.blocks).with(&inherited.suspected);
        assert!(lost.iter().all(|run| known.covers(run)), "{count}");
    }
}

#[test]
fn earlier_clone_is_suspected_after_the_snapshot_between_them_is_gone() {
    let clone = "snap s; taken s ab; create new id=9 on=AB source=s; ready A; ready B";
    let delete = "unsnap s; dropped s a; dropped s b";
    for steps in
        [format!("finalize 4; {clone}; {delete}"), format!("{clone}; finalize 4; {delete}")]
    {
        let mut scenario = Scenario::attached().then(&steps);
        report(&mut scenario, ALL, &[in_volume(4096)]);
        assert_eq!(losses_of(&scenario, "new").suspected, (4096..8192).into(), "{steps}");

        // The clone does not share the block, and is not asked again.
        let volume = scenario.state.volume_by_name("new").unwrap().volume;
        let intact = LossReport::new(ALL, &[]);
        scenario.apply(&Command::ReportLoss { volume, report: intact }).unwrap();
        report(&mut scenario, ALL, &[in_volume(4096)]);
        assert!(losses_of(&scenario, "new").is_empty());

        let other = LossReport::new(ALL, &[in_volume(0)]);
        scenario.apply(&Command::ReportLoss { volume, report: other }).unwrap();
        assert_eq!(scenario.volume().losses.suspected, (0..4096).into());
    }
}

#[test]
fn upgrade_limits_an_acceptance_to_the_listed_losses() {
    let mut scenario = damaged();
    accept(&mut scenario, "s");
    let mut scenario = scenario.then("finalize 4");
    report(&mut scenario, ALL, &[in_snapshot("s", 4096), in_snapshot("s", 16384)]);
    assert_eq!(reported(&scenario), [in_snapshot("s", 16384)]);
    assert_eq!(decode::<State>(&encode(&scenario.state).unwrap()).unwrap(), scenario.state);
}
