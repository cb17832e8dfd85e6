//! Opens the pool on a disk, if this node may use it (R11), and all disks at start-up.

use super::disk::{Disk, Origin};
use super::error::DiskError;
use super::set::Disks;
use crate::config::Config;
use crate::pools::storage::Storage;
use crate::raft::MetaHandle;
use data::DataHandle;
use futures::stream::{FuturesUnordered, StreamExt};
use metadata::{Catalog, PoolInfo, Position, Suspension, Versions};
use policy::pool::{Mismatch, mismatch};
use runtime::timeout;
use std::path::Path;
use std::sync::Arc;
use types::PoolId;
use types::plant::{Bug, planted};

/// Suspends this node if its log is older than the catalog at `position`. Returns whether that pool
/// may have a history that the cluster lacks (R32).
pub(crate) async fn may_be_ahead(meta: &MetaHandle, position: &Position) -> bool {
    meta.expect(position).await;
    let is_in_doubt = matches!(
        meta.raft_status().suspended,
        Some(Suspension::LogLost | Suspension::RolledBack | Suspension::Diverged)
    );
    is_in_doubt || (!meta.is_suspended() && meta.state().position().diverges_from(position))
}

impl Disks {
    /// Opens all disks at start-up, concurrently.
    ///
    /// # Errors
    /// A data port is in use. Or no pool opens, and the configuration must be wrong: each device is
    /// in use or holds something else (R11), or the node has never had a pool.
    pub(crate) async fn open(
        config: &Config,
        meta: &MetaHandle,
        data: &DataHandle,
        storage: Arc<dyn Storage>,
    ) -> Result<Arc<Self>, DiskError> {
        let disks = Arc::new(Self::new(config.clone(), meta.clone(), data.clone(), storage));
        for pool in &config.pools {
            disks.insert(pool.clone(), Origin::Configured).await?;
        }
        // This state may be behind: see `reopen::close_wrong_pools` and `reopen::never_had_pool`.
        for pool in disks.missing().iter().filter(|pool| !pool.configured) {
            disks.insert_recorded(pool).await;
        }
        let mut errors = disks.open_all(disks.all()).await;
        let is_misconfigured = disks.is_misconfigured(&errors);

        // Only now is it known which pools the configuration has left out.
        let mut further = Vec::new();
        for pool in [disks.missing(), disks.only_in_catalog().await].concat() {
            further.extend(disks.insert_recorded(&pool).await);
        }
        disks.open_all(further).await;
        let is_locked_out = is_misconfigured && errors.iter().all(DiskError::is_in_use);
        if !is_locked_out {
            disks.forget_boots();
        }
        for thread in data.threads() {
            thread.listen();
        }
        if is_misconfigured && let Some(error) = errors.pop() {
            return Err(error);
        }
        Ok(disks)
    }

    /// Whether the `errors` of the first attempt to open all disks show that the configuration is wrong.
    /// Otherwise the daemon runs with closed pools (R13).
    fn is_misconfigured(&self, errors: &[DiskError]) -> bool {
        let is_new = self.meta.state().nodes.is_empty() && self.config.has_no_peers();
        let all_failed = !self.config.pools.is_empty() && errors.len() == self.all().len();
        all_failed && (is_new || errors.iter().all(DiskError::is_wrong_device))
    }

    /// Returns the errors. Once a pool is open, it does not wait long for disks that hang.
    async fn open_all(self: &Arc<Self>, disks: Vec<Arc<Disk>>) -> Vec<DiskError> {
        let mut attempts = FuturesUnordered::new();
        for disk in disks {
            let all = Arc::clone(self);
            // Spawned, so that an attempt continues when it is no longer waited for.
            attempts.push(runtime::spawn(async move {
                let _device = disk.device.lock().await;
                all.attempt(&disk).await
            }));
        }
        let mut errors = Vec::new();
        loop {
            let Ok(next) = timeout(self.config.timeouts.disk / 2, attempts.next()).await else {
                if self.all().iter().any(|disk| disk.open_pool().is_some()) {
                    return errors;
                }
                continue;
            };
            let Some(ended) = next else { return errors };
            if let Ok(Err(error)) = ended {
                tracing::warn!(%error, "starting without this disk");
                errors.push(error);
            }
        }
    }

    /// The added pools that the newest catalog names, if this node's Raft log is older (R30).
    async fn only_in_catalog(&self) -> Vec<PoolInfo> {
        let position = self.meta.state().position();
        let mut newest = Catalog::default();
        for disk in self.all() {
            let found = Catalog::decode(&disk.data.catalog().await.unwrap_or_default());
            if let Ok(found) = found
                && !position.includes(&found.position())
                && found.applied > newest.applied
            {
                newest = found;
            }
        }
        let pools = newest.nodes.remove(&newest.node).into_iter().flat_map(|node| node.pools);
        pools.filter(|pool| !pool.configured && self.of(pool.id).is_none()).collect()
    }

    /// A disk that failed or was unplugged may have lost its cache (R9).
    fn forget_boots(&self) {
        let open: Vec<_> = self.all().iter().filter_map(|disk| disk.open_pool()).collect();
        self.storage.forget_boots_except(&open);
    }

    /// Checks that this node may use the pool `found` at `path`.
    pub(crate) fn check(&self, found: PoolId, path: &Path) -> Result<(), DiskError> {
        let state = self.meta.state();
        let is_open = |pool| self.of(pool).is_some();
        match mismatch(&state, self.config.node, (found, &path.to_string_lossy()), is_open) {
            None => Ok(()),
            Some(_) if planted(Bug::TrustSwappedPool) => Ok(()),
            Some(Mismatch::Foreign) => Err(self.foreign(found, path)),
            Some(Mismatch::Displaces(expected)) => Err(DiskError::Swapped {
                path: path.into(),
                expected,
                found,
                owner: self.owner(found),
            }),
        }
    }

    pub(crate) fn foreign(&self, found: PoolId, path: &Path) -> DiskError {
        DiskError::Foreign { path: path.into(), found, owner: self.owner(found) }
    }

    fn owner(&self, pool: PoolId) -> String {
        self.meta
            .state()
            .owner_of(pool)
            .map_or("no member".into(), |owner| format!("node {}", owner.name))
    }

    /// The first disk whose path leads to the same device as `path`.
    pub(crate) async fn first_at(&self, path: &Path) -> Option<Arc<Disk>> {
        for disk in self.all() {
            let known = &disk.config.path;
            if known == path || self.storage.is_same_device(known, path).await {
                return Some(disk);
            }
        }
        None
    }

    /// Tries once to open a closed disk and to hand its pool to its data thread. The caller holds
    /// [`Disk::device`].
    pub(crate) async fn attempt(&self, disk: &Arc<Disk>) -> Result<(), DiskError> {
        if disk.open_pool().is_some() || !self.contains(disk) {
            return Ok(());
        }
        self.try_open(disk).await.inspect_err(|error| disk.record_refusal(error))
    }

    async fn try_open(&self, disk: &Arc<Disk>) -> Result<(), DiskError> {
        let path = disk.config.path.clone();
        let before = disk.view();
        if let Some(other) = self.first_at(&path).await.filter(|other| !Arc::ptr_eq(other, disk)) {
            return Err(DiskError::Duplicate { path, other: other.config.path.clone() });
        }
        let id = self.storage.identify(&path).await?;
        self.claim(disk, id).await?;
        // The saved boot id only holds at the first attempt: a disk that has failed since may have lost
        // its cache (R9).
        let boot = match self.storage.saved_boot(id) {
            Some(saved) if !before.examined => saved,
            _ => before.boot,
        };
        if disk.origin != Origin::Configured {
            self.storage.remember_path(id, &path);
        }
        let pool = self.storage.open(&path, id, boot).await?;
        let store::PoolStats { capacity, free, .. } = pool.stats;
        tracing::info!(pool = %id, path = disk.path(), capacity, free, "the pool is open");
        // A catalog that this release does not support ends the daemon, and must change nothing.
        let is_supported = Versions::OF_CATALOGS.check_encoded(&pool.catalog).is_ok();
        let catalog = Catalog::decode(&pool.catalog).unwrap_or_default();
        let refuse_new_epochs = is_supported && may_be_ahead(&self.meta, &catalog.position()).await;
        let _claims = self.claims.lock().await;
        if self.contains(disk) {
            self.unmark_removed(id);
            disk.serve(pool, boot, refuse_new_epochs);
        }
        Ok(())
    }

    /// Reserves the pool `id`, which was found on `disk`, for that disk.
    async fn claim(&self, disk: &Arc<Disk>, id: PoolId) -> Result<(), DiskError> {
        let state = self.meta.state();
        let path = &disk.config.path;
        self.check(id, path)?;
        let recorded = state.nodes.get(&self.config.node).and_then(|node| node.pool(id));
        match disk.origin {
            Origin::Configured => {}
            Origin::Added(_) if recorded.is_some() => {}
            Origin::Added(own) | Origin::Unlisted(own) if own == id || id.replaces(own) => {}
            Origin::Added(_) | Origin::Unlisted(_) => return Err(self.foreign(id, path)),
        }
        if let Some(recorded) = recorded {
            self.wait_for_usual_disk(disk, recorded).await;
        }
        let _claims = self.claims.lock().await;
        if let Some(other) = self.all().into_iter().find(|other| other.has_claimed(id)) {
            return Err(DiskError::Duplicate {
                path: path.clone(),
                other: other.config.path.clone(),
            });
        }
        disk.claim(id);
        Ok(())
    }

    /// Lets another disk at the `recorded` path of a pool claim it first. If `disk` is a clone, the original
    /// must win.
    async fn wait_for_usual_disk(&self, disk: &Arc<Disk>, recorded: &PoolInfo) {
        let mut others = self.all().into_iter().filter(|other| !Arc::ptr_eq(other, disk));
        let Some(usual) = others.find(|other| other.path() == recorded.path) else { return };
        // Two disks that were swapped must not wait for each other.
        disk.mark_examined();
        let mut view = usual.watch();
        let _ = timeout(self.config.timeouts.disk, view.wait_for(|view| view.examined)).await;
    }
}
