//! What takes the space of a pool that is nearly full, and what frees it.

use crate::space::{Family, families};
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

/// The bytes that each kind of data takes in one pool. Each extent counts once.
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
        for family in families(pool) {
            contents.add(&family, orphans, backups);
        }
        contents
    }

    /// A pool does not know who uses a shared extent. So the family's shared bytes are divided: first the
    /// least that its volumes use, then the most that each other kind may use, and the rest to the volumes.
    fn add(&mut self, family: &Family<'_>, orphans: &[Orphan], backups: &BTreeSet<String>) {
        let mut own = Self::default();
        let mut shared = Self::default();
        for replica in &family.members {
            let is_orphan = |orphan: &Orphan| {
                orphan.id == orphan.replica_id
                    && orphan.volume_id == replica.volume_id
                    && orphan.allocated_bytes == replica.allocated_bytes
            };
            let current = replica.usage.unwrap_or_default();
            if !replica.in_sync && orphans.iter().any(is_orphan) {
                own.orphans += current.exclusive_bytes;
                shared.orphans += replica.allocated_bytes.saturating_sub(current.exclusive_bytes);
                continue;
            }
            own.volumes += current.exclusive_bytes;
            shared.volumes =
                shared.volumes.max(current.used_bytes.saturating_sub(current.exclusive_bytes));
            let mut rest = replica.allocated_bytes.saturating_sub(current.used_bytes);
            for (id, usage) in &replica.snapshots {
                let bytes = usage.exclusive_bytes.min(rest);
                if backups.contains(id) {
                    own.backups += bytes;
                } else if orphans.iter().any(|orphan| orphan.id == *id) {
                    own.orphans += bytes;
                } else {
                    own.snapshots += bytes;
                }
                rest -= bytes;
            }
            // Its snapshots share the rest with each other or with clones.
            if !replica.snapshots.is_empty()
                && replica.snapshots.keys().all(|id| backups.contains(id))
            {
                shared.backups += rest;
            } else {
                shared.snapshots += rest;
            }
        }

        let exclusive = own.volumes + own.snapshots + own.backups + own.orphans;
        let mut left = family.allocated_bytes.saturating_sub(exclusive);
        let mut take = |bytes: u64| {
            let taken = bytes.min(left);
            left -= taken;
            taken
        };
        self.volumes += own.volumes + take(shared.volumes);
        self.snapshots += own.snapshots + take(shared.snapshots);
        self.backups += own.backups + take(shared.backups);
        self.orphans += own.orphans + take(shared.orphans);
        self.volumes += left;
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
    use client::api::{self, ReplicaStatistics, Usage};

    fn replica(volume: &str, allocated_bytes: u64, snapshots: &[(&str, u64)]) -> ReplicaStatistics {
        let usage = |bytes| Usage { used_bytes: bytes, exclusive_bytes: bytes };
        ReplicaStatistics {
            volume_id: volume.into(),
            allocated_bytes,
            in_sync: volume != "orphan",
            usage: Some(usage(10)),
            snapshots: snapshots.iter().map(|(id, bytes)| ((*id).into(), usage(*bytes))).collect(),
            family: None,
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
    fn what_clones_share_counts_once() {
        let member = |id: &str, allocated_bytes, replica| ReplicaStatistics {
            family: Some(api::Family { id: id.into(), allocated_bytes }),
            ..replica
        };
        // Each clone shares 100 bytes, and has written one.
        let clone = |volume| ReplicaStatistics {
            usage: Some(Usage { used_bytes: 101, exclusive_bytes: 1 }),
            ..replica(volume, 101, &[])
        };
        let source = replica("source", 115, &[("origin", 5)]);
        let orphans =
            [Orphan { volume_id: "orphan".into(), allocated_bytes: 101, ..Orphan::default() }];
        // What the members occupy together, and the expected bytes of volumes, snapshots and orphans.
        for (members, together, expected) in [
            (vec![clone("v"); 12], 112, [112, 0, 0]),
            // These share in pairs.
            (vec![clone("v"); 4], 204, [204, 0, 0]),
            (vec![source, clone("v")], 116, [111, 5, 0]),
            (vec![clone("orphan"), clone("v")], 102, [101, 0, 1]),
        ] {
            let mut pool = PoolStatistics::default();
            for replica in members {
                pool.replicas.push(member("one family", together, replica.clone()));
                pool.replicas.push(member("another", together, replica));
            }
            let found = Contents::of(&pool, &orphans, &BTreeSet::new());
            assert_eq!(
                [found.volumes, found.snapshots, found.orphans],
                expected.map(|bytes| 2 * bytes)
            );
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
