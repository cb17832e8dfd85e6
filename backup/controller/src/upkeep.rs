//! Tells the cluster when each volume's backup becomes overdue, and deletes the base snapshots that
//! no schedule will use again.

use crate::api::{Api, Error, Result};
use crate::claims;
use crate::schedule::Schedule;
use client::api::RecordBackupRequest;
use client::backup::{BASE_PREFIX, CLUSTER_VERSION, MANUAL};
use jiff::Timestamp;
use std::collections::{BTreeMap, BTreeSet};

/// Unless backups are `enabled`, there are no schedules.
pub async fn run(api: &Api, enabled: bool) -> Result<()> {
    // Snapshots are read first, so that the schedule of each is seen.
    let mut unused = api.cluster.all_snapshots("").await?;
    unused.retain(|it| {
        it.group_name.strip_prefix(BASE_PREFIX).is_some_and(|owner| !owner.starts_with(MANUAL))
    });
    unused.sort_by_key(|it| it.created_unix_ms);
    let bases = unused.clone();
    let cluster = api.cluster.get_cluster().await?;
    if cluster.version < CLUSTER_VERSION {
        return Ok(());
    }
    let last = BTreeMap::from_iter(
        cluster.volumes.iter().map(|it| (&it.volume_id, it.backup_unix_ms as i64)),
    );
    let (mut due, mut is_complete) = (BTreeMap::new(), true);
    let schedules = if enabled { Schedule::list(api).await? } else { Vec::new() };
    for schedule in schedules.into_iter().filter(Schedule::takes_backups) {
        let series = schedule.series();
        let claims = match claims::selected(api, &schedule).await {
            Err(Error::Failed(_)) => {
                unused.retain(|it| !series.contains(it));
                is_complete = false;
                continue;
            }
            claims => claims?,
        };
        let volumes = BTreeSet::from_iter(claims.iter().map(|it| &it.volume_id));
        let used =
            unused.iter().filter(|it| series.contains(it) && volumes.contains(&it.volume_id));
        let used = BTreeSet::from_iter(used.map(|it| it.group_id.clone()));
        unused.retain(|it| !used.contains(&it.group_id));
        let status = schedule.status();
        let outstanding = BTreeSet::from_iter(
            status.pending.iter().chain(&status.failed).flat_map(|group| group.values()),
        );
        for claim in claims.into_iter().filter(|_| !schedule.is_suspended()) {
            let last = last
                .get(&claim.volume_id)
                .and_then(|ms| Timestamp::from_millisecond(*ms).ok())
                .unwrap_or_default();
            // A backup to another target must not hide that this schedule fails. Its base is its last success.
            let last = if status.start_time.is_none() || outstanding.contains(&claim.volume_id) {
                let mut own = bases
                    .iter()
                    .filter(|it| series.contains(it) && it.volume_id == claim.volume_id);
                let base = own.find_map(|it| {
                    Timestamp::from_millisecond(it.created_unix_ms as i64)
                        .ok()
                        .filter(|at| Some(*at) < status.start_time)
                });
                base.max(status.last_success_time).unwrap_or_default().min(last)
            } else {
                last
            };
            let since = last.max(claim.created).max(claims::created(&schedule.object));
            // A backup has until the next one starts. An invalid schedule will never take one.
            let time = schedule.next(since).and_then(|next| schedule.next(next)).unwrap_or(since);
            due.entry(claim.volume_id).and_modify(|it| *it = time.min(*it)).or_insert(time);
        }
    }
    for volume in &cluster.volumes {
        // A broken selector must not silence the alerts of the claims that it used to select.
        let due_unix_ms = due
            .get(&volume.volume_id)
            .map(|it| it.as_millisecond() as u64)
            .or(is_complete.then_some(0));
        if due_unix_ms.is_some_and(|it| it != volume.backup_due_unix_ms) {
            api.cluster
                .record_backup(&RecordBackupRequest {
                    volume_id: volume.volume_id.clone(),
                    last_unix_ms: 0,
                    due_unix_ms,
                })
                .await?;
        }
    }
    for snapshot in unused {
        api.cluster.delete_group_snapshot(&snapshot.group_id).await?;
    }
    Ok(())
}
