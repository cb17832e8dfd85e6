//! Admits calls that copy data into pools, one at a time and on current figures. The decisions are
//! those of [`policy::targets`].

use super::ControlService;
use crate::export::SnapshotReader;
use crate::status::placement_status;
use core::time::Duration;
use metadata::placement::Request;
use metadata::{EventKind, Location, SnapshotState, State};
use policy::snapshot::readable_replicas;
use policy::targets::Data;
use runtime::timeout;
use tokio::sync::MutexGuard;
use tonic::Status;
use types::{REGION, SnapshotId, VolumeId};

/// How long to wait for a heartbeat of every node. A silent one is judged by its last report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long it may take to list the regions of a snapshot.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(3);

impl ControlService {
    /// Waits for new heartbeats, which include what the caller has just written or deleted.
    pub(super) async fn await_reports(&self) -> Result<(), Status> {
        let heartbeats = &self.0.heartbeats;
        let since = crate::clock::boottime();
        self.leader_state().await?;
        let reported = async {
            loop {
                let recorded = heartbeats.recorded.notified();
                if heartbeats.all_reported(&self.0.node.meta.state(), since) {
                    return;
                }
                recorded.await;
            }
        };
        let _ = timeout(REPORT_TIMEOUT, reported).await;
        Ok(())
    }

    /// The caller must read the state after this, and keep the lock until its command is applied.
    pub(super) async fn begin_admission(&self) -> MutexGuard<'_, ()> {
        self.0.heartbeats.admission.lock().await
    }

    /// See [`policy::targets::Targets::place`]; RESOURCE_EXHAUSTED with the reason for each node.
    pub(super) fn place(
        &self,
        state: &State,
        request: Request,
        data: Option<Data>,
    ) -> Result<Vec<Location>, Status> {
        let placed = self.0.heartbeats.with_targets(state, |targets| targets.place(request, data));
        placed.map_err(|refusal| placement_status(&refusal))
    }

    /// What is copied to a pool that lacks `snapshot`: its allocated regions, and no more than its
    /// replicas hold altogether. `None` if it is not ready, in which case Raft refuses the restore.
    pub(super) async fn measure(&self, snapshot: SnapshotId) -> Option<Data> {
        let state = self.0.node.meta.state();
        let record =
            state.snapshots.get(&snapshot).filter(|record| record.state == SnapshotState::Ready)?;
        let held = self.0.heartbeats.with_targets(&state, |targets| {
            readable_replicas(&state, record).filter_map(|replica| targets.allocated(replica)).max()
        });
        let listed = timeout(MEASURE_TIMEOUT, self.allocated_bytes(snapshot)).await.ok().flatten();
        let bytes = held.into_iter().chain(listed).fold(record.size, u64::min);
        Some(Data { bytes, sender: readable_replicas(&state, record).next()?.node })
    }

    /// The bytes of the allocated regions of `snapshot`; `None` if they cannot be listed.
    async fn allocated_bytes(&self, snapshot: SnapshotId) -> Option<u64> {
        let mut reader = SnapshotReader::new(&self.0.node, snapshot);
        let mut bytes = 0;
        let mut unlisted = Some(0);
        while let Some(first) = unlisted {
            let page = reader.regions(None, first).await.ok()?;
            bytes += page.regions.len() as u64 * REGION;
            unlisted = page.next;
        }
        Some(bytes)
    }
}

/// RESOURCE_EXHAUSTED with the leader's reason, if it has aborted populating `volume`.
pub(super) fn aborted(state: &State, volume: VolumeId) -> Option<Status> {
    let mut events = state.events.values().filter(|event| event.volume == Some(volume));
    let event = events.find(|event| event.kind == EventKind::PopulateAborted)?;
    Some(Status::resource_exhausted(&event.message))
}
