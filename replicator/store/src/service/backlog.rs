//! Decides which extents are [merged](super::merge) next, and in which direction
//! (docs/internals/decisions/redirect-on-write.md).
//!
//! Without [`PoolFeature::CopyBack`], or near the pool's limit, every redirect extent is merged. Otherwise a
//! logical extent is left alone unless it is in one of the queues of the [`Backlog`].

use std::collections::{BTreeMap, BTreeSet};

use crate::api::PoolFeature;
use crate::format::layout::MAX_SPARSE;
use crate::pool::{FamilyExtent, Pool};
use crate::state::RedirectExtent;

/// The number of merges in a round. They share one sync.
const ROUND: usize = 8;
/// The most entries of a queue that are examined in one step. Many may need no merge any more.
const EXAMINED: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Direction {
    /// The holes of the extent are filled from its base.
    Forward,
    /// The blocks of the extent are copied into its base.
    Back,
}

/// Which redirect extents of a logical extent are merged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Goal {
    All,
    /// As many as it takes until the logical extent is neither wasteful nor dense.
    Needed,
}

type Chosen = BTreeMap<FamilyExtent, (RedirectExtent, Direction)>;

/// The queues of logical extents, in order of priority. An entry stays until its goal is reached.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// A writer had to wait in them.
    awaited: BTreeSet<FamilyExtent>,
    /// A merge would free an extent.
    wasteful: BTreeSet<FamilyExtent>,
    /// See [`crate::state::Family::is_dense`].
    dense: BTreeSet<FamilyExtent>,
}

/// Whether the pool is near its limit of sparse extents.
pub(super) fn is_too_sparse(pool: &Pool) -> bool {
    pool.state().sparse() > MAX_SPARSE / 4 * 3
}

/// Whether the pool has more redirect extents than may stay unmerged.
fn has_too_many_redirects(pool: &Pool) -> bool {
    let can_copy_back = pool.journal().has_feature(PoolFeature::CopyBack);
    let kept = if can_copy_back { pool.state().layout().max_redirects() / 4 * 3 } else { 0 };
    pool.state().redirects() > kept
}

/// The next merge in a logical extent, unless `goal` is reached.
fn next(
    pool: &Pool,
    (index, logical): FamilyExtent,
    goal: Goal,
) -> Option<(RedirectExtent, Direction)> {
    let family = pool.state().family(index)?;
    let blocks = pool.state().layout().extent_blocks();
    if pool.journal().has_feature(PoolFeature::CopyBack) {
        for redirect in family.redirects_at(logical) {
            if redirect.is_thin(blocks) && family.can_copy_back(&redirect) {
                return Some((redirect, Direction::Back));
            }
        }
    }
    if goal == Goal::Needed && !family.is_wasteful(logical) && !family.is_dense(logical, blocks) {
        return None;
    }
    Some((family.next_to_merge(logical)?, Direction::Forward))
}

/// Fills the round from the start of `queue`.
fn choose_from(queue: &mut BTreeSet<FamilyExtent>, goal: Goal, pool: &Pool, chosen: &mut Chosen) {
    let mut finished = Vec::new();
    for &extent in queue.iter().take(EXAMINED) {
        if chosen.len() == ROUND {
            break;
        }
        if let Some(merge) = next(pool, extent, goal) {
            chosen.insert(extent, merge);
        } else {
            finished.push(extent);
        }
    }
    for extent in &finished {
        queue.remove(extent);
    }
}

impl Backlog {
    /// The backlog of a pool that has just been opened.
    pub(super) fn of(pool: &Pool) -> Self {
        let mut backlog = Self::default();
        for (index, family) in pool.state().families() {
            for logical in family.redirected() {
                if family.is_wasteful(logical) {
                    backlog.wasteful.insert((index, logical));
                } else if family.is_dense(logical, pool.state().layout().extent_blocks()) {
                    backlog.dense.insert((index, logical));
                }
            }
        }
        backlog
    }

    /// Queues the extents that have become wasteful or dense.
    #[inline]
    pub(super) fn update(&mut self, pool: &mut Pool) {
        self.wasteful.extend(pool.take_wasteful());
        self.dense.extend(pool.take_dense());
    }

    /// A writer has to wait in this extent.
    pub(super) fn add_awaited(&mut self, pool: &Pool, extent: FamilyExtent) {
        if next(pool, extent, Goal::All).is_some() {
            self.awaited.insert(extent);
        }
    }

    pub(super) fn is_awaited(&self) -> bool {
        !self.awaited.is_empty()
    }

    pub(super) fn is_wasteful(&self) -> bool {
        !self.wasteful.is_empty()
    }

    /// Whether merges would unblock writes or free extents.
    pub(super) fn is_urgent(&self) -> bool {
        self.is_awaited() || !self.wasteful.is_empty()
    }

    /// Whether there are extents to examine for which no writer waits.
    pub(super) fn has_background_work(&self, pool: &Pool) -> bool {
        !self.wasteful.is_empty()
            || !self.dense.is_empty()
            || has_too_many_redirects(pool)
            || is_too_sparse(pool)
    }

    /// Whether a redirect extent is known to need a merge.
    pub(super) fn is_due(&self, pool: &Pool) -> bool {
        let mut queued = self.wasteful.iter().chain(&self.dense).take(EXAMINED);
        has_too_many_redirects(pool)
            || queued.any(|extent| next(pool, *extent, Goal::Needed).is_some())
    }

    /// The merges of the next round. `others` is the goal for the extents that are not queued.
    pub(super) fn choose(&mut self, pool: &Pool, others: Goal) -> Chosen {
        let mut chosen = Chosen::new();
        choose_from(&mut self.awaited, Goal::All, pool, &mut chosen);
        choose_from(&mut self.wasteful, Goal::Needed, pool, &mut chosen);
        choose_from(&mut self.dense, Goal::Needed, pool, &mut chosen);
        if is_too_sparse(pool) {
            let all = pool.state().families().flat_map(|(index, family)| {
                let merges = family.sparse().map(|sparse| (sparse, Direction::Forward));
                merges.map(move |merge| ((index, merge.0.logical), merge))
            });
            chosen.extend(all.take(if has_too_many_redirects(pool) { ROUND / 2 } else { ROUND }));
        }
        if others == Goal::Needed && !has_too_many_redirects(pool) {
            return chosen;
        }
        // The order is always the same, so the extents at its end keep the full benefit of copy-backs.
        for (index, family) in pool.state().families() {
            for logical in family.redirected() {
                if chosen.len() >= ROUND {
                    return chosen;
                }
                if let Some(merge) = next(pool, (index, logical), Goal::All) {
                    chosen.entry((index, logical)).or_insert(merge);
                }
            }
        }
        chosen
    }
}
