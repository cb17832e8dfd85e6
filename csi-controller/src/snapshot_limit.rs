//! Enforces the limit on the snapshots of one volume that a snapshot class may have.

use client::Client;
use client::api::Snapshot;
use client::backup::{BASE_PREFIX, SCHEDULE_PREFIX};
use core::num::NonZeroUsize;
use csi_common::{Guard, InFlight, from_client};
use tonic::Status;

/// The parameter of a VolumeSnapshotClass or VolumeGroupSnapshotClass.
pub const SNAPSHOTS_PER_VOLUME: &str = "snapshots_per_volume";

/// The volumes whose snapshots have been counted for a call that is in flight. Clones share them.
#[derive(Clone, Default)]
pub struct SnapshotLimiter(InFlight);

impl SnapshotLimiter {
    /// Admits the snapshot or group `name` for `volume`. Keep the result until it has been taken.
    ///
    /// # Errors
    /// RESOURCE_EXHAUSTED at the `limit`, and ABORTED while another is admitted.
    pub async fn admit(
        &self,
        client: &Client,
        name: &str,
        volume: &str,
        limit: Option<NonZeroUsize>,
    ) -> Result<Option<Guard>, Status> {
        let Some(limit) = limit else { return Ok(None) };
        let guard = self.0.begin(volume, "CreateSnapshot")?;
        let existing = client.all_snapshots(volume).await.map_err(|error| from_client(&error))?;
        let is_repeated =
            existing.iter().any(|snapshot| snapshot.name == name || snapshot.group_name == name);
        let count = existing.iter().filter(|snapshot| counts(snapshot)).count();
        if count >= limit.get() && !is_repeated {
            return Err(Status::resource_exhausted(format!(
                "volume {volume} has {count} snapshots, and {SNAPSHOTS_PER_VOLUME} of the class is \
                 {limit}; delete one of them"
            )));
        }
        Ok(Some(guard))
    }
}

/// The volume's user cannot delete the snapshots of schedules and backups.
fn counts(snapshot: &Snapshot) -> bool {
    ![BASE_PREFIX, SCHEDULE_PREFIX].iter().any(|prefix| snapshot.group_name.starts_with(prefix))
}
