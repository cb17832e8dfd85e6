//! The leader's heartbeat table: what each node last reported. It is not replicated, so a new
//! leader rebuilds it from heartbeats.

use client::api::BrokenPath;
use core::time::Duration;
use metadata::placement::Free;
use metadata::{Location, NodeInfo, State};
use policy::capacity::NodePools;
use policy::leader::{Key, Step};
use policy::liveness::Monitor;
use policy::replace;
use policy::targets::Targets;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use tokio::sync::Notify;
use types::{Instant, NodeId, SnapshotId, VolumeId};

/// A thread-safe [`policy::leader::HeartbeatTable`] that supplies the clock.
pub struct Heartbeats {
    inner: Mutex<policy::leader::HeartbeatTable>,
    /// The failed attachments that each node last reported.
    failed: Mutex<BTreeMap<NodeId, BTreeSet<VolumeId>>>,
    /// Notified when a node's description is new or has changed.
    pub(super) node_changed: Notify,
    /// Notified by every heartbeat.
    pub(super) recorded: Notify,
    /// Held from reading the state until a command that reserves space has been applied, so that
    /// the same space is not reserved twice.
    pub(super) admission: tokio::sync::Mutex<()>,
}

impl Default for Heartbeats {
    fn default() -> Self {
        let inner = policy::leader::HeartbeatTable::new(hostio::clock::boottime());
        Self {
            inner: Mutex::new(inner),
            failed: Mutex::default(),
            node_changed: Notify::new(),
            recorded: Notify::new(),
            admission: tokio::sync::Mutex::default(),
        }
    }
}

impl Heartbeats {
    fn inner(&self) -> MutexGuard<'_, policy::leader::HeartbeatTable> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a heartbeat.
    pub fn record(&self, info: NodeInfo, pools: NodePools, broken: &[BrokenPath]) {
        self.inner().record_broken_paths(info.node, broken.iter().map(|path| NodeId(path.node)));
        if self.inner().record_heartbeat(info, pools, hostio::clock::boottime()) {
            self.node_changed.notify_one();
        }
        self.recorded.notify_waiters();
    }

    pub(super) fn all_reported(&self, state: &State, since: Instant) -> bool {
        self.inner().all_reported(state, since)
    }

    /// Calls `decide` with the table locked.
    pub(super) fn with_targets<T>(
        &self,
        state: &State,
        decide: impl FnOnce(&Targets<'_>) -> T,
    ) -> T {
        decide(&self.inner().targets(state))
    }

    pub(super) fn blocked_rebuilds(&self, state: &State) -> BTreeMap<VolumeId, String> {
        self.inner().blocked_rebuilds(state)
    }

    /// Records the volumes on which all I/O fails on `node`.
    pub fn note_failed(&self, node: NodeId, volumes: BTreeSet<VolumeId>) {
        self.failed.lock().unwrap_or_else(PoisonError::into_inner).insert(node, volumes);
    }

    /// Whether `node` reported `volume` as failed.
    #[must_use]
    pub fn has_failed(&self, node: NodeId, volume: VolumeId) -> bool {
        let failed = self.failed.lock().unwrap_or_else(PoisonError::into_inner);
        failed.get(&node).is_some_and(|volumes| volumes.contains(&volume))
    }

    /// Keeps a restarting node from being marked down for `absence`.
    pub fn grant_grace_period(&self, node: NodeId, absence: Duration) {
        let until = hostio::clock::boottime().after(absence);
        self.inner().grant_grace_period(node, until);
    }

    /// Records that `node` cannot be a voter yet, because its Raft log is behind.
    pub(super) fn lags(&self, node: NodeId) {
        self.inner().lags(node, hostio::clock::boottime());
    }

    /// Marks `snapshot` as being taken or cloned by this leader, until the guard is dropped; see
    /// [`policy::leader::HeartbeatTable::begin_snapshot`].
    pub fn own(&self, snapshot: SnapshotId) -> SnapshotGuard<'_> {
        self.inner().begin_snapshot(snapshot);
        SnapshotGuard { heartbeats: self, snapshot }
    }

    /// The free bytes and the reserve that were last reported to this leader, or zeros.
    #[must_use]
    pub fn space(&self, at: Location) -> (u64, u64) {
        self.inner().pool(at).map_or((0, 0), |pool| (pool.free, pool.reserve))
    }

    /// Whether a pool was last reported as full.
    #[must_use]
    pub fn is_full(&self, at: Location) -> bool {
        // A pool that is out of service reports no figures at all.
        self.inner().pool(at).is_some_and(|pool| pool.reserve > 0 && pool.is_full())
    }

    /// Free bytes of each reported pool, excluding its reserve.
    #[must_use]
    pub fn free(&self) -> Free {
        self.inner().free()
    }

    /// How much more each volume attached to `node` can allocate.
    #[must_use]
    pub fn volume_space(&self, state: &State, node: NodeId) -> BTreeMap<VolumeId, u64> {
        self.inner().volume_free_space(state, node)
    }

    pub(super) fn restart(&self, monitor: Monitor, replace_after: Duration) {
        let heartbeats = policy::leader::HeartbeatTable::new(hostio::clock::boottime());
        *self.inner() = heartbeats.with_monitor(monitor).replacing_after(replace_after);
        self.failed.lock().unwrap_or_else(PoisonError::into_inner).clear();
    }

    pub(super) fn steps(&self, state: &State, here: NodeId) -> Vec<(Key, Step)> {
        self.inner().steps(state, here, hostio::clock::boottime())
    }

    pub(super) fn replacements(&self, state: &State) -> Vec<replace::Action> {
        self.inner().replacements(state, hostio::clock::boottime())
    }

    /// The time since the last heartbeat of `node`; `None` if this leader has received none.
    pub(super) fn silence(&self, node: NodeId) -> Option<Duration> {
        self.inner().silence(node, hostio::clock::boottime())
    }

    pub(super) fn is_silent(&self, node: NodeId) -> bool {
        self.inner().is_silent(node, hostio::clock::boottime())
    }
}

/// See [`Heartbeats::own`].
pub struct SnapshotGuard<'r> {
    heartbeats: &'r Heartbeats,
    snapshot: SnapshotId,
}

impl Drop for SnapshotGuard<'_> {
    fn drop(&mut self) {
        self.heartbeats.inner().end_snapshot(self.snapshot);
    }
}
