//! Members of different builds (R33).

use super::cluster::{Cluster, info};
use crate::*;

const OLD: Versions = Versions { oldest: ClusterVersion(3), newest: ClusterVersion(3) };
const NEW: Versions = Versions { newest: ClusterVersion(4), ..OLD };
const FINALIZE: Command = Command::FinalizeUpgrade { version: NEW.newest };

fn restart(cluster: &mut Cluster, node: u64, versions: Versions) -> Result<(), DriverError> {
    cluster.kill(node);
    cluster.members.get_mut(&node).unwrap().config.versions = versions;
    cluster.start(node)
}

fn outcome(cluster: &mut Cluster, command: Command) -> Outcome {
    let leader = cluster.elect();
    let ticket = cluster.propose(leader, command);
    cluster.tick(3);
    cluster.proposed(ticket).unwrap().unwrap().1
}

fn register(node: u64, versions: Versions) -> Command {
    Command::RegisterNode(NodeInfo { build: Build { versions, ..Build::current() }, ..info(node) })
}

fn install(cluster: &mut Cluster, node: u64, versions: Versions) {
    restart(cluster, node, versions).unwrap();
    outcome(cluster, register(node, versions)).unwrap();
}

#[test]
fn version_rises_only_when_all_members_support_it() {
    let cluster = &mut Cluster::new(3, 0);
    (1..=2).for_each(|node| install(cluster, node, NEW));
    assert!(matches!(outcome(cluster, FINALIZE), Err(Refused::NotRegistered { .. })));
    install(cluster, 3, NEW);
    assert_eq!(cluster.state(1).attainable_version(), NEW.newest);

    install(cluster, 3, OLD);
    cluster.kill(3);
    outcome(cluster, Command::NodeDown { node: info(3).node }).unwrap();
    assert_eq!(cluster.state(1).attainable_version(), OLD.newest);
    assert!(matches!(outcome(cluster, FINALIZE), Err(Refused::VersionUnsupported { .. })));

    install(cluster, 3, NEW);
    let newer = Command::ReportLoss { volume: Default::default(), report: Default::default() };
    assert!(matches!(outcome(cluster, newer.clone()), Err(Refused::NotFinalized { .. })));
    outcome(cluster, FINALIZE).unwrap();
    assert!(matches!(outcome(cluster, newer), Err(Refused::NoVolume { .. })));
    outcome(cluster, Command::FinalizeUpgrade { version: OLD.newest }).unwrap();
    assert_eq!(cluster.state(3).version, NEW.newest);
    assert!(matches!(outcome(cluster, register(4, OLD)), Err(Refused::VersionUnsupported { .. })));
}

#[test]
fn build_outside_the_range_does_not_start_and_changes_nothing() {
    let cluster = &mut Cluster::new(3, 0);
    let too_new = Versions { oldest: NEW.newest, ..NEW };
    assert!(matches!(restart(cluster, 1, too_new), Err(DriverError::Version(_))));
    (1..=3).for_each(|node| install(cluster, node, NEW));
    outcome(cluster, FINALIZE).unwrap();
    let error = restart(cluster, 1, OLD).unwrap_err().to_string();
    assert!(error.contains("has version 4") && error.contains("cluster version 3"), "{error}");
    install(cluster, 1, too_new);
    assert_eq!(cluster.state(1).digest(), cluster.state(2).digest());
}

#[test]
fn member_that_was_rolled_back_unnoticed_stops_at_the_new_version() {
    let cluster = &mut Cluster::new(1, 0);
    install(cluster, 1, NEW);
    restart(cluster, 1, OLD).unwrap();
    cluster.elect();
    let stopped = cluster.try_input(1, Input::Propose { ticket: 0, command: FINALIZE });
    assert!(matches!(stopped, Err(DriverError::Version(_))));
    install(cluster, 1, NEW);
    assert_eq!(cluster.state(1).version, NEW.newest);
}
