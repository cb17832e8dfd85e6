//! The Raft leader's control loop: tracks heartbeats and decides what to do next (R6, R7, R26,
//! R27).
//!
//! Only what Raft has committed survives a change of leader. Each round reads the applied state,
//! behind a read index, and derives the next steps from it. Every step is idempotent.

use crate::capacity::{self, NodePools, Pool, Pools};
use crate::fence::{self, Action};
use crate::jobs::Jobs;
use crate::liveness::Monitor;
use crate::membership;
use crate::paths::BrokenPaths;
use crate::rebalance::{Rebalancer, Settings};
use crate::replace::{self, Absence};
use crate::snapshot;
use crate::targets::Targets;
use crate::upgrade::Upgrade;
use crate::usage::Report;
use crate::worklist::Worklist;
use core::time::Duration;
use metadata::placement::Free;
use metadata::{
    Attachment, Change, ClusterVersion, Command, Location, NodeInfo, NodeStatus, PoolMode, Replica,
    ReplicaState, State, Volume, VolumeKey,
};
use std::collections::{BTreeMap, BTreeSet};
use types::{Epoch, Instant, NodeId, ReplicaId, SnapshotId, Timeouts, VolumeId};

#[cfg(test)]
mod tests;

/// A node is registered or marked as up only if its last heartbeat is at most this old.
const MAX_HEARTBEAT_AGE: Duration = Duration::from_secs(1);
/// The default time that a node may be down before its replicas and its Raft vote are replaced
/// (R27).
pub const REPLACE_AFTER: Duration = Duration::from_secs(300);
/// How long a learner that was behind on the Raft log is not considered for promotion.
const LAGGING_BACKOFF: Duration = Duration::from_secs(2);
/// How long the cluster may have exactly two voters before one is demoted.
const TWO_VOTERS_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a detached volume is left free for its next user before an offline rebuild attaches it.
/// A pod that is being rescheduled arrives within this time.
const OFFLINE_REBUILD_DELAY: Duration = Duration::from_secs(10);

/// How long a degraded volume keeps a failed replica that is in the way of its replacement. If the
/// remaining replicas are outdated too, their nodes report that within this time.
const VACATE_DELAY: Duration = Duration::from_secs(10);

/// How long a replica that has been moved out of a cordoned pool stays there for its relatives. A drain
/// begins its next move within this time.
const FOLLOW_DELAY: Duration = Duration::from_secs(5);

/// A round ends after this many volumes, or when its placements have compared this many pools. The
/// next round continues behind it, so that the size of an outage delays no heartbeat or fence.
const ROUND_VOLUMES: usize = 256;
const ROUND_POOLS: usize = 512;
/// The leader computes the free space of at most 10,000 volumes per second.
const SPACE_NANOS_PER_VOLUME: u64 = 100_000;
/// Like [`ROUND_POOLS`], for explaining why volumes are not rebuilt.
const EXPLAIN_POOLS: usize = 16_384;

/// The heartbeats that this leader has received, and its timers. The table is volatile: every new
/// leader starts with an empty one (R6).
#[derive(Debug)]
pub struct HeartbeatTable {
    monitor: Monitor,
    /// How long each node has been down.
    absence: Absence<NodeId>,
    /// Like `absence`, but also counts the time that a pool is out of service.
    outage: Absence<Location>,
    replace_after: Duration,
    /// The I/O timeout of the volumes that have none of their own.
    io_timeout: Duration,
    /// What each node said about itself in its last heartbeat.
    nodes: BTreeMap<NodeId, NodeInfo>,
    pools: Pools,
    /// For the nodes whose entry in `pools` is current, the version of their [`Report`].
    versions: BTreeMap<NodeId, u64>,
    /// Counts the changes of `pools`.
    usage_changes: u64,
    space_versions: BTreeMap<NodeId, SpaceTurn>,
    worklist: Worklist,
    /// Where the last round ran out of its budget.
    cursor: Option<VolumeId>,
    rebalancer: Rebalancer,
    pub upgrade: Upgrade,
    pub jobs: Jobs,
    /// See [`Jobs::unreliable`].
    unreliable: BTreeSet<VolumeId>,
    broken_paths: BrokenPaths,
    /// Snapshots that this leader is taking, or cloning from.
    own: BTreeSet<SnapshotId>,

    /// What the next step of a volume waits for, and since when.
    waiting: BTreeMap<VolumeId, (Wait, Instant)>,
    /// Learners that were behind on the Raft log, and when.
    lagging: BTreeMap<NodeId, Instant>,
    /// Since when there have been exactly two voters.
    two_voters: Option<Instant>,
}

/// What [`HeartbeatTable::space_version`] last returned for a node, and in which of its turns.
#[derive(Clone, Copy, Debug)]
struct SpaceTurn {
    turn: u64,
    version: u64,
}

/// A step that is not taken as soon as it is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wait {
    OfflineRebuild(Epoch),
    Removal(ReplicaId),
}

impl HeartbeatTable {
    /// An empty table for a node that has just become leader.
    #[must_use]
    pub fn new(now: Instant) -> Self {
        Self {
            monitor: Monitor::new(now),
            absence: Absence::new(now),
            outage: Absence::new(now),
            replace_after: REPLACE_AFTER,
            io_timeout: Timeouts::DEFAULT.io,
            nodes: BTreeMap::new(),
            pools: Pools::new(),
            upgrade: Upgrade::default(),
            jobs: Jobs::default(),
            unreliable: BTreeSet::new(),
            broken_paths: BrokenPaths::new(),
            own: BTreeSet::new(),
            versions: BTreeMap::new(),
            usage_changes: 0,
            space_versions: BTreeMap::new(),
            worklist: Worklist::default(),
            cursor: None,
            rebalancer: Rebalancer::new(Settings::OFF, now, 0),
            waiting: BTreeMap::new(),
            lagging: BTreeMap::new(),
            two_voters: None,
        }
    }

    /// Replaces the failure detector, which has the default timeouts.
    #[must_use]
    pub fn with_monitor(self, monitor: Monitor) -> Self {
        Self { monitor, ..self }
    }

    /// Overrides [`REPLACE_AFTER`].
    #[must_use]
    pub fn replacing_after(self, replace_after: Duration) -> Self {
        Self { replace_after, ..self }
    }

    /// Overrides the default I/O timeout.
    #[must_use]
    pub fn with_io_timeout(self, io_timeout: Duration) -> Self {
        Self { io_timeout, ..self }
    }

    /// Finalizes an upgrade once the cluster has been healthy for this long, or else never.
    #[must_use]
    pub fn finalizing_after(self, after: Option<Duration>) -> Self {
        Self { upgrade: Upgrade::new(after), ..self }
    }

    /// Turns on rebalancing.
    #[must_use]
    pub fn with_rebalancer(self, rebalancer: Rebalancer) -> Self {
        Self { rebalancer, ..self }
    }

    /// Like [`Self::record`], with the complete usage.
    pub fn record_heartbeat(&mut self, info: NodeInfo, pools: NodePools, now: Instant) -> bool {
        self.record(info, Report::complete(pools), now)
    }

    /// Records a heartbeat. Returns whether `info` is new or differs from the node's previous
    /// heartbeat. Afterwards, [`Self::knows_usage`] tells whether `usage` was accepted.
    pub fn record(&mut self, info: NodeInfo, usage: Report, now: Instant) -> bool {
        let node = info.node;
        self.monitor.heard(node, now);
        let before = self.nodes.get(&node);
        // The versions of a node's usage count within one run of its daemon.
        let is_same_process = before.is_some_and(|before| before.process == info.process);
        let last_version = self.versions.remove(&node);
        let known = if is_same_process { last_version } else { None };
        if usage.follows(known) {
            let version = usage.apply(self.pools.entry(node).or_default());
            self.usage_changes += u64::from(known != Some(version));
            self.versions.insert(node, version);
        }
        if before.is_some_and(|before| before.process != info.process) {
            self.upgrade.restarted(node);
        }
        let differs = before != Some(&info);
        self.nodes.insert(node, info);
        differs
    }

    /// Whether the usage in the last heartbeat of `node` was accepted.
    #[must_use]
    pub fn knows_usage(&self, node: NodeId) -> bool {
        self.versions.contains_key(&node)
    }

    /// A number that rises, within one term, when `node` should get [`Self::volume_free_space`]
    /// again: it may have changed, and it is the node's turn.
    pub fn space_version(&mut self, state: &State, node: NodeId, now: Instant) -> u64 {
        // The period changes seldom, and the nodes' turns are spread over it.
        let period = (state.volumes.len() as u64).next_power_of_two() * SPACE_NANOS_PER_VOLUME;
        let turn = (now.0 + period / 64 * (node.0 % 64)) / period;
        let version = state.applied + self.usage_changes;
        let current = SpaceTurn { turn, version };
        let last = self.space_versions.entry(node).or_insert(current);
        if last.turn != turn {
            *last = current;
        }
        last.version
    }

    /// Records all the peers to which the data path from `node` is broken.
    pub fn record_broken_paths(&mut self, node: NodeId, peers: impl IntoIterator<Item = NodeId>) {
        self.broken_paths.retain(|(from, _)| *from != node);
        self.broken_paths.extend(peers.into_iter().map(|peer| (node, peer)));
    }

    /// Where data may be copied, according to the latest heartbeats.
    #[must_use]
    pub fn targets<'s>(&'s self, state: &'s State) -> Targets<'s> {
        Targets::new(state, &self.pools, &self.broken_paths).ignoring(&self.unreliable)
    }

    /// Whether every node that is up has sent a heartbeat since `since`.
    #[must_use]
    pub fn all_reported(&self, state: &State, since: Instant) -> bool {
        let mut up = state.nodes.values().filter(|node| node.status == NodeStatus::Up);
        up.all(|node| self.monitor.heard_since(node.node, since) && self.knows_usage(node.node))
    }

    /// Includes all volumes that are not [stable](metadata::placement::is_stable).
    pub fn pending(&mut self, state: &State, now: Instant) -> &BTreeSet<VolumeId> {
        self.worklist.follow(state, now);
        &self.worklist.pending
    }

    /// See [`replace::blocked`]. If thousands of volumes lack a replica, only some are explained.
    pub fn blocked_rebuilds(&mut self, state: &State, now: Instant) -> BTreeMap<VolumeId, String> {
        self.worklist.follow(state, now);
        let gone = self.gone_pools(state);
        let targets = self.targets(state);
        let blocked = |id: &VolumeId| {
            let volume = state.volumes.get(id)?;
            Some((*id, replace::blocked(state, volume, &self.gone_for(volume, &gone), &targets)?))
        };
        self.worklist
            .pending
            .iter()
            .take_while(|_| targets.compared() < EXPLAIN_POOLS)
            .filter_map(blocked)
            .collect()
    }

    /// Records that a node has announced a restart; see [`Monitor::grant_grace_period`].
    pub fn grant_grace_period(&mut self, node: NodeId, until: Instant) {
        self.monitor.grant_grace_period(node, until);
    }

    /// See [`Monitor::is_restarting`].
    #[must_use]
    pub fn is_restarting(&self, node: NodeId, now: Instant) -> bool {
        self.monitor.is_restarting(node, now)
    }

    /// Records that a learner could not be promoted because it is behind on the Raft log. Other
    /// learners are preferred for a while.
    pub fn lags(&mut self, node: NodeId, now: Instant) {
        self.lagging.insert(node, now);
    }

    /// Marks `snapshot` as in use by this leader until [`Self::end_snapshot`]. Unmarked attempts
    /// and unused hidden snapshots are cleaned up.
    pub fn begin_snapshot(&mut self, snapshot: SnapshotId) {
        self.own.insert(snapshot);
    }

    /// Undoes [`Self::begin_snapshot`].
    pub fn end_snapshot(&mut self, snapshot: SnapshotId) {
        self.own.remove(&snapshot);
    }

    /// The pool usage that a node last reported to this leader, if any.
    #[must_use]
    pub fn pool(&self, at: Location) -> Option<&Pool> {
        capacity::usage(&self.pools, at)
    }

    /// The free bytes of each pool that was reported to this leader, excluding its reserve.
    #[must_use]
    pub fn free(&self) -> Free {
        capacity::free(&self.pools)
    }

    /// How many more bytes each volume attached to `node` can allocate. Every in-sync replica
    /// allocates them, so this is the minimum over those that were reported to this leader.
    #[must_use]
    pub fn volume_free_space(&self, state: &State, node: NodeId) -> BTreeMap<VolumeId, u64> {
        let free_space = |volume: &Volume| {
            let in_sync = volume.isr.iter().filter_map(|id| volume.replicas.get(id));
            let free = in_sync.filter_map(|r| self.pool(r.location())?.available_to(r.replica));
            Some((volume.volume, free.min()?))
        };
        state.attached_to(node).filter_map(free_space).collect()
    }

    /// The time since a node's last heartbeat, if it has sent one to this leader.
    #[must_use]
    pub fn silence(&self, node: NodeId, now: Instant) -> Option<Duration> {
        self.monitor.silence_since_heartbeat(node, now)
    }

    /// Whether `node` has been silent for the failure timeout.
    #[must_use]
    pub fn is_silent(&self, node: NodeId, now: Instant) -> bool {
        self.monitor.is_silent(node, now)
    }

    /// Nodes with a recent heartbeat that `state` does not show as up, or whose record differs from
    /// what they report.
    fn unregistered(&self, state: &State, now: Instant) -> Vec<NodeInfo> {
        // A stall of the leader restarts the monitor's timers, but is no sign of life.
        let fresh = |info: &NodeInfo| {
            self.silence(info.node, now).is_some_and(|silence| silence < MAX_HEARTBEAT_AGE)
        };
        let differs = |info: &NodeInfo| {
            let up = |node: &metadata::Node| node.status == NodeStatus::Up && node.matches(info);
            !state.removed_nodes.contains(&info.node)
                && !state.nodes.get(&info.node).is_some_and(up)
        };
        self.nodes.values().filter(|info| fresh(info) && differs(info)).cloned().collect()
    }

    fn silent(&mut self, state: &State, now: Instant) -> Vec<NodeId> {
        self.monitor.set_timeout(state.failure_timeout);
        let up = state.nodes.values().filter(|node| node.status == NodeStatus::Up);
        self.monitor.silent(up.map(|node| node.node), now)
    }

    /// The unavailable pools that are no longer waited for, because of a timeout or a drain.
    fn gone_pools(&self, state: &State) -> Vec<Location> {
        let drained = state
            .pools()
            .filter(|(node, pool)| pool.is_out() && node.mode(pool) == PoolMode::Draining);
        drained
            .map(|(node, pool)| node.location(pool))
            .chain(self.outage.at_least(self.replace_after))
            .collect()
    }

    /// The pools whose replica of `volume` is to be replaced: those that are `gone`, and those in
    /// which it cannot be resynced.
    fn gone_for(&self, volume: &Volume, gone: &[Location]) -> Vec<Location> {
        let mut pools = self.jobs.failing_pools(volume, self.replace_after);
        pools.extend(volume.replicas.values().map(|r| r.location()).filter(|at| gone.contains(at)));
        pools
    }

    /// See [`Jobs::look`].
    pub fn look_at_jobs(&mut self, state: &State, now: Instant, unix_ms: u64) {
        let targets = Targets::new(state, &self.pools, &self.broken_paths);
        self.jobs.look(&targets.ignoring(&self.unreliable), now, unix_ms);
        self.unreliable = self.jobs.unreliable(state);
    }

    /// Stops asking `volume` for seeds at once, because each attempt holds up all other new replicas.
    pub fn record_failed_seed(&mut self, volume: VolumeId, now: Instant) {
        self.jobs.record_failed_seed(volume, now);
        self.unreliable.insert(volume);
    }

    /// Decides which replicas to add, rebuild and remove (R27). Call it several times a second.
    pub fn replacements(&mut self, state: &State, now: Instant) -> Vec<replace::Action> {
        self.look_for_outages(state, now);
        let gone = self.gone_pools(state);
        self.worklist.follow(state, now);
        self.waiting.retain(|volume, _| self.worklist.pending.contains(volume));
        let targets =
            Targets::new(state, &self.pools, &self.broken_paths).ignoring(&self.unreliable);
        let mut planned = Vec::new();
        for id in self.worklist.round_robin(self.cursor.take()) {
            let step = |volume| replace::step(volume, &self.gone_for(volume, &gone), &targets);
            planned.push((id, state.volumes.get(&id).and_then(step)));
            if planned.len() >= ROUND_VOLUMES || targets.compared() >= ROUND_POOLS {
                self.cursor = Some(id);
                break;
            }
        }
        let idle = planned.iter().all(|(_, action)| action.is_none());
        let rebalance =
            if idle { self.rebalancer.next(&targets, &self.worklist, now) } else { None };
        let mut due = Vec::new();
        for (volume, action) in planned {
            let waited = self.waiting.remove(&volume);
            if let Some(action) = action
                && self.is_due(state, action, waited, now)
            {
                due.push(action);
            }
        }
        due.extend(rebalance);
        due
    }

    /// Whether `action`, from [`Self::replacements`], is still the right one in `state`.
    pub fn confirms(&mut self, state: &State, action: replace::Action, now: Instant) -> bool {
        self.look_for_outages(state, now);
        self.worklist.follow(state, now);
        let Some(volume) = state.volumes.get(&action.volume()) else { return false };
        let targets = self.targets(state);
        match replace::step(volume, &self.gone_for(volume, &self.gone_pools(state)), &targets) {
            None => self.rebalancer.confirms(action, &targets, &self.worklist, now),
            Some(step) => {
                let waited = self.waiting.get(&volume.volume).copied();
                step == action && self.is_due(state, action, waited, now)
            }
        }
    }

    fn look_for_outages(&mut self, state: &State, now: Instant) {
        self.absence.look(state.nodes.keys().copied().filter(|node| state.is_down(*node)), now);
        let unavailable = state.pools().filter(|(node, pool)| !node.serves(pool.id));
        self.outage.look(unavailable.map(|(node, pool)| node.location(pool)), now);
    }

    /// Whether `action` has waited long enough. `waited` is its volume's last entry in `waiting`.
    fn is_due(
        &mut self,
        state: &State,
        action: replace::Action,
        waited: Option<(Wait, Instant)>,
        now: Instant,
    ) -> bool {
        let Some(record) = state.volumes.get(&action.volume()) else { return false };
        match action {
            // Until its I/O times out, the volume's user may outlast the outage (R7).
            replace::Action::Fence { node, .. } => {
                let timeout = record.limits.io_timeout.map_or(self.io_timeout, Duration::from_secs);
                self.absence.has_lasted(node, timeout.max(self.replace_after))
            }
            replace::Action::RebuildOffline { epoch, .. } => {
                let waited =
                    now.since(self.wait_for(record, Wait::OfflineRebuild(epoch), waited, now));
                // A failover must not have to ask for its volume, however slowly the pod starts.
                let expects_user = matches!(record.attachment, Attachment::Fenced { from, .. }
                    if !self.absence.has_lasted(from, self.replace_after));
                waited >= OFFLINE_REBUILD_DELAY && (!expects_user || waited >= self.replace_after)
            }
            replace::Action::Remove { replica, .. }
                if state
                    .replica(replica)
                    .is_some_and(|(v, r)| v.degraded() && r.state == ReplicaState::Failed) =>
            {
                now.since(self.wait_for(record, Wait::Removal(replica), waited, now))
                    >= VACATE_DELAY
            }
            replace::Action::Release { replica, .. } => {
                let due = self.wait_for(record, Wait::Removal(replica), waited, now);
                let may_be_followed = |entry| self.targets(state).may_be_followed(record, entry);
                if now.since(due) < FOLLOW_DELAY
                    && record.replicas.get(&replica).is_some_and(may_be_followed)
                {
                    return false;
                }
                self.is_release_safe(state, record, replica, due)
            }
            _ => true,
        }
    }

    /// Records that `volume` waits for `wait`, and returns since when. The time restarts unless the
    /// `previous` wait was the same.
    fn wait_for(
        &mut self,
        volume: &Volume,
        wait: Wait,
        previous: Option<(Wait, Instant)>,
        now: Instant,
    ) -> Instant {
        let since = previous.filter(|(of, _)| *of == wait).map_or(now, |(_, since)| since);
        self.waiting.insert(volume.volume, (wait, since));
        since
    }

    /// Whether enough replicas remain without `released`, whose release became due at `due`.
    ///
    /// A host that has just died is not marked as down yet. So every replica that stays must have all
    /// acknowledged writes, and a heartbeat must have confirmed it since the release became due. The
    /// heartbeat with which a node returns does not count, because the node may not know yet that it
    /// was rolled back (R32).
    fn is_release_safe(
        &self,
        state: &State,
        record: &Volume,
        released: ReplicaId,
        due: Instant,
    ) -> bool {
        let since = self.worklist.nodes_changed.map_or(due, |changed| changed.max(due));
        let others = record.isr.iter().filter(|member| **member != released);
        let confirmed = others.filter_map(|member| record.replicas.get(member)).filter(|kept| {
            !kept.leaving
                && kept.state == ReplicaState::Ready
                && state.retains_writes(record, kept)
                && self.monitor.heard_since(kept.node, since)
                && self.is_reported_intact(state, kept)
        });
        // Other members may be down and waiting for their own release.
        confirmed.count() >= record.repl as usize
    }

    /// Whether the last heartbeat of its node shows `replica` as `state` records it. Raft learns only
    /// later of a reboot, a failed pool or an older image.
    fn is_reported_intact(&self, state: &State, replica: &Replica) -> bool {
        let Some(info) = self.nodes.get(&replica.node) else { return false };
        state.nodes.get(&replica.node).is_some_and(|node| node.matches(info))
            && !state.is_unavailable(replica)
            && self.knows_usage(replica.node)
            && self.pool(replica.location()).is_some_and(|pool| pool.has_current(replica))
    }

    /// The steps that abort the volumes which cannot be populated, or hold up a drain.
    fn aborts(&self, state: &State) -> Vec<(Key, Step)> {
        let targets = self.targets(state);
        let abort = |volume: &Volume| {
            let command =
                targets.abort(volume).or_else(|| self.jobs.abort_idle_import(&targets, volume))?;
            Some((Key::Remove(volume.volume), Step::Abort(command)))
        };
        state.volumes.find(VolumeKey::Populating).filter_map(abort).collect()
    }

    /// The next steps for the leader, which is node `here`. Call it several times a second.
    pub fn steps(&mut self, state: &State, here: NodeId, now: Instant) -> Vec<(Key, Step)> {
        let mut steps = Vec::new();
        for info in self.unregistered(state, now) {
            steps.push((Key::Register(info.node), Step::Register(info)));
        }
        for silent in self.silent(state, now) {
            if silent != here {
                steps.push((Key::Down(silent), Step::Down(silent)));
            }
        }
        for action in fence::plan(state, here) {
            steps.push((Key::Volume(action.volume()), Step::Fencing(action)));
        }
        for action in self.replacements(state, now) {
            steps.push((Key::of(&action), Step::Replace(action)));
        }
        self.broken_paths.retain(|(from, _)| state.nodes.contains_key(from));
        steps.extend(self.aborts(state));
        for action in snapshot::plan(state, &self.own) {
            let key = match action {
                snapshot::Action::Revert { volume, .. } => Key::Revert(volume),
                snapshot::Action::Abort { snapshot } | snapshot::Action::Drop { snapshot } => {
                    Key::Snapshot(snapshot)
                }
            };
            steps.push((key, Step::Snapshot(action)));
        }
        if let Some(change) = self.membership_change(state, now) {
            steps.push((Key::Membership, Step::Membership(change)));
        }
        // A node that has stopped, or that another step registers, may be in the middle of a rollback.
        if let Some(version) = self.due_version(state, here, now)
            && steps.is_empty()
            && state.nodes.keys().all(|node| self.monitor.is_running(*node, now, MAX_HEARTBEAT_AGE))
        {
            steps.push((Key::Membership, Step::Finalize(version)));
        }
        steps
    }

    /// The next change of the Raft voters, if any. It also advances the timers of that decision.
    fn membership_change(&mut self, state: &State, now: Instant) -> Option<Change> {
        self.lagging.retain(|_, since| now.since(*since) < LAGGING_BACKOFF);
        let gone = self.absence.at_least(self.replace_after);
        let change = membership::plan(state, &gone, |node| self.lagging.contains_key(&node));
        let Some(second) = membership::second_of_two(state) else {
            self.two_voters = None;
            return change;
        };
        let since = *self.two_voters.get_or_insert(now);
        if change.is_none() && now.since(since) >= TWO_VOTERS_TIMEOUT {
            return Some(Change::Demote(second));
        }
        change
    }

    /// See [`Upgrade::due`]. It must be called in every round, because it advances a timer.
    fn due_version(&mut self, state: &State, here: NodeId, now: Instant) -> Option<ClusterVersion> {
        let mut pending = self.worklist.pending.iter().filter_map(|id| state.volumes.get(id));
        self.upgrade.due(state, here, || pending.any(Volume::degraded), now)
    }
}

/// Serialises the leader's work: at most one step per key runs at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Key {
    /// Registering a node.
    Register(NodeId),
    /// Marking a node as down.
    Down(NodeId),
    /// Fencing a volume.
    Volume(VolumeId),
    /// Adding or resuming a replica. These share one key, because each must fit into the space that
    /// the previous one left.
    Add,
    /// Removing or pausing a replica, or aborting a volume.
    Remove(VolumeId),
    /// Rebuilding the replicas of a detached volume.
    RebuildOffline(VolumeId),
    /// Aborting or deleting a snapshot.
    Snapshot(SnapshotId),
    /// Reverting a volume.
    Revert(VolumeId),
    /// Changing the Raft membership, or the version that its members need.
    Membership,
}

impl Key {
    /// The key of a [`Step::Replace`] with this action.
    #[must_use]
    pub const fn of(action: &replace::Action) -> Self {
        match action {
            replace::Action::Add { .. }
            | replace::Action::Move { .. }
            | replace::Action::Pause { paused: false, .. } => Self::Add,
            replace::Action::Pause { volume, .. }
            | replace::Action::Remove { volume, .. }
            | replace::Action::Release { volume, .. } => Self::Remove(*volume),
            replace::Action::Fence { volume, .. } => Self::Volume(*volume),
            replace::Action::RebuildOffline { volume, .. } => Self::RebuildOffline(*volume),
        }
    }
}

/// One action for the leader to carry out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// A node's heartbeat differs from its record; see [`register`].
    Register(NodeInfo),
    /// A node has missed its heartbeats. Before marking it as down, the leader must confirm its
    /// leadership with a read index and check that the node is still silent (R6).
    Down(NodeId),
    /// Fence a volume whose node is down (R7).
    Fencing(Action),
    /// Add, rebuild or remove a replica (R27). The leader must first confirm its leadership with a
    /// read index and check the action with [`HeartbeatTable::confirms`] (R6).
    Replace(replace::Action),
    /// Clean up an abandoned snapshot, or revert a volume to one.
    Snapshot(snapshot::Action),
    /// Abort a volume that cannot be populated, with this command.
    Abort(Command),
    /// Promote or demote a Raft member.
    Membership(Change),
    /// Raise the cluster version (R33).
    Finalize(ClusterVersion),
}

/// The command for [`Step::Register`]. `RegisterNode` includes everything that `NodeUp` does, so it
/// also marks the node as up.
#[must_use]
pub fn register(state: &State, info: NodeInfo) -> Command {
    if state.nodes.get(&info.node).is_some_and(|n| n.info() == info) {
        let NodeInfo { node, process, .. } = info;
        Command::NodeUp { node, process }
    } else {
        Command::RegisterNode(info)
    }
}
