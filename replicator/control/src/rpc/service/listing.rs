//! Selects the volumes of a GetCluster response. Only a complete listing converts all volumes.

use super::ControlService;
use super::volumes::is_shown;
use crate::reports::job_reports;
use client::api::{self, ClusterView};
use metadata::placement::is_stable;
use metadata::{BackupTimes, Lifecycle, State, Volume, VolumeKey};
use policy::share_server::needs_attention;
use std::collections::{BTreeMap, BTreeSet};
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
        let heartbeats = &self.0.heartbeats;
        let view = request.view();
        let mut response = api::GetClusterResponse::default();
        let shown = |id: &VolumeId| state.volumes.get(id).filter(is_shown);
        let selected = match view {
            ClusterView::Members => return response,
            ClusterView::Full => None,
            ClusterView::NeedsAttention => {
                let mut ids = heartbeats.pending(state);
                ids.retain(|id| shown(id).is_some_and(|volume| !is_stable(state, volume)));
                ids.extend(state.volumes.find(VolumeKey::Migrating).map(|volume| volume.volume));
                for volume in state.volumes.find(VolumeKey::Shared) {
                    if needs_attention(state, volume) {
                        ids.insert(volume.volume);
                    }
                }
                ids.extend(damaged(state).map(|volume| volume.volume));
                Some(&ids | &heartbeats.failed_volumes(state))
            }
            ClusterView::Changes => {
                let ids = request.since.as_ref().and_then(|since| self.changed(state, term, since));
                let removed = ids.iter().flatten().filter(|id| shown(id).is_none());
                response.removed_volumes = removed.map(ToString::to_string).collect();
                response.partial = ids.is_some();
                ids
            }
        };
        let mut blocked = if view == ClusterView::Changes {
            BTreeMap::new()
        } else {
            heartbeats.blocked_rebuilds(state)
        };
        let mut convert = |record: &Volume| api::Volume {
            rebuild_blocked: blocked.remove(&record.volume).unwrap_or_default(),
            ..self.volume(state, record)
        };
        let candidates: Vec<&Volume> = match view {
            ClusterView::Full => state.volumes.values().collect(),
            ClusterView::NeedsAttention => damaged(state).collect(),
            ClusterView::Members | ClusterView::Changes => Vec::new(),
        };
        for deleted in candidates.into_iter().filter(|volume| !is_shown(volume)) {
            let state = api::VolumeState::Detached.into();
            response.deleted_volumes.push(api::Volume { state, ..convert(deleted) });
        }
        let volumes = match selected {
            Some(ids) => ids.iter().filter_map(shown).map(convert).collect(),
            None => state.volumes.values().filter(is_shown).map(convert).collect(),
        };
        if view != ClusterView::Changes {
            response.backups = Some(backup_summary(state));
            let stalled = heartbeats.stalled_jobs(state).into_iter();
            response.stalled_jobs =
                stalled.filter_map(|job| job_reports::describe(state, job)).collect();
        }
        api::GetClusterResponse { volumes, ..response }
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
        let heartbeats = &self.0.heartbeats;
        ids.extend(since.impaired.iter().filter_map(|id| id.parse::<VolumeId>().ok()));
        ids.extend(heartbeats.failed_volumes(state));
        let full = state
            .pools()
            .map(|(node, pool)| node.location(pool))
            .filter(|at| heartbeats.is_full(*at));
        ids.extend(full.flat_map(|at| state.replicas_in(at)).map(|(volume, _)| volume.volume));
        Some(ids)
    }
}

/// The volumes, deleted or not, that have damage to report.
fn damaged(state: &State) -> impl Iterator<Item = &Volume> {
    state.volumes.find(VolumeKey::Damaged).filter(|volume| {
        let losses = &volume.losses;
        state.has_lost_blocks(volume) || !losses.suspected.is_empty() || losses.replicas_differ
    })
}

fn backup_summary(state: &State) -> api::BackupSummary {
    let now = crate::clock::unix_time().as_millis() as u64;
    let mut summary = api::BackupSummary::default();
    for volume in state.volumes.values().filter(|volume| volume.lifecycle == Lifecycle::Live) {
        let add = |count: &mut u64, names: &mut Vec<String>| {
            *count += 1;
            if names.len() < NAMED_VOLUMES {
                names.push(volume.label().to_owned());
            }
        };
        let BackupTimes { last_unix_ms, due_unix_ms, .. } = volume.backups.unwrap_or_default();
        if (1..now).contains(&due_unix_ms) {
            add(&mut summary.overdue_count, &mut summary.overdue);
        }
        if last_unix_ms == 0 && volume.restore.is_some() {
            add(&mut summary.restored_count, &mut summary.restored);
            continue;
        }
        if last_unix_ms == 0 {
            add(&mut summary.missing_count, &mut summary.missing);
            continue;
        }
        if client::backup::is_after(last_unix_ms, now) {
            add(&mut summary.misdated_count, &mut summary.misdated);
        } else if summary.oldest.is_empty() || last_unix_ms < summary.oldest_unix_ms {
            summary.oldest = volume.label().to_owned();
            summary.oldest_unix_ms = last_unix_ms;
        }
        summary.backed_up_count += 1;
    }
    summary
}
