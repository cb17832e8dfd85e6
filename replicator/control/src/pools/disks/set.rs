//! The set of this node's disks, and how it compares with the node's record.

use super::disk::{Disk, Origin};
use super::error::DiskError;
use crate::config::{Config, PoolConfig};
use crate::pools::storage::Storage;
use crate::raft::MetaHandle;
use client::api::PoolState;
use data::DataHandle;
use metadata::{Location, PoolInfo, PoolMode, State};
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::{Mutex, watch};
use types::{BootId, PoolId};

/// A disk with the pool that is or should be on it, or one of the two without the other.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) disk: Option<Arc<Disk>>,
    /// As Raft should record it: with 0 bytes while it is out of service (R13).
    pub(crate) pool: Option<PoolInfo>,
}

/// A disk, and the pool that it has open or stands for.
struct Assignment {
    disk: Arc<Disk>,
    pool: Option<PoolId>,
}

/// A reason why a closed disk stands for a recorded pool that is open nowhere.
#[derive(Clone, Copy)]
enum Evidence {
    /// The disk had the pool open last, or is opening it.
    LastPool,
    /// The pool is recorded at the disk's path.
    SamePath,
    /// The disk and the pool both come from the configuration, and the disk holds nothing foreign. A
    /// replacement disk may have another path.
    BothConfigured,
}

impl Evidence {
    const STRONGEST_FIRST: [Self; 3] = [Self::LastPool, Self::SamePath, Self::BothConfigured];

    fn holds(self, disk: &Disk, pool: &PoolInfo) -> bool {
        match self {
            Self::LastPool => disk.view().pool == Some(pool.id),
            Self::SamePath => disk.path() == pool.path,
            Self::BothConfigured => {
                disk.origin == Origin::Configured
                    && pool.configured
                    && disk.view().closed != Some(PoolState::Foreign)
            }
        }
    }
}

/// This node's disks.
pub(crate) struct Disks {
    pub(super) config: Config,
    pub(super) storage: Arc<dyn Storage>,
    pub(super) meta: MetaHandle,
    data: DataHandle,
    list: watch::Sender<Vec<Arc<Disk>>>,
    /// Pools that were removed or replaced. A delayed heartbeat may put one back on record.
    removed: watch::Sender<BTreeSet<PoolId>>,
    /// The boot id of every pool without a disk. No replica has it (R9).
    absent: BootId,
    /// Held while a pool or a thread is assigned to a disk, or taken from it.
    pub(super) claims: Mutex<()>,
}

impl Disks {
    pub(super) fn new(
        config: Config,
        meta: MetaHandle,
        data: DataHandle,
        storage: Arc<dyn Storage>,
    ) -> Self {
        Self {
            config,
            storage,
            meta,
            data,
            list: watch::Sender::default(),
            removed: watch::Sender::default(),
            absent: BootId(runtime::new_uuid()),
            claims: Mutex::default(),
        }
    }

    pub(crate) fn all(&self) -> Vec<Arc<Disk>> {
        self.list.borrow().clone()
    }

    pub(crate) fn watch(&self) -> watch::Receiver<Vec<Arc<Disk>>> {
        self.list.subscribe()
    }

    pub(crate) fn contains(&self, disk: &Arc<Disk>) -> bool {
        self.list.borrow().iter().any(|listed| Arc::ptr_eq(listed, disk))
    }

    /// The disk on which `pool` is open.
    pub(crate) fn of(&self, pool: PoolId) -> Option<Arc<Disk>> {
        self.all().into_iter().find(|disk| disk.open_pool() == Some(pool))
    }

    /// Adds a disk, on the first free data thread, without opening it.
    pub(crate) async fn insert(
        &self,
        config: PoolConfig,
        origin: Origin,
    ) -> Result<Arc<Disk>, DiskError> {
        let _claims = self.claims.lock().await;
        let others = self.all();
        if others.iter().any(|other| other.config.path == config.path) {
            return Err(DiskError::Duplicate { other: config.path.clone(), path: config.path });
        }
        for address in self.config.data_addresses() {
            if others.iter().any(|other| other.data.address() == address) {
                continue;
            }
            let thread = self.data.thread(address).await?;
            // A thread that still waits for a removed disk cannot serve another.
            if thread.statistics().await.is_ok_and(|statistics| statistics.disk.in_flight == 0) {
                let disk = Arc::new(Disk::new(config, origin, thread));
                self.list.send_modify(|list| list.push(Arc::clone(&disk)));
                return Ok(disk);
            }
        }
        Err(DiskError::TooMany { path: config.path })
    }

    /// Stops serving a disk. An attempt to open it, which may hang, is not waited for.
    pub(crate) async fn release(&self, disk: &Arc<Disk>) {
        let _claims = self.claims.lock().await;
        // Otherwise its thread may belong to another disk by now.
        if self.contains(disk) {
            disk.data.close_pool().await;
            self.list.send_modify(|list| list.retain(|listed| !Arc::ptr_eq(listed, disk)));
        }
    }

    /// Keeps `pool` out of the node's record unless it has replicas.
    pub(crate) fn mark_removed(&self, pool: PoolId) {
        self.removed.send_if_modified(|all| all.insert(pool));
    }

    /// Undoes [`Self::mark_removed`].
    pub(crate) fn unmark_removed(&self, pool: PoolId) {
        self.removed.send_if_modified(|all| all.remove(&pool));
    }

    /// All disks, and then the pools on record for which there is none.
    pub(crate) fn entries(&self) -> Vec<Entry> {
        let state = self.meta.state();
        let disks = self.all();
        let mut assignments: Vec<_> = disks
            .iter()
            .map(|disk| Assignment { disk: Arc::clone(disk), pool: disk.open_pool() })
            .collect();
        let mut unassigned = self.unassigned_pools(&state, &assignments);
        assign_to_closed_disks(&mut assignments, &mut unassigned);

        let mut entries = Vec::new();
        for Assignment { disk, pool } in assignments {
            let pool = pool.filter(|id| self.is_wanted(&state, *id)).map(|id| disk.info(id));
            entries.push(Entry { disk: Some(disk), pool });
        }
        // Any other pool without a disk is left out, and so drops out of the node's record.
        for pool in unassigned {
            if self.has_replicas(&state, pool.id) || awaits_disk(pool, &disks) {
                entries.push(Entry { disk: None, pool: Some(self.without_disk(pool)) });
            }
        }
        entries
    }

    /// The wanted pools in this node's record that are not in `assignments`.
    fn unassigned_pools<'s>(
        &self,
        state: &'s State,
        assignments: &[Assignment],
    ) -> Vec<&'s PoolInfo> {
        let Some(record) = state.nodes.get(&self.config.node) else { return Vec::new() };
        let mut unassigned = Vec::new();
        for pool in &record.pools {
            let is_assigned = assignments.iter().any(|assigned| assigned.pool == Some(pool.id));
            if !is_assigned && self.is_wanted(state, pool.id) {
                unassigned.push(pool);
            }
        }
        unassigned
    }

    /// Whether `pool` may be in the node's record; see [`Self::mark_removed`].
    fn is_wanted(&self, state: &State, pool: PoolId) -> bool {
        !self.removed.borrow().contains(&pool) || self.has_replicas(state, pool)
    }

    fn has_replicas(&self, state: &State, pool: PoolId) -> bool {
        state.replicas_in(Location { node: self.config.node, pool }).next().is_some()
    }

    /// How to record a pool for which there is no disk. Each path in the configuration has a disk, so a
    /// configured pool without one was taken out of the configuration, and is drained.
    fn without_disk(&self, pool: &PoolInfo) -> PoolInfo {
        let mode = if pool.configured { PoolMode::Draining } else { pool.mode };
        PoolInfo { bytes: 0, boot: self.absent, mode, ..pool.clone() }
    }

    /// The pools as Raft should record them.
    pub(crate) fn pools(&self) -> Vec<PoolInfo> {
        self.entries().into_iter().filter_map(|entry| entry.pool).collect()
    }

    /// The pools on record for which there is no disk.
    pub(crate) fn missing(&self) -> Vec<PoolInfo> {
        self.entries()
            .into_iter()
            .filter(|entry| entry.disk.is_none())
            .filter_map(|entry| entry.pool)
            .collect()
    }

    /// Adds a disk at the path where `pool` was last found.
    pub(crate) async fn insert_recorded(&self, pool: &PoolInfo) -> Option<Arc<Disk>> {
        let origin =
            if pool.configured { Origin::Unlisted(pool.id) } else { Origin::Added(pool.id) };
        let config =
            PoolConfig { path: pool.path.clone().into(), class: pool.class, mode: pool.mode };
        match self.insert(config, origin).await {
            Ok(disk) => Some(disk),
            Err(error) => {
                tracing::warn!(pool = %pool.id, %error, "cannot look for a pool");
                None
            }
        }
    }
}

/// Moves pools from `unassigned` to the disks that have none. All disks are tried with stronger evidence
/// before any is tried with weaker, so that a disk cannot take the pool that another has a better claim to.
fn assign_to_closed_disks(assignments: &mut [Assignment], unassigned: &mut Vec<&PoolInfo>) {
    for evidence in Evidence::STRONGEST_FIRST {
        for closed in assignments.iter_mut().filter(|assignment| assignment.pool.is_none()) {
            if let Some(at) = unassigned.iter().position(|pool| evidence.holds(&closed.disk, pool))
            {
                closed.pool = Some(unassigned.remove(at).id);
            }
        }
    }
}

/// Whether `pool` came from `holdfast pool add` and has no disk at its path yet. It must stay on record,
/// from which [`Disks::insert_recorded`] takes that path.
fn awaits_disk(pool: &PoolInfo, disks: &[Arc<Disk>]) -> bool {
    !pool.configured && disks.iter().all(|disk| disk.path() != pool.path)
}
