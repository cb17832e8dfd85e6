//! Carries the usage of a node's pools to the leader, as differences. A heartbeat lists only the
//! replicas whose figures differ from the last report that the leader has acknowledged.

use crate::capacity::{NodePools, Pool};
use crate::sharing::{Share, Shares};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use types::{PoolId, ReplicaId};

/// The entries of a map that have changed, with `None` for a removed one.
type Difference<T = u64> = Vec<(ReplicaId, Option<T>)>;

fn difference<T: Copy + PartialEq>(
    old: &BTreeMap<ReplicaId, T>,
    new: &BTreeMap<ReplicaId, T>,
) -> Difference<T> {
    let changed = new.iter().filter(|(id, value)| old.get(id) != Some(value));
    let removed = old.keys().filter(|id| !new.contains_key(id));
    changed.map(|(id, value)| (*id, Some(*value))).chain(removed.map(|id| (*id, None))).collect()
}

fn patched<T>(
    mut map: BTreeMap<ReplicaId, T>,
    difference: Difference<T>,
) -> BTreeMap<ReplicaId, T> {
    for (id, value) in difference {
        match value {
            Some(value) => map.insert(id, value),
            None => map.remove(&id),
        };
    }
    map
}

/// See [`Pool`].
#[derive(Clone, Debug, Serialize, Deserialize)]
struct PoolReport {
    free: u64,
    reserve: u64,
    available: u64,
    allocated: Difference,
    limited: Difference,
    snapshots: u64,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    sealed: Difference,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    shares: Difference<Share>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    common: Difference,
}

/// The usage in one heartbeat. Versions count the changes within one run of the node's daemon.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Report {
    /// The version that the differences refer to; `None` for a complete report.
    base: Option<u64>,
    version: u64,
    /// All open pools. Empty if `version` is `base`.
    pools: Vec<(PoolId, PoolReport)>,
}

impl Report {
    /// A report outside the series of a [`Reporter`]. No other report follows it.
    #[must_use]
    pub(crate) fn complete(pools: NodePools) -> Self {
        Self { version: u64::MAX, ..Reporter::default().report(Some(pools)) }
    }

    /// Whether the report can be applied to the usage of version `known`.
    pub(crate) fn follows(&self, known: Option<u64>) -> bool {
        self.base.is_none() || self.base == known
    }

    /// Updates `pools`, whose version it must [follow](Self::follows), and returns their new version.
    pub(crate) fn apply(self, pools: &mut NodePools) -> u64 {
        match self.base {
            None => pools.clear(),
            Some(base) if base == self.version => return base,
            Some(_) => {}
        }
        let mut before = core::mem::take(pools);
        for (id, report) in self.pools {
            let old = before.remove(&id).unwrap_or_default();
            let PoolReport { free, reserve, available, snapshots, .. } = report;
            let allocated = patched(old.allocated, report.allocated);
            let limited = patched(old.limited, report.limited);
            let sealed = patched(old.sealed, report.sealed);
            let shares = Shares {
                replicas: patched(old.shares.replicas, report.shares),
                common: patched(old.shares.common, report.common),
            };
            pools.insert(
                id,
                Pool { free, reserve, allocated, available, limited, snapshots, sealed, shares },
            );
        }
        self.version
    }
}

/// A node's side of the protocol.
#[derive(Debug, Default)]
pub struct Reporter {
    pools: NodePools,
    version: u64,
    acknowledged: bool,
}

impl Reporter {
    /// The next report. `measured` is `None` if the usage is known to be unchanged.
    pub fn report(&mut self, measured: Option<NodePools>) -> Report {
        let base = self.acknowledged.then_some(self.version);
        self.acknowledged = false;
        // A complete report is the difference from nothing.
        let mut before = NodePools::new();
        if let Some(measured) = measured
            && measured != self.pools
        {
            let previous = core::mem::replace(&mut self.pools, measured);
            self.version += 1;
            if base.is_some() {
                before = previous;
            }
        }
        if base == Some(self.version) {
            return Report { base, version: self.version, pools: Vec::new() };
        }
        let none = Pool::default();
        let report = |(id, new): (&PoolId, &Pool)| {
            let old = before.get(id).unwrap_or(&none);
            let report = PoolReport {
                free: new.free,
                reserve: new.reserve,
                available: new.available,
                allocated: difference(&old.allocated, &new.allocated),
                limited: difference(&old.limited, &new.limited),
                snapshots: new.snapshots,
                sealed: difference(&old.sealed, &new.sealed),
                shares: difference(&old.shares.replicas, &new.shares.replicas),
                common: difference(&old.shares.common, &new.shares.common),
            };
            (*id, report)
        };
        let pools = self.pools.iter().map(report).collect();
        Report { base, version: self.version, pools }
    }

    /// Records that the leader has accepted the last report. Without this, the next is complete.
    pub const fn acknowledge(&mut self) {
        self.acknowledged = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{pool, replica};
    use kit::Rng;

    fn usage(replicas: u64, bytes: impl FnMut(u64) -> u64) -> Pool {
        let allocated: BTreeMap<_, _> = (0..replicas).map(replica).zip((0..).map(bytes)).collect();
        Pool { sealed: allocated.clone(), allocated, ..Pool::default() }
    }

    #[test]
    fn report_lists_only_what_has_changed() {
        let mut reporter = Reporter::default();
        let listed = [0, 0, 7].map(|first| {
            let measured =
                Pool { available: 100 - first, ..usage(1000, |n| if n == 0 { first } else { n }) };
            let report = reporter.report(Some([(pool(1), measured)].into()));
            reporter.acknowledge();
            report
                .pools
                .iter()
                .map(|(_, pool)| pool.allocated.len() + pool.limited.len())
                .sum::<usize>()
        });
        assert_eq!(listed, [1000, 0, 1]);
    }

    #[test]
    fn accepted_report_is_exact_despite_losses_duplicates_and_new_leaders() {
        let mut rng = Rng::from_seed(1);
        let mut reporter = Reporter::default();
        let mut known = None;
        let mut seen = NodePools::new();
        let mut delayed = Vec::new();
        let mut refused = false;
        for _ in 0..10_000 {
            let actual: NodePools = (0..rng.below(3))
                .map(|n| (pool(n), usage(rng.below(4), |_| rng.below(2))))
                .collect();
            let report = reporter.report(Some(actual.clone()));
            match rng.below(10) {
                0 => {
                    delayed.push(report);
                    continue;
                }
                1 => delayed.push(report.clone()),
                2 => {
                    known = delayed
                        .pop()
                        .map_or(known, |late| late.follows(known).then(|| late.apply(&mut seen)))
                }
                3 => {
                    known = None;
                    seen = NodePools::new();
                }
                _ => {}
            }
            known = report.follows(known).then(|| report.apply(&mut seen));
            assert!(if known.is_some() { seen == actual } else { !refused });
            refused = known.is_none();
            if !refused && rng.below(10) > 0 {
                reporter.acknowledge();
            }
        }
    }

    #[test]
    fn version_counts_the_changes_and_an_unchanged_report_lists_no_pool() {
        let mut reporter = Reporter::default();
        for (bytes, version, pools) in [(1, 1, 1), (1, 1, 0), (2, 2, 1)] {
            let report = reporter.report(Some([(pool(1), usage(1, |_| bytes))].into()));
            reporter.acknowledge();
            assert_eq!((report.version, report.pools.len()), (version, pools));
        }
    }
}
