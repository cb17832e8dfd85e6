//! Tells the cluster when each volume's backup becomes overdue, and deletes the base snapshots that
//! no schedule will use again, and the expired snapshots of deleted volumes.

use crate::api::{Api, Error, Result};
use crate::claims::{self, Claim};
use crate::decide::is_misdated;
use crate::deleted_volumes;
use crate::schedule::Schedule;
use client::api::{RecordBackupRequest, Snapshot};
use client::backup::{BASE_PREFIX, MANUAL};
use jiff::Timestamp;
use resources::ScheduleStatus;
use std::collections::{BTreeMap, BTreeSet};

/// Unless backups are `enabled`, there are no schedules.
pub async fn run(api: &Api, enabled: bool) -> Result<()> {
    // Snapshots are read first, so that the schedule of each is seen.
    let snapshots = api.cluster.all_snapshots("").await?;
    let mut bases = snapshots.clone();
    bases.retain(|base| {
        base.group_name.strip_prefix(BASE_PREFIX).is_some_and(|owner| !owner.starts_with(MANUAL))
    });
    let cluster = api.cluster.get_cluster().await?;
    let now = api.now().await?;
    let recorded = BTreeMap::from_iter(
        cluster.volumes.iter().map(|volume| (&volume.volume_id, time_of(volume.backup_unix_ms))),
    );
    // A base is deleted below unless its schedule still selects one of its volumes.
    let mut unused = BTreeSet::from_iter(bases.iter().map(|base| &base.group_id));
    let mut due = BTreeMap::new();
    let mut is_complete = true;
    let schedules = if enabled { Schedule::list_without_gaps(api).await? } else { Vec::new() };
    for schedule in schedules.iter().filter(|schedule| schedule.takes_backups()) {
        let series = schedule.series();
        let own = Vec::from_iter(bases.iter().filter(|base| series.contains(base)));
        let claims = match claims::selected(api, schedule).await {
            Err(Error::Failed(_)) => {
                // It is not known which claims the schedule selects, so all its bases stay.
                for base in own {
                    unused.remove(&base.group_id);
                }
                is_complete = false;
                continue;
            }
            claims => claims?,
        };
        let volumes = BTreeSet::from_iter(claims.iter().map(|claim| &claim.volume_id));
        for base in own.iter().filter(|base| volumes.contains(&base.volume_id)) {
            unused.remove(&base.group_id);
        }
        if schedule.is_suspended() {
            continue;
        }
        let status = schedule.status();
        let timetable = schedule.timetable().ok();
        for claim in claims {
            let recorded = recorded.get(&claim.volume_id).copied().unwrap_or_default();
            let last = last_backup(&status, &claim, &own, recorded, now);
            let times = [last, claim.created, schedule.created()];
            let since = times.into_iter().filter(|time| !is_misdated(*time, now)).max();
            // 0 would mean that the volume is not scheduled.
            let since = since.unwrap_or_default().max(time_of(1));
            // A backup has until the next one starts. An invalid schedule will never take one.
            let time = timetable.as_ref().map_or(since, |times| times.next(times.next(since)));
            let earliest = due.entry(claim.volume_id).or_insert(time);
            *earliest = time.min(*earliest);
        }
    }
    for volume in &cluster.volumes {
        let due_unix_ms = match due.get(&volume.volume_id) {
            Some(time) => time.as_millisecond().unsigned_abs(),
            None if is_complete => 0,
            // A broken selector must not silence the alerts of the claims that it used to select.
            None => continue,
        };
        if due_unix_ms != volume.backup_due_unix_ms {
            let request = RecordBackupRequest {
                volume_id: volume.volume_id.clone(),
                last_unix_ms: 0,
                due_unix_ms: Some(due_unix_ms),
                sequence: None,
            };
            api.cluster.record_backup(&request).await?;
        }
    }
    for group_id in unused {
        api.cluster.delete_group_snapshot(group_id).await?;
    }
    for schedule in schedules.iter().filter(|schedule| !schedule.is_suspended()) {
        deleted_volumes::expire(api, schedule, &snapshots, &cluster.deleted_volumes, now).await?;
    }
    Ok(())
}

fn time_of(unix_ms: u64) -> Timestamp {
    Timestamp::from_millisecond(unix_ms.cast_signed()).unwrap_or_default()
}

/// When a schedule has last backed up `claim`. `bases` are the schedule's snapshots, and `recorded`
/// is the time of the volume's last backup to any target.
fn last_backup(
    status: &ScheduleStatus,
    claim: &Claim,
    bases: &[&Snapshot],
    recorded: Timestamp,
    now: Timestamp,
) -> Timestamp {
    let has_volume = |volume: &String| *volume == claim.volume_id;
    let step = status.steps.iter().find(|step| step.claims.values().any(has_volume));
    let can_run = !status.revision.is_empty();
    if step.is_none() && can_run && !is_misdated(recorded, now) {
        return recorded;
    }
    // Neither a backup to another target nor a wrong date may hide that this schedule fails. Its
    // oldest snapshot is its last success, unless it is still working on that.
    let is_unfinished = |base: &Snapshot| {
        step.is_some_and(|step| !step.name.is_empty() && base.group_name.ends_with(&step.name))
    };
    let finished = bases.iter().filter(|base| has_volume(&base.volume_id) && !is_unfinished(base));
    let base = finished.map(|base| time_of(base.created_unix_ms)).min();
    let successes = [base, status.last_success_time].into_iter().flatten();
    let last_success = successes.filter(|time| !is_misdated(*time, now)).max();
    last_success.unwrap_or_default().min(recorded)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::parse;
    use serde_json::json;

    #[test]
    fn only_a_schedules_own_finished_backups_count() {
        let now = time_of(100);
        let future = 1 << 40;
        let claim = Claim {
            namespace: String::new(),
            name: String::new(),
            volume_id: "v".into(),
            created: Timestamp::default(),
        };
        let idle = json!({ "revision": "1" });
        let busy = json!({ "revision": "1", "steps": [{ "claims": { "c": "v" }, "name": "new" }] });
        let invalid = json!({});
        for (status, snapshots, recorded, expected) in [
            (&idle, &[("old", 10)][..], 50, 50),
            (&idle, &[("old", 10)], future, 10),
            (&invalid, &[("old", 10)], 50, 10),
            (&busy, &[("old", 10), ("new", 20)], 50, 10),
            (&busy, &[("new", 20)], 50, 0),
        ] {
            let snapshots = Vec::from_iter(snapshots.iter().map(|(name, unix_ms)| Snapshot {
                volume_id: "v".into(),
                group_name: (*name).into(),
                created_unix_ms: *unix_ms,
                ..Snapshot::default()
            }));
            let bases = Vec::from_iter(&snapshots);
            let status = parse(status.clone());
            let last = last_backup(&status, &claim, &bases, time_of(recorded), now);
            assert_eq!(last, time_of(expected), "{status:?} with {snapshots:?}");
        }
    }
}
