//! The leader's heartbeat table: what each node last reported. It is not replicated, so a new
//! leader rebuilds it from heartbeats.

use crate::config::Config;
use client::api::{BrokenPath, HeartbeatResponse, SpaceVersion, VolumeSpace};
use core::time::Duration;
use metadata::placement::Free;
use metadata::{Location, NodeInfo, State};
use policy::jobs::{Reporter, Reports, Stalled};
use policy::leader::{Key, Step};
use policy::liveness::Monitor;
use policy::rebalance::Rebalancer;
use policy::replace;
use policy::targets::Targets;
use policy::upgrade::Digest;
use policy::usage::Report;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use tokio::sync::Notify;
use types::{Instant, NodeId, SnapshotId, VolumeId};

/// The free space and the reserve of a pool, in bytes.
#[derive(Clone, Copy, Default)]
pub(crate) struct PoolSpace {
    pub(crate) free: u64,
    pub(crate) reserve: u64,
}

/// A thread-safe [`policy::leader::HeartbeatTable`] that supplies the clock.
pub(crate) struct Heartbeats {
    inner: Mutex<policy::leader::HeartbeatTable>,
    /// The failed attachments that each node last reported.
    failed: Mutex<BTreeMap<NodeId, BTreeSet<VolumeId>>>,
    /// Notified when a node's description is new or has changed.
    pub(crate) node_changed: Notify,
    /// Notified by every heartbeat.
    pub(crate) recorded: Notify,
    /// Held from reading the state until a command that reserves space has been applied, so that
    /// the same space is not reserved twice.
    pub(crate) admission: tokio::sync::Mutex<()>,
}

impl Default for Heartbeats {
    fn default() -> Self {
        let inner = policy::leader::HeartbeatTable::new(crate::clock::boottime());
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

    /// Records a heartbeat. Returns whether its `usage` was accepted.
    pub(crate) fn record(&self, info: NodeInfo, usage: Report, broken: &[BrokenPath]) -> bool {
        let node = info.node;
        let mut table = self.inner();
        table.record_broken_paths(node, broken.iter().map(|path| NodeId(path.node)));
        if table.record(info, usage, crate::clock::boottime()) {
            self.node_changed.notify_one();
        }
        self.recorded.notify_waiters();
        table.knows_usage(node)
    }

    /// See [`policy::upgrade::Upgrade::compare`].
    pub(crate) fn compare(&self, node: NodeId, theirs: Digest, ours: Digest) -> bool {
        self.inner().upgrade.compare(node, theirs, ours)
    }

    pub(crate) fn has_diverged(&self, node: NodeId) -> bool {
        self.inner().upgrade.has_diverged(node)
    }

    pub(crate) fn all_reported(&self, state: &State, since: Instant) -> bool {
        self.inner().all_reported(state, since)
    }

    /// Calls `decide` with the table locked.
    pub(crate) fn with_targets<T>(
        &self,
        state: &State,
        decide: impl FnOnce(&Targets<'_>) -> T,
    ) -> T {
        decide(&self.inner().targets(state))
    }

    pub(crate) fn blocked_rebuilds(&self, state: &State) -> BTreeMap<VolumeId, String> {
        self.inner().blocked_rebuilds(state, crate::clock::boottime())
    }

    pub(crate) fn record_jobs(&self, reporter: Reporter, reports: Reports) {
        self.inner().jobs.record(reporter, reports, crate::clock::boottime());
    }

    /// See [`policy::jobs::Jobs::record_step`].
    pub(crate) fn record_step(&self, volume: VolumeId, error: Option<String>) {
        self.inner().jobs.record_step(volume, error, crate::clock::boottime());
    }

    /// See [`policy::leader::HeartbeatTable::record_failed_seed`].
    pub(crate) fn record_failed_seed(&self, volume: VolumeId) {
        self.inner().record_failed_seed(volume, crate::clock::boottime());
    }

    pub(crate) fn look_at_jobs(&self, state: &State) {
        self.inner().look_at_jobs(state, crate::clock::boottime(), crate::clock::unix_ms());
    }

    pub(crate) fn stalled_jobs(&self, state: &State) -> Vec<Stalled> {
        let table = self.inner();
        table.jobs.stalled(&table.targets(state))
    }

    /// See [`policy::leader::HeartbeatTable::pending`].
    pub(crate) fn pending(&self, state: &State) -> BTreeSet<VolumeId> {
        self.inner().pending(state, crate::clock::boottime()).clone()
    }

    /// The volumes that their attached nodes reported as failed.
    pub(crate) fn failed_volumes(&self, state: &State) -> BTreeSet<VolumeId> {
        let failed = self.failed.lock().unwrap_or_else(PoisonError::into_inner);
        let mut volumes = BTreeSet::new();
        for (node, ids) in failed.iter() {
            for id in ids {
                let record = state.volumes.get(id);
                if record.is_some_and(|record| record.attachment.attached_node() == Some(*node)) {
                    volumes.insert(*id);
                }
            }
        }
        volumes
    }

    /// Records the volumes on which all I/O fails on `node`.
    pub(crate) fn note_failed(&self, node: NodeId, volumes: BTreeSet<VolumeId>) {
        self.failed.lock().unwrap_or_else(PoisonError::into_inner).insert(node, volumes);
    }

    /// Whether `node` reported `volume` as failed.
    #[must_use]
    pub(crate) fn has_failed(&self, node: NodeId, volume: VolumeId) -> bool {
        let failed = self.failed.lock().unwrap_or_else(PoisonError::into_inner);
        failed.get(&node).is_some_and(|volumes| volumes.contains(&volume))
    }

    /// Keeps a restarting node from being marked down for `absence`.
    pub(crate) fn grant_grace_period(&self, node: NodeId, absence: Duration) {
        let until = crate::clock::boottime().after(absence);
        self.inner().grant_grace_period(node, until);
    }

    /// See [`Monitor::is_restarting`].
    pub(crate) fn is_restarting(&self, node: NodeId) -> bool {
        self.inner().is_restarting(node, crate::clock::boottime())
    }

    /// Records that `node` cannot be a voter yet, because its Raft log is behind.
    pub(crate) fn lags(&self, node: NodeId) {
        self.inner().lags(node, crate::clock::boottime());
    }

    /// Marks `snapshot` as being taken or cloned by this leader, until the result is dropped; see
    /// [`policy::leader::HeartbeatTable::begin_snapshot`].
    pub(crate) fn protect(&self, snapshot: SnapshotId) -> SnapshotProtection<'_> {
        self.inner().begin_snapshot(snapshot);
        SnapshotProtection { heartbeats: self, snapshot }
    }

    /// What was last reported to this leader about a pool.
    #[must_use]
    pub(crate) fn space(&self, at: Location) -> Option<PoolSpace> {
        self.inner().pool(at).map(|pool| PoolSpace { free: pool.free, reserve: pool.reserve })
    }

    /// Whether a pool was last reported as full.
    #[must_use]
    pub(crate) fn is_full(&self, at: Location) -> bool {
        // A pool that is out of service reports no figures at all.
        self.inner().pool(at).is_some_and(|pool| pool.reserve > 0 && pool.is_full())
    }

    /// Free bytes of each reported pool, excluding its reserve.
    #[must_use]
    pub(crate) fn free(&self) -> Free {
        self.inner().free()
    }

    /// How much more each volume attached to `node` can allocate, unless that is `known`.
    #[must_use]
    pub(crate) fn volume_space(
        &self,
        state: &State,
        node: NodeId,
        known: Option<SpaceVersion>,
    ) -> HeartbeatResponse {
        let mut table = self.inner();
        let space_version = Some(SpaceVersion {
            term: state.applied_term,
            changes: table.space_version(state, node, crate::clock::boottime()),
        });
        let mut volume_space = Vec::new();
        if space_version != known {
            for (volume, bytes) in table.volume_free_space(state, node) {
                volume_space.push(VolumeSpace { volume_id: volume.to_string(), bytes });
            }
        }
        HeartbeatResponse { volume_space, space_version, ..HeartbeatResponse::default() }
    }

    pub(crate) fn restart(&self, monitor: Monitor, config: &Config) {
        let now = crate::clock::boottime();
        *self.inner() = policy::leader::HeartbeatTable::new(now)
            .with_monitor(monitor)
            .replacing_after(config.replace_after)
            .with_io_timeout(config.timeouts.io)
            .finalizing_after(config.finalize_after)
            .with_rebalancer(Rebalancer::new(config.rebalancing, now, crate::clock::unix_ms()));
        self.failed.lock().unwrap_or_else(PoisonError::into_inner).clear();
    }

    pub(crate) fn steps(&self, state: &State, here: NodeId) -> Vec<(Key, Step)> {
        self.inner().steps(state, here, crate::clock::boottime())
    }

    pub(crate) fn confirms(&self, state: &State, action: replace::Action) -> bool {
        self.inner().confirms(state, action, crate::clock::boottime())
    }

    /// The time since the last heartbeat of `node`; `None` if this leader has received none.
    pub(crate) fn silence(&self, node: NodeId) -> Option<Duration> {
        self.inner().silence(node, crate::clock::boottime())
    }

    pub(crate) fn is_silent(&self, node: NodeId) -> bool {
        self.inner().is_silent(node, crate::clock::boottime())
    }
}

/// Keeps the leader's loop from aborting or deleting a snapshot; see [`Heartbeats::protect`].
pub(crate) struct SnapshotProtection<'r> {
    heartbeats: &'r Heartbeats,
    snapshot: SnapshotId,
}

impl Drop for SnapshotProtection<'_> {
    fn drop(&mut self) {
        self.heartbeats.inner().end_snapshot(self.snapshot);
    }
}
