//! The data thread's configuration, and formatting, opening and wiping the pool's device.

use super::boot_file::BootFile;
use super::grants::Grants;
use credentials::Credentials;
use hostio::pool::{PoolFile, SizeGauge};
use hostio::watchdog::Watchdog;
use hostio::{Fd, HostError};
use std::fmt::Debug;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use store::{FormatOptions, OpenError, OpenOptions, PoolDisk};
use thiserror::Error;
use types::{BootId, Buf, BufMut, ClusterId, NodeId, PoolId};

/// How long to wait for a killed predecessor's operations to leave the kernel. If the pool or a
/// port is still in use after that, a live process owns it.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);

/// What each data thread needs.
#[derive(Clone, Debug)]
pub struct DataConfig {
    pub node: NodeId,
    /// This node's certificate and trusted CAs; `None` in a cluster without certificates.
    pub credentials: Option<Credentials>,
    /// Checks the epoch of each remote session; `None` where peers are not authenticated anyway.
    pub grants: Option<Arc<dyn Grants>>,
    /// Time in which each attached volume is scrubbed once.
    pub scrub: Duration,
    /// The budget for I/O buffers, in bytes.
    pub buffers: u64,
    /// CPU to run on; `None` leaves it to the kernel.
    pub cpu: Option<usize>,
    /// Detects a hung thread.
    pub watchdog: Watchdog,
}

/// Why the pool could not be used or the data thread could not start.
#[derive(Debug, Error)]
pub enum PoolError {
    /// The device could not be opened or locked (R12).
    #[error("pool {path}: {source}")]
    Device {
        /// The configured path.
        path: PathBuf,
        source: HostError,
    },
    /// The device is not the pool that was expected.
    #[error("pool {path}: {source}")]
    Open {
        /// The configured path.
        path: PathBuf,
        source: OpenError,
    },
    /// The operating system refused a resource.
    #[error("cannot set up the {what}: {source}")]
    Setup {
        /// The name of the resource.
        what: &'static str,
        source: io::Error,
    },
    #[error("cannot listen on {address}, the data port of a further pool: {source}")]
    Listen { address: SocketAddr, source: io::Error },
    /// Reading or formatting the pool has met a bug.
    #[error(transparent)]
    Panicked(#[from] types::Panic),
    /// The thread exited without reporting a cause.
    #[error("the data thread ended while starting")]
    Ended,
}

impl PoolError {
    /// For `map_err`: the operating system has refused the resource called `what`.
    pub(crate) fn setup(what: &'static str) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Setup { what, source }
    }

    fn open(path: &Path, source: OpenError) -> Self {
        Self::Open { path: path.into(), source }
    }
}

/// Synchronous access for formatting and recovery.
#[derive(Debug)]
pub struct Disk<'a>(pub &'a PoolFile);

impl PoolDisk for Disk<'_> {
    fn size(&self) -> u64 {
        self.0.size()
    }

    fn sector_size(&self) -> u32 {
        // Partitioning tools assume 512-byte sectors in a file.
        if self.0.is_block_device() { self.0.logical_block() } else { 512 }
    }

    fn read_at(&mut self, offset: u64, buf: &mut BufMut) -> Result<(), i32> {
        self.0.read_at(offset, buf)
    }

    fn write_at(&mut self, offset: u64, data: &Buf) -> Result<(), i32> {
        self.0.write_at(offset, data)
    }

    fn sync(&mut self) -> Result<(), i32> {
        self.0.sync()
    }
}

/// Opens and locks a pool. Waits for a killed predecessor, whose lock is released with its last
/// write (R12), and for udev, which locks a disk while it reads a new partition table.
fn lock_after_predecessor(path: &Path) -> Result<PoolFile, PoolError> {
    wait_for_lock(path, PoolFile::open)
}

/// Opens a pool's device or file for reading, and keeps a daemon from opening it meanwhile.
///
/// # Errors
/// The device is missing or in use.
pub fn open_read_only(path: &Path) -> Result<PoolFile, PoolError> {
    wait_for_lock(path, PoolFile::open_read_only)
}

fn wait_for_lock(
    path: &Path,
    open: fn(&Path) -> Result<PoolFile, HostError>,
) -> Result<PoolFile, PoolError> {
    let deadline = Instant::now() + RELEASE_TIMEOUT;
    loop {
        match open(path).map_err(|source| PoolError::Device { path: path.into(), source }) {
            Err(PoolError::Device { source: HostError::InUse { .. }, .. })
                if Instant::now() < deadline =>
            {
                std::thread::sleep(RELEASE_TIMEOUT / 60);
            }
            result => return result,
        }
    }
}

/// Formats the device or file `path` as a pool.
///
/// # Errors
/// The device is unchanged if it is in use, too small, or not blank (which `force` overrides). After an I/O
/// error it may be partly formatted.
pub fn init_pool(
    path: &Path,
    cluster: ClusterId,
    pool: PoolId,
    force: bool,
) -> Result<(), PoolError> {
    let file = lock_after_predecessor(path)?;
    let secret = store::MarkerSecret(uuid::Uuid::new_v4().into_bytes());
    let options =
        FormatOptions { cluster, pool, secret, extent_size: store::DEFAULT_EXTENT_SIZE, force };
    store::format(&mut Disk(&file), &options).map_err(|source| PoolError::open(path, source))
}

/// Returns the id of the pool on the device or file `path`, or `None` if it holds no pool.
///
/// # Errors
/// In use, a pool of another cluster, or damaged.
pub fn existing_pool(path: &Path, cluster: ClusterId) -> Result<Option<PoolId>, PoolError> {
    identify(&lock_after_predecessor(path)?, path, cluster)
}

/// The id of the pool of `cluster` on the device or file `path`, which is only read.
///
/// # Errors
/// Missing, in use, or anything but a pool of `cluster`.
pub fn pool_id(path: &Path, cluster: ClusterId) -> Result<PoolId, PoolError> {
    let source = match store::identify(&mut Disk(&open_read_only(path)?)) {
        Ok((found, pool)) if found == cluster => return Ok(pool),
        Ok((found, _)) => OpenError::OtherCluster { found, expected: cluster },
        Err(source) => source,
    };
    Err(PoolError::open(path, source))
}

fn identify(file: &PoolFile, path: &Path, cluster: ClusterId) -> Result<Option<PoolId>, PoolError> {
    match store::identify(&mut Disk(file)) {
        Ok((found, pool)) if found == cluster => Ok(Some(pool)),
        Ok((found, _)) => {
            Err(PoolError::open(path, OpenError::OtherCluster { found, expected: cluster }))
        }
        Err(OpenError::Blank | OpenError::Foreign { .. }) => Ok(None),
        Err(source) => Err(PoolError::open(path, source)),
    }
}

/// Overwrites the metadata and the catalog of a pool of `cluster`, so that it looks blank and its
/// data is unreachable. Returns `None` if `path` holds no pool, or has been reused.
///
/// # Errors
/// The device is unchanged after the errors of [`existing_pool`]. After an I/O error it may be partly wiped.
pub fn wipe_pool(path: &Path, cluster: ClusterId) -> Result<Option<PoolId>, PoolError> {
    let file = lock_after_predecessor(path)?;
    let pool = match identify(&file, path, cluster) {
        Ok(Some(pool)) => pool,
        Ok(None) | Err(PoolError::Open { source: OpenError::Overwritten { .. }, .. }) => {
            return Ok(None);
        }
        Err(error) => return Err(error),
    };
    store::wipe(&mut Disk(&file)).map_err(|source| PoolError::open(path, source))?;
    Ok(Some(pool))
}

/// Listens for engines of other nodes. Waits for the socket of a killed predecessor, which the
/// `accept` in its ring keeps open slightly longer than its process lives.
///
/// # Errors
/// EADDRINUSE if a live process listens there, or any other error of `bind`.
pub async fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let in_use = |error: &io::Error| error.kind() == io::ErrorKind::AddrInUse;
    retry_while_in_use(|| std::future::ready(TcpListener::bind(address)), in_use).await
}

/// Repeats `attempt` for up to 3 s while its error `is_taken`. A killed predecessor can look dead
/// while its last threads still hold a resource.
pub async fn retry_while_in_use<T, E, F: Future<Output = Result<T, E>>>(
    mut attempt: impl FnMut() -> F,
    is_taken: impl Fn(&E) -> bool,
) -> Result<T, E> {
    let deadline = Instant::now() + RELEASE_TIMEOUT;
    loop {
        match attempt().await {
            Err(error) if is_taken(&error) && Instant::now() < deadline => {
                tokio::time::sleep(RELEASE_TIMEOUT / 60).await;
            }
            result => return result,
        }
    }
}

/// Locks the pool at `path` and recovers its store.
fn recover(
    path: &Path,
    cluster: ClusterId,
    expected_pool: Option<PoolId>,
    boot: BootId,
) -> Result<(PoolFile, Box<store::Store>), PoolError> {
    let file = lock_after_predecessor(path)?;
    let options = OpenOptions {
        cluster,
        expected_pool,
        boot,
        preallocated: file.is_preallocated(),
        checksum_cache: store::DEFAULT_CHECKSUM_CACHE,
    };
    let store =
        store::open(&mut Disk(&file), &options).map_err(|source| PoolError::open(path, source))?;
    let bytes: u64 = store.unverified().iter().map(|(_, bytes)| bytes).sum();
    if bytes > 0 {
        tracing::info!(
            bytes,
            "data near recent writes have no trusted checksums until an engine has checked them"
        );
    }
    Ok((file, Box::new(store)))
}

/// What a store is on.
pub trait PoolDevice: Debug + Send {
    /// The descriptor for disk operations. It holds the lock on the pool (R12).
    fn fd(&self) -> Fd;

    /// Whether [`hostio::Op::Zero`] may be tried.
    fn may_zero_range(&self) -> bool;

    /// Whether the kernel says that the disk has no volatile cache. That may change at any time.
    fn is_write_through(&self) -> bool;

    /// Records that unflushed writes may be lost, so that the pool next opens as after a reboot (R9).
    fn forget_boot(&self);
}

#[derive(Debug)]
struct HostDevice {
    file: PoolFile,
    boot_file: BootFile,
}

impl PoolDevice for HostDevice {
    fn fd(&self) -> Fd {
        self.file.fd()
    }

    fn may_zero_range(&self) -> bool {
        self.file.may_zero_range()
    }

    fn is_write_through(&self) -> bool {
        self.file.is_write_through()
    }

    fn forget_boot(&self) {
        self.boot_file.remove();
    }
}

/// A locked and recovered pool, ready for the data thread.
#[derive(Debug)]
pub struct OpenPool {
    pub(crate) device: Box<dyn PoolDevice>,
    /// [`PoolDevice::fd`].
    pub(crate) fd: Fd,
    pub(crate) store: Box<store::Store>,
    pub(crate) id: PoolId,
}

impl OpenPool {
    /// `store` must have been recovered from `device`.
    pub fn new(device: impl PoolDevice + 'static, store: Box<store::Store>) -> Self {
        Self { fd: device.fd(), device: Box::new(device), id: store.stats().pool, store }
    }

    /// Opens and recovers the pool at `path` under the boot id `boot`. Blocks.
    ///
    /// # Errors
    /// [`PoolError::Device`] if the device is missing or in use, and [`PoolError::Open`] if it fails or is
    /// not the expected pool of `cluster` (R11). Unless the device was in use, the boot file has been removed,
    /// so the pool counts as rebooted (R9).
    pub fn open(
        path: &Path,
        cluster: ClusterId,
        expected_pool: Option<PoolId>,
        boot: BootId,
        boot_file: BootFile,
    ) -> Result<Self, PoolError> {
        let opened = recover(path, cluster, expected_pool, boot);
        match &opened {
            Ok(_) => boot_file.store(boot),
            // The pool was not touched, so it has lost no write.
            Err(PoolError::Device { source: HostError::InUse { .. }, .. }) => {}
            // A disk that failed or was unplugged may have lost its cache.
            Err(_) => boot_file.remove(),
        }
        opened.map(|(file, store)| Self::new(HostDevice { file, boot_file }, store))
    }

    #[must_use]
    pub fn gauge(&self) -> SizeGauge {
        SizeGauge::of(&self.fd)
    }

    #[must_use]
    pub fn store(&self) -> &store::Store {
        &self.store
    }

    /// See [`store::Store::refuse_new_epochs`].
    pub fn refuse_new_epochs(&mut self, refuse: bool) {
        self.store.refuse_new_epochs(refuse);
    }
}
