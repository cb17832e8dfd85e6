//! Two commands work on the move of one claim.

use super::support::{
    Claim, HOLDFAST, PausedMove, SINGLE, application, assert_no_trace, class_of, try_move,
};
use kubernetes::fixture::{Fixture, Namespace};
use kubernetes::stateful_set::StatefulSet;

const CLAIM: &str = "data-app-0";
const MOVE: &str = "data-app-0 --to holdfast-single";
/// The requests before which a command is paused.
const IMPOSE_HOLD: &str = r#" create .*"kind":"MutatingWebhookConfiguration""#;
const DELETE_CLAIM: &str = " delete --raw .*/data-app-0";
const BEGIN_FINISH: &str = " patch .*Finishing";
const BEGIN_UNDO: &str = " patch .*Reverting";

/// An application that adds a line to a file whenever it stops, which only a complete copy has.
fn counter<'a>(cluster: &'a Fixture, namespace: &'a Namespace) -> StatefulSet<'a> {
    application(cluster, namespace, "app", Claim::SMALL, ["true", "echo stop >>/data/stops"])
}

/// Checks that no move is left, and that the application can start again with all of its data.
fn assert_ended(cluster: &Fixture, namespace: &Namespace, set: StatefulSet<'_>, class: &str) {
    assert_no_trace(cluster);
    assert_eq!(class_of(cluster, namespace, CLAIM), class);
    set.ready(0).unwrap();
    let stops = set.exec(0, &["cat", "/data/stops"]).unwrap();
    assert!(stops.starts_with("stop"), "{stops}");
    namespace.delete_pod("app-0").unwrap();
    set.ready(0).unwrap();
    assert_eq!(set.exec(0, &["cat", "/data/stops"]).unwrap(), format!("{stops}\nstop"));
}

/// Has the volume deleted that `--undo` has retained.
fn delete_released_volume(cluster: &Fixture, printed: &str) {
    let (_, advice) = printed.split_once("kubectl patch pv ").unwrap();
    let (volume, _) = advice.split_once(' ').unwrap();
    let delete = r#"--patch={"spec": {"persistentVolumeReclaimPolicy": "Delete"}}"#;
    cluster.kubectl(&["patch", "pv", volume, delete]).unwrap();
}

#[test]
#[ignore = "only in `make prove`"]
fn two_commands_complete_one_move() {
    let Some(cluster) = Fixture::find("two_commands_complete_one_move") else { return };
    let namespace = Namespace::new(&cluster, "holdfast-e2e-twice").unwrap();
    let set = counter(&cluster, &namespace);

    let first = PausedMove::start(&cluster, &namespace, MOVE, IMPOSE_HOLD);
    let second = PausedMove::start(&cluster, &namespace, MOVE, IMPOSE_HOLD);
    std::thread::scope(|scope| {
        scope.spawn(|| first.resume().unwrap());
        second.resume().unwrap();
    });
    try_move(&cluster, &namespace, "--finish").unwrap();
    assert_ended(&cluster, &namespace, set, SINGLE);
}

#[test]
#[ignore = "only in `make prove`"]
fn a_move_that_is_overtaken_changes_nothing() {
    let Some(cluster) = Fixture::find("a_move_that_is_overtaken_changes_nothing") else { return };
    let namespace = Namespace::new(&cluster, "holdfast-e2e-overtaken").unwrap();
    let set = counter(&cluster, &namespace);

    let slow = PausedMove::start(&cluster, &namespace, MOVE, DELETE_CLAIM);
    let refusal = try_move(&cluster, &namespace, "--finish").unwrap_err();
    assert!(refusal.contains("is at the step Exchanging"), "{refusal}");
    let undone = try_move(&cluster, &namespace, "--undo").unwrap();
    assert!(slow.resume().unwrap_err().contains("was ended elsewhere"));
    delete_released_volume(&cluster, &undone);
    assert_ended(&cluster, &namespace, set, HOLDFAST);

    let slow = PausedMove::start(&cluster, &namespace, MOVE, IMPOSE_HOLD);
    try_move(&cluster, &namespace, MOVE).unwrap();
    try_move(&cluster, &namespace, "--finish").unwrap();
    assert!(slow.resume().unwrap_err().contains("was ended elsewhere"));
    assert_ended(&cluster, &namespace, set, SINGLE);
}

#[test]
#[ignore = "only in `make prove`"]
fn of_finish_and_undo_only_the_first_takes_effect() {
    let name = "of_finish_and_undo_only_the_first_takes_effect";
    let Some(cluster) = Fixture::find(name) else { return };
    let namespace = Namespace::new(&cluster, "holdfast-e2e-endings").unwrap();
    let set = counter(&cluster, &namespace);

    try_move(&cluster, &namespace, MOVE).unwrap();
    let finish = PausedMove::start(&cluster, &namespace, "--finish", BEGIN_FINISH);
    let undone = try_move(&cluster, &namespace, "--undo").unwrap();
    finish.resume().unwrap_err();
    delete_released_volume(&cluster, &undone);
    assert_ended(&cluster, &namespace, set, HOLDFAST);

    try_move(&cluster, &namespace, MOVE).unwrap();
    let undo = PausedMove::start(&cluster, &namespace, "--undo", BEGIN_UNDO);
    try_move(&cluster, &namespace, "--finish").unwrap();
    undo.resume().unwrap_err();
    assert_ended(&cluster, &namespace, set, SINGLE);
}
