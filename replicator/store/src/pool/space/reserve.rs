//! Shares the last free extents of a pool, so that one growing replica cannot starve the others.
//!
//! Once free space falls below the reserve, a replica may take only as many extents as it leaves
//! for the others (Choudhury and Hahne's dynamic threshold for shared buffers). A replica that
//! grows without limit therefore stops at half of the reserve, while one that needs a few extents
//! now and then gets them until none are left. A sixth of the allowance is available immediately
//! and the rest within a minute, so a fast writer is throttled before it is stopped.
//!
//! This state is not persistent. After the pool is opened, the accounting restarts from the
//! remaining free space.

use std::collections::BTreeMap;
use std::time::Duration;

use types::Instant;

use crate::format::layout::{Layout, ReplicaIndex};
use crate::state::PoolState;

/// The reserve is 1/`DIVISOR` of the pool.
const DIVISOR: u32 = 20;
/// Upper bound of the reserve, in bytes.
const MAX_BYTES: u64 = 64 << 30;
/// Pools with fewer extents have no reserve, because it would be too small to share.
const MIN_EXTENTS: u32 = 1024;
/// The time over which a replica's allowance grows to its maximum.
const RAMP: Duration = Duration::from_secs(60);
/// The part of [`RAMP`] that counts as elapsed at the start.
const HEAD_START: Duration = Duration::from_secs(10);

/// The size of a pool's reserve, in extents.
pub(super) fn size(layout: &Layout) -> u32 {
    if layout.extents < MIN_EXTENTS {
        return 0;
    }
    let most = u32::try_from(MAX_BYTES / layout.extent_size).unwrap_or(u32::MAX);
    (layout.extents / DIVISOR).min(most)
}

/// The number of extents that a replica has allocated since the reserve came into use.
fn grown(state: &PoolState, before: &BTreeMap<ReplicaIndex, i64>, index: ReplicaIndex) -> u64 {
    let has = state.replica(index).map_or(0, |replica| replica.growth());
    u64::try_from(has - before.get(&index).unwrap_or(&0)).unwrap_or(0)
}

/// When the reserve came into use, and the growth of each replica until then.
#[derive(Debug, Default)]
pub(super) struct Reserve(Option<(Instant, BTreeMap<ReplicaIndex, i64>)>);

impl Reserve {
    /// Whether replica `index` may take `requested` of the `free` extents.
    pub(super) fn admits(
        &mut self,
        state: &PoolState,
        index: ReplicaIndex,
        requested: u32,
        free: u32,
        now: Instant,
    ) -> bool {
        let Some(left) = free.checked_sub(requested) else { return false };
        if left >= size(state.layout()) {
            self.0 = None;
            return true;
        }
        if state.replicas().len() < 2 {
            return true;
        }
        let growth = || state.replicas().map(|(index, r)| (index, r.growth())).collect();
        let (since, before) = self.0.get_or_insert_with(|| (now, growth()));
        let passed = (now.since(*since) + HEAD_START).min(RAMP);
        let share = u128::from(left) * passed.as_millis() / RAMP.as_millis();
        u128::from(grown(state, before, index) + u64::from(requested)) <= share
    }

    /// How many of the `free` extents replica `index` can rely on. This includes only a third of
    /// the reserve, so a replica that stays within it never reaches the limit of one half.
    pub(super) fn available(&self, state: &PoolState, index: ReplicaIndex, free: u32) -> u64 {
        let free = u64::from(free);
        let reserve = u64::from(size(state.layout()));
        match &self.0 {
            _ if free >= reserve => free - reserve + reserve / 3,
            None => free / 3,
            Some((_, before)) => free.saturating_sub(2 * grown(state, before, index)) / 3,
        }
    }
}
