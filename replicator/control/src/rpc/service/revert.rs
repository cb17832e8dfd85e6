//! The leader call that puts a volume back to one of its snapshots
//! (docs/internals/decisions/snapshots.md). It records the intent; the leader's loop has it carried
//! out.

use super::volumes::COMMAND_TIMEOUT;
use super::{ControlService, validate};
use crate::attach;
use crate::convert;
use crate::pools::catalog;
use crate::snapshots::{Visibility, attached_node_is_down, take};
use crate::status::refused_status;
use client::api;
use metadata::{Command, Refused, State};
use tonic::Status;
use types::{ErrorCode, SnapshotId, VolumeId};

impl ControlService {
    /// Returns the snapshot that has the replaced data.
    pub(super) async fn revert(
        &self,
        request: api::RevertVolumeRequest,
    ) -> Result<api::Snapshot, Status> {
        let volume = validate::volume_id(&request.volume_id)?;
        let to = validate::snapshot_id(&request.snapshot_id)?;
        let name = validate::volume_name(request.undo_name)?;
        // Spawned, so that a cancelled call cannot leave an unfinished snapshot.
        let service = self.clone();
        let begun = runtime::spawn(async move { service.begin_revert(volume, to, &name).await });
        let undo =
            begun.await.unwrap_or_else(|_| Err(Status::internal("the call ended unexpectedly")))?;
        let state = self
            .until(volume, |record| record.is_none_or(|record| record.reverting_to() != Some(to)))
            .await?;
        if let Err(error) = catalog::sync_pools_of(&self.0.pools, volume).await {
            tracing::warn!(%undo, %error, "no pool has recorded the end of the revert yet");
        }
        let revert = state.volumes.get(&volume).and_then(|record| record.revert);
        let is_done = revert.is_some_and(|revert| revert.done.is_some() && revert.undo == undo);
        if is_done && let Some(record) = state.snapshots.get(&undo) {
            return Ok(convert::snapshot(&state, record));
        }
        let why = format!(
            "volume {volume} was deleted, salvaged or reverted again meanwhile; see its events"
        );
        Err(Status::failed_precondition(ErrorCode::ConcurrentOperation.tag(why)))
    }

    /// Takes the snapshot `undo_name` and records the revert, unless an earlier call has.
    async fn begin_revert(
        &self,
        volume: VolumeId,
        to: SnapshotId,
        undo_name: &str,
    ) -> Result<SnapshotId, Status> {
        let _naming = self.0.snapshots.lock_name(undo_name)?;
        let state = self.leader_state().await?;
        let named = state.snapshot_by_name(undo_name).map(|record| record.snapshot);
        if let Some(record) = state.volumes.get(&volume)
            && let Some(earlier) = record.revert
        {
            let has_same_arguments = earlier.to == to && Some(earlier.undo) == named;
            // Once a user has had the volume, the same arguments ask for another revert.
            let is_unused_since = earlier.done.is_none_or(|epoch| epoch == record.last_written);
            if has_same_arguments && is_unused_since {
                return Ok(earlier.undo);
            }
        }
        let last_written = match state.check_revert(volume, to, undo_name) {
            Ok(record) => record.last_written,
            Err(refused) => return Err(self.explain(&state, &refused).await),
        };
        // If the command is refused, the snapshot stays hidden, and so is deleted.
        let (undo, _protection) = take(&self.0.snapshots, volume, &Visibility::Hidden).await?;
        let begin = Command::BeginRevert {
            volume,
            last_written,
            to,
            undo,
            undo_name: undo_name.to_owned(),
        };
        self.0.node.proposer.propose(begin, COMMAND_TIMEOUT).await?;
        Ok(undo)
    }

    /// The error for a refused revert. It names the users of a volume that is attached.
    async fn explain(&self, state: &State, refused: &Refused) -> Status {
        let Refused::AttachedTo { volume, node } = *refused else { return refused_status(refused) };
        let record = &state.volumes[&volume];
        if let Some(message) = attached_node_is_down(state, record) {
            return Status::failed_precondition(message);
        }
        let users = attach::ask_for(&self.0.node, volume, node).await.users;
        Status::failed_precondition(ErrorCode::VolumeInUse.tag(format!(
            "volume {} cannot be reverted while it is attached to {}; on that node {users}. Stop its pod, or detach it",
            record.name,
            convert::node_name(state, node),
        )))
    }
}
