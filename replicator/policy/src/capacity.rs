//! Reserves pool space for replicas that are being populated or rebuilt (R27,
//! docs/internals/decisions/free-space.md).
//!
//! Such a *target* reserves what it has yet to allocate. Reservations are derived from the applied
//! state and the latest heartbeats, so they cannot leak, and a new leader finds the same ones. They
//! hold only against other targets: if volumes in use take the space, the target must yield.

use crate::sharing::Shares;
use core::cell::RefCell;
use metadata::placement::Free;
use metadata::{Lifecycle, Location, Replica, ReplicaState, State, Volume, VolumeKey};
use std::collections::BTreeMap;
use std::rc::Rc;
use store::{PoolStats, ReplicaInfo};
use types::{Epoch, NodeId, PoolId, ReplicaId};

/// A new target is admitted if it leaves 1/`ADMISSION_MARGIN` of its pool free.
const ADMISSION_MARGIN: u64 = 10;
/// A target is aborted if it would leave less than 1/`ABORT_MARGIN` of its pool free. That is less
/// than at its admission, so it is not admitted again at once, and more than the pool's reserve, so
/// no write waits yet.
const ABORT_MARGIN: u64 = 16;

/// The pool usage that a node reports in its heartbeats.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pool {
    /// Free bytes.
    pub free: u64,
    /// The part of `free` that is reserved for volumes that allocate little.
    pub reserve: u64,
    /// Bytes that each replica has allocated, including its snapshots and [`ReplicaInfo::repeated`].
    pub allocated: BTreeMap<ReplicaId, u64>,
    /// Bytes that a replica can still allocate before its writes have to wait.
    pub available: u64,
    /// The replicas that can allocate less, because they have drawn on the reserve.
    pub limited: BTreeMap<ReplicaId, u64>,
    /// The number of snapshots of all replicas.
    pub snapshots: u64,
    /// The epoch that each replica has sealed. Empty before cluster version 3.
    pub sealed: BTreeMap<ReplicaId, u64>,
    pub shares: Shares,
}

impl Pool {
    /// The usage of an open pool. It has no free space while the storage below it is full.
    #[must_use]
    pub fn of(stats: &PoolStats, replicas: &[ReplicaInfo]) -> Self {
        let free = if stats.backing_full { 0 } else { stats.free };
        let reserve = if stats.backing_full { 0 } else { stats.reserve };
        let allocated = replicas.iter().map(|r| (r.replica, r.allocated + r.repeated)).collect();
        let available = replicas.iter().map(|r| r.available).max().unwrap_or(0);
        let limited = replicas
            .iter()
            .filter(|r| r.available < available)
            .map(|r| (r.replica, r.available))
            .collect();
        let snapshots = replicas.iter().map(|r| r.snapshots.len() as u64).sum();
        let sealed = replicas.iter().map(|r| (r.replica, r.sealed.0)).collect();
        let shares = Shares::of(replicas);
        Self { free, reserve, allocated, available, limited, snapshots, sealed, shares }
    }

    /// The bytes of `replica` that its head does not share with another replica.
    pub(crate) fn unshared(&self, replica: ReplicaId) -> Option<u64> {
        let shared = self.shares.replicas.get(&replica).map_or(0, |share| share.head);
        Some(self.allocated.get(&replica)?.saturating_sub(shared))
    }

    /// Whether the pool has `replica`, and not in an image that is older than its record (R11).
    pub(crate) fn has_current(&self, replica: &Replica) -> bool {
        self.allocated.contains_key(&replica.replica)
            && self.sealed.get(&replica.replica).is_none_or(|epoch| Epoch(*epoch) >= replica.sealed)
    }

    /// Bytes that `replica` can still allocate; `None` if it is not in the pool.
    #[must_use]
    pub fn available_to(&self, replica: ReplicaId) -> Option<u64> {
        self.allocated
            .contains_key(&replica)
            .then(|| *self.limited.get(&replica).unwrap_or(&self.available))
    }

    /// Whether only the reserve is left, so that volumes can allocate very little.
    #[must_use]
    pub const fn is_full(&self) -> bool {
        self.free <= self.reserve
    }
}

/// The usage of one node's open pools.
pub type NodePools = BTreeMap<PoolId, Pool>;
/// The pools of the nodes that have reported to this leader.
pub type Pools = BTreeMap<NodeId, NodePools>;

/// The usage that was last reported for the pool `at`.
#[must_use]
pub fn usage(pools: &Pools, at: Location) -> Option<&Pool> {
    pools.get(&at.node)?.get(&at.pool)
}

/// The free bytes of each pool, excluding its reserve.
#[must_use]
pub fn free(pools: &Pools) -> Free {
    let all = pools.iter().flat_map(|(&node, pools)| {
        pools.iter().map(move |(&pool, usage)| (Location { node, pool }, usage))
    });
    all.map(|(at, pool)| (at, pool.free.saturating_sub(pool.reserve))).collect()
}

/// Why data do not fit into a pool, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shortage {
    pub needed: u64,
    pub free: u64,
    /// The part of `free` that other targets have reserved.
    pub reserved: u64,
    /// The part of `free` that is kept for the volumes in use.
    pub margin: u64,
}

impl Shortage {
    fn if_short(self) -> Option<Self> {
        (self.needed.saturating_add(self.reserved).saturating_add(self.margin) > self.free)
            .then_some(self)
    }
}

/// Whether `replica` has never had the volume's data, so that deleting it loses only work.
pub(crate) fn is_new(volume: &Volume, replica: &Replica) -> bool {
    !volume.is_replicated() || replica.is_new()
}

/// Whether `replica` has yet to receive data, from a resync or an import.
pub(crate) fn is_incomplete(volume: &Volume, replica: &Replica) -> bool {
    matches!(replica.state, ReplicaState::Creating | ReplicaState::Ready)
        && (volume.is_importing() || !volume.isr.contains(&replica.replica))
}

/// The reservation of one target, in bytes.
#[derive(Debug)]
struct Target {
    replica: ReplicaId,
    missing: u64,
    /// What it frees if it has to yield.
    yields: u64,
}

fn reserved_by(targets: &[Target]) -> u64 {
    targets.iter().map(|target| target.missing).sum()
}

/// The replicas that are arriving in a pool or leaving it.
#[derive(Debug)]
struct Transit {
    /// The last one yields first.
    targets: Vec<Target>,
    /// Bytes that belong to deleted replicas and are about to be freed.
    freeing: u64,
}

/// The reservations in all pools. Those of a pool are computed when they are first needed.
#[derive(Debug)]
pub(crate) struct Reservations<'s> {
    state: &'s State,
    pools: &'s Pools,
    computed: RefCell<BTreeMap<Location, Rc<Transit>>>,
}

impl<'s> Reservations<'s> {
    pub(crate) fn new(state: &'s State, pools: &'s Pools) -> Self {
        Self { state, pools, computed: RefCell::default() }
    }

    fn transit(&self, at: Location) -> Rc<Transit> {
        Rc::clone(self.computed.borrow_mut().entry(at).or_insert_with(|| Rc::new(self.compute(at))))
    }

    fn compute(&self, at: Location) -> Transit {
        let mut targets = Vec::new();
        let mut freeing = 0;
        for volume in self.state.volumes.find(VolumeKey::InTransit(at)) {
            for replica in volume.replicas.values().filter(|replica| replica.location() == at) {
                let unshared = self.unshared(replica).unwrap_or(0);
                if volume.lifecycle == Lifecycle::Deleting
                    || replica.state == ReplicaState::Deleting
                {
                    freeing += unshared;
                } else if is_incomplete(volume, replica) && !replica.paused {
                    let new = is_new(volume, replica);
                    let missing = self.missing(volume, replica);
                    let unbounded = volume.is_importing() && volume.source_bytes == 0;
                    let target = Target {
                        replica: replica.replica,
                        missing,
                        yields: if new { unshared } else { 0 },
                    };
                    // Redundancy comes first, then the target that is nearest to its end, if that is known.
                    targets.push(((new, !volume.degraded(), unbounded, missing), target));
                }
            }
        }
        targets.sort_by_key(|(rank, _)| *rank);
        Transit { targets: targets.into_iter().map(|(_, target)| target).collect(), freeing }
    }

    /// The free bytes of a pool once its targets are complete, and its deleted replicas gone.
    pub(crate) fn unreserved(&self, at: Location) -> Option<u64> {
        let transit = self.transit(at);
        Some(
            (usage(self.pools, at)?.free + transit.freeing)
                .saturating_sub(reserved_by(&transit.targets)),
        )
    }

    /// `None` until the replica's node has reported it.
    pub(crate) fn allocated(&self, replica: &Replica) -> Option<u64> {
        usage(self.pools, replica.location())?.allocated.get(&replica.replica).copied()
    }

    /// Bytes that a complete replica of `volume` takes with its snapshots, or `None` until a node
    /// with an in-sync replica has reported.
    pub(crate) fn need(&self, volume: &Volume) -> Option<u64> {
        if !volume.is_replicated() {
            return Some(volume.source_bytes);
        }
        let in_sync = volume.isr.iter().filter_map(|id| volume.replicas.get(id));
        in_sync.filter_map(|replica| self.allocated(replica)).max()
    }

    pub(crate) fn unshared(&self, replica: &Replica) -> Option<u64> {
        usage(self.pools, replica.location())?.unshared(replica.replica)
    }

    fn missing(&self, volume: &Volume, replica: &Replica) -> u64 {
        if replica.seed.is_some() {
            // What the source shares in its pool, the target gets from its seed.
            let in_sync = volume.isr.iter().filter_map(|id| volume.replicas.get(id));
            let need = in_sync.filter_map(|source| self.unshared(source)).min();
            return need.unwrap_or(0).saturating_sub(self.unshared(replica).unwrap_or(0));
        }
        self.need(volume).unwrap_or(0).saturating_sub(self.allocated(replica).unwrap_or(0))
    }

    fn pool_bytes(&self, at: Location) -> u64 {
        self.state.pool(at).map_or(0, |pool| pool.bytes)
    }

    /// Why a pool cannot admit a new target of `needed` bytes, if so.
    pub(crate) fn refusal(&self, at: Location, needed: u64) -> Option<Shortage> {
        let free = usage(self.pools, at).map_or(0, |pool| pool.free);
        let reserved = reserved_by(&self.transit(at).targets);
        Shortage { needed, free, reserved, margin: self.pool_bytes(at) / ADMISSION_MARGIN }
            .if_short()
    }

    /// Why the target `replica` must yield or stay paused, if so. It counts on the space of the
    /// targets that yield before it.
    pub(crate) fn shortage(&self, volume: &Volume, replica: &Replica) -> Option<Shortage> {
        if volume.lifecycle == Lifecycle::Deleting || !is_incomplete(volume, replica) {
            return None;
        }
        // A closed pool reports neither replicas nor free space.
        self.allocated(replica)?;
        let pool = usage(self.pools, replica.location())?;
        let Transit { targets, freeing } = &*self.transit(replica.location());
        let rank = targets.iter().take_while(|target| target.replica != replica.replica).count();
        let freed: u64 = targets.iter().skip(rank + 1).map(|target| target.yields).sum();
        let free = pool.free + freed + freeing;
        let needed = self.missing(volume, replica);
        let margin = if is_new(volume, replica) {
            self.pool_bytes(replica.location()) / ABORT_MARGIN
        } else if needed == 0 {
            return None;
        } else {
            // A former ISR member may take the half of the reserve that it would have got by
            // staying in sync. It resumes only with a little to spare, or it would flap.
            let eighths = if replica.paused { 5 } else { 4 };
            pool.reserve.min(free) * eighths / 8
        };
        Shortage { needed, free, reserved: reserved_by(&targets[..rank]), margin }.if_short()
    }
}
