//! When a job counts as stalled, and how long reports and errors count.

use super::*;

fn no_reports(_seconds: u64) -> Reports {
    Reports::new()
}

#[test]
fn idle_rebuild_is_stalled_and_unreliable_exactly_at_the_timeout() {
    let mut leader = Leader::new();
    leader.cluster.shrink(2);
    // The timer starts with the first look, one interval into the run.
    leader.run(STALL_TIMEOUT, no_reports);
    assert_eq!(leader.stalled(), []);
    assert!(leader.table.jobs.unreliable(&leader.cluster.state).is_empty());
    leader.run(JOB_INTERVAL, no_reports);
    assert_eq!(leader.stalled()[0].time, STALL_TIMEOUT);
    assert_eq!(leader.table.jobs.unreliable(&leader.cluster.state), [VOLUME].into());
}

#[test]
fn volume_is_asked_for_a_seed_again_after_a_timeout() {
    let mut leader = Leader::new();
    leader.table.record_failed_seed(VOLUME, Instant(0));
    leader.run(SEED_RETRY_TIMEOUT.saturating_sub(JOB_INTERVAL), no_reports);
    assert_eq!(leader.table.jobs.unreliable(&leader.cluster.state), [VOLUME].into());
    leader.run(JOB_INTERVAL, no_reports);
    assert!(leader.table.jobs.unreliable(&leader.cluster.state).is_empty());
}

#[test]
fn reports_and_errors_of_the_leader_expire() {
    let mut leader = Leader::new();
    leader.cluster.shrink(2);
    leader.cluster.done(Command::NodeDown { node: NodeId(2) });
    leader.table.jobs.record_step(VOLUME, Some("refused".into()), Instant(0));
    let schedule = report(Subject::Schedule("shop/nightly".into()), 0, "no bucket");
    leader.table.jobs.record(Reporter::Controller, schedule, Instant(0));
    leader.run(REPORT_TIMEOUT.saturating_sub(JOB_INTERVAL), no_reports);
    let stalled = leader.stalled();
    let found: Vec<_> =
        stalled.iter().map(|job| (job.kind.name(), job.last_error.as_str())).collect();
    assert_eq!(found, [("rebuild", "refused"), ("schedule", "no bucket")]);
    leader.run(JOB_INTERVAL, no_reports);
    assert_eq!(leader.stalled(), []);
}

#[test]
fn expansion_is_not_stalled_while_it_waits_for_the_attached_node() {
    let mut leader = Leader::new();
    let size = 2 << 30;
    leader.cluster.done(Command::ExpandBegin { volume: VOLUME, size, requested_size: size });
    leader.run(2 * STALL_TIMEOUT, no_reports);
    assert_eq!(leader.stalled()[0].kind, Kind::Expansion);
    leader.cluster.done(Command::NodeDown { node: NodeId(1) });
    leader.run(JOB_INTERVAL, no_reports);
    assert_eq!(leader.stalled(), []);
}

#[test]
fn deletion_is_not_stalled_while_it_waits_for_a_node() {
    let mut leader = Leader::new();
    leader.cluster.detach();
    leader.cluster.done(Command::DeleteVolume { volume: VOLUME, only_if_incomplete: false });
    leader.cluster.done(Command::ReplicaDeleted { replica: replica(1) });
    leader.run(2 * STALL_TIMEOUT, no_reports);
    assert_eq!(leader.stalled()[0].kind, Kind::Deletion);
    leader.cluster.done(Command::NodeDown { node: NodeId(2) });
    leader.run(JOB_INTERVAL, no_reports);
    assert_eq!(leader.stalled(), []);
}
