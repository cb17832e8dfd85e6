//! Handles the data thread's reports: ISR changes are proposed to Raft, and the rest become events.

use super::node::Node;
use super::propose::ISR_CHANGE;
use super::status::CommandError;
use super::{attach, convert};
use client::api::EventKind;
use client::api::Notice;
use core::time::Duration;
use data::DataEvent;
use engine::IsrAnswer;
use metadata::{Command, Done};
use policy::attachment::{answer, decided, decided_since, failure};
use std::sync::Arc;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::{Instant, timeout_at};
use types::{Epoch, ErrorCode, IsrVersion, ReplicaId, VolumeId};

/// Timeout of one attempt to report a failed replica.
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);

/// Handles reports until the data thread ends. The loop never waits, so that a slow change of one
/// volume cannot delay another.
pub(super) async fn follow(node: Arc<Node>, mut events: UnboundedReceiver<DataEvent>) {
    while let Some(event) = events.recv().await {
        let node = Arc::clone(&node);
        if let Some(notice) = super::damage::notice(&event) {
            node.events.report(notice);
        }
        match event {
            DataEvent::ShrinkIsr { volume, epoch, isr_version, remove, ticket } => {
                if !remove.is_empty() {
                    tracing::info!(node = %node.config.node, %volume, %epoch, ?remove, "shrinking the ISR");
                }
                let change = Command::ShrinkIsr { volume, epoch, isr_version, remove };
                tokio::spawn(async move {
                    let answer = propose(&node, volume, epoch, isr_version, change).await;
                    node.data.isr_changed(volume, ticket, answer);
                });
            }
            DataEvent::GrowIsr { volume, epoch, isr_version, add, ticket } => {
                tracing::info!(node = %node.config.node, %volume, %epoch, add = %add.replica, "growing the ISR");
                let change = Command::GrowIsr { volume, epoch, isr_version, add };
                tokio::spawn(async move {
                    let answer = propose(&node, volume, epoch, isr_version, change).await;
                    node.data.isr_changed(volume, ticket, answer);
                });
            }
            DataEvent::EngineFailed { volume, epoch, reason } => {
                if attach::fail(&node, volume, epoch, &reason) {
                    node.events.local(EventKind::EngineFailed, Some(volume), Some(epoch), &reason);
                }
            }
            DataEvent::ReplicaFailed { replica, reason, rolled_back } => {
                tracing::warn!(node = %node.config.node, %replica, reason, "a replica failed");
                tokio::spawn(report(node, replica, failure(replica, reason, rolled_back)));
            }
            DataEvent::Repaired { volume, replica, blocks } => {
                let epoch = node.meta.state().volumes.get(&volume).map(|record| record.epoch);
                let message = format!(
                    "replica {replica}: {blocks} blocks of 4 KiB were unreadable or corrupt and \
                     were rewritten from another replica"
                );
                node.events.local(EventKind::BlocksRepaired, Some(volume), epoch, &message);
            }
            DataEvent::Checked { volume, region, lost } => {
                let start = u64::from(region) * types::REGION;
                let checked = start..start + types::REGION;
                tokio::spawn(async move {
                    super::damage::record_loss(&node, volume, checked, &lost).await
                });
            }
            DataEvent::ReplicasDiffer { volume, blocks } => {
                tokio::spawn(async move {
                    super::damage::record_comparison(&node, volume, blocks).await
                });
            }
            DataEvent::LinkDead { volume, epoch, left } => {
                tracing::warn!(node = %node.config.node, %volume, %epoch, left, "a kernel device lost a connection");
                tokio::spawn(attach::link_dead(node, volume, epoch, left));
            }
            DataEvent::Unconfirmed { connection, hello } => {
                tokio::spawn(super::grants::confirm(node, connection, hello));
            }
            DataEvent::Refused { peer, reason, suppressed } => {
                let peer = peer.as_deref().unwrap_or("a connection");
                let mut message = format!("the data port refused {peer}: {reason}");
                if suppressed > 0 {
                    message += &format!(" ({suppressed} more since the last such event)");
                }
                node.events.local(EventKind::ConnectionRefused, None, None, &message);
            }
            DataEvent::PoolClosed { pool, errno } => {
                if let Some(disk) = node.disks.of(pool) {
                    disk.closed(errno);
                }
            }
            DataEvent::Panicked => return,
            DataEvent::Paused { volume, epoch } => {
                tokio::spawn(attach::follow_pause(node, volume, epoch));
            }
            DataEvent::PoolFull { pool } => {
                let path = node.disks.of(pool).map(|disk| disk.path()).unwrap_or_default();
                let message = format!(
                    "the pool {path} is out of space: writes that need new space are waiting"
                );
                node.events.local(EventKind::PoolFull, None, None, &message);
            }
            DataEvent::SpaceWait { volume, waiting: Some(waiting), .. } => {
                let state = node.meta.state();
                let full = waiting.replicas.iter().map(|(id, _)| convert::node_name(&state, *id));
                let full: Vec<String> = full.collect();
                let timeout =
                    state.volumes.get(&volume).and_then(|record| record.limits.io_timeout);
                let message = format!(
                    "writes are waiting for free space: the pool of {} is full, or the storage below it (see holdfast status). \
                     For a full pool, delete unneeded volumes or snapshots there, or move \
                                         the replica (holdfast replica move). The volume fails after {} s; holdfast volume detach --force fails it immediately",
                    full.join(", "),
                    timeout.unwrap_or(node.config.timeouts.io.as_secs())
                );
                node.events.report(Notice {
                    volume_id: volume.to_string(),
                    reason: ErrorCode::OutOfSpace.name().to_owned(),
                    message,
                    warning: true,
                    ..Notice::default()
                });
            }
            DataEvent::SpaceWait { volume, epoch, waiting: None } => {
                let message = "writes are no longer waiting for free space";
                node.events.local(EventKind::WritesResumed, Some(volume), Some(epoch), message);
            }
            DataEvent::ResyncDone { volume, replica, total, copied } => {
                let epoch = node.meta.state().volumes.get(&volume).map(|record| record.epoch);
                let message = format!(
                    "replica {replica}: {copied} bytes copied of {total} that could differ"
                );
                node.events.local(EventKind::ResyncFinished, Some(volume), epoch, &message);
            }
        }
    }
}

/// Records a replica's failure in Raft, retrying until the epoch changes. The engine reports the
/// failure only once and ignores the replica until the next epoch; without the record, the replica
/// would never be replaced. The next epoch's engine checks the replica again.
async fn report(node: Arc<Node>, replica: ReplicaId, failed: Command) {
    let epoch = || node.meta.state().replica(replica).map(|(volume, _)| volume.epoch);
    let known = epoch();
    loop {
        let Err(CommandError::Unknown { reason: error }) =
            node.proposer.propose(failed.clone(), REPORT_TIMEOUT).await
        else {
            return;
        };
        tracing::warn!(node = %node.config.node, %replica, error, "the failure is not recorded yet");
        while node.proposer.catch_up(REPORT_TIMEOUT).await.is_err() {}
        if epoch() != known {
            return;
        }
    }
}

/// Proposes an ISR change. I/O is waiting, so it returns as soon as either the leader responds or
/// the change is applied locally: the response may be lost, and the local log may have stalled.
async fn propose(
    node: &Node,
    volume: VolumeId,
    epoch: Epoch,
    asked: IsrVersion,
    change: Command,
) -> IsrAnswer {
    let deadline = Instant::now() + ISR_CHANGE;
    let committed = tokio::select! {
        biased;
        committed = node.proposer.commit(change, deadline) => committed,
        answer = changed(node, volume, epoch, asked) => return answer,
    };
    let (index, outcome) = match committed {
        Ok(committed) => committed,
        Err(error) => {
            tracing::warn!(node = %node.config.node, %volume, %epoch, %error, "the ISR was not changed yet");
            return IsrAnswer::Unavailable;
        }
    };
    if !matches!(outcome, Ok(Done::Isr { .. })) {
        tracing::info!(node = %node.config.node, %volume, %epoch, ?outcome, "the ISR is unchanged");
    }
    if let Some(answer) = answer(&outcome) {
        return answer;
    }
    match timeout_at(deadline, node.meta.wait_applied(index)).await {
        Ok(Ok(())) => decided(&node.meta.state(), volume, epoch),
        _ => IsrAnswer::Unavailable,
    }
}

/// Waits until the ISR's version differs from `asked`.
async fn changed(node: &Node, volume: VolumeId, epoch: Epoch, asked: IsrVersion) -> IsrAnswer {
    let mut applied = node.meta.watch();
    loop {
        applied.borrow_and_update();
        if let Some(answer) = decided_since(&node.meta.state(), volume, epoch, asked) {
            return answer;
        }
        if applied.changed().await.is_err() {
            return IsrAnswer::Unavailable;
        }
    }
}
