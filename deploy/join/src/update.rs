//! Delays the update of a node while the cluster needs it (docs/internals/decisions/upgrades.md).
//!
//! Kubernetes continues an update with `maxSurge` whatever the state of the other nodes, so the new
//! pod's init container waits instead. An update or rollback may be the fix for what it waits for,
//! so every wait ends by itself, except the one for a node that does not respond.

use crate::cluster::reach;
use crate::devices::Devices;
use crate::handover::Role;
use client::api::TaskKind;
use health::maintenance::{Decision, may_stop};
use health::{Observation, Observer};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How long an update waits for a leader. An election takes much less.
const LEADER_TIMEOUT: Duration = Duration::from_secs(20);
/// How long an update waits while all nodes respond and no resync advances.
const STALL_TIMEOUT: Duration = Duration::from_secs(600);

/// Returns when the replicator of node `name` may be restarted, and at once if none is running.
pub async fn wait_until_safe(name: &str, members: &[String], devices: &Devices<'_>) {
    let begun = Instant::now();
    let mut wait = Wait::default();
    while Role::new("replicator").is_taken().await {
        if let Some(reason) = devices.obstacle(begun.elapsed()).await {
            tracing::warn!("the update waits because {reason}");
            wait = Wait::since(begun.elapsed());
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        }
        let seen = match reach(members, Some(devices.credentials)).await {
            Ok(client) => Observer::new(client).observe().await,
            Err(error) => {
                Observation { leader_error: Some(error.to_string()), ..Observation::default() }
            }
        };
        let Some(reason) = wait.reason(&seen, name, begun.elapsed()) else { return };
        tracing::warn!(
            "the update waits because {reason}. If the update is the fix for another node, delete \
             that node's holdfast-node pod; to update this node anyway, delete its older one"
        );
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The history of one wait. Times count from its start.
#[derive(Default)]
struct Wait {
    last_leader: Duration,
    stalled_since: Duration,
    /// The furthest that each resync has got, by volume and target. A restart is not progress.
    resynced: BTreeMap<(String, u64), u64>,
}

impl Wait {
    /// A wait whose timeouts count from `now`.
    fn since(now: Duration) -> Self {
        Self { last_leader: now, stalled_since: now, resynced: BTreeMap::new() }
    }

    /// Why the update must wait; `None` if it may go on.
    fn reason(&mut self, seen: &Observation, name: &str, now: Duration) -> Option<String> {
        let reason = match may_stop(seen, name, &BTreeSet::new()) {
            Decision::Proceed | Decision::ProceedWithOutage => return None,
            Decision::Unknown if now - self.last_leader >= LEADER_TIMEOUT => return None,
            Decision::Unknown => return Some("no leader responds".to_owned()),
            Decision::Wait(reason) => reason,
        };
        self.last_leader = now;
        if seen.reports.values().any(Result::is_err) {
            self.stalled_since = now;
        }
        let tasks = seen.progress.iter().map(|progress| &progress.task);
        for task in tasks.filter(|task| task.kind() == TaskKind::Resync) {
            let furthest = self.resynced.entry((task.volume_id.clone(), task.node)).or_default();
            if task.done_bytes > *furthest {
                *furthest = task.done_bytes;
                self.stalled_since = now;
            }
        }
        if now - self.stalled_since >= STALL_TIMEOUT {
            tracing::warn!("{reason}, but nothing has improved for {STALL_TIMEOUT:?}; updating it");
            return None;
        }
        Some(reason)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use client::api::{GetNodeResponse, Node, NodeState, RaftRole, Task};
    use health::Progress;

    /// Three voters, of which n3 runs but is not ready, so that the quorum needs n1.
    fn stuck() -> Observation {
        let mut seen = Observation::default();
        for node in 1..=3 {
            seen.cluster.nodes.push(Node {
                node,
                name: format!("n{node}"),
                state: NodeState::Up.into(),
                raft_role: RaftRole::Voter.into(),
                ..Node::default()
            });
            let report = GetNodeResponse { ready: node != 3, ..GetNodeResponse::default() };
            seen.reports.insert(node, Ok(report));
        }
        seen
    }

    fn resyncing(done_bytes: u64) -> Observation {
        let task = Task { kind: TaskKind::Resync.into(), done_bytes, ..Task::default() };
        Observation { progress: vec![Progress { task, bytes_per_second: None }], ..stuck() }
    }

    #[test]
    fn update_waits_only_while_waiting_can_help() {
        let leaderless = || Observation { leader_error: Some("none".into()), ..stuck() };
        let mut node_off = stuck();
        node_off.reports.insert(3, Err("no answer".into()));
        // Each step has its time in seconds, the observation, and whether the update waits.
        let histories = [
            vec![(0, stuck(), true), (599, stuck(), true), (600, stuck(), false)],
            vec![(0, node_off.clone(), true), (9000, node_off, true), (9001, stuck(), true)],
            vec![(0, resyncing(5), true), (700, resyncing(6), true), (1400, resyncing(7), true)],
            vec![(0, resyncing(5), true), (300, resyncing(1), true), (600, resyncing(5), false)],
            vec![(50, stuck(), true), (69, leaderless(), true), (70, leaderless(), false)],
        ];
        for (row, history) in histories.iter().enumerate() {
            let mut wait = Wait::default();
            for (seconds, seen, waits) in history {
                let reason = wait.reason(seen, "n1", Duration::from_secs(*seconds));
                assert_eq!(reason.is_some(), *waits, "row {row} at {seconds} s");
            }
        }
    }
}
