//! The space that each volume and snapshot occupies (docs/internals/decisions/free-space.md).

use client::api::{PoolStatistics, ReplicaStatistics, Statistics, Usage};
use serde::Serialize;
use std::collections::BTreeMap;

/// The space of a volume or snapshot on one replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Space {
    pub used_bytes: u64,
    /// The part that its deletion would free.
    pub exclusive_bytes: u64,
    /// The part that other snapshots or volumes use too.
    pub shared_bytes: u64,
}

/// By volume or snapshot id, the figures of the in-sync replica on which it uses the most. An id is
/// absent if none of the `nodes` has such a replica.
pub fn by_id<'s>(nodes: impl IntoIterator<Item = &'s Statistics>) -> BTreeMap<String, Space> {
    let mut all = BTreeMap::<String, Space>::new();
    let replicas = nodes.into_iter().flat_map(|node| &node.pools).flat_map(|pool| &pool.replicas);
    for replica in replicas.filter(|replica| replica.in_sync) {
        let head = replica.usage.iter().map(|usage| (&replica.volume_id, usage));
        for (id, &Usage { used_bytes, exclusive_bytes }) in head.chain(&replica.snapshots) {
            let shared_bytes = used_bytes.saturating_sub(exclusive_bytes);
            let most = all.entry(id.clone()).or_default();
            *most = Space { used_bytes, exclusive_bytes, shared_bytes }.max(*most);
        }
    }
    all
}

/// The replicas of one pool that were cloned from each other, or a replica without such relatives.
#[derive(Debug)]
pub struct Family<'s> {
    pub members: Vec<&'s ReplicaStatistics>,
    /// What they and their snapshots occupy together. A shared extent counts once.
    pub allocated_bytes: u64,
}

impl Family<'_> {
    /// What the members would occupy if they shared nothing with each other.
    #[must_use]
    pub fn full_copies_bytes(&self) -> u64 {
        self.members.iter().map(|member| member.allocated_bytes).sum()
    }
}

/// Each replica of `pool` is in exactly one of these.
#[must_use]
pub fn families(pool: &PoolStatistics) -> Vec<Family<'_>> {
    let mut single = Vec::new();
    let mut related = BTreeMap::new();
    for replica in &pool.replicas {
        if let Some(family) = &replica.family {
            let empty = Family { members: Vec::new(), allocated_bytes: family.allocated_bytes };
            related.entry(&family.id).or_insert(empty).members.push(replica);
        } else {
            single
                .push(Family { members: vec![replica], allocated_bytes: replica.allocated_bytes });
        }
    }
    related.into_values().chain(single).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_figures_come_from_the_largest_in_sync_replica() {
        let nodes = [(true, 8, 1), (true, 5, 5), (false, 9, 9)].map(
            |(in_sync, used_bytes, exclusive_bytes)| {
                let snapshots = [("s".into(), Usage { used_bytes, exclusive_bytes })].into();
                let replicas = vec![ReplicaStatistics { in_sync, snapshots, ..Default::default() }];
                Statistics {
                    pools: vec![PoolStatistics { replicas, ..Default::default() }],
                    ..Default::default()
                }
            },
        );
        assert_eq!(
            by_id(&nodes)["s"],
            Space { used_bytes: 8, exclusive_bytes: 1, shared_bytes: 7 }
        );
        assert!(by_id(&nodes[2..]).is_empty());
    }
}
