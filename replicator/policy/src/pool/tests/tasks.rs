//! What a task asks of the pool, and when a pool with disk errors takes tasks again (R13).

use super::*;
use crate::reopen::History;
use core::time::Duration;
use types::Instant;

#[test]
fn deletion_reaches_the_pool_but_a_failure_is_only_reported() {
    let replica = replica(1);
    assert!(matches!(Task::Delete { replica }.admin(), Some(Admin::DeleteReplica { .. })));
    assert!(Task::Fail { replica, reason: "EIO".to_owned() }.admin().is_none());
}

#[test]
fn backoff_and_probation_double_with_each_disk_error() {
    let mut history = History::default();
    let now = Instant(0);
    for (backoff_ms, probation_seconds) in [(100, 0), (200, 0), (400, 0), (800, 10), (1_600, 20)] {
        history.closed(false, now);
        assert_eq!(history.backoff(false, now), Duration::from_millis(backoff_ms));
        history.opened(now);
        let is_trusted =
            |seconds: &u64| !history.on_probation(now.after(Duration::from_secs(*seconds)));
        assert_eq!((0..60).find(is_trusted), Some(probation_seconds));
    }
}

#[test]
fn only_the_in_sync_replicas_of_a_clone_need_its_snapshot_in_their_pool() {
    let mut cluster = Cluster::attached(&[1, 2]);
    cluster.shrink(2);
    let mut clone = cluster.state.volumes[&VOLUME].clone();
    clone.source = Some(metadata::Source::Snapshot(snapshot(1)));
    let task_on = |node| create(&cluster.state, &clone, &clone.replicas[&replica(node)]);
    assert!(matches!(task_on(1), Task::Fail { .. }));
    assert!(matches!(task_on(2), Task::Create { source: None, .. }));
}
