//! The cluster's side of a backup, for the CLI and for schedules: the snapshots that a data mover
//! reads, and how long things are kept.
//!
//! The snapshot of the last backup stays as the *base* with which the next one is compared. Losing a
//! base is harmless: the next backup then reads everything.

use crate::api::{GroupSnapshot, RecordBackupRequest, Snapshot};
use crate::{Client, Error};
use core::num::NonZeroUsize;
use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

/// The cluster version that backups and restores need.
pub const CLUSTER_VERSION: u32 = 2;
/// The error message for an older one.
pub const NOT_FINALIZED: &str =
    "backups need cluster version 2: upgrade all nodes, and run `holdfast cluster finalize`";
/// Group snapshots whose names start with this are deleted with any of their volumes.
pub const BASE_PREFIX: &str = "holdfast-backup/";
/// The first character of the owner of manual backups. No schedule can have it in its name.
pub const MANUAL: char = '@';
/// A claim with this annotation gets a volume that awaits a restore.
pub const RESTORE_ANNOTATION: &str = "holdfast.dev/restore-for";
/// The exit status of a data mover whose settings are wrong, so that a retry is pointless.
pub const EXIT_INVALID: u8 = 2;
/// That of a data mover whose backup is complete, but has shown that earlier ones may be wrong.
pub const EXIT_MISSED_CHANGES: u8 = 3;

/// Which snapshots or backups of a volume are kept. The default keeps all.
#[derive(Clone, Copy, Debug, Default)]
pub struct Retention {
    /// The newest so many.
    pub count: Option<NonZeroUsize>,
    /// Also those that are at most this much older than the newest. No clock is involved, so
    /// nothing expires while backups fail.
    pub within: Option<Duration>,
}

impl Retention {
    /// The `items` that are not kept. The newest is always kept.
    fn expired<T>(self, mut items: Vec<T>, unix_ms: impl Fn(&T) -> u64) -> Vec<T> {
        if self.count.is_none() && self.within.is_none() {
            return Vec::new();
        }
        items.sort_by_key(&unix_ms);
        let newest = items.last().map_or(0, &unix_ms);
        items.truncate(items.len().saturating_sub(self.count.map_or(1, NonZeroUsize::get)));
        items.retain(|it| Some(Duration::from_millis(newest - unix_ms(it))) > self.within);
        items
    }

    /// The groups that have expired for all their volumes. Each volume has a list of times and groups.
    pub fn expired_groups<G: Ord + Clone>(
        self,
        volumes: impl Iterator<Item = Vec<(u64, G)>>,
    ) -> BTreeSet<G> {
        let (mut expired, mut kept) = (BTreeSet::new(), BTreeSet::new());
        for all in volumes {
            let gone = BTreeSet::from_iter(
                self.expired(all.clone(), |it| it.0).into_iter().map(|it| it.1),
            );
            kept.extend(all.into_iter().map(|it| it.1).filter(|it| !gone.contains(it)));
            expired.extend(gone);
        }
        &expired - &kept
    }
}

/// Parses an age such as `36h`.
///
/// # Errors
/// What is accepted.
pub fn parse_age(text: &str) -> Result<Duration, &'static str> {
    let units = [('m', 60), ('h', 3600), ('d', 86_400), ('w', 7 * 86_400)];
    let seconds = |(unit, seconds): (char, u64)| {
        text.strip_suffix(unit)?.parse::<u64>().ok()?.checked_mul(seconds)
    };
    units
        .into_iter()
        .find_map(seconds)
        .map(Duration::from_secs)
        .ok_or("accepted: a number with m, h, d or w, such as 30d")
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
        Self { prefix: format!("schedule/{schedule}/") }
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
        for Snapshot { volume_id, created_unix_ms, .. } in group.snapshots.iter().cloned() {
            client
                .record_backup(&RecordBackupRequest {
                    volume_id,
                    last_unix_ms: created_unix_ms,
                    due_unix_ms: None,
                })
                .await?;
        }
        self.delete_before(client, group, |all| all).await
    }

    /// Deletes what killed backups have left. The oldest stays, because it may be the base, and so
    /// does the one before `group`, because its backup may still be running.
    pub async fn delete_leftovers(
        &self,
        client: &Client,
        group: &GroupSnapshot,
    ) -> Result<(), Error> {
        self.delete_before(client, group, |all| all.into_iter().skip(1).rev().skip(2).collect())
            .await
    }

    /// Applies `retention` to each volume.
    pub async fn expire(&self, client: &Client, retention: Retention) -> Result<(), Error> {
        let mut volumes = BTreeMap::<_, Vec<_>>::new();
        for snapshot in client.all_snapshots("").await?.into_iter().filter(|it| self.contains(it)) {
            volumes
                .entry(snapshot.volume_id)
                .or_default()
                .push((snapshot.created_unix_ms, snapshot.group_id));
        }
        for id in retention.expired_groups(volumes.into_values()) {
            client.delete_group_snapshot(&id).await?;
        }
        Ok(())
    }

    /// `choose` gets a volume's snapshots up to that in `group`, oldest first. `group` itself stays.
    async fn delete_before(
        &self,
        client: &Client,
        group: &GroupSnapshot,
        choose: impl Fn(Vec<Snapshot>) -> Vec<Snapshot>,
    ) -> Result<(), Error> {
        let mut chosen = BTreeSet::new();
        for newest in &group.snapshots {
            let mut all = client.all_snapshots(&newest.volume_id).await?;
            all.retain(|it| self.contains(it) && it.created_unix_ms <= newest.created_unix_ms);
            all.sort_by_key(|it| it.created_unix_ms);
            chosen.extend(choose(all).into_iter().map(|it| it.group_id));
        }
        chosen.remove(&group.group_id);
        for id in chosen {
            client.delete_group_snapshot(&id).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_stays_for_a_volume_that_has_left_it() {
        let volumes = [vec![(1, 'a'), (2, 'b'), (3, 'c'), (4, 'd')], vec![(1, 'a'), (2, 'b')]];
        let retention = Retention { count: NonZeroUsize::new(1), within: None };
        assert_eq!(retention.expired_groups(volumes.into_iter()), ['a', 'c'].into());
    }

    #[test]
    fn an_item_stays_if_either_rule_keeps_it() {
        for (count, within, expired) in [
            (0, "", &[][..]),
            (2, "", &[1, 2]),
            (9, "", &[]),
            (0, "7h", &[1]),
            (0, "0m", &[1, 2, 8]),
            (3, "1h", &[1]),
            (1, "1d", &[]),
        ] {
            let retention =
                Retention { count: NonZeroUsize::new(count), within: parse_age(within).ok() };
            assert_eq!(
                retention.expired(vec![8, 1, 9, 2], |hour| hour * 3_600_000),
                expired,
                "{retention:?}"
            );
        }
    }
}
