//! Emits Events about pools that are filling up, on their nodes and on the claims with a replica
//! there.

use super::{EVENT_DELAY, Round};
use client::api::Pool;
use k8s::{Backing, EventTarget, is_up};
use types::ErrorCode;

/// A pool is nearly full when less than 1/N of it is free.
const NEARLY_FULL_DIVISOR: u64 = 10;

/// The Event reason and message for a pool that is full or nearly full.
fn trouble(pool: &Pool) -> Option<(&'static str, &'static str)> {
    if pool.bytes == 0 || pool.free_bytes >= pool.bytes / NEARLY_FULL_DIVISOR {
        return None;
    }
    // The node reports no figures while the storage below its pool is full. Deleting volumes would
    // not help then.
    if (pool.free_bytes, pool.reserve_bytes) == (0, 0) {
        return None;
    }
    Some(if pool.free_bytes <= pool.reserve_bytes {
        (
            ErrorCode::PoolFull.name(),
            "is full: volumes with a replica there cannot allocate space, and applications get \"no space left on device\"",
        )
    } else {
        (ErrorCode::PoolNearlyFull.name(), "is nearly full: less than a tenth is free")
    })
}

impl Round<'_> {
    pub(super) fn report_pools(&mut self) {
        let observed = self.observed;
        let up = observed.cluster.nodes.iter().filter(|node| is_up(node));
        for (node, pool) in up.flat_map(|node| node.pools.iter().map(move |pool| (node, pool))) {
            let Some((reason, what)) = trouble(pool) else { continue };
            let text = format!(
                "The storage pool of node {} {what}. `holdfast status` names what takes the space, and how to free it",
                pool.label(&node.name, &node.pools),
            );
            let view = observed.nodes.get(&node.name).cloned().unwrap_or_default();
            self.emit(EventTarget::node(&node.name, &view), reason, text.clone(), EVENT_DELAY);
            let here = |id: &str| {
                observed.volume(id).is_some_and(|v| {
                    v.replicas.iter().any(|r| r.node == node.node && r.pool_id == pool.pool_id)
                })
            };
            for claim in observed.claims.values() {
                if matches!(&claim.backing, Backing::Holdfast(id) if here(id)) {
                    let space = claim.namespace.clone();
                    let name = claim.name.clone();
                    let subject = EventTarget::Claim(space, name, claim.uid.clone());
                    self.emit(subject, reason, text.clone(), EVENT_DELAY);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nearly_full_is_reported_before_full() {
        let of = |free, reserve| {
            let pool =
                Pool { bytes: 1000, free_bytes: free, reserve_bytes: reserve, ..Pool::default() };
            trouble(&pool).map(|(reason, _)| reason)
        };
        assert_eq!(
            [of(100, 50), of(99, 50), of(50, 50), of(0, 0)],
            [None, Some("PoolNearlyFull"), Some("PoolFull"), None]
        );
        assert_eq!(trouble(&Pool::default()), None, "it is out of service");
    }
}
