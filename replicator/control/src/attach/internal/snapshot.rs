//! The engine's side of a snapshot (R26). A detached volume gets an internal attachment for it.

use super::attachment::{Internal, is_superseded};
use crate::attach::operations::{Origin, run_to_completion};
use crate::attach::part::{Attacher, COMMAND_TIMEOUT};
use client::api::{AwaitBarrierRequest, EventKind};
use core::time::Duration;
use data::DataError;
use engine::{Barrier, SnapshotError};
use metadata::Command;
use runtime::timeout;
use std::sync::Arc;
use tokio::sync::mpsc;
use tonic::Status;
use types::{ErrorCode, NodeId, SnapshotId, VolumeId};

/// How long a snapshot may take on all replicas. The engine holds writes for much less time, and
/// aborts earlier.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(45);

/// Takes a snapshot that has been begun in Raft, of a volume that is attached here or detached, and
/// records the result. Call it only once per id, because an id stands for one attempt.
/// A member of a group waits at the barriers of its `coordinator`.
pub(crate) async fn take_snapshot(
    attacher: &Arc<Attacher>,
    volume: VolumeId,
    snapshot: SnapshotId,
    coordinator: Option<NodeId>,
) -> Result<(), Status> {
    let attacher = Arc::clone(attacher);
    run_to_completion("the snapshot", async move {
        let serves = attacher.attachments.device(volume).is_some();
        if serves && !is_superseded(&attacher, volume) {
            attacher.filesystems.sync(&attacher.node.events, volume).await;
            return take(&attacher, volume, snapshot, coordinator).await;
        }
        let has_engine =
            attacher.data.engine_status(volume).await.is_some_and(|status| status.active);
        if has_engine && !is_superseded(&attacher, volume) {
            // It belongs to an offline rebuild.
            return take(&attacher, volume, snapshot, coordinator).await;
        }
        let operation = attacher.operations.begin(volume, Origin::Internal)?;
        let internal = Internal::begin(&attacher, volume, operation).await?;
        let taken = take(&attacher, volume, snapshot, coordinator).await;
        internal.end().await;
        taken
    })
    .await
}

/// Reports each barrier that the engine has `reached` to node `at`, and passes on the answer.
async fn report_barriers(
    attacher: &Attacher,
    volume: VolumeId,
    snapshot: SnapshotId,
    at: NodeId,
    mut reached: mpsc::UnboundedReceiver<Barrier>,
) {
    // All calls share one connection, so that no handshake falls into the pause.
    let coordinator = attacher.node.peer(at, SNAPSHOT_TIMEOUT);
    while let Some(barrier) = reached.recv().await {
        let request =
            AwaitBarrierRequest { snapshot_id: snapshot.to_string(), barrier: barrier as u32 };
        let passed = match &coordinator {
            Ok(client) => client.await_barrier(request).await.map_err(|error| error.to_string()),
            Err(status) => Err(status.message().to_owned()),
        };
        // An engine that has stopped has also failed its snapshot.
        let _ = attacher.data.leave_barrier(volume, snapshot, passed.map(|()| barrier)).await;
    }
}

/// Takes the snapshot with the volume's active engine.
async fn take(
    attacher: &Attacher,
    volume: VolumeId,
    snapshot: SnapshotId,
    coordinator: Option<NodeId>,
) -> Result<(), Status> {
    let (barriers, reached) = mpsc::unbounded_channel();
    let reporting = async {
        if let Some(at) = coordinator {
            report_barriers(attacher, volume, snapshot, at, reached).await;
        }
        core::future::pending().await
    };
    let work = attacher.data.snapshot(volume, snapshot, coordinator.map(|_| barriers));
    let taken = tokio::select! {
        biased;
        taken = timeout(SNAPSHOT_TIMEOUT, work) => taken,
        never = reporting => never,
    };
    let taken = taken.map_err(|_| Status::aborted("the snapshot timed out"))?;
    let taken = taken.map_err(snapshot_status)?;
    let epoch = taken.epoch;
    let isr_version = taken.isr_version;
    let replicas = taken.replicas;
    let message = format!(
        "writes were held for {:.1} ms for snapshot {snapshot} on {} replicas",
        taken.pause.as_secs_f64() * 1e3,
        replicas.len()
    );
    let record = Command::SnapshotTaken { snapshot, epoch, isr_version, replicas };
    attacher.node.proposer.propose(record, COMMAND_TIMEOUT).await?;
    attacher.node.events.local(EventKind::SnapshotPause, Some(volume), Some(epoch), &message);
    Ok(())
}

fn snapshot_status(error: DataError) -> Status {
    match error {
        DataError::Snapshot(SnapshotError::Full(_)) => {
            Status::resource_exhausted(ErrorCode::PoolFull.tag(error))
        }
        error => Status::aborted(error.to_string()),
    }
}
