//! Which commands and builds a cluster version admits (R33).

use super::Scenario;
use super::scenario::{VOLUME, info};
use crate::{Build, ClusterVersion, Command, NodeInfo, State, Versions};

#[test]
fn command_needs_the_version_of_its_newest_field() {
    let scenario = Scenario::attached();
    let grow = |met_damage| match scenario.parse("grow b") {
        Command::GrowIsr { volume, epoch, isr_version, add, .. } => {
            Command::GrowIsr { volume, epoch, isr_version, add, met_damage }
        }
        other => other,
    };
    for (command, version) in [
        (grow(false), 3),
        (grow(true), 4),
        (Command::ReportLoss { volume: VOLUME, report: Default::default() }, 4),
    ] {
        assert_eq!(command.since(), ClusterVersion(version), "{command:?}");
    }
}

#[test]
fn version_never_falls_and_excludes_older_builds() {
    let mut scenario = Scenario::after("finalize 4; finalize 3");
    let old = Command::RegisterNode(NodeInfo { build: Build::default(), ..info(4) });
    let refusal = scenario.apply(&old).unwrap_err().to_string();
    assert!(refusal.contains("supports cluster version 1, not 4"), "{refusal}");
}

#[test]
fn range_of_versions_names_both_ends() {
    let versions = Versions { oldest: ClusterVersion(1), newest: ClusterVersion(3) };
    assert_eq!(versions.to_string(), "versions 1 to 3");
}

#[test]
fn state_from_before_0_4_0_is_refused_with_the_way_out_but_its_catalog_is_read() {
    let state = State { version: ClusterVersion(2), ..State::default() };
    let bytes = crate::encode(&state).unwrap();
    let refusal = Versions::SUPPORTED.check_encoded(&bytes).unwrap_err().to_string();
    assert!(refusal.contains("158efed4") && refusal.contains("cluster finalize"), "{refusal}");
    assert_eq!(Versions::OF_CATALOGS.check_encoded(&bytes), Ok(()));
}
