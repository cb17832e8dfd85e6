//! What the data thread reports: changes of an ISR go to Raft, the rest becomes events.

use super::node::Node;
use super::propose::ISR_CHANGE;
use super::status::CommandError;
use super::{attach, convert};
use client::api::Notice;
use core::time::Duration;
use data::DataEvent;
use engine::IsrAnswer;
use metadata::{Command, Done, Refused};
use policy::attachment::{decided, decided_since};
use std::sync::Arc;
use tokio::sync::mpsc::UnboundedReceiver;
use types::{Epoch, IsrVersion, ReplicaId, VolumeId};

/// How long the report of a failed replica may take before it is made anew.
const REPORT: Duration = Duration::from_secs(10);

/// Handles reports until the data thread ends. Nothing here waits: a volume whose change takes
/// long must not delay another's.
pub(super) async fn follow(node: Arc<Node>, mut events: UnboundedReceiver<DataEvent>) {
    while let Some(event) = events.recv().await {
        let node = Arc::clone(&node);
        if let Some(notice) = super::damage::notice(&event) {
            node.events.report(notice);
        }
        match event {
            DataEvent::ShrinkIsr { volume, epoch, isr_version, remove, ticket } => {
                tracing::info!(node = %node.config.node, %volume, %epoch, ?remove, "shrinking the ISR");
                let change = Command::ShrinkIsr { volume, epoch, isr_version, remove };
                tokio::spawn(async move {
                    let answer = propose(&node, volume, (epoch, isr_version), change).await;
                    node.data.isr_changed(volume, ticket, answer);
                });
            }
            DataEvent::GrowIsr { volume, epoch, isr_version, add, ticket } => {
                tracing::info!(node = %node.config.node, %volume, %epoch, add = %add.replica, "growing the ISR");
                let change = Command::GrowIsr { volume, epoch, isr_version, add };
                tokio::spawn(async move {
                    let answer = propose(&node, volume, (epoch, isr_version), change).await;
                    node.data.isr_changed(volume, ticket, answer);
                });
            }
            DataEvent::EngineFailed { volume, epoch, reason } => {
                if attach::fail(&node, volume, epoch, &reason) {
                    node.events.local("engine_failed", Some(volume), Some(epoch), &reason);
                }
            }
            DataEvent::ReplicaFailed { replica, reason } => {
                tracing::warn!(node = %node.config.node, %replica, reason, "a replica failed");
                tokio::spawn(report(node, replica, reason));
            }
            DataEvent::Repaired { volume, replica, repaired, unrepairable } => {
                let epoch = node.meta.state().volumes.get(&volume).map(|record| record.epoch);
                let kind = if unrepairable > 0 { "blocks_lost" } else { "blocks_repaired" };
                let message = format!(
                    "replica {replica}: {repaired} blocks of 4 KiB were unreadable or corrupt and \
                     were rewritten from another copy, {unrepairable} have no good copy"
                );
                node.events.local(kind, Some(volume), epoch, &message);
            }
            DataEvent::ReplicasDiffer { volume, blocks } => {
                let epoch = node.meta.state().volumes.get(&volume).map(|record| record.epoch);
                let message = format!(
                    "in-sync replicas differ in {blocks} blocks of 64 KiB, each without a checksum \
                     that tells which is right"
                );
                node.events.local("replicas_differ", Some(volume), epoch, &message);
            }
            DataEvent::LinkDead { volume, epoch, left } => {
                tracing::warn!(node = %node.config.node, %volume, %epoch, left, "a kernel device lost a connection");
                tokio::spawn(attach::link_dead(node, volume, epoch, left));
            }
            DataEvent::Unconfirmed { connection, hello } => {
                tokio::spawn(super::grants::confirm(node, connection, hello));
            }
            DataEvent::Refused { peer, reason, untold } => {
                let peer = peer.as_deref().unwrap_or("a connection");
                let mut message = format!("the data port refused {peer}: {reason}");
                if untold > 0 {
                    message += &format!(" ({untold} more since the last such event)");
                }
                node.events.local("connection_refused", None, None, &message);
            }
            DataEvent::PoolFull => {
                let message = "the pool has no room for a volume that grows: its writes wait";
                node.events.local("pool_full", None, None, message);
            }
            DataEvent::Room { volume, waiting: Some(waiting), .. } => {
                let state = node.meta.state();
                let full = waiting.replicas.iter().map(|(id, _)| convert::node_name(&state, *id));
                let full: Vec<String> = full.collect();
                let message = format!(
                    "writes wait for room: the pool of {} is full. Delete what is not needed there, or move the copy \
                     (holdfast replica move). After {} s of waiting the volume fails; holdfast volume detach --force does it at once",
                    full.join(", "),
                    engine::ROOM_PATIENCE.as_secs()
                );
                node.events.report(Notice {
                    volume_id: volume.to_string(),
                    reason: "NoRoom".to_owned(),
                    message,
                    warning: true,
                    ..Notice::default()
                });
            }
            DataEvent::Room { volume, epoch, waiting: None } => {
                let message = "no write waits for room any more";
                node.events.local("room_again", Some(volume), Some(epoch), message);
            }
            DataEvent::ResyncDone { volume, replica, total, copied } => {
                let epoch = node.meta.state().volumes.get(&volume).map(|record| record.epoch);
                let message = format!(
                    "replica {replica}: {copied} bytes copied of {total} that could differ"
                );
                node.events.local("resync_done", Some(volume), epoch, &message);
            }
        }
    }
}

/// Has the failure of a replica recorded. An engine has given it up until the next epoch and says so once: without the
/// record nobody would make another copy. The next epoch's engine has looked for itself.
async fn report(node: Arc<Node>, replica: ReplicaId, reason: String) {
    let epoch = || node.meta.state().replica(replica).map(|(volume, _)| volume.epoch);
    let known = epoch();
    loop {
        let failed = Command::ReplicaFailed { replica, reason: reason.clone() };
        let Err(CommandError::Unknown { reason: error }) =
            node.proposer.propose(failed, REPORT).await
        else {
            return;
        };
        tracing::warn!(node = %node.config.node, %replica, error, "the failure is not recorded yet");
        while node.proposer.catch_up(REPORT).await.is_err() {}
        if epoch() != known {
            return;
        }
    }
}

/// Answers as soon as the change is applied here, too: the leader's word may be lost, and an I/O waits.
async fn propose(
    node: &Node,
    volume: VolumeId,
    (epoch, asked): (Epoch, IsrVersion),
    change: Command,
) -> IsrAnswer {
    let proposed = tokio::select! {
        biased;
        proposed = node.proposer.propose(change, ISR_CHANGE) => proposed,
        answer = changed(node, volume, epoch, asked) => return answer,
    };
    match proposed {
        Ok(done) => {
            if let Done::NotGrown { why, .. } = done {
                tracing::info!(node = %node.config.node, %volume, %epoch, %why, "the ISR stays as it is");
            }
            decided(&node.meta.state(), volume, epoch)
        }
        Err(CommandError::Refused(Refused::Superseded { .. } | Refused::NoVolume { .. })) => {
            IsrAnswer::Superseded
        }
        Err(CommandError::Refused(refused)) => {
            tracing::info!(node = %node.config.node, %volume, %epoch, %refused, "the ISR stays as it is");
            decided(&node.meta.state(), volume, epoch)
        }
        Err(error @ CommandError::Unknown { .. }) => {
            tracing::warn!(node = %node.config.node, %volume, %epoch, %error, "the ISR was not changed yet");
            IsrAnswer::Unavailable
        }
    }
}

/// Waits until the ISR is not the one of version `asked` any more.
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
