//! The life of a device: `add`, `queue`, `start`; with each further server `start_recovery`, `queue`, `end_recovery`; `delete`.

use super::abi::{self, DeviceInfo, NO_DEVICE, Parameters, command, feature};
use super::control::{self, PATIENCE};
use super::queue::Queue;
use crate::HostError;
use nix::libc;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::{Duration, Instant};
use types::{BLOCK, ClusterId, NodeId, SECTOR};

const NEEDED: u64 = feature::USER_RECOVERY
    | feature::USER_RECOVERY_REISSUE
    | feature::CMD_IOCTL_ENCODE
    | feature::USER_COPY;
/// Taken where the kernel has them. Partitions within a volume are not the host's.
const WANTED: u64 = feature::UPDATE_SIZE | feature::NO_AUTO_PART_SCAN;
/// Longest discard or write of zeros, in bytes.
const LONGEST_RANGE: u64 = 1 << 30;
/// Between two looks at whether the kernel is done with a dead server.
const LOOK: Duration = Duration::from_millis(5);

/// Whose a device is: nodes of several clusters, and other programs, may share a kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Owner(u32);

impl Owner {
    /// That of one node. Never 0, which is what others leave in a label.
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

/// The 64 bits that the kernel keeps for a server. They tell a device from later ones that get its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Label(pub u64);

impl Label {
    /// Whose it is.
    #[must_use]
    pub fn owner(self) -> Owner {
        Owner((self.0 >> 32) as u32)
    }
}

/// What a new device shall be. It has sectors of 512 bytes in blocks of 4096, a volatile cache, FUA and discard.
#[derive(Clone, Copy, Debug)]
pub struct Spec {
    /// Bytes.
    pub size: u64,
    /// Requests at a time.
    pub depth: u16,
    /// Bytes of the longest read or write.
    pub longest_request: u32,
    /// See [`find`].
    pub label: Label,
}

/// A device of the driver. Dropping it changes nothing.
#[derive(Debug)]
pub struct UblkDevice {
    info: DeviceInfo,
    path: PathBuf,
    /// Of its disk, since this process serves it: the kernel never gives that number again.
    diskseq: OnceLock<Option<u64>>,
}

/// Whether the driver can be had by this process.
///
/// # Errors
/// Why not, in words.
pub fn probe() -> Result<(), String> {
    match features() {
        Ok(has) if has & NEEDED == NEEDED => Ok(()),
        Ok(has) => Err(format!("the kernel's ublk lacks the features {:#x}", NEEDED & !has)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Err("the kernel has no ublk (not built, or `modprobe ublk_drv` not done)".to_owned())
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
    control::open().map(OwnedFd::from).map_err(of_control("open"))
}

fn of_control(action: &'static str) -> impl Fn(io::Error) -> HostError {
    move |error| HostError::sys(action, Path::new(control::PATH), error)
}

/// The devices of `owner`, served or not; none without the driver.
///
/// # Errors
/// [`HostError::Sys`] if there are devices, and the driver does not say whose.
pub fn find(owner: Owner) -> Result<Vec<UblkDevice>, HostError> {
    let entries = std::fs::read_dir("/sys/class/ublk-char").into_iter().flatten().flatten();
    let index =
        |entry: std::fs::DirEntry| entry.file_name().to_str()?.strip_prefix("ublkc")?.parse().ok();
    let mut found = Vec::new();
    for index in entries.filter_map(index) {
        found.extend(UblkDevice::at(index)?.filter(|device| device.label().owner() == owner));
    }
    Ok(found)
}

impl UblkDevice {
    /// Adds a device. It has no disk before [`Self::start`].
    ///
    /// # Errors
    /// [`HostError::Sys`]; nothing is left then.
    pub fn add(spec: &Spec) -> Result<Self, HostError> {
        let refused = of_control("add a device through");
        let wanted = DeviceInfo {
            nr_hw_queues: 1,
            queue_depth: spec.depth,
            max_io_buf_bytes: spec.longest_request,
            dev_id: NO_DEVICE,
            flags: NEEDED | (WANTED & features().map_err(&refused)?),
            ublksrv_flags: spec.label.0,
            ..DeviceInfo::default()
        };
        let device =
            Self::of(control::call(command::ADD_DEV, NO_DEVICE, 0, wanted).map_err(refused)?);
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
            Err(error) => Err(of_control("ask for a device through")(error)),
        }
    }

    /// The disk, `/dev/ublkbN`.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// As in its [`Spec`].
    #[must_use]
    pub fn label(&self) -> Label {
        Label(self.info.ublksrv_flags)
    }

    /// Opens its queue. One process at a time can have that: a dead one is waited for.
    ///
    /// # Errors
    /// [`HostError::Sys`].
    pub fn queue(&self) -> Result<Queue, HostError> {
        let path = PathBuf::from(format!("/dev/ublkc{}", self.info.dev_id));
        let queue = while_busy(|| {
            Queue::open(&path, self.info.queue_depth)
                .map_err(|error| HostError::sys("open", &path, error))
        })?;
        // While it is open the number is given to no other device.
        self.check_label("open").map(|()| queue)
    }

    /// Makes the disk, as soon as a thread of this process has fetched with all tags.
    ///
    /// # Errors
    /// [`HostError::Sys`].
    pub fn start(&self) -> Result<(), HostError> {
        self.serve("start", command::START_DEV)?;
        // A disk with one queue gets a scheduler that sorts requests for a head that is not there.
        if let Err(error) = std::fs::write(self.sys("queue/scheduler"), "none") {
            tracing::debug!(%error, device = %self.path.display(), "the I/O scheduler stays");
        }
        Ok(())
    }

    /// Waits until the kernel has taken back the requests of a dead server.
    ///
    /// # Errors
    /// [`HostError::Sys`]: EBUSY if it is still served or has no disk, ENODEV if it is gone.
    pub fn start_recovery(&self) -> Result<(), HostError> {
        while_busy(|| self.command("recover", command::START_USER_RECOVERY, 0))
    }

    /// Lets requests go on, as soon as a thread of this process has fetched with all tags.
    ///
    /// # Errors
    /// [`HostError::Sys`].
    pub fn end_recovery(&self) -> Result<(), HostError> {
        self.serve("resume", command::END_USER_RECOVERY)
    }

    fn serve(&self, action: &'static str, command: u32) -> Result<(), HostError> {
        self.command(action, command, std::process::id().into())?;
        self.diskseq.get_or_init(|| self.number("diskseq"));
        Ok(())
    }

    /// Whether the disk that this process serves is still there. Does not block.
    #[must_use]
    pub fn is_there(&self) -> bool {
        self.number("diskseq").is_some_and(|now| self.diskseq.get() == Some(&Some(now)))
    }

    /// Bytes of its disk; `None` without one. Does not block.
    #[must_use]
    pub fn size(&self) -> Option<u64> {
        self.number("size").map(|sectors| sectors * SECTOR)
    }

    /// Whether the kernel knows [`Self::resize`]: from Linux 6.16 on.
    #[must_use]
    pub fn can_resize(&self) -> bool {
        self.info.flags & feature::UPDATE_SIZE != 0
    }

    /// Makes the disk `size` bytes long.
    ///
    /// # Errors
    /// [`HostError::Sys`]: ENODEV if it is gone.
    pub fn resize(&self, size: u64) -> Result<(), HostError> {
        if !self.is_there() {
            return Err(self.gone("resize"));
        }
        self.command("resize", command::UPDATE_SIZE, size / SECTOR)
    }

    /// Ends the device; idempotent. Requests that a live server has fetched are waited for, all others get errors. Who has
    /// it open is not waited for: he keeps a dead disk, whose number is not given again meanwhile.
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
        max_discard_sectors: (LONGEST_RANGE / SECTOR) as u32,
        max_write_zeroes_sectors: (LONGEST_RANGE / SECTOR) as u32,
        max_discard_segments: 1,
        ..Parameters::default()
    }
}

/// The kernel lets go of a dead server some time after its process has ended, and tells nobody.
fn while_busy<T>(attempt: impl Fn() -> Result<T, HostError>) -> Result<T, HostError> {
    let until = Instant::now() + PATIENCE;
    loop {
        match attempt() {
            Err(error) if error.errno() == libc::EBUSY && Instant::now() < until => {
                std::thread::sleep(LOOK)
            }
            done => return done,
        }
    }
}
