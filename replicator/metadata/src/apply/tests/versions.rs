//! Which commands and builds a cluster version admits (R33).

use super::Scenario;
use super::scenario::{VOLUME, info, new_replica, snapshot};
use crate::{Build, ClusterVersion, Command, NewReplica, NodeInfo, Versions};

#[test]
fn command_needs_the_version_of_its_newest_field() {
    let scenario = Scenario::new();
    let backup = |sequence| Command::RecordBackup {
        volume: VOLUME,
        last_unix_ms: 1,
        due_unix_ms: None,
        sequence,
    };
    let seeded = NewReplica { seed: Some(snapshot("s")), ..new_replica('c') };
    for (command, version) in [
        (scenario.parse("add c"), 1),
        (backup(None), 2),
        (backup(Some(1)), 3),
        (Command::AddReplica { volume: VOLUME, added: 0, replica: seeded }, 3),
        (Command::RecordComparison { volume: VOLUME, replicas_differ: true }, 3),
        (scenario.parse("join 1 1"), 3),
        (scenario.parse("migrate 2"), 3),
        (Command::ReportLoss { volume: VOLUME, report: Default::default() }, 4),
    ] {
        assert_eq!(command.since(), ClusterVersion(version), "{command:?}");
    }
}

#[test]
fn version_never_falls_and_excludes_older_builds() {
    let mut scenario = Scenario::after("finalize 3; finalize 2");
    let old = Command::RegisterNode(NodeInfo { build: Build::default(), ..info(4) });
    let refusal = scenario.apply(&old).unwrap_err().to_string();
    assert!(refusal.contains("supports cluster version 1, not 3"), "{refusal}");
}

#[test]
fn range_of_versions_names_both_ends() {
    let versions = Versions { oldest: ClusterVersion(1), newest: ClusterVersion(3) };
    assert_eq!(versions.to_string(), "versions 1 to 3");
}
