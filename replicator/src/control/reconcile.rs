//! Reconciles the replicas in a pool with the applied state, and reports the results to
//! Raft. The rules are in [`policy::pool`].

use super::catalog;
use super::disks::Disk;
use super::node::Node;
use super::status::CommandError;
use super::steps::{Ended, Pace, Steps};
use core::time::Duration;
use data::DataError;
use metadata::Command;
use policy::pool::{Report, Task, plan};
use std::sync::Arc;

/// How long a report may take before it is tried again.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// Interval of a periodic pass, which finds the results of pool operations that had timed out.
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Keeps the pool in step with the applied state, forever.
pub(super) async fn run(node: &Arc<Node>, disk: &Arc<Disk>) {
    let mut applied = node.meta.watch();
    let mut steps = Steps::new();
    let mut view = disk.watch();
    loop {
        applied.borrow_and_update();
        // List the pool after reading the state, so that it shows every snapshot and seal that the
        // state knows of.
        let state = node.meta.state();
        view.borrow_and_update();
        let (Some(opened), Ok(present)) = (disk.open_pool(), disk.data.replicas().await) else {
            let _ = tokio::time::timeout(RECHECK_INTERVAL, view.changed()).await;
            continue;
        };
        for task in plan(&state, node.location(opened), &present) {
            let (node, disk) = (Arc::clone(node), Arc::clone(disk));
            steps.begin(task.replica(), Pace::Fast, move || async move {
                carry_out(&node, &disk, task).await
            });
        }
        tokio::select! {
            changed = applied.changed() => if changed.is_err() { return },
            () = steps.progress() => {}
            _ = view.changed() => {}
            () = tokio::time::sleep(RECHECK_INTERVAL) => {}
        }
    }
}

async fn carry_out(node: &Arc<Node>, disk: &Arc<Disk>, task: Task) -> Ended {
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
    let report = match task.report(&done) {
        Report::Propose(Command::ReplicaAhead { found, .. }) => {
            // The history that the metadata lack may include the volume's key.
            let Ok((catalog, _)) = catalog::read(disk).await else { return Ended::Again };
            let mut entries = catalog.volumes.into_values();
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
