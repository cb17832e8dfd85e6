//! Selects the volumes of a GetCluster response. Only a complete listing converts all volumes.

use super::ControlService;
use super::volumes::is_shown;
use crate::reports::job_reports;
use client::api::{self, ClusterView};
use metadata::placement::is_stable;
use metadata::{BackupTimes, Lifecycle, State, Volume, VolumeKey};
use policy::share_server::needs_attention;
use std::collections::BTreeSet;
use types::VolumeId;

/// The most volumes in each list of a [`api::BackupSummary`].
const NAMED_VOLUMES: usize = 8;

impl ControlService {
    /// The fields of the response that list volumes.
    pub(super) fn listing(
        &self,
        state: &State,
        term: u64,
        request: &api::GetClusterRequest,
    ) -> api::GetClusterResponse {
        match request.view() {
            ClusterView::Members => api::GetClusterResponse::default(),
            ClusterView::Full => {
                let (shown, deleted) = state.volumes.values().partition(is_shown);
                self.list_with_summary(state, shown, deleted)
            }
            ClusterView::NeedsAttention => {
                let ids = self.needing_attention(state);
                let shown = ids.iter().filter_map(|id| shown_volume(state, id)).collect();
                let deleted = damaged(state).filter(|volume| !is_shown(volume)).collect();
                self.list_with_summary(state, shown, deleted)
            }
            ClusterView::Changes => self.changes(state, term, request.since.as_ref()),
        }
    }

    /// Lists the given volumes with the reasons that block their rebuilds, and adds the backups and the
    /// stalled jobs of the whole cluster. The `deleted` volumes remain only for their snapshots.
    fn list_with_summary(
        &self,
        state: &State,
        shown: Vec<&Volume>,
        deleted: Vec<&Volume>,
    ) -> api::GetClusterResponse {
        let heartbeats = &self.0.heartbeats;
        let mut blocked = heartbeats.blocked_rebuilds(state);
        let mut response = api::GetClusterResponse::default();
        for record in deleted {
            response.deleted_volumes.push(api::Volume {
                state: api::VolumeState::Detached.into(),
                rebuild_blocked: blocked.remove(&record.volume).unwrap_or_default(),
                ..self.volume(state, record)
            });
        }
        for record in shown {
            response.volumes.push(api::Volume {
                rebuild_blocked: blocked.remove(&record.volume).unwrap_or_default(),
                ..self.volume(state, record)
            });
        }
        response.backups = Some(backup_summary(state));
        for job in heartbeats.stalled_jobs(state) {
            response.stalled_jobs.extend(job_reports::describe(state, job));
        }
        response
    }

    /// The volumes of [`ClusterView::NeedsAttention`]. They are found through indexes, so that the healthy
    /// volumes are not visited. Some may be deleted.
    fn needing_attention(&self, state: &State) -> BTreeSet<VolumeId> {
        let heartbeats = &self.0.heartbeats;
        // The leader's worklist has every volume that is not stable, but may have others too.
        let mut ids = heartbeats.pending(state);
        ids.retain(|id| shown_volume(state, id).is_some_and(|volume| !is_stable(state, volume)));
        ids.extend(state.volumes.find(VolumeKey::Migrating).map(|volume| volume.volume));
        for volume in state.volumes.find(VolumeKey::Shared) {
            if needs_attention(state, volume) {
                ids.insert(volume.volume);
            }
        }
        ids.extend(damaged(state).map(|volume| volume.volume));
        ids.extend(heartbeats.failed_volumes(state));
        ids
    }

    /// Lists what may have changed `since` an earlier response. If that cannot be told, it lists all volumes
    /// and leaves `partial` unset, so that the caller forgets those that are not listed.
    fn changes(
        &self,
        state: &State,
        term: u64,
        since: Option<&api::ClusterVersion>,
    ) -> api::GetClusterResponse {
        let mut response = api::GetClusterResponse::default();
        let Some(ids) = since.and_then(|since| self.changed(state, term, since)) else {
            let all = state.volumes.values().filter(is_shown);
            response.volumes = all.map(|record| self.volume(state, record)).collect();
            return response;
        };
        response.partial = true;
        for id in &ids {
            match shown_volume(state, id) {
                Some(record) => response.volumes.push(self.volume(state, record)),
                None => response.removed_volumes.push(id.to_string()),
            }
        }
        response
    }

    /// The volumes whose description may have changed; `None` if any may have.
    fn changed(
        &self,
        state: &State,
        term: u64,
        since: &api::ClusterVersion,
    ) -> Option<BTreeSet<VolumeId>> {
        // An index may mean another state in another term, if a quorum was rolled back.
        if since.term != term || since.cluster_id != self.0.node.config.cluster.to_string() {
            return None;
        }
        // No index leads from a removed node to the volumes that were fenced off it.
        let changes = state
            .changes_since(since.applied)
            .filter(|changes| changes.nodes.iter().all(|node| state.nodes.contains_key(node)))?;
        let mut ids = state.affected_by(changes);

        // Raft records neither failed attachments nor full pools. So a volume is listed if it was impaired
        // in the earlier response, or is impaired now.
        let heartbeats = &self.0.heartbeats;
        ids.extend(since.impaired.iter().filter_map(|id| id.parse::<VolumeId>().ok()));
        ids.extend(heartbeats.failed_volumes(state));
        for (node, pool) in state.pools() {
            let at = node.location(pool);
            if heartbeats.is_full(at) {
                ids.extend(state.replicas_in(at).map(|(volume, _)| volume.volume));
            }
        }
        Some(ids)
    }
}

/// The record of a volume that exists for callers.
fn shown_volume<'s>(state: &'s State, id: &VolumeId) -> Option<&'s Volume> {
    state.volumes.get(id).filter(is_shown)
}

/// The volumes, deleted or not, that have damage to report.
fn damaged(state: &State) -> impl Iterator<Item = &Volume> {
    state.volumes.find(VolumeKey::Damaged).filter(|volume| {
        let losses = &volume.losses;
        state.has_lost_blocks(volume) || !losses.suspected.is_empty() || losses.replicas_differ
    })
}

/// The times of a volume's backups, in Unix milliseconds.
struct Backups {
    /// When the snapshot of the last good backup was taken.
    last: Option<u64>,
    /// When the next backup becomes overdue.
    due: Option<u64>,
}

impl Backups {
    fn of(volume: &Volume) -> Self {
        let BackupTimes { last_unix_ms, due_unix_ms, .. } = volume.backups.unwrap_or_default();
        Self {
            last: (last_unix_ms != 0).then_some(last_unix_ms),
            due: (due_unix_ms != 0).then_some(due_unix_ms),
        }
    }

    fn is_overdue(&self, now: u64) -> bool {
        self.due.is_some_and(|due| due < now)
    }
}

/// Counts each live volume as exactly one of restored, missing and backed up. Any of them may also be overdue.
fn backup_summary(state: &State) -> api::BackupSummary {
    let now = crate::clock::unix_time().as_millis() as u64;
    let mut summary = api::BackupSummary::default();
    for volume in state.volumes.values().filter(|volume| volume.lifecycle == Lifecycle::Live) {
        let backups = Backups::of(volume);
        if backups.is_overdue(now) {
            count_and_name(volume, &mut summary.overdue_count, &mut summary.overdue);
        }
        match backups.last {
            None if volume.restore.is_some() => {
                count_and_name(volume, &mut summary.restored_count, &mut summary.restored);
            }
            None => count_and_name(volume, &mut summary.missing_count, &mut summary.missing),
            Some(last) => {
                summary.backed_up_count += 1;
                if client::backup::is_after(last, now) {
                    count_and_name(volume, &mut summary.misdated_count, &mut summary.misdated);
                } else if summary.oldest.is_empty() || last < summary.oldest_unix_ms {
                    summary.oldest = volume.label().to_owned();
                    summary.oldest_unix_ms = last;
                }
            }
        }
    }
    summary
}

/// Counts `volume`, and names it if it is among the first [`NAMED_VOLUMES`].
fn count_and_name(volume: &Volume, count: &mut u64, names: &mut Vec<String>) {
    *count += 1;
    if names.len() < NAMED_VOLUMES {
        names.push(volume.label().to_owned());
    }
}
