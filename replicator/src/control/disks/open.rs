//! Opens the pool on a disk, if this node may use it (R11), and all disks at start-up.

use super::disk::{Disk, Origin};
use super::error::DiskError;
use super::set::Disks;
use crate::config::Config;
use crate::meta::MetaHandle;
use data::{BootFile, DataHandle, OpenPool, PoolError};
use futures::stream::{FuturesUnordered, StreamExt};
use hostio::pool::is_same_device;
use metadata::{Catalog, PoolInfo};
use policy::pool::{Mismatch, mismatch};
use std::path::Path;
use std::sync::Arc;
use tokio::time::timeout;
use types::{BootId, PoolId};

/// Runs synchronous disk I/O on a thread that may block.
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, PoolError> + Send + 'static,
) -> Result<T, DiskError> {
    Ok(tokio::task::spawn_blocking(work).await.unwrap_or(Err(PoolError::Ended))?)
}

impl Disks {
    /// Opens all disks at start-up, concurrently. `host` is the host's boot id.
    ///
    /// # Errors
    /// A data port is in use. Or no pool opens, and the configuration must be wrong: each device is
    /// in use or holds something else (R11), or the node has never had a pool.
    pub async fn open(
        config: &Config,
        host: BootId,
        meta: &MetaHandle,
        data: &DataHandle,
    ) -> Result<Arc<Self>, DiskError> {
        let disks = Arc::new(Self::new(config.clone(), host, meta.clone(), data.clone()));
        for pool in &config.pools {
            disks.insert(pool.clone(), Origin::Configured).await?;
        }
        // This state may be behind: see `reopen::guard` and `reopen::never_had_pool`.
        for pool in disks.missing().iter().filter(|pool| !pool.configured) {
            disks.insert_recorded(pool).await;
        }
        let mut errors = disks.open_all(disks.all()).await;
        let is_new = meta.state().nodes.is_empty() && config.has_no_peers();
        let fatal = !config.pools.is_empty()
            && errors.len() == disks.all().len()
            && (is_new || errors.iter().all(DiskError::is_wrong_device));

        // Only now is it known which pools the configuration has left out.
        let mut further = Vec::new();
        for pool in [disks.missing(), disks.only_in_catalog().await].concat() {
            further.extend(disks.insert_recorded(&pool).await);
        }
        disks.open_all(further).await;
        if !fatal || !errors.iter().all(DiskError::is_in_use) {
            disks.forget_boots();
        }
        for thread in data.threads() {
            thread.listen();
        }
        if fatal && let Some(error) = errors.pop() {
            return Err(error);
        }
        Ok(disks)
    }

    /// Returns the errors. Once a pool is open, it does not wait long for disks that hang.
    async fn open_all(self: &Arc<Self>, disks: Vec<Arc<Disk>>) -> Vec<DiskError> {
        let open = |disk: Arc<Disk>| {
            let all = Arc::clone(self);
            tokio::spawn(async move {
                let _device = disk.device.lock().await;
                all.attempt(&disk).await
            })
        };
        let mut attempts: FuturesUnordered<_> = disks.into_iter().map(open).collect();
        let mut errors = Vec::new();
        loop {
            match timeout(self.config.timeouts.disk / 2, attempts.next()).await {
                Ok(Some(Ok(Err(error)))) => {
                    tracing::warn!(%error, "starting without this disk");
                    errors.push(error);
                }
                Ok(Some(_)) => {}
                Err(_) if self.all().iter().all(|disk| disk.open_pool().is_none()) => {}
                Ok(None) | Err(_) => return errors,
            }
        }
    }

    /// The added pools that the newest catalog names, if this node's Raft log is older (R30).
    async fn only_in_catalog(&self) -> Vec<PoolInfo> {
        let mut newest = Catalog { applied: self.meta.state().applied, ..Catalog::default() };
        for disk in self.all() {
            let found = Catalog::decode(&disk.data.catalog().await.unwrap_or_default());
            if let Ok(found) = found
                && found.applied > newest.applied
            {
                newest = found;
            }
        }
        let pools = newest.nodes.remove(&newest.node).into_iter().flat_map(|node| node.pools);
        pools.filter(|pool| !pool.configured && self.of(pool.id).is_none()).collect()
    }

    fn boot_file(&self, pool: PoolId) -> BootFile {
        BootFile { path: self.config.data_dir.join(format!("pool-{pool}.boot")), host: self.host }
    }

    /// A disk that failed or was unplugged may have lost its cache (R9).
    fn forget_boots(&self) {
        let files = self.config.data_dir.read_dir().into_iter().flatten().flatten();
        let pools = files.filter_map(|file| {
            file.file_name().to_str()?.strip_prefix("pool-")?.strip_suffix(".boot")?.parse().ok()
        });
        for pool in pools.filter(|pool| self.of(*pool).is_none()) {
            self.boot_file(pool).remove();
        }
    }

    /// Checks that this node may use the pool `found` at `path`.
    pub(crate) fn check(&self, found: PoolId, path: &Path) -> Result<(), DiskError> {
        let state = self.meta.state();
        let is_open = |pool| self.of(pool).is_some();
        match mismatch(&state, self.config.node, (found, &path.to_string_lossy()), is_open) {
            None => Ok(()),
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
        let disks = self.all();
        let path = path.to_owned();
        let same = move |disk: &Arc<Disk>| {
            disk.config.path == path || is_same_device(&disk.config.path, &path)
        };
        blocking(|| Ok(disks.into_iter().find(same))).await.ok()?
    }

    /// Tries once to open a closed disk and to hand its pool to its data thread. The caller holds
    /// [`Disk::device`].
    pub(crate) async fn attempt(&self, disk: &Arc<Disk>) -> Result<(), DiskError> {
        if disk.open_pool().is_some() || !self.contains(disk) {
            return Ok(());
        }
        self.try_open(disk).await.inspect_err(|error| disk.refused(error))
    }

    async fn try_open(&self, disk: &Arc<Disk>) -> Result<(), DiskError> {
        let path = disk.config.path.clone();
        let cluster = self.config.cluster;
        let before = disk.view();
        if let Some(other) = self.first_at(&path).await.filter(|other| !Arc::ptr_eq(other, disk)) {
            return Err(DiskError::Duplicate { path, other: other.config.path.clone() });
        }
        let device = path.clone();
        let id = blocking(move || data::pool_id(&device, cluster)).await?;
        self.claim(disk, id).await?;
        let file = self.boot_file(id);
        // The saved boot id only holds at the first attempt: a disk that has failed since may have lost
        // its cache (R9).
        let boot = match file.load() {
            Some(saved) if !before.examined => saved,
            _ => before.boot,
        };
        if disk.origin != Origin::Configured {
            // By this link `holdfast-leave` finds the pools that the configuration does not name.
            let link = file.path.with_extension("link");
            let _ = std::fs::remove_file(&link);
            let _ = std::os::unix::fs::symlink(&path, link);
        }
        let pool = blocking(move || OpenPool::open(&path, cluster, Some(id), boot, file)).await?;
        let store::PoolStats { capacity, free, .. } = pool.store().stats();
        tracing::info!(pool = %id, path = disk.path(), capacity, free, "the pool is open");
        let _claims = self.claims.lock().await;
        if self.contains(disk) {
            self.set_removed(id, false);
            disk.serve(pool, boot);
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
        let others: Vec<_> =
            self.all().into_iter().filter(|other| !Arc::ptr_eq(other, disk)).collect();
        // If this disk is a clone, the original must win.
        if let Some(usual) =
            others.iter().find(|other| recorded.is_some_and(|pool| pool.path == other.path()))
        {
            disk.examined();
            let _ =
                timeout(self.config.timeouts.disk, usual.watch().wait_for(|view| view.examined))
                    .await;
        }
        let _claims = self.claims.lock().await;
        let has_claimed = |other: &Arc<Disk>| {
            let view = other.view();
            view.claimed && view.pool == Some(id)
        };
        if let Some(other) = self.all().into_iter().find(has_claimed) {
            return Err(DiskError::Duplicate {
                path: path.clone(),
                other: other.config.path.clone(),
            });
        }
        disk.claim(id);
        Ok(())
    }
}
