//! The daemon's side of its simulated disks. It queues requests, because the disks belong to the world.

use crate::drive::BootFile;
use crate::threads::new_descriptor;
use control::{Gauge, RecoveredPool, Space, Storage};
use data::{OpenPool, PoolDevice, PoolError};
use hostio::Fd;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use store::{OpenError, Store};
use tokio::sync::oneshot;
use types::{BootId, PoolId};

/// The requests of one daemon, each with the number of its disk.
pub type Requests = mpsc::Receiver<(usize, Request)>;

type Answer<T> = oneshot::Sender<Result<T, OpenError>>;

/// What a daemon asks of a disk; see [`Storage`] and [`Gauge`].
pub enum Request {
    Identify(Answer<PoolId>),
    Open { pool: PoolId, boot: BootId, answer: Answer<Box<Store>> },
    Format { pool: PoolId, answer: Answer<()> },
    Erase(Answer<()>),
    Size(Answer<Option<u64>>),
    IsPreallocated(Answer<bool>),
}

pub(super) fn path_of(number: usize) -> PathBuf {
    format!("/dev/disk{}", number + 1).into()
}

/// Sends the requests for one disk.
#[derive(Clone, Debug)]
struct DiskHandle {
    number: usize,
    requests: mpsc::Sender<(usize, Request)>,
}

impl DiskHandle {
    fn send(&self, request: Request) {
        // The queue is gone only if the daemon is.
        let _ = self.requests.send((self.number, request));
    }

    async fn call<T>(&self, request: impl FnOnce(Answer<T>) -> Request) -> Result<T, PoolError> {
        let (answer, result) = oneshot::channel();
        self.send(request(answer));
        let result = result.await.map_err(|_| PoolError::Ended)?;
        result.map_err(|source| PoolError::Open { path: path_of(self.number), source })
    }
}

#[tonic::async_trait]
impl Gauge for DiskHandle {
    async fn size(&self) -> Option<u64> {
        self.call(Request::Size).await.ok()?
    }

    async fn sync(&self) -> io::Result<bool> {
        self.call(Request::IsPreallocated).await.map_err(io::Error::other)
    }
}

/// A disk as its data thread sees it.
#[derive(Debug)]
struct Device {
    fd: Fd,
    boot_file: BootFile,
    /// How often its cache mode has been asked for.
    queries: AtomicU64,
}

impl PoolDevice for Device {
    fn fd(&self) -> Fd {
        Fd::clone(&self.fd)
    }

    fn may_zero_range(&self) -> bool {
        true
    }

    /// The answer changes every so often, but the disk always has a cache: no promise may depend on it.
    fn is_write_through(&self) -> bool {
        self.queries.fetch_add(1, Ordering::Relaxed) % 64 < 32
    }

    fn forget_boot(&self) {
        self.boot_file.remove();
    }
}

/// The [`Storage`] of one daemon. Each disk has one path, and no filesystem is simulated.
pub(super) struct Host {
    /// By disk number.
    pub(super) boot_files: Vec<BootFile>,
    pub(super) requests: mpsc::Sender<(usize, Request)>,
}

impl Host {
    fn disk(&self, path: &Path) -> Result<DiskHandle, PoolError> {
        match (0..self.boot_files.len()).find(|number| path_of(*number) == path) {
            Some(number) => Ok(DiskHandle { number, requests: self.requests.clone() }),
            None => Err(PoolError::Setup { what: "disk", source: io::ErrorKind::NotFound.into() }),
        }
    }
}

#[tonic::async_trait]
impl Storage for Host {
    async fn identify(&self, path: &Path) -> Result<PoolId, PoolError> {
        self.disk(path)?.call(Request::Identify).await
    }

    async fn open(
        &self,
        path: &Path,
        pool: PoolId,
        boot: BootId,
    ) -> Result<RecoveredPool, PoolError> {
        let disk = self.disk(path)?;
        let mut store = disk.call(|answer| Request::Open { pool, boot, answer }).await?;
        let boot_file = self.boot_files[disk.number].clone();
        let device =
            Device { fd: Fd::new(new_descriptor()), boot_file, queries: AtomicU64::new(0) };
        Ok(RecoveredPool {
            stats: store.stats(),
            gauge: Arc::new(disk),
            catalog: store.catalog().to_vec(),
            serve: Box::new(move |thread, refuse_new_epochs| {
                store.refuse_new_epochs(refuse_new_epochs);
                thread.serve_pool(OpenPool::new(device, store));
            }),
        })
    }

    async fn existing_pool(&self, path: &Path) -> Result<Option<PoolId>, PoolError> {
        match self.identify(path).await {
            Err(PoolError::Open { source: OpenError::Blank, .. }) => Ok(None),
            found => found.map(Some),
        }
    }

    async fn format(&self, path: &Path, pool: PoolId) -> Result<(), PoolError> {
        self.disk(path)?.call(|answer| Request::Format { pool, answer }).await
    }

    async fn erase(&self, path: &Path, pool: PoolId) -> Result<bool, PoolError> {
        if self.identify(path).await? != pool {
            return Ok(false);
        }
        self.disk(path)?.call(Request::Erase).await?;
        Ok(true)
    }

    async fn is_same_device(&self, first: &Path, second: &Path) -> bool {
        first == second
    }

    fn stable_name(&self, path: &Path) -> PathBuf {
        path.to_owned()
    }

    fn similarly_named(&self, _: &Path) -> Vec<PathBuf> {
        Vec::new()
    }

    fn saved_boot(&self, pool: PoolId) -> Option<BootId> {
        self.boot_files.iter().find_map(|file| file.load(pool))
    }

    fn forget_boots_except(&self, open: &[PoolId]) {
        for file in &self.boot_files {
            if open.iter().all(|pool| file.load(*pool).is_none()) {
                file.remove();
            }
        }
    }

    fn remember_path(&self, _: PoolId, _: &Path) {}

    async fn log_space(&self) -> Option<Space> {
        None
    }

    async fn pool_space(&self, _: &Path) -> Option<Space> {
        None
    }
}
