//! Leader calls that create, get, list and delete snapshots.

use super::volumes::{COMMAND_TIMEOUT, Page};
use super::{ControlService, validate};
use crate::convert;
use crate::snapshots::{Visibility, check_slots, take};
use crate::status::invalid;
use client::api;
use client::api::get_snapshot_request::By;
use metadata::{Command, Snapshot, State};
use std::sync::Arc;
use tonic::Status;
use types::{ErrorCode, SnapshotId};

impl ControlService {
    pub(super) async fn create_snapshot_of(
        &self,
        request: api::CreateSnapshotRequest,
    ) -> Result<api::Snapshot, Status> {
        let name = validate::volume_name(request.name)?;
        let volume = validate::volume_id(&request.volume_id)?;
        let state = self.leader_state().await?;
        if state.snapshot_by_name(&name).is_none() {
            check_slots(&self.0.snapshots, &state, volume)?;
        }
        // Spawned, so that a cancelled call cannot leave an unfinished attempt that blocks the next
        // call.
        let snapshots = Arc::clone(&self.0.snapshots);
        let work = runtime::spawn(async move {
            let _naming = snapshots.lock_name(&name)?;
            take(&snapshots, volume, &Visibility::Named(&name)).await.map(|(snapshot, _)| snapshot)
        });
        let taken =
            work.await.unwrap_or_else(|_| Err(Status::internal("the call ended unexpectedly")));
        let snapshot = taken?;
        // It may have been recorded through another leader.
        let state = self.leader_state().await?;
        if let Err(error) = crate::pools::catalog::sync_pools_of(&self.0.pools, volume).await {
            tracing::warn!(%snapshot, %error, "no pool has recorded the snapshot's name yet");
        }
        visible(&state, snapshot)
            .map(|record| convert::snapshot(&state, record))
            .ok_or_else(|| Status::aborted(format!("snapshot {snapshot} was deleted meanwhile")))
    }

    pub(super) async fn delete_snapshot_by(&self, snapshot: SnapshotId) -> Result<(), Status> {
        let state = self.leader_state().await?;
        // Hidden snapshots do not exist for callers, and are deleted automatically.
        if visible(&state, snapshot).is_some() {
            self.0
                .node
                .proposer
                .propose(Command::DeleteSnapshot { snapshot }, COMMAND_TIMEOUT)
                .await?;
        }
        Ok(())
    }

    pub(super) async fn get_snapshot_by(
        &self,
        request: api::GetSnapshotRequest,
    ) -> Result<api::Snapshot, Status> {
        let state = self.leader_state().await?;
        let (found, what) = match request.by {
            None => return Err(invalid("by", "", "snapshot_id or name")),
            Some(By::SnapshotId(text)) => {
                let snapshot = validate::snapshot_id(&text)?;
                (visible(&state, snapshot), text)
            }
            Some(By::Name(name)) => {
                let name = validate::volume_name(name)?;
                (state.snapshot_by_name(&name), format!("{name:?}"))
            }
        };
        let record = found.ok_or_else(|| {
            Status::not_found(ErrorCode::NotFound.tag(format!("there is no snapshot {what}")))
        })?;
        Ok(convert::snapshot(&state, record))
    }

    pub(super) async fn list_snapshots_by(
        &self,
        request: api::ListSnapshotsRequest,
    ) -> Result<api::ListSnapshotsResponse, Status> {
        let after = match request.starting_after.as_str() {
            "" => None,
            text => Some(text.parse::<SnapshotId>().map_err(|_| validate::token(text))?),
        };
        let volume = match request.volume_id.as_str() {
            "" => None,
            text => Some(validate::volume_id(text)?),
        };
        let state = self.leader_state().await?;
        let records = state.snapshots.values().filter(|record| {
            let of_volume = volume.is_none_or(|volume| record.volume == volume);
            let is_later = after.is_none_or(|after| record.snapshot > after);
            record.is_visible() && of_volume && is_later
        });
        let page = Page::first(records, request.max_entries);
        let next = page.continues_after.map(|last| last.snapshot.to_string());
        let snapshots =
            page.records.into_iter().map(|record| convert::snapshot(&state, record)).collect();
        Ok(api::ListSnapshotsResponse { snapshots, next: next.unwrap_or_default() })
    }
}

fn visible(state: &State, snapshot: SnapshotId) -> Option<&Snapshot> {
    state.snapshots.get(&snapshot).filter(|record| record.is_visible())
}
