//! The host's disks, and the files about them in the data directory.

use crate::config::Config;
use control::{Gauge, RecoveredPool, Space, Storage};
use data::{BootFile, OpenPool, PoolError};
use hostio::pool::SizeGauge;
use hostio::reserve::Reserve;
use hostio::space::{BackingFile, Filesystem};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::task::spawn_blocking;
use types::{BootId, ClusterId, PoolId};

/// The daemon's [`Storage`].
pub(crate) struct HostStorage {
    cluster: ClusterId,
    data_dir: PathBuf,
    reserve: Reserve,
    /// The host's boot id.
    host: BootId,
}

impl HostStorage {
    pub(crate) fn new(config: &Config, host: BootId) -> Self {
        Self {
            cluster: config.cluster,
            data_dir: config.data_dir.clone(),
            reserve: config.reserve(),
            host,
        }
    }

    fn boot_file(&self, pool: PoolId) -> BootFile {
        BootFile { path: self.data_dir.join(format!("pool-{pool}.boot")), host: self.host }
    }

    /// Runs synchronous I/O on the disk at `path`, on a thread that may block.
    async fn on_disk<T: Send + 'static>(
        &self,
        path: &Path,
        work: impl FnOnce(&Path, ClusterId) -> Result<T, PoolError> + Send + 'static,
    ) -> Result<T, PoolError> {
        let path = path.to_owned();
        let cluster = self.cluster;
        let done = spawn_blocking(move || types::catch_panic(|| work(&path, cluster))?);
        done.await.unwrap_or(Err(PoolError::Ended))
    }
}

#[tonic::async_trait]
impl Storage for HostStorage {
    async fn identify(&self, path: &Path) -> Result<PoolId, PoolError> {
        self.on_disk(path, data::pool_id).await
    }

    async fn open(
        &self,
        path: &Path,
        id: PoolId,
        boot: BootId,
    ) -> Result<RecoveredPool, PoolError> {
        let file = self.boot_file(id);
        let open = move |path: &Path, cluster| OpenPool::open(path, cluster, Some(id), boot, file);
        let mut pool = self.on_disk(path, open).await?;
        Ok(RecoveredPool {
            stats: pool.store().stats(),
            gauge: Arc::new(FileGauge(pool.gauge())),
            catalog: pool.store().catalog().to_vec(),
            serve: Box::new(move |thread, refuse_new_epochs| {
                pool.refuse_new_epochs(refuse_new_epochs);
                thread.serve_pool(pool);
            }),
        })
    }

    async fn existing_pool(&self, path: &Path) -> Result<Option<PoolId>, PoolError> {
        self.on_disk(path, data::existing_pool).await
    }

    async fn format(&self, path: &Path, id: PoolId) -> Result<(), PoolError> {
        self.on_disk(path, move |path, cluster| data::init_pool(path, cluster, id, false)).await
    }

    async fn erase(&self, path: &Path, id: PoolId) -> Result<bool, PoolError> {
        let erase = move |path: &Path, cluster| {
            // The path may lead to another disk by now.
            if data::pool_id(path, cluster)? != id {
                return Ok(false);
            }
            Ok(data::wipe_pool(path, cluster)?.is_some())
        };
        self.on_disk(path, erase).await
    }

    async fn is_same_device(&self, first: &Path, second: &Path) -> bool {
        let first = first.to_owned();
        let second = second.to_owned();
        spawn_blocking(move || hostio::pool::is_same_device(&first, &second)).await.unwrap_or(false)
    }

    fn stable_name(&self, path: &Path) -> PathBuf {
        hostio::pool::stable_name(path)
    }

    fn similarly_named(&self, path: &Path) -> Vec<PathBuf> {
        hostio::pool::similarly_named(path)
    }

    fn saved_boot(&self, pool: PoolId) -> Option<BootId> {
        self.boot_file(pool).load()
    }

    fn forget_boots_except(&self, open: &[PoolId]) {
        let Ok(files) = self.data_dir.read_dir() else { return };
        for file in files.flatten() {
            if let Some(pool) = file.file_name().to_str().and_then(pool_of_boot_file)
                && !open.contains(&pool)
            {
                self.boot_file(pool).remove();
            }
        }
    }

    fn remember_path(&self, pool: PoolId, path: &Path) {
        // `holdfast-leave` follows this link.
        let link = self.boot_file(pool).path.with_extension("link");
        let _ = std::fs::remove_file(&link);
        let _ = std::os::unix::fs::symlink(path, link);
    }

    async fn log_space(&self) -> Option<Space> {
        let path = self.data_dir.clone();
        let reserve = self.reserve.clone();
        let measure = move || {
            if let Err(error) = reserve.fill() {
                tracing::debug!(%error, "cannot fill the reserve of the Raft log");
            }
            let filesystem = filesystem(&path)?;
            Some(Space { path, filesystem, unallocated: Reserve::SIZE - reserve.bytes() })
        };
        spawn_blocking(measure).await.ok()?
    }

    async fn pool_space(&self, path: &Path) -> Option<Space> {
        let path = path.to_owned();
        let measure = move || {
            let file = BackingFile::of(&path)?;
            let filesystem = filesystem(&file.path)?;
            Some(Space { path: file.path, filesystem, unallocated: file.unallocated })
        };
        spawn_blocking(measure).await.ok()?
    }
}

fn pool_of_boot_file(name: &str) -> Option<PoolId> {
    name.strip_prefix("pool-")?.strip_suffix(".boot")?.parse().ok()
}

/// Some filesystems, such as ramfs, report no size.
fn filesystem(path: &Path) -> Option<Filesystem> {
    Filesystem::of(path).ok().filter(|found| found.total > 0)
}

#[derive(Debug)]
struct FileGauge(SizeGauge);

#[tonic::async_trait]
impl Gauge for FileGauge {
    async fn size(&self) -> Option<u64> {
        let gauge = self.0.clone();
        spawn_blocking(move || gauge.size()).await.ok()?
    }

    async fn sync(&self) -> io::Result<bool> {
        let gauge = self.0.clone();
        spawn_blocking(move || gauge.sync()).await?
    }
}
