//! Decides which replicas to add, move and remove, after failures (R27) or a change of a volume's
//! spec. The plan is a pure function of the applied state and of how long each node has been down.
//!
//! The ISR grows before it shrinks. A replacement is added outside the ISR, and the volume's engine
//! rebuilds it and grows the ISR (R5). Surplus replicas are removed only when the desired number of
//! healthy replicas are in sync. A replica is therefore never removed in favour of an incomplete
//! one, and if the old replica comes back, the one that is in sync first is kept. A replica that is
//! being moved (`leaving`) remains a full ISR member, but no longer counts towards the desired
//! number.
//!
//! A surplus replica that may have the last intact copy of a block is kept (R37). It is resynced like
//! any other, and joins the ISR, whose scrub then repairs the other members from it.
//!
//! Only an engine can rebuild a replica. A detached volume is therefore attached internally, on a
//! node with an in-sync replica, for as long as the rebuild takes ([`Action::RebuildOffline`];
//! docs/internals/decisions/rebuilds.md). If its attached node stays down, a volume is fenced first
//! ([`Action::Fence`]).

#[cfg(test)]
mod tests;

use crate::capacity::is_new;
use crate::family::arriving;
use crate::liveness::STALL_THRESHOLD;
use crate::targets::{Obstacle, Refusal, Targets, another_replica};
use core::time::Duration;
use metadata::placement::{Request, has_class};
use metadata::{
    Attachment, Command, Location, NewReplica, NodeStatus, PoolClass, PoolMode, Replica,
    ReplicaState, State, Volume,
};
use std::collections::{BTreeMap, BTreeSet};
use types::{Epoch, Instant, IsrVersion, NodeId, ReplicaId, VolumeId};

/// How long each node or pool has been unavailable, as observed by the current leader (R6).
#[derive(Debug)]
pub struct Absence<K> {
    down: BTreeMap<K, Duration>,
    looked: Instant,
}

impl<K: Copy + Ord> Absence<K> {
    /// Starts all durations at zero, for a new leader.
    #[must_use]
    pub const fn new(now: Instant) -> Self {
        Self { down: BTreeMap::new(), looked: now }
    }

    /// Updates the durations, given the nodes that are `down` now. Call it several times a second.
    /// A longer gap between calls counts as at most [`STALL_THRESHOLD`], because the leader could not receive
    /// heartbeats during it.
    pub fn look(&mut self, down: impl IntoIterator<Item = K>, now: Instant) {
        let passed = now.since(self.looked).min(STALL_THRESHOLD);
        self.looked = now;
        let before = core::mem::take(&mut self.down);
        let longer = |node| (node, before.get(&node).map_or(Duration::ZERO, |time| *time + passed));
        self.down = down.into_iter().map(longer).collect();
    }

    /// Whether `node` has been down for at least `time`.
    pub(crate) fn has_lasted(&self, node: K, time: Duration) -> bool {
        self.down.get(&node).is_some_and(|down| *down >= time)
    }

    /// The nodes that have been down for at least `time`.
    #[must_use]
    pub fn at_least(&self, time: Duration) -> Vec<K> {
        self.down.iter().filter(|(_, down)| **down >= time).map(|(node, _)| *node).collect()
    }
}

/// One step towards a volume's desired replicas. Steps are idempotent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Add a replica.
    Add {
        volume: VolumeId,
        /// The current [`Volume::added`].
        added: u64,
        to: Location,
    },
    /// Replace an in-sync replica for which there is a more suitable pool.
    Move {
        volume: VolumeId,
        /// The current [`Volume::added`].
        added: u64,
        from: ReplicaId,
        to: Location,
    },
    /// Pause or resume the resync of a replica.
    Pause { volume: VolumeId, replica: ReplicaId, paused: bool },
    /// Remove a replica that is outside the ISR, and is surplus or cannot be completed.
    Remove {
        volume: VolumeId,
        replica: ReplicaId,
        /// The version of the ISR that this decision is based on.
        isr_version: IsrVersion,
    },
    /// Remove a replica from an ISR that is full without it.
    Release {
        volume: VolumeId,
        replica: ReplicaId,
        /// The version of the ISR that this decision is based on.
        isr_version: IsrVersion,
    },
    /// Take a volume from a node that is down, so that it can be rebuilt offline
    /// (docs/internals/decisions/rebuilds.md).
    Fence {
        volume: VolumeId,
        /// The attached node.
        node: NodeId,
        /// The epoch of its attachment.
        epoch: Epoch,
    },
    /// Have `node` attach an unused volume without a device, so that its replicas can be rebuilt.
    RebuildOffline {
        volume: VolumeId,
        /// A node with an in-sync replica.
        node: NodeId,
        /// The epoch at which the volume is detached or fenced.
        epoch: Epoch,
    },
}

impl Action {
    #[must_use]
    pub const fn volume(&self) -> VolumeId {
        match self {
            Self::Add { volume, .. }
            | Self::Move { volume, .. }
            | Self::Pause { volume, .. }
            | Self::Remove { volume, .. }
            | Self::Release { volume, .. }
            | Self::Fence { volume, .. }
            | Self::RebuildOffline { volume, .. } => *volume,
        }
    }

    /// The pool in which this action adds a replica, if it does.
    #[must_use]
    pub const fn destination(&self) -> Option<Location> {
        match self {
            Self::Add { to, .. } | Self::Move { to, .. } => Some(*to),
            _ => None,
        }
    }

    /// The Raft command for this action, or `None` if it is a request to a node. `new` generates
    /// the ids of a new replica.
    pub fn command(self, new: impl FnOnce(Location) -> NewReplica) -> Option<Command> {
        Some(match self {
            Self::Add { volume, added, to } => {
                Command::AddReplica { volume, added, replica: new(to) }
            }
            Self::Move { volume, added, from, to } => {
                Command::MoveReplica { volume, added, from, to: new(to) }
            }
            Self::Remove { volume, replica, isr_version } => {
                Command::RemoveReplica { volume, replica, isr_version }
            }
            Self::Release { volume, replica, isr_version } => {
                Command::ReleaseReplica { volume, replica, isr_version }
            }
            Self::Pause { replica, paused, .. } => Command::PauseResync { replica, paused },
            Self::Fence { volume, epoch, .. } => Command::Fence { volume, expected_epoch: epoch },
            Self::RebuildOffline { .. } => return None,
        })
    }
}

/// The next step for `volume`, if it needs one and can take one. `gone` lists the pools that have
/// been unavailable long enough for their replicas to be replaced.
pub(crate) fn step(volume: &Volume, gone: &[Location], targets: &Targets<'_>) -> Option<Action> {
    View { state: targets.state, volume }.step(gone, targets)
}

/// The next step of every volume.
#[cfg(test)]
pub(crate) fn plan(state: &State, gone: &[Location], targets: &Targets<'_>) -> Vec<Action> {
    state.volumes.values().filter_map(|volume| step(volume, gone, targets)).collect()
}

/// Whether no replica of `volume` has to be relocated, in a cluster with pools of these `classes`.
pub(crate) fn is_well_placed(state: &State, volume: &Volume, classes: &[PoolClass]) -> bool {
    let attainable = volume.class.is_some_and(|class| classes.contains(&class));
    volume.replicas.values().all(|replica| {
        let Suitability { may_stay, has_class } =
            View { state, volume }.suitability(replica.location());
        may_stay && (has_class || !attainable)
    })
}

/// Explains to users why `volume` does not get a replica that it lacks, if the reason is a lack of
/// space or a broken data path. `gone` is as for `step`.
#[must_use]
pub fn blocked(
    state: &State,
    volume: &Volume,
    gone: &[Location],
    targets: &Targets<'_>,
) -> Option<String> {
    let viable = View { state, volume }.viable(gone);
    if !volume.is_replicated() || viable.len() >= volume.repl as usize {
        return None;
    }
    let refusal =
        targets.place(another_replica(volume, viable), Some(targets.data_of(volume)?)).err()?;
    let describe = |r: &Replica| Some(targets.describe(r.location(), targets.obstacle(volume, r)?));
    let mut reasons: Vec<_> =
        volume.replicas.values().filter(|r| r.paused).filter_map(describe).collect();
    if let Refusal::Data { nodes, .. } = refusal {
        reasons.push(nodes);
    }
    (!reasons.is_empty()).then(|| reasons.join("; "))
}

/// Whether the offline rebuild of `volume` has nothing left to do, according to the local state:
/// the desired number of replicas are in sync, or none of the others can be rebuilt now, and no surplus
/// replica waits for its engine.
#[must_use]
pub fn offline_rebuild_done(state: &State, volume: VolumeId) -> bool {
    let Some(volume) = state.volumes.get(&volume) else { return true };
    let view = View { state, volume };
    let is_rebuilt = view.staying() >= volume.repl as usize || !view.has_target();
    !volume.is_replicated() || (is_rebuilt && !view.surplus_needs_engine())
}

/// Whether the deletion of a surplus replica of `volume` waits for a complete scrub (R37).
#[must_use]
pub fn awaits_scrub(state: &State, volume: &Volume) -> bool {
    let view = View { state, volume };
    let repl = volume.repl as usize;
    let kept = view.replicas().filter(|replica| state.may_have_last_copy(volume, replica));
    volume.needs_scrub && view.staying() >= repl && kept.count() > repl
}

/// Whether the surplus replicas of `volume` are still needed, because a scrub has left the `doubted` replicas
/// wrong. One that is leaving does not count: a bad sector that cannot be repaired must not keep its own
/// replica from being moved.
#[must_use]
pub fn doubt_keeps_surplus(volume: &Volume, doubted: &BTreeSet<ReplicaId>) -> bool {
    !doubted.iter().all(|id| volume.replicas.get(id).is_some_and(|replica| replica.leaving))
}

/// How well a pool suits the replicas of a volume. Greater is better, and the first field decides.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Suitability {
    /// The pool is in the allowed topology, and is not being drained.
    may_stay: bool,
    /// The pool has the preferred class.
    has_class: bool,
}

impl Suitability {
    const BEST: Self = Self { may_stay: true, has_class: true };
}

/// How much speaks for keeping an ISR member. The least is released, and the first field decides.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Worth {
    /// It counts towards the desired number.
    stays: bool,
    /// `None` unless it stays.
    suitability: Option<Suitability>,
    is_on_attached_node: bool,
    shares_no_zone: bool,
    /// The headroom of its pool, in bytes.
    headroom: u64,
    tie_breaker: ReplicaId,
}

/// One volume together with the cluster state.
#[derive(Clone, Copy)]
struct View<'s> {
    state: &'s State,
    volume: &'s Volume,
}

impl<'s> View<'s> {
    fn replicas(self) -> impl Iterator<Item = &'s Replica> {
        self.volume.replicas.values()
    }

    /// The replicas that still exist, and of which no block is needed (R37).
    fn deletable(self) -> impl Iterator<Item = &'s Replica> {
        self.replicas().filter(move |replica| {
            replica.state != ReplicaState::Deleting
                && !self.state.may_have_last_copy(self.volume, replica)
        })
    }

    fn up(self, node: NodeId) -> bool {
        self.state.nodes.get(&node).is_some_and(|n| n.status == NodeStatus::Up)
    }

    fn available(self, replica: &Replica) -> bool {
        !self.state.is_unavailable(replica)
    }

    fn in_isr(self, replica: &Replica) -> bool {
        self.volume.isr.contains(&replica.replica)
    }

    /// Whether the replica is in sync, ready and on a node that is up.
    fn healthy(self, replica: &Replica) -> bool {
        self.in_isr(replica) && replica.state == ReplicaState::Ready && self.available(replica)
    }

    /// Whether the replica counts towards the desired number.
    fn stays(self, replica: &Replica) -> bool {
        self.healthy(replica) && !replica.leaving
    }

    fn staying(self) -> usize {
        self.replicas().filter(|r| self.stays(r)).count()
    }

    /// Whether the replica stays, and certainly has all acknowledged writes. Its host may have rebooted.
    fn is_secure(self, replica: &Replica) -> bool {
        self.stays(replica) && self.state.retains_writes(self.volume, replica)
    }

    /// Whether an engine could start now, because the volume is detached or its fence is sealed.
    fn is_unused(self) -> bool {
        matches!(
            self.volume.attachment,
            Attachment::Detached | Attachment::Fenced { sealed: Some(_), .. }
        )
    }

    /// Whether an unused volume has a surplus ISR member that can be released only after an attach.
    /// An attach ends a fence, and finds out which members have lost writes in a reboot (R20).
    fn release_needs_attach(self) -> bool {
        let repl = self.volume.repl as usize;
        let has_surplus = self.volume.isr.len() > repl && self.staying() >= repl;
        if !has_surplus || !self.is_unused() {
            return false;
        }
        let is_fenced = self.volume.attachment != Attachment::Detached;
        let secure = self.replicas().filter(|r| self.is_secure(r)).count();
        is_fenced || secure < repl
    }

    /// Whether a surplus replica is kept until an engine has resynced it, or has scrubbed the volume.
    fn surplus_needs_engine(self) -> bool {
        let mut targets = arriving(self.state, self.volume);
        awaits_scrub(self.state, self.volume)
            || targets.any(|replica| self.state.protects(self.volume, replica))
    }

    /// Whether a replica is outside the ISR but could be resynced now, or as soon as it has been
    /// created.
    fn has_target(self) -> bool {
        arriving(self.state, self.volume).next().is_some()
    }

    fn suitability(self, at: Location) -> Suitability {
        let allows = |n: &metadata::Node| {
            self.volume.constraints.allows(&n.name, n.zone.as_deref())
                && n.pool(at.pool).is_some_and(|pool| n.mode(pool) != PoolMode::Draining)
        };
        // The PersistentVolume of a pinned volume cannot follow its replicas, so a mere preference
        // does not move them.
        let class = if self.volume.pinned { None } else { self.volume.class };
        Suitability {
            may_stay: self.state.nodes.get(&at.node).is_some_and(allows),
            has_class: has_class(self.state, at, class),
        }
    }

    fn step(self, gone: &[Location], targets: &Targets<'_>) -> Option<Action> {
        if !self.volume.is_replicated() {
            return None;
        }
        let staying = self.staying();
        if staying >= self.volume.repl as usize {
            self.step_with_enough_replicas(staying, gone, targets)
        } else {
            self.step_with_too_few_replicas(gone, targets)
        }
    }

    /// Removes surplus replicas, and only then improves the placement.
    fn step_with_enough_replicas(
        self,
        staying: usize,
        gone: &[Location],
        targets: &Targets<'_>,
    ) -> Option<Action> {
        if let Some(action) = self.remove_surplus(staying, targets) {
            return Some(action);
        }
        if let Some(action) = self.pause_or_resume(targets) {
            return Some(action);
        }
        if self.release_needs_attach() || (self.surplus_needs_engine() && self.is_unused()) {
            return self.rebuild_offline(targets.engine_node(self.volume)?, gone, targets);
        }
        if awaits_scrub(self.state, self.volume) {
            return None;
        }
        self.relocate(targets)
    }

    /// Clears the way for a rebuild, gets the volume an engine, and adds a replica, in this order.
    fn step_with_too_few_replicas(
        self,
        gone: &[Location],
        targets: &Targets<'_>,
    ) -> Option<Action> {
        // A rebuild needs an engine and a reachable source.
        targets.sources(self.volume).next()?;
        if let Some(action) = self.pause_or_resume(targets).or_else(|| self.vacate(gone, targets)) {
            return Some(action);
        }
        // Once the relative has been copied, a new replica can share its data.
        if !self.has_target() && targets.awaited_relative(self.volume).is_some() {
            return None;
        }
        if self.attached_node().is_none() {
            return self.rebuild_offline(targets.engine_node(self.volume)?, gone, targets);
        }
        let volume = self.volume.volume;
        let added = self.volume.added;
        Some(Action::Add { volume, added, to: self.missing(gone, targets)? })
    }

    /// Stops a resync that cannot finish, or resumes one that can. A new replica is removed instead
    /// if it is still empty, or if its pool needs the space back.
    /// A node that is down is judged by its last report, so that the pause precedes its return.
    fn pause_or_resume(self, targets: &Targets<'_>) -> Option<Action> {
        if self.replicas().all(|replica| self.in_isr(replica)) {
            return None;
        }
        // A new leader must not take missing reports as a sign of health.
        targets.data_of(self.volume)?;
        let Volume { volume, isr_version, .. } = *self.volume;
        let behind = |r: &&Replica| r.state == ReplicaState::Ready && !self.in_isr(r);
        self.replicas().filter(behind).find_map(|r| {
            let replica = r.replica;
            let empty = targets.allocated(r)? == 0;
            let obstacle = targets.obstacle(self.volume, r);
            let paused = obstacle.is_some();
            let lacks_space = matches!(obstacle, Some(Obstacle::Space(_)));
            if paused && is_new(self.volume, r) && (empty || lacks_space) {
                return Some(Action::Remove { volume, replica, isr_version });
            }
            // Its peers no longer probe a node that is down, which does not mean that they reach it.
            let must_pause = paused && !r.paused;
            let may_resume = !paused && r.paused && self.available(r);
            (must_pause || may_resume).then_some(Action::Pause { volume, replica, paused })
        })
    }

    /// Removes a failed replica if no other pool can take its replacement, so that its own can.
    fn vacate(self, gone: &[Location], targets: &Targets<'_>) -> Option<Action> {
        let Volume { volume, isr_version, .. } = *self.volume;
        let failed =
            |r: &&Replica| r.state == ReplicaState::Failed && !self.in_isr(r) && self.available(r);
        let replica = self.replicas().find(failed)?.replica;
        let stuck = targets.data_of(self.volume).is_some()
            && self.viable(gone).len() < self.volume.repl as usize
            && self.missing(gone, targets).is_none();
        stuck.then_some(Action::Remove { volume, replica, isr_version })
    }

    /// The nodes of the replicas that are in sync or can still become so.
    fn viable(self, gone: &[Location]) -> Vec<NodeId> {
        let viable = |r: &&Replica| match r.state {
            ReplicaState::Creating | ReplicaState::Ready => {
                !r.leaving && !r.paused && !gone.contains(&r.location())
            }
            ReplicaState::Failed | ReplicaState::Deleting => false,
        };
        self.replicas().filter(viable).map(|r| r.node).collect()
    }

    /// The pool for an additional replica, if one is needed and can be placed.
    fn missing(self, gone: &[Location], targets: &Targets<'_>) -> Option<Location> {
        let viable = self.viable(gone);
        if viable.len() >= self.volume.repl as usize {
            return None;
        }
        let pinned = false;
        self.replacement(viable, pinned, targets)
    }

    /// The pool for a replica beside those on the `staying` nodes. Another pool on the node of a
    /// replica that it replaces is preferred, or required if `pinned`, because pods run near replicas.
    fn replacement(
        self,
        staying: Vec<NodeId>,
        pinned: bool,
        targets: &Targets<'_>,
    ) -> Option<Location> {
        let replaced = |r: &&Replica| {
            !staying.contains(&r.node) && !r.leaving && r.state != ReplicaState::Deleting
        };
        let preferred = self.replicas().filter(replaced).map(|r| r.node).collect();
        let request = Request { preferred, pinned, ..another_replica(self.volume, staying) };
        targets.place(request, Some(targets.data_of(self.volume)?)).ok()?.pop()
    }

    /// Starts an offline rebuild on `node`, or fences the volume for one, if there is something to
    /// rebuild or to release.
    fn rebuild_offline(
        self,
        node: NodeId,
        gone: &[Location],
        targets: &Targets<'_>,
    ) -> Option<Action> {
        let Volume { volume, epoch, attachment, .. } = *self.volume;
        let action = match attachment {
            Attachment::Fenced { sealed: None, .. } => return None,
            Attachment::Detached | Attachment::Fenced { sealed: Some(_), .. } => {
                Action::RebuildOffline { volume, node, epoch }
            }
            Attachment::Attaching { node: attached, .. }
            | Attachment::Attached { node: attached, .. } => {
                // A mere move does not justify a fence, and `fence::plan` ends internal attachments.
                let healthy = self.replicas().filter(|r| self.healthy(r)).count();
                let lacks_replicas = healthy < self.volume.repl as usize;
                if !lacks_replicas || self.volume.internal || !self.state.is_down(attached) {
                    return None;
                }
                Action::Fence { volume, node: attached, epoch }
            }
        };
        if self.volume.reverting_to().is_some() || self.volume.unconfirmed {
            return None;
        }
        let needed = self.has_target()
            || self.release_needs_attach()
            || self.surplus_needs_engine()
            || self.missing(gone, targets).is_some();
        needed.then_some(action)
    }

    /// The node where the volume is attached, if that node is up.
    fn attached_node(self) -> Option<NodeId> {
        match self.volume.attachment {
            Attachment::Attached { node, .. } => Some(node).filter(|node| self.up(*node)),
            _ => None,
        }
    }

    /// Chooses a surplus replica to remove, once the desired number are in sync.
    fn remove_surplus(self, staying: usize, targets: &Targets<'_>) -> Option<Action> {
        let volume = self.volume.volume;
        let isr_version = self.volume.isr_version;
        if let Some(Replica { replica, .. }) = self.deletable().find(|r| !self.in_isr(r)).copied() {
            return Some(Action::Remove { volume, replica, isr_version });
        }
        if !matches!(self.volume.attachment, Attachment::Attached { .. } | Attachment::Detached) {
            return None;
        }
        let has_spare = staying > self.volume.repl as usize;
        let released = self
            .deletable()
            .filter(|r| self.in_isr(r) && (has_spare || !self.stays(r)))
            .filter(|r| self.is_secure_without(r))
            .min_by_key(|r| self.worth(r))?;
        if targets.is_followed(self.volume, released) {
            return None;
        }
        Some(Action::Release { volume, replica: released.replica, isr_version })
    }

    /// Whether the desired number of other replicas are [secure](Self::is_secure).
    fn is_secure_without(self, replica: &Replica) -> bool {
        let others = self.replicas().filter(|other| other.replica != replica.replica);
        others.filter(|other| self.is_secure(other)).count() >= self.volume.repl as usize
    }

    fn worth(self, replica: &Replica) -> Worth {
        let stays = self.stays(replica);
        Worth {
            stays,
            suitability: stays.then(|| self.suitability(replica.location())),
            is_on_attached_node: self.volume.attachment.attached_node() == Some(replica.node),
            shares_no_zone: !self.shares_zone(replica),
            headroom: metadata::placement::headroom(self.state, replica.location()),
            tie_breaker: replica.replica,
        }
    }

    fn zone(self, replica: &Replica) -> Option<&'s str> {
        self.state.nodes.get(&replica.node)?.zone.as_deref()
    }

    /// Whether another replica of the volume is in the zone of `replica`.
    fn shares_zone(self, replica: &Replica) -> bool {
        let Some(zone) = self.zone(replica) else { return false };
        let mut others = self.replicas().filter(|other| other.replica != replica.replica);
        others.any(|other| self.zone(other) == Some(zone))
    }

    /// Moves one replica at a time out of a draining pool, into the allowed topology, or to a pool of
    /// the preferred class.
    fn relocate(self, targets: &Targets<'_>) -> Option<Action> {
        if self.attached_node().is_none() && !self.is_unused() {
            return None;
        }
        let wrong =
            |r: &&Replica| self.stays(r) && self.suitability(r.location()) != Suitability::BEST;
        let mut wrong: Vec<_> = self.replicas().filter(wrong).collect();
        if wrong.is_empty() || targets.awaited_relative(self.volume).is_some() {
            return None;
        }
        wrong.sort_by_key(|r| self.suitability(r.location()));
        wrong.into_iter().find_map(|old| {
            let from = old.replica;
            let others = self.replicas().filter(|r| r.replica != from && self.stays(r));
            let staying: Vec<_> = others.map(|r| r.node).collect();
            let better = |at| self.suitability(at) > self.suitability(old.location());
            // Many clusters have no pool of the class, and this runs for each volume on every tick.
            let has_better_pool = self
                .state
                .pools()
                .any(|(node, pool)| !staying.contains(&node.node) && better(node.location(pool)));
            if !has_better_pool {
                return None;
            }
            // A drain must not move a pinned volume off the nodes of its PersistentVolume.
            let node = self.state.nodes.get(&old.node)?;
            let pinned = self.volume.pinned
                && self.volume.constraints.allows(&node.name, node.zone.as_deref());
            let to = self.replacement(staying, pinned, targets)?;
            let volume = self.volume.volume;
            let added = self.volume.added;
            better(to).then_some(Action::Move { volume, added, from, to })
        })
    }
}
