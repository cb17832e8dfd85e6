//! Reverts a detached volume to a snapshot (R26).

use super::attachment::Internal;
use crate::attach::operations::{Origin, run_to_completion};
use crate::attach::part::{Attacher, COMMAND_TIMEOUT};
use crate::pools::catalog;
use crate::status::data_status;
use metadata::Command;
use policy::snapshot::revert_target;
use std::sync::Arc;
use tonic::Status;
use types::plant::{Bug, planted};
use types::{Epoch, VolumeId};

/// Carries out a revert that has been begun in Raft, and records that. The work continues if the call is
/// cancelled.
pub(crate) async fn revert(attacher: &Arc<Attacher>, volume: VolumeId) -> Result<(), Status> {
    let operation = attacher.operations.begin(volume, Origin::Internal)?;
    let attacher = Arc::clone(attacher);
    run_to_completion("the revert", async move {
        let internal = Internal::begin(&attacher, volume, operation).await?;
        let reverted = revert_with(&attacher, volume, internal.epoch()).await;
        internal.end().await;
        reverted
    })
    .await
}

/// Reverts the volume with its active engine.
async fn revert_with(attacher: &Attacher, volume: VolumeId, epoch: Epoch) -> Result<(), Status> {
    let Some(to) = revert_target(&attacher.node.meta.state(), volume, epoch) else { return Ok(()) };
    // A forced recovery would delete the snapshot of the replaced data if the catalogs still had it as hidden.
    catalog::sync_pools_of(&attacher.pools, volume).await?;
    let reverted = Command::Reverted { volume, epoch, to };
    if planted(Bug::RecordRevertFirst) {
        attacher.node.proposer.propose(reverted.clone(), COMMAND_TIMEOUT).await?;
    }
    attacher
        .data
        .revert(volume, to)
        .await
        .map_err(|error| data_status("reverting the volume", &error))?;
    attacher.node.proposer.propose(reverted, COMMAND_TIMEOUT).await?;
    Ok(())
}
