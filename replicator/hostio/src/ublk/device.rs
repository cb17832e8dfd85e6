//! The lifecycle of a ublk device. The first server calls `add`, `queue` and `start`. Each later
//! server calls `start_recovery`, `queue` and `end_recovery`. `delete` removes the device.

use super::abi::{self, DeviceInfo, NO_DEVICE, Parameters, command, feature};
use super::control::{self, COMMAND_TIMEOUT};
use super::queue::Queue;
use crate::HostError;
use nix::libc;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::{Duration, Instant};
use types::{BLOCK, ClusterId, NodeId, SECTOR};

const REQUIRED_FEATURES: u64 = feature::USER_RECOVERY
    | feature::USER_RECOVERY_REISSUE
    | feature::CMD_IOCTL_ENCODE
    | feature::USER_COPY;
/// Enabled if the kernel supports them. The host must not scan a volume for partitions.
const OPTIONAL_FEATURES: u64 = feature::UPDATE_SIZE | feature::NO_AUTO_PART_SCAN;
/// Longest discard or write of zeros, in bytes.
const MAX_RANGE: u64 = 1 << 30;
/// How often to check whether the kernel has released a dead server.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Identifies the node that owns a device. Nodes of several clusters, and other programs, may share
/// a kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Owner(u32);

impl Owner {
    /// The owner value of one node. It is never 0, which is what other programs leave in a label.
    #[must_use]
    pub fn of(cluster: ClusterId, node: NodeId) -> Self {
        let (high, low) = cluster.0.as_u64_pair();
        let folded = high ^ low;
        Self(((folded >> 32) ^ folded ^ node.0) as u32 | 1 << 31)
    }

    /// The label of one of its devices; `serial` should be random.
    #[must_use]
    pub fn label(self, serial: u32) -> Label {
        Label(u64::from(self.0) << 32 | u64::from(serial))
    }
}

/// The 64 bits that the kernel stores for a server. They distinguish a device from later ones that
/// reuse its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Label(pub u64);

impl Label {
    #[must_use]
    pub fn owner(self) -> Owner {
        Owner((self.0 >> 32) as u32)
    }
}

/// Parameters of a new device. It has 512-byte logical and 4096-byte physical blocks, a volatile
/// cache, FUA and discard.
#[derive(Clone, Copy, Debug)]
pub struct Spec {
    /// Size in bytes.
    pub size: u64,
    /// Maximum number of in-flight requests.
    pub depth: u16,
    /// Maximum length of a read or write, in bytes.
    pub longest_request: u32,
    /// See [`find`].
    pub label: Label,
}

/// A ublk device. Dropping this value does not delete it.
#[derive(Debug)]
pub struct UblkDevice {
    info: DeviceInfo,
    path: PathBuf,
    /// The disk's sequence number, recorded when this process starts to serve it. The kernel never
    /// reuses that number.
    diskseq: OnceLock<Option<u64>>,
}

/// Checks that this process can use the driver.
///
/// # Errors
/// A message for the user that says what is missing.
pub fn probe() -> Result<(), String> {
    if !std::path::Path::new("/sys/module/ublk_drv").exists() {
        crate::module::request("ublk_drv");
    }
    match features() {
        Ok(has) if has & REQUIRED_FEATURES == REQUIRED_FEATURES => Ok(()),
        Ok(has) => Err(format!(
            "the ublk driver lacks the required features {:#x}",
            REQUIRED_FEATURES & !has
        )),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Err("the ublk driver cannot be loaded; install the modules of this kernel, and check `modprobe ublk_drv`".to_owned())
        }
        Err(error) => Err(format!("{}: {error}", control::PATH)),
    }
}

fn features() -> io::Result<u64> {
    control::call(command::GET_FEATURES, NO_DEVICE, 0, 0)
}

/// Opens /dev/ublk-control. The driver cannot be unloaded while that is open.
///
/// # Errors
/// [`HostError::Sys`].
pub fn open_control() -> Result<OwnedFd, HostError> {
    control::open().map(OwnedFd::from).map_err(control_error("open"))
}

fn control_error(action: &'static str) -> impl Fn(io::Error) -> HostError {
    move |error| HostError::sys(action, Path::new(control::PATH), error)
}

/// The devices of `owner`, served or not; none without the driver.
///
/// # Errors
/// [`HostError::Sys`] if a device exists but cannot be queried.
pub fn find(owner: Owner) -> Result<Vec<UblkDevice>, HostError> {
    let entries = std::fs::read_dir("/sys/class/ublk-char").into_iter().flatten().flatten();
    let index =
        |entry: std::fs::DirEntry| entry.file_name().to_str()?.strip_prefix("ublkc")?.parse().ok();
    let mut found = Vec::new();
    for index in entries.filter_map(index) {
        if let Some(device) = UblkDevice::at(index)?
            && device.label().owner() == owner
        {
            found.push(device);
        }
    }
    Ok(found)
}

impl UblkDevice {
    /// Adds a device. It has no disk before [`Self::start`].
    ///
    /// # Errors
    /// [`HostError::Sys`]; no device is left behind.
    pub fn add(spec: &Spec) -> Result<Self, HostError> {
        let refused = control_error("add a device through");
        let requested = DeviceInfo {
            nr_hw_queues: 1,
            queue_depth: spec.depth,
            max_io_buf_bytes: spec.longest_request,
            dev_id: NO_DEVICE,
            flags: REQUIRED_FEATURES | (OPTIONAL_FEATURES & features().map_err(&refused)?),
            ublksrv_flags: spec.label.0,
            ..DeviceInfo::default()
        };
        let device =
            Self::of(control::call(command::ADD_DEV, NO_DEVICE, 0, requested).map_err(refused)?);
        if let Err(error) =
            control::call(command::SET_PARAMS, device.info.dev_id, 0, parameters(spec))
        {
            let _ = device.delete();
            return Err(HostError::sys("configure", &device.path, error));
        }
        Ok(device)
    }

    fn of(info: DeviceInfo) -> Self {
        Self { info, path: format!("/dev/ublkb{}", info.dev_id).into(), diskseq: OnceLock::new() }
    }

    fn at(index: u32) -> Result<Option<Self>, HostError> {
        match control::call(command::GET_DEV_INFO, index, 0, DeviceInfo::default()) {
            Ok(info) => Ok(Some(Self::of(info))),
            Err(error) if error.raw_os_error() == Some(libc::ENODEV) => Ok(None),
            Err(error) => Err(control_error("query a device through")(error)),
        }
    }

    /// The disk, `/dev/ublkbN`.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The label from the device's [`Spec`].
    #[must_use]
    pub fn label(&self) -> Label {
        Label(self.info.ublksrv_flags)
    }

    /// Opens the device's queue. Only one process can have it open, so this waits until a dead
    /// server has released it.
    ///
    /// # Errors
    /// [`HostError::Sys`].
    pub fn queue(&self) -> Result<Queue, HostError> {
        let path = PathBuf::from(format!("/dev/ublkc{}", self.info.dev_id));
        crate::devnode::ensure(&path);
        let queue = while_busy(|| {
            Queue::open(&path, self.info.queue_depth)
                .map_err(|error| HostError::sys("open", &path, error))
        })?;
        // The device number cannot be reused while the queue is open.
        self.check_label("open")?;
        Ok(queue)
    }

    /// Creates the disk. Blocks until a thread of this process has submitted a fetch for every tag.
    ///
    /// # Errors
    /// [`HostError::Sys`].
    pub fn start(&self) -> Result<(), HostError> {
        self.serve("start", command::START_DEV)
    }

    /// Waits until the kernel has requeued the requests of a dead server.
    ///
    /// # Errors
    /// [`HostError::Sys`]: EBUSY if it is still served or has no disk, ENODEV if it is gone.
    pub fn start_recovery(&self) -> Result<(), HostError> {
        while_busy(|| self.command("recover", command::START_USER_RECOVERY, 0))
    }

    /// Resumes requests. Blocks until a thread of this process has submitted a fetch for every tag.
    ///
    /// # Errors
    /// [`HostError::Sys`].
    pub fn end_recovery(&self) -> Result<(), HostError> {
        self.serve("resume", command::END_USER_RECOVERY)
    }

    fn serve(&self, action: &'static str, command: u32) -> Result<(), HostError> {
        self.command(action, command, std::process::id().into())?;
        crate::devnode::ensure(&self.path);
        self.diskseq.get_or_init(|| self.number("diskseq"));
        Ok(())
    }

    /// Whether the disk that this process serves still exists. Does not block.
    #[must_use]
    pub fn exists(&self) -> bool {
        self.number("diskseq").is_some_and(|now| self.diskseq.get() == Some(&Some(now)))
    }

    /// The disk's size in bytes, or `None` if there is no disk. Does not block.
    #[must_use]
    pub fn size(&self) -> Option<u64> {
        self.number("size").map(|sectors| sectors * SECTOR)
    }

    /// Whether the kernel supports [`Self::resize`] (Linux 6.16 and newer).
    #[must_use]
    pub fn can_resize(&self) -> bool {
        self.info.flags & feature::UPDATE_SIZE != 0
    }

    /// Resizes the disk to `size` bytes.
    ///
    /// # Errors
    /// [`HostError::Sys`]: ENODEV if it is gone.
    pub fn resize(&self, size: u64) -> Result<(), HostError> {
        if !self.exists() {
            return Err(self.gone("resize"));
        }
        self.command("resize", command::UPDATE_SIZE, size / SECTOR)
    }

    /// Deletes the device; idempotent. It waits for requests that a live server has fetched, and
    /// all others fail. It does not wait for processes that have the disk open: they keep a dead
    /// disk, whose number is not reused until they close it.
    ///
    /// # Errors
    /// [`HostError::Sys`].
    pub fn delete(&self) -> Result<(), HostError> {
        match self.command("delete", command::DEL_DEV_ASYNC, 0) {
            Err(error) if error.errno() == libc::ENODEV => Ok(()),
            done => done,
        }
    }

    fn command(&self, action: &'static str, command: u32, data: u64) -> Result<(), HostError> {
        self.check_label(action)?;
        control::call(command, self.info.dev_id, data, ())
            .map_err(|error| HostError::sys(action, &self.path, error))
    }

    /// ENODEV unless the device with this number is still the same.
    fn check_label(&self, action: &'static str) -> Result<(), HostError> {
        let same = Self::at(self.info.dev_id)?.is_some_and(|now| now.label() == self.label());
        if same { Ok(()) } else { Err(self.gone(action)) }
    }

    fn gone(&self, action: &'static str) -> HostError {
        HostError::sys(action, &self.path, nix::errno::Errno::ENODEV)
    }

    fn sys(&self, name: &str) -> String {
        format!("/sys/block/ublkb{}/{name}", self.info.dev_id)
    }

    fn number(&self, name: &str) -> Option<u64> {
        std::fs::read_to_string(self.sys(name)).ok()?.trim_end().parse().ok()
    }
}

fn parameters(spec: &Spec) -> Parameters {
    let block = BLOCK.ilog2() as u8;
    Parameters {
        len: size_of::<Parameters>() as u32,
        types: abi::PARAM_TYPE_BASIC | abi::PARAM_TYPE_DISCARD,
        // Without the first one the kernel sends no flush (R29).
        attrs: abi::ATTR_VOLATILE_CACHE | abi::ATTR_FUA,
        logical_bs_shift: SECTOR.ilog2() as u8,
        physical_bs_shift: block,
        io_opt_shift: block,
        io_min_shift: block,
        max_sectors: spec.longest_request / SECTOR as u32,
        dev_sectors: spec.size / SECTOR,
        discard_granularity: BLOCK as u32,
        max_discard_sectors: (MAX_RANGE / SECTOR) as u32,
        max_write_zeroes_sectors: (MAX_RANGE / SECTOR) as u32,
        max_discard_segments: 1,
        ..Parameters::default()
    }
}

/// Retries on EBUSY. The kernel releases a dead server some time after its process exits, without
/// any notification.
fn while_busy<T>(attempt: impl Fn() -> Result<T, HostError>) -> Result<T, HostError> {
    let until = Instant::now() + COMMAND_TIMEOUT;
    loop {
        match attempt() {
            Err(error) if error.errno() == libc::EBUSY && Instant::now() < until => {
                std::thread::sleep(POLL_INTERVAL)
            }
            done => return done,
        }
    }
}
