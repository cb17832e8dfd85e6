//! Expires the scheduled snapshots of deleted volumes. Retention alone keeps a volume's newest forever,
//! and no quota counts them.
//!
//! The cluster does not record when a volume was deleted, so the schedule's status records when that was
//! first seen.

use crate::api::{Api, Result};
use crate::schedule::Schedule;
use client::api::{Snapshot, Volume};
use client::backup::expired_snapshots;
use jiff::Timestamp;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
struct Expiry {
    /// Since when each volume that still has snapshots of the schedule is known to be deleted.
    deleted: BTreeMap<String, Timestamp>,
    /// The ids of the group snapshots to delete.
    groups: BTreeSet<String>,
}

/// `snapshots` and `deleted` are those of the whole cluster.
pub async fn expire(
    api: &Api,
    schedule: &Schedule,
    snapshots: &[Snapshot],
    deleted: &[Volume],
    now: Timestamp,
) -> Result<()> {
    let expiry = decide(schedule, snapshots, deleted, now);
    for group in &expiry.groups {
        api.cluster.delete_group_snapshot(group).await?;
    }
    if expiry.deleted == recorded(schedule) {
        return Ok(());
    }
    let mut status = schedule.status();
    status.deleted_volumes = Vec::from_iter(expiry.deleted);
    schedule.set_status(api, status).await
}

fn recorded(schedule: &Schedule) -> BTreeMap<String, Timestamp> {
    schedule.status().deleted_volumes.into_iter().collect()
}

fn decide(
    schedule: &Schedule,
    snapshots: &[Snapshot],
    deleted: &[Volume],
    now: Timestamp,
) -> Expiry {
    let mut expiry = Expiry::default();
    let Some(keep) = schedule.keep_after_deletion() else {
        return expiry;
    };
    let series = schedule.series();
    let recorded = recorded(schedule);
    let deleted = BTreeSet::from_iter(deleted.iter().map(|volume| &volume.volume_id));
    let mut others = Vec::new();
    for snapshot in snapshots.iter().filter(|snapshot| series.contains(snapshot)) {
        if deleted.contains(&snapshot.volume_id) {
            let since = recorded.get(&snapshot.volume_id).map_or(now, |time| now.min(*time));
            expiry.deleted.insert(snapshot.volume_id.clone(), since);
            if now.duration_since(since).unsigned_abs() >= keep {
                expiry.groups.insert(snapshot.group_id.clone());
                continue;
            }
        }
        others.push(snapshot.clone());
    }
    // A group stays for as long as the retention of another member keeps it.
    let shared = BTreeSet::from_iter(others.iter().map(|snapshot| snapshot.group_id.clone()));
    let unwanted =
        expired_snapshots(others, schedule.retention(), now.as_millisecond().unsigned_abs());
    expiry.groups.retain(|group| !shared.contains(group) || unwanted.contains(group));
    expiry
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::testing::parse;
    use serde_json::json;

    #[test]
    fn snapshots_expire_after_the_deletion_unless_their_group_is_needed() {
        let day = |number: i64| Timestamp::from_second(number * 86_400).unwrap();
        let members = [(1, "gone"), (2, "gone"), (2, "live"), (3, "gone"), (3, "live")];
        let snapshots = members.map(|(group, volume): (u64, &str)| Snapshot {
            volume_id: volume.into(),
            group_id: group.to_string(),
            group_name: format!("schedule/hourly/{group}"),
            sequence: Some(group),
            ..Snapshot::default()
        });
        let deleted = [Volume { volume_id: "gone".into(), ..Volume::default() }];
        // On day 30: the spec, the recorded day, the day to record, and the groups to delete.
        for (keep, recorded, since, expected) in [
            (None, Some(1), None, &[][..]),
            (Some("7d"), None, Some(30), &[]),
            (Some("7d"), Some(99), Some(30), &[]),
            (Some("7d"), Some(24), Some(24), &[]),
            (Some("7d"), Some(23), Some(23), &["1", "2"]),
        ] {
            let object = json!({
                "metadata": { "name": "hourly" },
                "spec": { "schedule": "@hourly", "keepAfterDeletion": keep, "retention": { "keepLast": 1 } },
                "status": { "deletedVolumes": recorded.map(|number| [("gone", day(number))]) },
            });
            let schedule = Schedule::Snapshots(parse(object));
            let expiry = decide(&schedule, &snapshots, &deleted, day(30));
            assert_eq!(expiry.deleted.get("gone").copied(), since.map(day));
            assert_eq!(Vec::from_iter(expiry.groups), expected, "{keep:?} since {recorded:?}");
        }
    }
}
