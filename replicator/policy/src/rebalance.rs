//! Moves replicas that are healthy where they are, but would be better elsewhere
//! (docs/internals/decisions/placement.md). There are three reasons, in this order:
//!
//! 1. *Relief*: a pool is nearly full.
//! 2. *Locality*: a volume is in use on a node without a replica.
//! 3. *Balance*: a pool carries much more weight for its size than another.
//!
//! No move works against an earlier reason: none fills a pool beyond [`TARGET_PERCENT`], and none
//! for balance takes a replica from its pod's node. A move for balance lowers the sum of
//! weight²/size over all pools, and writes do not change weights. The moves therefore come to an
//! end. Changing conditions could still undo a move, so no replica returns to a pool within
//! [`RETURN_DELAY`] either, unless its pod has moved there since.

#[cfg(test)]
mod tests;

use crate::replace::Action;
use crate::targets::{Data, Targets};
use crate::worklist::Worklist;
use core::cmp::Reverse;
use core::time::Duration;
use metadata::placement::{
    Load, NEARLY_FULL_PERCENT, group_replicas, has_class, headroom, ineligible, is_stable, ratio,
    siblings,
};
use metadata::{Attachment, Lifecycle, Location, PoolMode, Replica, ReplicaState, State, Volume};
use std::collections::BTreeMap;
use types::{Instant, NodeId};

/// The default of [`Settings::after`].
pub const DEFAULT_DELAY: Duration = Duration::from_secs(300);
/// No move fills a pool beyond this percentage.
const TARGET_PERCENT: u64 = 70;
/// Two pools are out of balance if one has more than this percentage of the other's density.
const IMBALANCE_PERCENT: u128 = 125;
/// How long a volume stays out of a pool that it was moved from, by the leader or by an operator.
const RETURN_DELAY: Duration = Duration::from_hours(24);
/// The time from the start of a move to the next search.
const MOVE_INTERVAL: Duration = Duration::from_secs(1);
/// The longest time from a search that found nothing to the next.
const IDLE_INTERVAL: Duration = Duration::from_secs(30);
/// After considering this many moves, a search pauses until the leader's next round.
const SEARCH_BUDGET: usize = 4096;

/// Which moves the leader starts by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Moves for relief and for balance.
    pub pools: bool,
    /// Moves for locality.
    pub locality: bool,
    /// How long a volume must have been without a local replica, or the nodes and pools unchanged,
    /// before a move for locality or balance. A pool that is nearly full does not wait.
    pub after: Duration,
}

impl Settings {
    pub const OFF: Self = Self { pools: false, locality: false, after: DEFAULT_DELAY };
}

/// Searches for moves during one term of leadership.
#[derive(Debug)]
pub struct Rebalancer {
    settings: Settings,
    started: Instant,
    /// The wall-clock time at `started`, in Unix milliseconds.
    started_unix_ms: u64,
    due: Instant,
    /// How many [`Source`]s a paused search has been through.
    searched: usize,
    /// The last move that was found, and why.
    found: Option<(Action, Reason)>,
}

impl Rebalancer {
    /// `unix_ms` is the wall-clock time at `now`.
    #[must_use]
    pub const fn new(settings: Settings, now: Instant, unix_ms: u64) -> Self {
        Self {
            settings,
            started: now,
            started_unix_ms: unix_ms,
            due: now,
            searched: 0,
            found: None,
        }
    }

    /// The move to start now, if any.
    pub(crate) fn next(
        &mut self,
        targets: &Targets<'_>,
        list: &Worklist,
        now: Instant,
    ) -> Option<Action> {
        let Settings { pools: by_pools, locality, after } = self.settings;
        if now < self.due || !(by_pools || locality) {
            return None;
        }
        self.due = now.after(MOVE_INTERVAL);
        let search = self.search(targets, list, now)?;
        let state = targets.state;
        let source_pools: &[Pool] = if by_pools { &search.pools } else { &[] };
        let densest = || source_pools.iter().rev();
        let full = densest().filter(|pool| pool.exceeds(NEARLY_FULL_PERCENT, 0));
        let remote =
            list.remote.iter().filter(|(_, (_, since))| locality && now.since(*since) >= after);
        let steady = list.nodes_changed.is_none_or(|since| now.since(since) >= after);
        let dense = densest().take_while(|pool| steady && pool.outweighs(&search.pools[0]));
        let sources = full
            .map(|pool| Source::Pool(pool.at, Reason::Relief))
            .chain(remote.filter_map(|(id, _)| state.volumes.get(id)).map(Source::Remote))
            .chain(dense.map(|pool| Source::Pool(pool.at, Reason::Balance)));
        let mut considered = 0;
        for (position, source) in sources.enumerate().skip(core::mem::take(&mut self.searched)) {
            if considered >= SEARCH_BUDGET {
                self.searched = position;
                self.due = now;
                return None;
            }
            self.found = search.best(source, &mut considered);
            if let Some((action, _)) = self.found {
                return Some(action);
            }
        }
        self.due = now.after(after.min(IDLE_INTERVAL));
        None
    }

    /// Whether `action` came from [`Self::next`] and is still justified.
    pub(crate) fn confirms(
        &self,
        action: Action,
        targets: &Targets<'_>,
        list: &Worklist,
        now: Instant,
    ) -> bool {
        let Some((found, reason)) = self.found else { return false };
        if found != action {
            return false;
        }
        let Action::Move { from, to, .. } = action else { return false };
        let Some(search) = self.search(targets, list, now) else { return false };
        let Some((volume, replica)) = targets.state.replica(from) else { return false };
        let Some(candidate) = search.candidate(volume, replica, reason) else { return false };
        search.pool(to).is_some_and(|to| search.allows(&candidate, to))
    }

    /// `None` while another replica is being rebuilt or moved, or a pool's usage is unknown.
    fn search<'s>(
        &self,
        targets: &'s Targets<'s>,
        list: &Worklist,
        now: Instant,
    ) -> Option<Search<'s>> {
        let state = targets.state;
        if list
            .pending
            .iter()
            .filter_map(|id| state.volumes.get(id))
            .any(|volume| is_moving(state, volume))
        {
            return None;
        }
        let mut pools = Vec::new();
        // A cordon means that the pool's replicas stay as they are.
        for (node, pool) in
            state.pools().filter(|(n, pool)| n.serves(pool.id) && n.mode(pool) == PoolMode::Active)
        {
            let at = node.location(pool);
            let bytes = pool.bytes;
            let used = bytes.saturating_sub(targets.unreserved(at)?);
            pools.push(Pool { at, bytes, used, weight: Load::of(state, at).weight() });
        }
        pools.sort_by_cached_key(|pool| (ratio(pool.weight, pool.bytes), Reverse(pool.bytes)));
        let positions =
            pools.iter().enumerate().map(|(position, pool)| (pool.at, position)).collect();
        let unix_time = Duration::from_millis(self.started_unix_ms) + now.since(self.started);
        Some(Search { targets, pools, positions, unix_time })
    }
}

/// Whether a rebuild or a move of `volume` is in progress. One that is stuck does not count.
fn is_moving(state: &State, volume: &Volume) -> bool {
    let has_engine = volume
        .attachment
        .attached_node()
        .map_or(volume.attachment == Attachment::Detached, |node| !state.is_down(node));
    let active = |r: &Replica| {
        !volume.isr.contains(&r.replica)
            && r.state != ReplicaState::Failed
            && !r.paused
            && !state.is_unavailable(r)
    };
    volume.lifecycle == Lifecycle::Live
        && has_engine
        && state.has_live_replica(volume)
        && (volume.isr.len() > volume.repl as usize || volume.replicas.values().any(active))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reason {
    Relief,
    Locality,
    Balance,
}

/// Replicas of which one should move.
#[derive(Clone, Copy)]
enum Source<'s> {
    Pool(Location, Reason),
    Remote(&'s Volume),
}

/// A pool's figures in bytes. Its *density* is `weight / bytes`.
#[derive(Clone, Copy)]
struct Pool {
    at: Location,
    bytes: u64,
    used: u64,
    weight: u64,
}

impl Pool {
    fn exceeds(&self, percent: u64, more: u64) -> bool {
        self.used.saturating_add(more) > self.bytes / 100 * percent
    }

    fn outweighs(&self, other: &Self) -> bool {
        ratio(self.weight, self.bytes) * 100 > ratio(other.weight, other.bytes) * IMBALANCE_PERCENT
    }
}

/// A replica that could move.
struct Candidate<'s> {
    volume: &'s Volume,
    replica: &'s Replica,
    from: Pool,
    data: Data,
    reason: Reason,
    siblings: BTreeMap<NodeId, usize>,
}

struct Search<'s> {
    targets: &'s Targets<'s>,
    /// The active pools, by rising density.
    pools: Vec<Pool>,
    positions: BTreeMap<Location, usize>,
    unix_time: Duration,
}

impl<'s> Search<'s> {
    fn pool(&self, at: Location) -> Option<&Pool> {
        self.pools.get(*self.positions.get(&at)?)
    }

    fn candidate(
        &self,
        volume: &'s Volume,
        replica: &'s Replica,
        reason: Reason,
    ) -> Option<Candidate<'s>> {
        let state = self.targets.state;
        let busy = volume.internal || volume.expanding.is_some() || volume.unconfirmed;
        // Moving a clone or its source away from the other would take space instead of freeing it.
        let shares = self.targets.is_mostly_shared(replica);
        if busy
            || shares && reason != Reason::Locality
            || !is_stable(state, volume)
            || volume.attachment.attached_node().is_some_and(|node| state.is_down(node))
        {
            return None;
        }
        let from = *self.pool(replica.location())?;
        let data = self.targets.data_of(volume)?;
        let siblings = siblings(state, &volume.claim, Some(volume.volume));
        Some(Candidate { volume, replica, from, data, reason, siblings })
    }

    fn best(&self, source: Source<'s>, considered: &mut usize) -> Option<(Action, Reason)> {
        let (mut replicas, reason): (Vec<_>, _) = match source {
            Source::Pool(at, reason) => (self.targets.state.replicas_in(at).collect(), reason),
            Source::Remote(volume) => {
                (volume.replicas.values().map(|r| (volume, r)).collect(), Reason::Locality)
            }
        };
        // The replica that helps most comes first, and the one beside its pod last.
        replicas.sort_by_cached_key(|(volume, replica)| {
            let gain = match reason {
                Reason::Relief => self.targets.allocated(replica).map(u128::from),
                Reason::Locality => {
                    self.pool(replica.location()).map(|pool| ratio(pool.weight, pool.bytes))
                }
                Reason::Balance => Some(volume.reserved().into()),
            };
            (volume.attachment.attached_node() == Some(replica.node), Reverse(gain))
        });
        replicas.into_iter().find_map(|(volume, replica)| {
            *considered += self.pools.len();
            let candidate = self.candidate(volume, replica, reason)?;
            let to = self.pools.iter().find(|to| self.allows(&candidate, to))?.at;
            Some((
                Action::Move {
                    volume: volume.volume,
                    added: volume.added,
                    from: replica.replica,
                    to,
                },
                reason,
            ))
        })
    }

    fn allows(&self, candidate: &Candidate<'_>, to: &Pool) -> bool {
        let Candidate { volume, from, data, reason, .. } = *candidate;
        let attached = volume.attachment.attached_node();
        let same_node = to.at.node == from.at.node;
        let helps = match reason {
            Reason::Relief => data.bytes > 0,
            Reason::Locality => attached == Some(to.at.node) && !same_node,
            Reason::Balance => {
                let weight = Load { replicas: 1, provisioned: volume.reserved() }.weight();
                from.outweighs(to)
                    && ratio(to.weight.saturating_add(weight), to.bytes)
                        <= ratio(from.weight.saturating_sub(weight), from.bytes)
                    && (same_node || attached != Some(from.at.node))
                    && candidate.siblings.get(&to.at.node) <= candidate.siblings.get(&from.at.node)
            }
        };
        let returns = volume.vacated.iter().any(|vacated| {
            vacated.pool == to.at.pool
                && self.unix_time < Duration::from_millis(vacated.unix_ms) + RETURN_DELAY
                && (reason != Reason::Locality || vacated.epoch == volume.epoch)
        });
        let snapshots = || self.targets.state.snapshots_of(volume.volume).count();
        // The PersistentVolume of a pinned volume cannot follow its replicas to another node.
        helps
            && !returns
            && (same_node || !volume.pinned)
            && !to.exceeds(TARGET_PERCENT, data.bytes)
            && self.is_as_suitable(candidate, to.at)
            && self.targets.snapshot_limit(to.at, snapshots()).is_none()
            && self.targets.path(data.sender, to.at.node).is_none()
    }

    /// Whether the replica may be in `to`, and is no worse off there by class, zone or group.
    fn is_as_suitable(&self, candidate: &Candidate<'_>, to: Location) -> bool {
        let state = self.targets.state;
        let volume = candidate.volume;
        let replica = candidate.replica;
        let from = replica.location();
        let own = Some(volume.volume);
        let others = || volume.replicas.values().filter(|r| r.replica != replica.replica);
        let zone = |node| state.nodes.get(&node)?.zone.as_deref();
        let shares_zone =
            |node| zone(node).is_some() && others().any(|r| zone(r.node) == zone(node));
        let group = |node| group_replicas(state, node, &volume.constraints, own);
        let target = state.nodes.get(&to.node).zip(state.pool(to));
        from != to
            && others().all(|r| r.node != to.node)
            && (has_class(state, to, volume.class) || !has_class(state, from, volume.class))
            && (!shares_zone(to.node) || shares_zone(from.node))
            && group(to.node) <= group(from.node)
            && target
                .is_some_and(|target| ineligible(state, target, &volume.constraints, own).is_none())
            && headroom(state, to) >= volume.reserved()
    }
}
