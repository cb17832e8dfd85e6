//! What the pools need from their host: its disks, and the files in the data directory. The daemon
//! and the simulator each implement it.

use core::fmt::Debug;
use data::{PoolError, PoolThread};
use hostio::space::Filesystem;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use store::PoolStats;
use types::{BootId, PoolId};

/// The disks of a host, which are named by their paths. It accepts only pools of this node's
/// cluster. An asynchronous method may wait forever for a disk that hangs.
#[tonic::async_trait]
pub trait Storage: Send + Sync {
    /// The id of the pool at `path`, which is only read.
    ///
    /// # Errors
    /// The disk is missing, in use or failing, or holds anything else.
    async fn identify(&self, path: &Path) -> Result<PoolId, PoolError>;

    /// Locks the pool `id` at `path` and recovers it under the boot id `boot`, which is saved until
    /// the disk fails or the host reboots (R9).
    ///
    /// # Errors
    /// As [`Self::identify`], or the pool is another one or is damaged.
    async fn open(&self, path: &Path, id: PoolId, boot: BootId)
    -> Result<RecoveredPool, PoolError>;

    /// The id of the pool on a disk that is about to be formatted; `None` if it has none.
    ///
    /// # Errors
    /// The disk is missing or in use, or its pool is damaged or belongs to another cluster.
    async fn existing_pool(&self, path: &Path) -> Result<Option<PoolId>, PoolError>;

    /// Formats a blank disk as the pool `id`.
    ///
    /// # Errors
    /// The disk is in use, not blank, too small or failing.
    async fn format(&self, path: &Path, id: PoolId) -> Result<(), PoolError>;

    /// Makes the disk blank if it holds the pool `id`, and returns whether it did. The work
    /// continues if the caller stops waiting.
    ///
    /// # Errors
    /// As [`Self::identify`].
    async fn erase(&self, path: &Path, id: PoolId) -> Result<bool, PoolError>;

    /// Whether both paths lead to the same existing device or file.
    async fn is_same_device(&self, first: &Path, second: &Path) -> bool;

    /// A path to the same disk that is still valid after a reboot.
    fn stable_name(&self, path: &Path) -> PathBuf;

    /// The paths that the disk of `path` may have after a reboot.
    fn similarly_named(&self, path: &Path) -> Vec<PathBuf>;

    /// The boot id that [`Self::open`] has saved for `pool`, if it is still valid.
    fn saved_boot(&self, pool: PoolId) -> Option<BootId>;

    /// Invalidates the saved boot ids of all pools but those that are `open`.
    fn forget_boots_except(&self, open: &[PoolId]);

    /// Records where a pool is that the configuration does not name, so that an uninstall finds it.
    fn remember_path(&self, pool: PoolId, path: &Path);

    /// Refills the reserve of the Raft log, and measures its filesystem if that has a size.
    async fn log_space(&self) -> Option<Space>;

    /// Measures the filesystem below the pool at `path`; `None` unless the pool is in a file.
    async fn pool_space(&self, path: &Path) -> Option<Space>;
}

/// A pool that is locked and recovered, but not served yet. Dropping it releases the lock.
pub struct RecoveredPool {
    pub stats: PoolStats,
    pub gauge: Arc<dyn Gauge>,
    /// The encoded catalog; empty if the pool has none.
    pub catalog: Vec<u8>,
    pub serve: Serve,
}

/// Hands a pool to a data thread, ahead of all commands that are sent later. The flag is for
/// [`store::Store::refuse_new_epochs`].
type Serve = Box<dyn FnOnce(&PoolThread, bool) + Send>;

/// Measures the disk of an open pool, wherever its path leads by now.
#[tonic::async_trait]
pub trait Gauge: Debug + Send + Sync {
    /// The disk's size in bytes; `None` once the pool is closed.
    async fn size(&self) -> Option<u64>;

    /// Makes the size durable, and returns whether all of the disk's space is allocated.
    ///
    /// # Errors
    /// The pool is closed, or an I/O error.
    async fn sync(&self) -> io::Result<bool>;
}

/// A measurement of the filesystem below the Raft log or a pool file.
#[derive(Clone, Debug)]
pub struct Space {
    /// The data directory, or the pool file.
    pub path: PathBuf,
    pub filesystem: Filesystem,
    /// The bytes that the log's reserve or the pool file may still take from the filesystem.
    pub unallocated: u64,
}
