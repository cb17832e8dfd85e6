//! Internal attachments: engines without a device, which take a snapshot of a detached volume or
//! revert it (R26). They use the same epochs, seals and leases as any attachment. An
//! attach request that arrives meanwhile waits until they end.

use super::begin::{Purpose, activate, admit};
use super::end;
use crate::control::attachments::{Local, Operation, Origin, in_flight};
use crate::control::node::{Node, peer};
use crate::control::status::data_status;
use client::api::{AwaitBarrierRequest, EventKind};
use core::time::Duration;
use data::DataError;
use engine::{Barrier, SnapshotError};
use metadata::{Command, State, Volume};
use policy::attachment::is_ours;
use policy::snapshot::revert_target;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::Status;
use types::{EngineInstance, Epoch, ErrorCode, NodeId, SnapshotId, VolumeId};
use uuid::Uuid;

/// How long a snapshot may take on all replicas. The engine holds writes for much less time, and
/// aborts earlier.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(45);
/// Timeout of one command, long enough for a change of leader.
pub(super) const COMMAND_TIMEOUT: Duration = Duration::from_secs(15);
/// How often to retry releasing attachments that have no engine.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// An engine that runs without a device; it must be [stopped](Internal::stop) and
/// [released](Internal::release).
pub(super) struct Internal<'n> {
    node: &'n Node,
    volume: VolumeId,
    epoch: Epoch,
    instance: EngineInstance,
    /// Keeps other operations off the volume.
    operation: Operation,
}

impl<'n> Internal<'n> {
    pub(super) async fn begin(
        node: &'n Node,
        volume: VolumeId,
        operation: Operation,
    ) -> Result<Self, Status> {
        if is_superseded(node, volume) {
            end::tear_down(node, volume).await;
        }
        let instance = EngineInstance(Uuid::new_v4());
        let epoch = admit(node, volume, instance, &Purpose::Internal).await?;
        if let Err(status) = activate(node, volume, epoch, instance, &Purpose::Internal, None).await
        {
            end::abort_attach(node, volume, epoch, instance).await;
            return Err(status);
        }
        Ok(Self { node, volume, epoch, instance, operation })
    }

    pub(super) fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Completes when another operation is waiting for the volume.
    pub(super) async fn wanted(&self) {
        self.operation.wanted().await;
    }

    /// Whether the record still grants the volume to this engine, and it has not failed.
    pub(super) fn works(&self) -> bool {
        let local = self.node.attachments.inner();
        local.get(&self.volume).is_some_and(|local| local.failed.is_none())
            && is_ours(&self.node.meta.state(), self.volume, self.epoch, self.instance)
    }

    /// Stops the engine; returns whether it closed cleanly on every in-sync replica.
    pub(super) async fn stop(&self) -> bool {
        end::tear_down(self.node, self.volume).await.is_some_and(|stopped| stopped.clean)
    }

    pub(super) async fn release(self, clean: bool) {
        let here = Some(end::Stopped { epoch: self.epoch, instance: self.instance, clean });
        // If the leader is unreachable, `release_dead` or a fence ends the attachment later.
        if let Err(status) = end::release(self.node, self.volume, here).await {
            tracing::warn!(volume = %self.volume, epoch = %self.epoch, error = status.message(), "cannot record the detach");
        }
    }
}

/// Whether this node still has the engine or device of an attachment that a fence or a recovery has
/// ended.
fn is_superseded(node: &Node, volume: VolumeId) -> bool {
    let locals = node.attachments.inner();
    locals
        .get(&volume)
        .is_some_and(|local| !is_ours(&node.meta.state(), volume, local.epoch, local.instance))
}

/// Takes a snapshot that has been begun in Raft, of a volume that is attached here or detached, and
/// records the result. Call it only once per id, because an id stands for one attempt.
/// A member of a group waits at the barriers of its `coordinator`.
pub(in crate::control) async fn take_snapshot(
    node: &Arc<Node>,
    volume: VolumeId,
    snapshot: SnapshotId,
    coordinator: Option<NodeId>,
) -> Result<(), Status> {
    let node = Arc::clone(node);
    let work = tokio::spawn(async move {
        let serves =
            node.attachments.inner().get(&volume).is_some_and(|local| local.device.is_some());
        if serves && !is_superseded(&node, volume) {
            node.filesystems.sync(&node.events, volume).await;
            return take(&node, volume, snapshot, coordinator).await;
        }
        let has_engine = node.data.engine_status(volume).await.is_some_and(|status| status.active);
        if has_engine && !is_superseded(&node, volume) {
            // It belongs to an offline rebuild.
            return take(&node, volume, snapshot, coordinator).await;
        }
        let operation = internally(&node, volume)?;
        let internal = Internal::begin(&node, volume, operation).await?;
        let taken = take(&node, volume, snapshot, coordinator).await;
        let clean = internal.stop().await;
        internal.release(clean).await;
        taken
    });
    work.await.unwrap_or_else(|_| Err(Status::internal("the snapshot ended unexpectedly")))
}

/// Reports each barrier that the engine has `reached` to node `at`, and passes on the answer.
async fn relay_barriers(
    node: &Node,
    volume: VolumeId,
    snapshot: SnapshotId,
    at: NodeId,
    mut reached: mpsc::UnboundedReceiver<Barrier>,
) {
    // All calls share one connection, so that no handshake falls into the pause.
    let coordinator = peer(node, at, SNAPSHOT_TIMEOUT);
    while let Some(barrier) = reached.recv().await {
        let request =
            AwaitBarrierRequest { snapshot_id: snapshot.to_string(), barrier: barrier as u32 };
        let passed = match &coordinator {
            Ok(client) => client.await_barrier(request).await.map_err(|error| error.to_string()),
            Err(status) => Err(status.message().to_owned()),
        };
        // An engine that has stopped has also failed its snapshot.
        let _ = node.data.leave_barrier(volume, snapshot, passed.map(|()| barrier)).await;
    }
}

/// Takes the snapshot with the volume's active engine.
async fn take(
    node: &Node,
    volume: VolumeId,
    snapshot: SnapshotId,
    coordinator: Option<NodeId>,
) -> Result<(), Status> {
    let (barriers, reached) = mpsc::unbounded_channel();
    let relay = async {
        if let Some(at) = coordinator {
            relay_barriers(node, volume, snapshot, at, reached).await;
        }
        core::future::pending().await
    };
    let work = node.data.snapshot(volume, snapshot, coordinator.map(|_| barriers));
    let taken = tokio::select! {
        taken = timeout(SNAPSHOT_TIMEOUT, work) => taken,
        never = relay => never,
    };
    let taken =
        taken.map_err(|_| Status::aborted("the snapshot timed out"))?.map_err(
            |error| match error {
                DataError::Snapshot(SnapshotError::Full(_)) => {
                    Status::resource_exhausted(ErrorCode::PoolFull.tag(error))
                }
                error => Status::aborted(error.to_string()),
            },
        )?;
    let epoch = taken.epoch;
    let isr_version = taken.isr_version;
    let replicas = taken.replicas;
    let message = format!(
        "writes were held for {:.1} ms for snapshot {snapshot} on {} replicas",
        taken.pause.as_secs_f64() * 1e3,
        replicas.len()
    );
    let record = Command::SnapshotTaken { snapshot, epoch, isr_version, replicas };
    node.proposer.propose(record, COMMAND_TIMEOUT).await?;
    node.events.local(EventKind::SnapshotPause, Some(volume), Some(epoch), &message);
    Ok(())
}

pub(super) fn internally(node: &Node, volume: VolumeId) -> Result<Operation, Status> {
    node.attachments.begin_as(volume, Origin::Internal).map_err(|_| in_flight(volume))
}

/// Carries out a revert that has been begun in Raft, and records that. The work continues if the call is
/// cancelled.
pub(in crate::control) async fn revert(node: &Arc<Node>, volume: VolumeId) -> Result<(), Status> {
    let operation = internally(node, volume)?;
    let node = Arc::clone(node);
    let work = tokio::spawn(async move {
        let internal = Internal::begin(&node, volume, operation).await?;
        let reverted = revert_with(&node, volume, internal.epoch).await;
        let clean = internal.stop().await;
        internal.release(clean).await;
        reverted
    });
    work.await.unwrap_or_else(|_| Err(Status::internal("the revert ended unexpectedly")))
}

/// Reverts the volume with its active engine.
async fn revert_with(node: &Arc<Node>, volume: VolumeId, epoch: Epoch) -> Result<(), Status> {
    let Some(to) = revert_target(&node.meta.state(), volume, epoch) else { return Ok(()) };
    // A forced recovery would delete the snapshot of the replaced data if the catalogs still had it as hidden.
    crate::control::catalog::sync_pools_of(node, volume).await?;
    node.data
        .revert(volume, to)
        .await
        .map_err(|error| data_status("reverting the volume", &error))?;
    node.proposer.propose(Command::Reverted { volume, epoch, to }, COMMAND_TIMEOUT).await?;
    Ok(())
}

/// Ends attachments that the record assigns to this node but that have no engine and will not be
/// resumed: internal attachments of a previous daemon, attachments whose detach could not be
/// recorded, and epochs that were granted after the caller had timed out. No other node would end
/// them, and they block users of the volume. Runs forever.
pub(in crate::control) async fn release_dead(node: Arc<Node>) {
    let mut applied = node.meta.watch();
    loop {
        applied.borrow_and_update();
        let here = node.config.node;
        let dead: Vec<VolumeId> = {
            let state = node.meta.state();
            state
                .attached_to(here)
                .filter(|record| is_dead(&node, &state, record))
                .map(|record| record.volume)
                .collect()
        };
        for volume in &dead {
            // A running operation means that the attachment is alive, or is about to be replaced.
            let Ok(_operation) = internally(&node, *volume) else { continue };
            let state = node.meta.state();
            if state.volumes.get(volume).is_some_and(|record| is_dead(&node, &state, record)) {
                tracing::info!(node = %here, %volume, "ending an attachment that has no engine");
                if let Err(status) = end::release(&node, *volume, None).await {
                    tracing::warn!(node = %here, %volume, error = status.message(), "cannot record the detach");
                }
            }
        }
        let changed = async {
            if dead.is_empty() {
                applied.changed().await.is_ok()
            } else {
                tokio::time::sleep(POLL_INTERVAL).await;
                applied.has_changed().is_ok()
            }
        };
        if !changed.await {
            return;
        }
    }
}

/// Whether the engine in the record does not belong to this daemon. Devices that await resuming are
/// protected by their running operation; those left for the next daemon by the `restarting` check.
fn is_dead(node: &Node, state: &State, record: &Volume) -> bool {
    let volume = record.volume;
    let locals = node.attachments.inner();
    let ours = |local: &Local| is_ours(state, volume, local.epoch, local.instance);
    !node.restarting() && !locals.get(&volume).is_some_and(ours)
}
