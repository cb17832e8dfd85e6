//! Decides where data may be copied: to a pool with space for them ([`crate::capacity`]), over a
//! data path that works ([`crate::paths`]). Restores, clones, imports, rebuilds and moves all ask
//! here, before they start and for as long as they run.

#[cfg(test)]
mod tests;

use crate::capacity::{self, Pools, Reservations, Shortage};
use crate::family::{Family, Seed, arriving};
use crate::paths::BrokenPaths;
use crate::snapshot::readable_replicas;
use core::cell::Cell;
use metadata::placement::{PlacementError, Request, eligible, place, shortfalls};
use metadata::{
    ClusterVersion, Command, Lifecycle, Location, PoolMode, Replica, ReplicaState, Snapshot, State,
    Volume,
};
use std::collections::BTreeSet;
use types::{ErrorCode, NodeId, SnapshotId, VolumeId, format_size};

/// This many relatives of a volume cost as much to look at as one pool.
const RELATIVES_PER_POOL: usize = 16;

/// What keeps data from being copied to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Obstacle {
    Space(Shortage),
    Snapshots { limit: u32 },
    Path { from: NodeId, to: NodeId },
}

impl Obstacle {
    const fn code(self) -> ErrorCode {
        match self {
            Self::Space(_) | Self::Snapshots { .. } => ErrorCode::InsufficientCapacity,
            Self::Path { .. } => ErrorCode::InsufficientNodes,
        }
    }
}

/// The data that each new replica receives.
#[derive(Clone, Copy, Debug)]
pub struct Data {
    /// The space that they take in a pool.
    pub bytes: u64,
    /// The node whose engine sends them.
    pub sender: NodeId,
}

/// Why replicas cannot be placed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// Not even empty replicas could be.
    #[error("{error} ({nodes})")]
    Placement { error: PlacementError, nodes: String },
    /// The data do not fit into the suitable nodes, or cannot reach them.
    #[error("too few nodes can take the data ({nodes})")]
    Data { code: ErrorCode, nodes: String },
    #[error("no node with snapshot {0} is up")]
    NoSource(SnapshotId),
}

impl Refusal {
    #[must_use]
    pub const fn code(&self) -> ErrorCode {
        match self {
            Self::Data { code, .. } => *code,
            Self::NoSource(_) => ErrorCode::NoReplicaAvailable,
            Self::Placement { error, .. } => match error {
                PlacementError::TooFewNodes { .. } | PlacementError::BrokenPaths { .. } => {
                    ErrorCode::InsufficientNodes
                }
                PlacementError::NoPinnedNode { .. } | PlacementError::OutOfSpace { .. } => {
                    ErrorCode::InsufficientCapacity
                }
            },
        }
    }
}

/// The applied state, with what the nodes have reported about their pools and data paths.
#[derive(Debug)]
pub struct Targets<'s> {
    pub(crate) state: &'s State,
    pools: &'s Pools,
    broken: &'s BrokenPaths,
    /// Volumes that no other waits for or starts from.
    unreliable: &'s BTreeSet<VolumeId>,
    reservations: Reservations<'s>,
    compared: Cell<usize>,
}

impl<'s> Targets<'s> {
    #[must_use]
    pub fn new(state: &'s State, pools: &'s Pools, broken: &'s BrokenPaths) -> Self {
        static NONE: BTreeSet<VolumeId> = BTreeSet::new();
        Self {
            state,
            pools,
            broken,
            unreliable: &NONE,
            reservations: Reservations::new(state, pools),
            compared: Cell::new(0),
        }
    }

    /// Makes new replicas independent of these volumes, even if they share data with them.
    pub(crate) fn ignoring(self, unreliable: &'s BTreeSet<VolumeId>) -> Self {
        Self { unreliable, ..self }
    }

    /// How many pools [`Self::place`] has compared so far, which is the measure of its cost.
    pub(crate) fn compared(&self) -> usize {
        self.compared.get()
    }

    /// See [`Reservations::unreserved`]; `None` until the pool was reported.
    pub(crate) fn unreserved(&self, at: Location) -> Option<u64> {
        self.reservations.unreserved(at)
    }

    /// Bytes of `replica` and its snapshots; `None` until its node has reported it.
    #[must_use]
    pub fn allocated(&self, replica: &Replica) -> Option<u64> {
        self.reservations.allocated(replica)
    }

    /// The in-sync replicas from which a rebuild can read. A pool on probation ([`crate::reopen`]) is out
    /// of service, but it is open if its node reports it, and its data are the most urgent to copy.
    pub(crate) fn sources<'v>(&self, volume: &'v Volume) -> impl Iterator<Item = &'v Replica> {
        volume.isr.iter().filter_map(|id| volume.replicas.get(id)).filter(|replica| {
            let is_open = !self.state.is_down(replica.node) && self.allocated(replica).is_some();
            replica.state == ReplicaState::Ready && (is_open || !self.state.is_unavailable(replica))
        })
    }

    /// The node that rebuilds the replicas of `volume`: the attached node unless it is down, or else
    /// the node with an in-sync replica that reaches the most others.
    pub(crate) fn engine_node(&self, volume: &Volume) -> Option<NodeId> {
        let broken = |node: &NodeId| self.broken.iter().filter(|(from, _)| from == node).count();
        let offline = || self.sources(volume).map(|replica| replica.node).min_by_key(broken);
        volume.attachment.attached_node().filter(|node| !self.state.is_down(*node)).or_else(offline)
    }

    /// What another replica of `volume` would receive; `None` until the nodes have reported it.
    #[must_use]
    pub fn data_of(&self, volume: &Volume) -> Option<Data> {
        let engine = self.engine_node(volume).filter(|node| self.pools.contains_key(node))?;
        Some(Data { bytes: self.reservations.need(volume)?, sender: engine })
    }

    /// Chooses the pools for replicas that receive `data`, or that start empty. Fills in the free
    /// space and the broken paths of `request`.
    ///
    /// # Errors
    /// [`Refusal`], with the reason for each node.
    pub fn place(&self, request: Request, data: Option<Data>) -> Result<Vec<Location>, Refusal> {
        let free = capacity::free(self.pools);
        let broken_paths = self.broken.clone();
        self.compared.set(self.compared() + free.len());
        let mut request = Request { free, broken_paths, ..request };
        let mut obstacles = Vec::new();
        let snapshots = request.volume.map_or(0, |volume| self.state.snapshots_of(volume).count());
        let volume = request.volume.and_then(|id| self.state.volumes.get(&id));
        let offers = volume.map(|volume| self.family(volume).offers()).unwrap_or_default();
        for at in eligible(self.state, &request).filter(|at| !request.sharing.contains(&at.pool)) {
            if let Some(obstacle) = self.snapshot_limit(at, snapshots) {
                obstacles.push((at, obstacle));
            }
            let Some(data) = data else { continue };
            let needed = data.bytes.saturating_sub(offers.get(&at).map_or(0, |offer| offer.saved));
            let space = || self.reservations.refusal(at, needed).map(Obstacle::Space);
            if let Some(obstacle) = self.path(data.sender, at.node).or_else(space) {
                obstacles.push((at, obstacle));
            }
        }
        request.sharing.extend(offers.keys().map(|at| at.pool));
        request.exclude_pools.extend(obstacles.iter().map(|(at, _)| at.pool));
        place(self.state, &request).map_err(|error| {
            let nodes = shortfalls(self.state, &request);
            let Some((_, first)) = obstacles.first() else {
                return Refusal::Placement { error, nodes };
            };
            let mut all: Vec<_> =
                obstacles.iter().map(|(at, obstacle)| self.describe(*at, *obstacle)).collect();
            all.dedup();
            if !nodes.is_empty() {
                all.push(nodes);
            }
            if request.pinned {
                all.push("the first replica must be on a preferred node".into());
            }
            Refusal::Data { code: first.code(), nodes: all.join("; ") }
        })
    }

    fn family<'v>(&self, volume: &'v Volume) -> Family<'v>
    where
        's: 'v,
    {
        let family = Family::of(self.state, self.pools, volume, self.unreliable);
        self.compared.set(self.compared() + family.len() / RELATIVES_PER_POOL);
        family
    }

    /// What a new replica of `volume` in pool `at` should start from, if not from zeros.
    #[must_use]
    pub fn seed(&self, volume: &Volume, at: Location) -> Option<Seed> {
        self.family(volume).offers().get(&at).map(|offer| offer.seed)
    }

    /// The relative that is copied before `volume` gets another replica, so that the two can share.
    #[must_use]
    pub fn awaited_relative(&self, volume: &Volume) -> Option<VolumeId> {
        self.family(volume).awaited().map(|relative| relative.volume)
    }

    /// Whether `replica` has to stay until a relative in its pool has been copied from a seed of `volume`.
    pub(crate) fn is_followed(&self, volume: &Volume, replica: &Replica) -> bool {
        let is_from_volume = |target: &Replica| {
            let seed = target.seed.and_then(|id| self.state.snapshots.get(&id));
            seed.is_some_and(|seed| seed.volume == volume.volume)
        };
        let family = self.family(volume);
        let mut confined = family.confined_to(replica.location());
        confined.any(|relative| arriving(self.state, relative).any(is_from_volume))
    }

    /// Whether a drain may be about to move a relative for which [`Self::is_followed`] would hold.
    pub(crate) fn may_be_followed(&self, volume: &Volume, replica: &Replica) -> bool {
        let at = replica.location();
        self.is_cordoned(at) && self.family(volume).confined_to(at).next().is_some()
    }

    /// Whether a pool takes no new replicas, which is how every drain begins.
    #[must_use]
    pub fn is_cordoned(&self, at: Location) -> bool {
        let pool = self.state.nodes.get(&at.node).zip(self.state.pool(at));
        pool.is_some_and(|(node, pool)| node.mode(pool) != PoolMode::Active)
    }

    /// Whether most of the data of `replica` would stay in its pool if it left.
    pub(crate) fn is_mostly_shared(&self, replica: &Replica) -> bool {
        let pool = capacity::usage(self.pools, replica.location());
        let share = pool.and_then(|pool| pool.shares.replicas.get(&replica.replica));
        share.zip(self.allocated(replica)).is_some_and(|(share, all)| share.most > all / 2)
    }

    /// The obstacle if a pool cannot take `more` snapshots, or none at all.
    pub(crate) fn snapshot_limit(&self, at: Location, more: usize) -> Option<Obstacle> {
        let limit = types::max_snapshots(self.state.pool(at)?.bytes);
        let total = capacity::usage(self.pools, at)?.snapshots + more.max(1) as u64;
        (total > limit.into()).then_some(Obstacle::Snapshots { limit })
    }

    /// A pool of `volume` that has only those snapshot slots left that are kept for backups: an eighth.
    #[must_use]
    pub fn short_of_snapshot_slots(&self, volume: &Volume) -> Option<Location> {
        let in_sync = volume.isr.iter().filter_map(|id| volume.replicas.get(id));
        in_sync.map(Replica::location).find(|at| {
            let slots = self.state.pool(*at).map_or(0, |pool| types::max_snapshots(pool.bytes));
            self.snapshot_limit(*at, slots as usize / 8 + 1).is_some()
        })
    }

    /// Like [`Self::place`], for a volume that starts from `snapshot`. It prefers the pools that have the
    /// snapshot unless they are nearly full, and only the others receive `data`. If it chooses none of them, it
    /// appends one in which the volume is served until its replicas have been built.
    ///
    /// While the snapshot's volume is being rebuilt, the other pools are left out, because the clone would become a
    /// full copy there. The leader adds those replicas later, from a seed ([`crate::family`]).
    ///
    /// # Errors
    /// [`Refusal`], also if the snapshot is unreachable.
    pub fn place_clone(
        &self,
        request: Request,
        snapshot: &Snapshot,
        data: Option<Data>,
    ) -> Result<Vec<Location>, Refusal> {
        let sources: Vec<_> =
            readable_replicas(self.state, snapshot).map(Replica::location).collect();
        let free = |at: &Location| capacity::usage(self.pools, *at).map(|pool| pool.free);
        let rank = |at: &&Location| {
            (metadata::placement::headroom(self.state, **at) >= request.size, free(at))
        };
        let temporary =
            *sources.iter().rev().max_by_key(rank).ok_or(Refusal::NoSource(snapshot.snapshot))?;
        let place = |even_if_full: bool| {
            let shares = |at: &&Location| {
                even_if_full || free(at).is_none() || self.reservations.refusal(**at, 0).is_none()
            };
            let sharing = sources.iter().filter(shares).map(|at| at.pool).collect();
            self.place(Request { sharing, ..request.clone() }, data)
        };
        let mut chosen = place(false).or_else(|_| place(true))?;
        if !chosen.iter().any(|at| sources.contains(at)) {
            chosen.push(temporary);
        } else if !request.pinned && self.will_offer_seed(snapshot) {
            // A pinned volume needs all its replicas now, because they become its node affinity.
            chosen.retain(|at| sources.contains(at));
        }
        Ok(chosen)
    }

    /// Whether `snapshot` is about to be copied to another pool.
    fn will_offer_seed(&self, snapshot: &Snapshot) -> bool {
        let Some(source) = self.state.volumes.get(&snapshot.volume) else { return false };
        self.state.version >= ClusterVersion::LAST_COPY
            && arriving(self.state, source).next().is_some()
    }

    /// The pool for another replica of `volume`, outside the zones of `apart_from` if possible.
    #[must_use]
    pub fn place_another(&self, volume: &Volume, apart_from: Vec<NodeId>) -> Option<Location> {
        let data = self.data_of(volume)?;
        self.place(another_replica(volume, apart_from), Some(data)).ok()?.pop()
    }

    pub(crate) fn path(&self, from: NodeId, to: NodeId) -> Option<Obstacle> {
        self.broken.contains(&(from, to)).then_some(Obstacle::Path { from, to })
    }

    /// Why the target `replica` cannot be completed now, if so.
    pub(crate) fn obstacle(&self, volume: &Volume, replica: &Replica) -> Option<Obstacle> {
        if let Some(shortage) = self.reservations.shortage(volume, replica) {
            return Some(Obstacle::Space(shortage));
        }
        if !volume.is_replicated() {
            return None;
        }
        self.path(self.engine_node(volume)?, replica.node)
    }

    /// The command that aborts `volume`, if it is being imported and cannot be completed.
    pub(crate) fn abort(&self, volume: &Volume) -> Option<Command> {
        if volume.lifecycle != Lifecycle::Populating {
            return None;
        }
        let source = volume.source?;
        let mut replicas = volume.replicas.values().filter(|r| !self.state.is_unavailable(r));
        let (at, obstacle) =
            replicas.find_map(|r| Some((r.location(), self.obstacle(volume, r)?)))?;
        let code = obstacle.code();
        let why = self.describe(at, obstacle);
        let reason = code.tag(format!(
            "copying {source} was aborted, and the incomplete volume {:?} was deleted ({why})",
            volume.name,
        ));
        Some(Command::AbortPopulate { volume: volume.volume, reason })
    }

    /// A clause for users about an obstacle on the way to a pool.
    pub(crate) fn describe(&self, at: Location, obstacle: Obstacle) -> String {
        let name = |node| self.state.nodes.get(&node).map_or("", |node| node.name.as_str());
        let pool =
            self.state.nodes.get(&at.node).map_or_else(String::new, |node| node.label(at.pool));
        match obstacle {
            Obstacle::Snapshots { limit } => {
                format!("{pool}: its pool takes at most {limit} snapshots")
            }
            Obstacle::Path { from, to } => {
                format!("the data path from {} to {} is broken", name(from), name(to))
            }
            Obstacle::Space(Shortage { needed, free, reserved, margin }) => {
                let needed = if needed == 0 { "more space".into() } else { format_size(needed) };
                let free = format_size(free);
                let margin = format_size(margin);
                let mut text = format!(
                    "{pool}: needs {needed}, has {free} free, keeps {margin} for volumes in use"
                );
                if reserved > 0 {
                    text +=
                        &format!(" and {} for other restores and rebuilds", format_size(reserved));
                }
                text
            }
        }
    }
}

/// The request for one more replica of `volume`. `apart_from` has the nodes of the replicas that
/// stay: those nodes are excluded, and their zones are avoided.
#[must_use]
pub fn another_replica(volume: &Volume, apart_from: Vec<NodeId>) -> Request {
    Request {
        size: volume.reserved(),
        repl: 1,
        class: volume.class,
        constraints: volume.constraints.clone(),
        volume: Some(volume.volume),
        claim: volume.claim.clone(),
        exclude: apart_from.clone(),
        exclude_pools: volume.replicas.values().map(|replica| replica.pool).collect(),
        apart_from,
        ..Request::default()
    }
}
