//! Volumes that are populated from an image or restored from a backup.

use super::Scenario;
use super::scenario::VOLUME;
use crate::{Command, EventKind, Lifecycle, Restore};
use types::Epoch;

fn importing() -> Scenario {
    Scenario::nodes().then("create data image; ready a; ready b; begin 1 internal; activate ab")
}

fn progress(epoch: u64, backup: u64, offset: u64) -> Command {
    Command::RecordRestore {
        volume: VOLUME,
        epoch: Epoch(epoch),
        restore: Restore { backup, offset },
    }
}

#[test]
fn restore_only_advances_and_keeps_to_one_backup() {
    let mut scenario = importing();
    for (command, answer, offset) in [
        (progress(1, 7, 100), "Ok", 100),
        (progress(1, 7, 300), "Ok", 300),
        (progress(1, 7, 200), "Ok", 300),
        (progress(1, 8, 400), "Invalid backup", 300),
        (progress(0, 7, 400), "Superseded", 300),
    ] {
        assert_eq!(scenario.answer(&command), answer, "{command:?}");
        assert_eq!(scenario.volume().restore, Some(Restore { backup: 7, offset }));
    }
    assert_eq!(scenario.then("populated").answer(&progress(1, 7, 400)), "WrongState");
}

#[test]
fn abort_deletes_only_an_incomplete_volume() {
    let abort = Command::AbortPopulate { volume: VOLUME, reason: "out of space".into() };
    assert_eq!(importing().then("populated; detach clean").answer(&abort), "WrongState");

    let mut scenario = importing();
    scenario.apply(&abort).unwrap();
    assert_eq!(scenario.volume().lifecycle, Lifecycle::Deleting);
    assert_eq!(scenario.volume().epoch, Epoch(2), "the importing engine is superseded");
    assert_eq!(scenario.events, [EventKind::VolumeDeleted, EventKind::PopulateAborted]);
    assert_eq!(scenario.last_message(), "out of space");
}
