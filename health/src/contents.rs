//! What takes the space of a pool that is nearly full, and what frees it.

use client::api::{Orphan, Pool, PoolStatistics};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use types::format_size;

/// Pool usage, in percent, from which a warning is given.
pub const NEARLY_FULL_PERCENT: u64 = 80;
/// A kind of data gets advice if it takes at least this share of the pool, in percent.
const SIGNIFICANT_PERCENT: u64 = 5;

const FOR_VOLUMES: &str =
    "Add a disk, delete volumes, or run `holdfast replica move VOLUME --from NODE`.";
const FOR_SNAPSHOTS: &str = "Delete snapshots; `holdfast space` shows what each would free.";
const FOR_BACKUPS: &str = "The snapshot of the last backup keeps all that was overwritten since. Back up more often, \
    or delete its group `holdfast-backup/…` with `holdfast snapshot delete --group`; the next backup then reads \
    everything. On Kubernetes, that happens by itself when the pool is 90% full.";
const FOR_ORPHANS: &str =
    "Run `holdfast orphan list`, and `holdfast orphan delete` for those that you do not need.";

/// The bytes that each kind of data takes in one pool. Extents that clones share count for each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Contents {
    /// The current contents of volumes.
    pub volumes: u64,
    /// What only snapshots keep, except for the next field.
    pub snapshots: u64,
    /// What only the snapshots of backups keep.
    pub backups: u64,
    /// Replicas and snapshots that the cluster does not know.
    pub orphans: u64,
}

impl Contents {
    /// Sorts the space of `pool`, given its node's `orphans` and the ids of the backups' snapshots.
    pub(crate) fn of(
        pool: &PoolStatistics,
        orphans: &[Orphan],
        backups: &BTreeSet<String>,
    ) -> Self {
        let mut contents = Self::default();
        for replica in &pool.replicas {
            let is_orphan = |orphan: &Orphan| {
                orphan.id == orphan.replica_id
                    && orphan.volume_id == replica.volume_id
                    && orphan.allocated_bytes == replica.allocated_bytes
            };
            if !replica.in_sync && orphans.iter().any(is_orphan) {
                contents.orphans += replica.allocated_bytes;
                continue;
            }
            let current = replica.usage.unwrap_or_default().used_bytes;
            contents.volumes += current;
            let mut rest = replica.allocated_bytes.saturating_sub(current);
            for (id, usage) in &replica.snapshots {
                let own = usage.exclusive_bytes.min(rest);
                if backups.contains(id) {
                    contents.backups += own;
                } else if orphans.iter().any(|orphan| orphan.id == *id) {
                    contents.orphans += own;
                } else {
                    contents.snapshots += own;
                }
                rest -= own;
            }
            // Several snapshots share the rest.
            if !replica.snapshots.is_empty()
                && replica.snapshots.keys().all(|id| backups.contains(id))
            {
                contents.backups += rest;
            } else {
                contents.snapshots += rest;
            }
        }
        contents
    }

    /// The kinds other than volumes, largest first, each with its bytes, name and remedy.
    fn reclaimable(&self) -> [(u64, &'static str, &'static str); 3] {
        let mut kinds = [
            (self.snapshots, "snapshots", FOR_SNAPSHOTS),
            (self.backups, "the backups' own snapshots", FOR_BACKUPS),
            (self.orphans, "orphans", FOR_ORPHANS),
        ];
        kinds.sort_by_key(|(bytes, ..)| core::cmp::Reverse(*bytes));
        kinds
    }

    pub(crate) fn describe(&self) -> String {
        let mut text = format!("volumes take {}", format_size(self.volumes));
        for (bytes, name, _) in self.reclaimable() {
            if bytes > 0 {
                text += &format!(", {name} take {}", format_size(bytes));
            }
        }
        text
    }

    /// The remedies for the largest kinds. A replica takes its snapshots along, so a move is advised
    /// only if the other remedies would leave `pool` nearly full.
    pub(crate) fn advice(&self, pool: &Pool) -> String {
        let percent = pool.bytes / 100;
        let mut used = pool.bytes.saturating_sub(pool.free_bytes);
        let mut remedies = Vec::new();
        for (bytes, _, remedy) in self.reclaimable() {
            if bytes >= SIGNIFICANT_PERCENT * percent {
                remedies.push(remedy);
                used = used.saturating_sub(bytes);
            }
        }
        if remedies.is_empty() || used >= NEARLY_FULL_PERCENT * percent {
            remedies.push(FOR_VOLUMES);
        }
        remedies.join(" ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use client::api::{ReplicaStatistics, Usage};

    fn replica(volume: &str, allocated_bytes: u64, snapshots: &[(&str, u64)]) -> ReplicaStatistics {
        let usage = |bytes| Usage { used_bytes: bytes, exclusive_bytes: bytes };
        ReplicaStatistics {
            volume_id: volume.into(),
            allocated_bytes,
            in_sync: volume != "orphan",
            usage: Some(usage(10)),
            snapshots: snapshots.iter().map(|(id, bytes)| ((*id).into(), usage(*bytes))).collect(),
        }
    }

    #[test]
    fn every_byte_belongs_to_one_kind() {
        let backups = BTreeSet::from(["base".to_owned(), "next".to_owned()]);
        let orphans = [
            Orphan { volume_id: "orphan".into(), allocated_bytes: 30, ..Orphan::default() },
            Orphan { id: "unknown".into(), ..Orphan::default() },
        ];
        // The expected bytes of volumes, snapshots, backups and orphans.
        for (replica, expected) in [
            (replica("v", 10, &[]), [10, 0, 0, 0]),
            (replica("v", 30, &[("base", 5), ("next", 5)]), [10, 0, 20, 0]),
            (replica("v", 30, &[("base", 5), ("daily", 5), ("unknown", 2)]), [10, 13, 5, 2]),
            (replica("orphan", 30, &[("daily", 5)]), [0, 0, 0, 30]),
        ] {
            let pool = PoolStatistics { replicas: vec![replica], ..PoolStatistics::default() };
            let found = Contents::of(&pool, &orphans, &backups);
            assert_eq!([found.volumes, found.snapshots, found.backups, found.orphans], expected);
        }
    }

    #[test]
    fn advice_follows_what_takes_the_space() {
        let pool = Pool { bytes: 100, ..Pool::default() };
        let rows: [([u64; 4], &[&str]); 4] = [
            ([97, 1, 1, 1], &[FOR_VOLUMES]),
            ([50, 0, 50, 0], &[FOR_BACKUPS]),
            ([90, 10, 0, 0], &[FOR_SNAPSHOTS, FOR_VOLUMES]),
            ([40, 20, 0, 40], &[FOR_ORPHANS, FOR_SNAPSHOTS]),
        ];
        for ([volumes, snapshots, backups, orphans], expected) in rows {
            let contents = Contents { volumes, snapshots, backups, orphans };
            assert_eq!(contents.advice(&pool), expected.join(" "));
        }
    }
}
