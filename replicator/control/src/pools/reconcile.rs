//! Reconciles the replicas in a pool with the applied state, and reports the results to
//! Raft. The rules are in [`policy::pool`].

use super::catalog;
use super::disks::Disk;
use super::part::Pools;
use crate::node::Node;
use crate::status::CommandError;
use crate::steps::{Ended, Pace, Steps};
use core::time::Duration;
use data::DataError;
use metadata::{Command, Location, State};
use policy::pool::{Report, Task, plan, plan_for};
use runtime::{Instant, sleep_until};
use std::collections::BTreeSet;
use std::sync::Arc;
use types::ReplicaId;

/// How long a report may take before it is tried again.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// Interval of a complete pass, which finds the results of pool operations that had timed out.
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Keeps the pool in step with the applied state, forever.
pub(super) async fn run(pools: &Arc<Pools>, disk: &Arc<Disk>) {
    let node = &pools.node;
    let mut applied = node.meta.watch();
    let mut steps = Steps::new();
    let mut view = disk.watch();
    let mut last = None;
    let mut recheck = Instant::now();
    loop {
        applied.borrow_and_update();
        // List the pool after reading the state, so that it shows every snapshot and seal that the
        // state knows of.
        let state = node.meta.state();
        let complete = view.borrow_and_update().has_changed() || Instant::now() >= recheck;
        if complete {
            last = None;
            recheck = Instant::now() + RECHECK_INTERVAL.max(node.scan_interval());
        }
        let at = disk.open_pool().map(|pool| node.location(pool));
        let Some(tasks) = tasks(&state, disk, at, last.take()).await else {
            let _ = runtime::timeout(RECHECK_INTERVAL, view.changed()).await;
            continue;
        };
        last = Some(Pass {
            applied: state.applied,
            unfinished: tasks.iter().map(|task| task.replica()).collect(),
        });
        for task in tasks {
            let pools = Arc::clone(pools);
            let disk = Arc::clone(disk);
            steps.begin(task.replica(), Pace::Fast, move || async move {
                carry_out(&pools, &disk, task).await
            });
        }
        tokio::select! {
            biased;
            _ = view.changed() => last = None,
            () = steps.progress() => {}
            changed = applied.changed() => if changed.is_err() { return },
            () = sleep_until(recheck) => {}
        }
    }
}

/// The state that a pass was based on, and the replicas for which it found a task.
struct Pass {
    applied: u64,
    unfinished: BTreeSet<ReplicaId>,
}

/// Plans for the replicas that may need something after the `last` pass. `None` if the pool is closed.
async fn tasks(
    state: &State,
    disk: &Disk,
    at: Option<Location>,
    last: Option<Pass>,
) -> Option<Vec<Task>> {
    let at = at?;
    let changes = last.as_ref().and_then(|last| state.changes_since(last.applied));
    // A change of a node may concern any replica, and so needs a complete pass.
    let changes = changes.filter(|changes| changes.nodes.is_empty());
    let Some((last, changes)) = last.zip(changes) else {
        return Some(plan(state, at, &disk.data.replicas().await.ok()?));
    };
    let mut ids = last.unfinished;
    for volume in changes.volumes.iter().filter_map(|id| state.volumes.get(id)) {
        let here = volume.replicas.values().filter(|replica| replica.location() == at);
        ids.extend(here.map(|replica| replica.replica));
    }
    if ids.is_empty() {
        return Some(Vec::new());
    }
    let recorded: Vec<_> = ids
        .iter()
        .filter_map(|id| state.replica(*id))
        .filter(|(_, replica)| replica.location() == at)
        .collect();
    let present = disk.data.replicas_among(Vec::from_iter(ids)).await.ok()?;
    Some(plan_for(state, at, &recorded, &present))
}

/// Performs `task` on the pool, and reports its result to Raft.
async fn carry_out(pools: &Pools, disk: &Arc<Disk>, task: Task) -> Ended {
    let node = &pools.node;
    if node.meta.is_suspended() {
        return Ended::Again;
    }
    // A replica's entry in the catalog precedes its data (R30).
    if matches!(task, Task::Create { .. }) && catalog::store(node, disk).await.is_err() {
        return Ended::Again;
    }
    if let Some(probe) = task.probe() {
        match node.proposer.propose(probe, REPORT_TIMEOUT).await {
            Err(CommandError::Refused(refused)) if task.is_confirmed_by(&refused) => {}
            Ok(_) | Err(CommandError::Refused(_)) => return Ended::Done,
            Err(CommandError::Unknown { .. }) => return Ended::Again,
        }
    }
    let done = match task.admin() {
        Some(admin) => match disk.data.admin(admin).await {
            Ok(()) => Ok(()),
            Err(DataError::Store(error)) => Err(error),
            Err(_) => return Ended::Refused,
        },
        None => Ok(()),
    };
    let replica = task.replica();
    let error = done.as_ref().err().map(|error| format!("{}: {error}", node.config.name));
    pools.job_reports.record_task(replica, error);
    let report = match task.report(&done) {
        Report::Propose(Command::ReplicaAhead { found, .. }) => {
            // The history that the metadata lack may include the volume's key.
            let Ok(contents) = catalog::read(disk).await else { return Ended::Again };
            let mut entries = contents.catalog.volumes.into_values();
            let entry = entries.find(|entry| entry.volume.replicas.contains_key(&replica));
            Command::ReplicaAhead { found, key: entry.and_then(|entry| entry.key) }
        }
        Report::Propose(report) => report,
        Report::Nothing => {
            tracing::info!(node = %node.config.node, ?task, "replica task done");
            return Ended::Done;
        }
        Report::NotDone => {
            tracing::warn!(node = %node.config.node, %replica, ?task, ?done, "replica task failed");
            return Ended::Refused;
        }
    };
    propose_report(node, replica, report).await
}

/// Tells Raft the result of a task on `replica`.
async fn propose_report(node: &Node, replica: ReplicaId, report: Command) -> Ended {
    tracing::info!(node = %node.config.node, ?report, "reporting the result of a replica task");
    match node.proposer.propose(report, REPORT_TIMEOUT).await {
        Ok(_) => Ended::Done,
        Err(CommandError::Refused(refused)) => {
            tracing::info!(node = %node.config.node, %replica, %refused, "the report was not needed");
            Ended::Refused
        }
        Err(CommandError::Unknown { reason }) => {
            tracing::warn!(node = %node.config.node, %replica, reason, "the report will be repeated");
            Ended::Again
        }
    }
}
