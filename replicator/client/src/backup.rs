//! The cluster's side of a backup, for the CLI and for schedules: the snapshots that a data mover
//! reads, and how long things are kept.
//!
//! The snapshot of the last backup stays as the *base* with which the next one is compared. Losing a
//! base is harmless: the next backup then reads everything.

mod retention;

pub use retention::{Dated, Retention, find_misdated, is_after, now_unix_ms, parse_age};

use crate::api::{GroupSnapshot, RecordBackupRequest, Snapshot};
use crate::{Client, Error};
use std::collections::{BTreeMap, BTreeSet};

/// Group snapshots whose names start with this are deleted with any of their volumes.
pub const BASE_PREFIX: &str = "holdfast-backup/";
/// The start of the names of a SnapshotSchedule's group snapshots.
pub const SCHEDULE_PREFIX: &str = "schedule/";
/// The first character of the owner of manual backups. No schedule can have it in its name.
pub const MANUAL: char = '@';
/// A claim with this annotation gets a volume that awaits a restore.
pub const RESTORE_ANNOTATION: &str = "holdfast.dev/restore-for";
/// The environment variable that tells a data mover the name of the node that it runs on.
pub const HOST_VARIABLE: &str = "HOLDFAST_MOVER_NODE";
/// The exit status of a data mover whose settings are wrong, so that a retry is pointless.
pub const EXIT_INVALID: u8 = 2;
/// The exit status of a data mover whose backup is complete, but has shown that earlier ones may be wrong.
pub const EXIT_MISSED_CHANGES: u8 = 3;
/// The exit status of a data mover that has read the target, and found no backup of its claim.
pub const EXIT_NO_BACKUP: u8 = 4;
/// Begins the text that `holdfast backup download --absence-file` writes in that case.
pub const ABSENCE_MARKER: &str = "absent: ";

/// The key that sorts the snapshots of one volume, oldest first. The time decides only among those from
/// before cluster version 3.
#[must_use]
pub fn snapshot_order(snapshot: &Snapshot) -> (Option<u64>, u64) {
    (snapshot.sequence, snapshot.created_unix_ms)
}

/// The group snapshots of one schedule, or of manual backups to one target. Its methods fail with
/// the errors of the client.
#[derive(Clone, Debug)]
pub struct Series {
    prefix: String,
}

impl Series {
    #[must_use]
    pub fn of_backups(owner: &str) -> Self {
        Self { prefix: format!("{BASE_PREFIX}{owner}/") }
    }

    #[must_use]
    pub fn of_snapshots(schedule: &str) -> Self {
        Self { prefix: format!("{SCHEDULE_PREFIX}{schedule}/") }
    }

    #[must_use]
    pub fn contains(&self, snapshot: &Snapshot) -> bool {
        snapshot.group_name.starts_with(&self.prefix)
    }

    /// Takes snapshots of `volumes` at one moment. Idempotent by `name`.
    pub async fn take(
        &self,
        client: &Client,
        name: &str,
        volumes: &[String],
    ) -> Result<GroupSnapshot, Error> {
        client.create_group_snapshot(&format!("{}{name}", self.prefix), volumes).await
    }

    /// Finds what [`Self::take`] has taken.
    pub async fn find(&self, client: &Client, name: &str) -> Result<GroupSnapshot, Error> {
        client.find_group_snapshot(&format!("{}{name}", self.prefix)).await
    }

    /// Records that `group` is backed up, and deletes the previous bases.
    pub async fn backed_up(&self, client: &Client, group: &GroupSnapshot) -> Result<(), Error> {
        for snapshot in &group.snapshots {
            let request = RecordBackupRequest {
                volume_id: snapshot.volume_id.clone(),
                last_unix_ms: snapshot.created_unix_ms,
                due_unix_ms: None,
                sequence: snapshot.sequence,
            };
            client.record_backup(&request).await?;
        }
        self.delete_before(client, group, |earlier| earlier).await
    }

    /// Deletes what interrupted backups have left. The oldest stays, because it may be the base, and so
    /// does the one before `group`, because its backup may still be running or be continued.
    pub async fn delete_leftovers(
        &self,
        client: &Client,
        group: &GroupSnapshot,
    ) -> Result<(), Error> {
        self.delete_before(client, group, |earlier| match earlier {
            [_oldest, leftovers @ .., _previous] => leftovers,
            _ => &[],
        })
        .await
    }

    /// Applies `retention` to each volume.
    pub async fn expire(&self, client: &Client, retention: Retention) -> Result<(), Error> {
        let mut snapshots = client.all_snapshots("").await?;
        snapshots.retain(|snapshot| self.contains(snapshot));
        for id in expired_snapshots(snapshots, retention, now_unix_ms()) {
            client.delete_group_snapshot(&id).await?;
        }
        Ok(())
    }

    /// `choose` gets a volume's snapshots before that in `group`, oldest first.
    async fn delete_before(
        &self,
        client: &Client,
        group: &GroupSnapshot,
        choose: fn(&[Snapshot]) -> &[Snapshot],
    ) -> Result<(), Error> {
        let mut chosen = BTreeSet::new();
        for newest in &group.snapshots {
            let mut earlier = client.all_snapshots(&newest.volume_id).await?;
            earlier.retain(|snapshot| {
                self.contains(snapshot)
                    && snapshot.group_id != group.group_id
                    && snapshot_order(snapshot) <= snapshot_order(newest)
            });
            earlier.sort_by_key(snapshot_order);
            for snapshot in choose(&earlier) {
                chosen.insert(snapshot.group_id.clone());
            }
        }
        for id in chosen {
            client.delete_group_snapshot(&id).await?;
        }
        Ok(())
    }
}

/// The ids of the group snapshots that `retention` does not keep.
#[must_use]
pub fn expired_snapshots(
    mut snapshots: Vec<Snapshot>,
    retention: Retention,
    now_unix_ms: u64,
) -> BTreeSet<String> {
    snapshots.sort_by_key(snapshot_order);
    let mut volumes = BTreeMap::<&str, Vec<Dated<String>>>::new();
    for snapshot in &snapshots {
        volumes.entry(&snapshot.volume_id).or_default().push(Dated {
            group: snapshot.group_id.clone(),
            unix_ms: snapshot.created_unix_ms,
            is_in_future: is_after(snapshot.created_unix_ms, now_unix_ms),
        });
    }
    retention.expired_groups(volumes.into_values())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshots_expire_in_the_order_in_which_they_were_taken() {
        const DAY: u64 = 86_400_000;
        let mut snapshots = Vec::new();
        for (sequence, day) in [(Some(3), 11), (Some(1), 19), (None, 9), (Some(2), 10)] {
            let group_id = format!("day {day}");
            let created_unix_ms = day * DAY;
            snapshots.push(Snapshot { group_id, sequence, created_unix_ms, ..Snapshot::default() });
        }
        let by_count = Retention { count: core::num::NonZeroUsize::new(2), within: None };
        let expired = expired_snapshots(snapshots.clone(), by_count, 11 * DAY);
        assert_eq!(Vec::from_iter(expired), ["day 19", "day 9"]);
        let by_age = Retention { count: None, within: parse_age("7d").ok() };
        assert_eq!(expired_snapshots(snapshots, by_age, 11 * DAY), BTreeSet::new());
    }
}
