//! Sets the write-intent records of whole zones that receive scattered writes, so that those do not
//! wait for a sync in every region and every era (R17, docs/internals/decisions/resync.md).
//!
//! A record without a write loses no data, but has a price after a crash: its region is compared
//! with another replica, and its checksums are not trusted. At most `ZONE / HOT` regions are marked
//! for each one that was written in this era or the previous one.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

use types::{EraStamp, REGION};

use crate::format::layout::{LogicalExtent, Region, ReplicaIndex};
use crate::pool::Pool;

/// Regions per zone.
const ZONE: u32 = u128::BITS;
/// A zone is hot if this many of its regions were written within one era.
const HOT: u32 = 4;
/// A replica's records stay exact until this many writes of an era have waited for one.
const TOLERATED_MISSES: u32 = 32;
/// Maximum number of zones marked in one step, during which all other I/O waits.
const ZONES_PER_MISS: usize = 16;

/// Where one replica is being written.
#[derive(Debug, Default)]
pub(super) struct HotZones {
    era: EraStamp,
    misses: u32,
    /// By zone, one bit for each region that was written in `era`.
    written: BTreeMap<u32, u128>,
    /// Zones that are hot in `era` or were in the previous one, and have yet to be marked.
    due: BTreeSet<u32>,
}

impl HotZones {
    /// Observes a write. If it has `missed`, and so waits for a sync anyway, hot zones share that.
    pub(super) fn observe(
        &mut self,
        pool: &mut Pool,
        index: ReplicaIndex,
        region: Region,
        stamp: EraStamp,
        missed: bool,
    ) {
        if stamp < self.era {
            return;
        }
        if stamp > self.era {
            let hot = take(&mut self.written).into_iter().filter(|(_, of)| of.count_ones() >= HOT);
            *self =
                Self { era: stamp, due: hot.map(|(zone, _)| zone).collect(), ..Self::default() };
        }
        let written = self.written.entry(region.0 / ZONE).or_default();
        *written |= 1 << (region.0 % ZONE);
        if !missed {
            return;
        }
        if written.count_ones() >= HOT {
            self.due.insert(region.0 / ZONE);
        }
        self.misses += 1;
        if self.misses > TOLERATED_MISSES {
            for zone in std::iter::from_fn(|| self.due.pop_first()).take(ZONES_PER_MISS) {
                mark(pool, index, zone, stamp);
            }
        }
    }
}

/// Marks the regions of a zone that can be overwritten in place. Writes to the others do not wait.
fn mark(pool: &mut Pool, index: ReplicaIndex, zone: u32, stamp: EraStamp) {
    let layout = pool.state().layout();
    let versions = pool.state().versions(index);
    let in_place = |region: &u32| {
        let start = u64::from(*region) * REGION;
        layout
            .logical_range(start, start + REGION)
            .any(|at| !versions.needs_allocation(LogicalExtent(at)))
    };
    let regions: Vec<u32> = (zone * ZONE..(zone + 1) * ZONE).filter(in_place).collect();
    for run in regions.chunk_by(|a, b| a + 1 == *b) {
        pool.record_intent(index, run[0]..run[0] + run.len() as u32, stamp);
    }
}
