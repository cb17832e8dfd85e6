//! How much the replicas of a pool share with their clones and sources, from the pool's counts of extents.
//!
//! A pool knows which extents only one head or snapshot uses, but not who uses the others. These figures
//! are therefore upper bounds, and [`Shares::at_least`] derives a lower one from them.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use store::{ReplicaInfo, Usage};
use types::ReplicaId;

/// The part of one replica that other replicas may use too.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Share {
    /// Names the family within its pool.
    pub family: ReplicaId,
    /// Bytes of the head.
    pub head: u64,
    /// Bytes of the head or the snapshot that has the most.
    pub most: u64,
}

/// The families of one pool. It is empty before cluster version 3.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Shares {
    /// Only the replicas that have relatives in the pool.
    pub replicas: BTreeMap<ReplicaId, Share>,
    /// For each family, the bytes that more than one head or snapshot uses.
    pub common: BTreeMap<ReplicaId, u64>,
}

impl Shares {
    pub(crate) fn of(replicas: &[ReplicaInfo]) -> Self {
        let mut families: BTreeMap<_, Vec<&ReplicaInfo>> = BTreeMap::new();
        for replica in replicas {
            if let Some(family) = replica.family {
                families
                    .entry((family.representative, family.allocated))
                    .or_default()
                    .push(replica);
            }
        }

        let mut shares = Self::default();
        for ((family, allocated), members) in families {
            let separately: u64 = members.iter().map(|member| member.allocated).sum();
            let saved = separately.saturating_sub(allocated);
            let shared = |usage: &Usage| usage.used.saturating_sub(usage.exclusive).min(saved);
            let mut exclusive = 0;
            for member in members {
                let versions = member.snapshot_usage.iter().chain([&member.usage]);
                exclusive += versions.clone().map(|usage| usage.exclusive).sum::<u64>();
                let most = versions.map(shared).max().unwrap_or(0);
                let share = Share { family, head: shared(&member.usage), most };
                shares.replicas.insert(member.replica, share);
            }
            shares.common.insert(family, allocated.saturating_sub(exclusive));
        }
        shares
    }

    /// The bytes that the heads of two members of a family certainly share. Both take theirs from the
    /// family's common extents, so they overlap by at least what does not fit side by side.
    pub(crate) fn at_least(&self, one: Share, other: Share) -> u64 {
        let common = self.common.get(&one.family).copied().unwrap_or(u64::MAX);
        one.head.saturating_add(other.head).saturating_sub(common)
    }
}
