//! Configures the kernel's NBD driver over generic netlink (linux/nbd-netlink.h). An NBD device
//! sends its block requests over sockets.
//!
//! The kernel owns the device: it outlives the process that created it and waits for dead sockets
//! to be replaced. A call may block on the thread that serves the sockets, so it must not be made
//! from that thread.

use crate::HostError;
use crate::netlink::{Attributes, Family, attribute};
use nix::libc;
use nix::sys::socket::{AddressFamily, SockFlag, SockType, setsockopt, socketpair, sockopt};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io};

const FAMILY: &str = "nbd";

mod cmd {
    pub const CONNECT: u8 = 1;
    pub const DISCONNECT: u8 = 2;
    pub const RECONFIGURE: u8 = 3;
}

mod attr {
    pub const INDEX: u16 = 1;
    pub const SIZE_BYTES: u16 = 2;
    pub const BLOCK_SIZE_BYTES: u16 = 3;
    pub const TIMEOUT: u16 = 4;
    pub const SERVER_FLAGS: u16 = 5;
    pub const CLIENT_FLAGS: u16 = 6;
    pub const SOCKETS: u16 = 7;
    pub const DEAD_CONN_TIMEOUT: u16 = 8;
    pub const BACKEND_IDENTIFIER: u16 = 10;
    pub const SOCK_ITEM: u16 = 1;
    pub const SOCK_FD: u16 = 1;
}

/// How long to wait for a new device to show its configuration.
const READY_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Socket send buffer in bytes, enough for one whole request of the usual size.
const SEND_BUFFER: usize = 1 << 20;

/// Parameters of a new device.
#[derive(Clone, Debug)]
pub struct Spec<'a> {
    /// Size in bytes.
    pub size: u64,
    /// Logical block size in bytes.
    pub block: u32,
    /// Transmission flags of the protocol.
    pub flags: u16,
    /// How long requests wait for a new socket when all sockets are dead, before they fail.
    pub dead_timeout: Duration,
    /// Identifies the device's owner; see [`find`].
    pub backend: &'a str,
}

/// A configured device. Dropping this value leaves it configured.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NbdDevice {
    index: u32,
    path: PathBuf,
}

/// Loads the driver if necessary, and checks that this process can use it.
///
/// # Errors
/// A message for the user that says what is missing.
pub fn probe() -> Result<(), String> {
    if !Path::new("/sys/module/nbd").exists() {
        crate::module::request("nbd");
    }
    match Family::open(FAMILY) {
        Ok(_) if Path::new("/sys/block/nbd0").exists() => Ok(()),
        Ok(_) => Err("the nbd driver has no devices; load it with nbds_max above 0".to_owned()),
        Err(error) if error.raw_os_error() != Some(libc::ENOENT) => {
            Err(format!("cannot reach the nbd driver over netlink: {error}"))
        }
        Err(_) if Path::new("/sys/module/nbd").exists() => {
            Err("the nbd driver is reachable only from the host's network namespace".to_owned())
        }
        Err(_) => Err("the nbd driver cannot be loaded; install the modules of this kernel, and check `modprobe nbd`".to_owned()),
    }
}

/// Creates a socket pair for a device and returns the kernel's end and the server's end.
///
/// # Errors
/// EMFILE and the like.
pub fn connection() -> io::Result<(OwnedFd, OwnedFd)> {
    let (kernel, server) = pair_for_containers()?;
    for end in [&kernel, &server] {
        // Exceed net.core.wmem_max if permitted. A smaller buffer only costs performance.
        if setsockopt(end, sockopt::SndBufForce, &SEND_BUFFER).is_err() {
            setsockopt(end, sockopt::SndBuf, &SEND_BUFFER)?;
        }
    }
    Ok((kernel, server))
}

/// The driver sends a request with the credentials of the process that submits it, and drops the connection
/// if SELinux refuses that. So a daemon in a privileged container labels the sockets as a pod would.
fn pair_for_containers() -> io::Result<(OwnedFd, OwnedFd)> {
    const NEW_SOCKETS: &str = "/proc/thread-self/attr/sockcreate";
    let own_label = fs::read_to_string("/proc/thread-self/attr/current").unwrap_or_default();
    let is_labelled = own_label.contains(":spc_t:")
        && fs::write(NEW_SOCKETS, "system_u:system_r:container_t:s0").is_ok();
    let pair = socketpair(AddressFamily::Unix, SockType::Stream, None, SockFlag::SOCK_CLOEXEC);
    if is_labelled {
        fs::write(NEW_SOCKETS, "\n")?;
    }
    Ok(pair?)
}

impl NbdDevice {
    /// Configures a free device on `sockets` and waits until it is ready. The other ends of the
    /// sockets must already be served.
    ///
    /// # Errors
    /// [`HostError::Sys`]; no device is left behind.
    pub fn connect(spec: &Spec<'_>, sockets: &[OwnedFd]) -> Result<Self, HostError> {
        let request = Attributes::default()
            .u64(attr::SIZE_BYTES, spec.size)
            .u64(attr::BLOCK_SIZE_BYTES, spec.block.into())
            // Requests never fail because of their age; see `set_request_timeout`.
            .u64(attr::TIMEOUT, 0)
            .u64(attr::DEAD_CONN_TIMEOUT, spec.dead_timeout.as_secs())
            .u64(attr::SERVER_FLAGS, spec.flags.into())
            .u64(attr::CLIENT_FLAGS, 0)
            .text(attr::BACKEND_IDENTIFIER, spec.backend)
            .nested(attr::SOCKETS, &descriptors(sockets));
        // Without an index the kernel picks a free device or creates one.
        let index = call(cmd::CONNECT, &request)
            .and_then(|answer| {
                let index = attribute(&answer, attr::INDEX).and_then(|value| value.try_into().ok());
                index.map(u32::from_ne_bytes).ok_or_else(|| io::ErrorKind::InvalidData.into())
            })
            .map_err(|error| HostError::sys("configure", Path::new("/dev/nbd"), error))?;
        let device = Self::at(index);
        if let Err(error) = device.wait_until_ready(spec) {
            let _ = device.disconnect();
            return Err(error);
        }
        Ok(device)
    }

    fn at(index: u32) -> Self {
        let path = PathBuf::from(format!("/dev/nbd{index}"));
        crate::devnode::ensure(&path);
        Self { index, path }
    }

    /// The device, `/dev/nbdN`.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    fn sys(&self, name: &str) -> PathBuf {
        Path::new("/sys/block").join(format!("nbd{}", self.index)).join(name)
    }

    fn text(&self, name: &str) -> Option<String> {
        std::fs::read_to_string(self.sys(name)).ok().map(|text| text.trim_end().to_owned())
    }

    /// Waits until sysfs shows the size, block size and backend, and the node in /dev matches.
    fn wait_until_ready(&self, spec: &Spec<'_>) -> Result<(), HostError> {
        let until = Instant::now() + READY_TIMEOUT;
        let shows = |name, value: &str| self.text(name).is_some_and(|text| text == value);
        let is_ready = || {
            let Ok(node) = std::fs::metadata(&self.path) else { return false };
            let number = format!("{}:{}", libc::major(node.rdev()), libc::minor(node.rdev()));
            node.file_type().is_block_device()
                && shows("size", &(spec.size / 512).to_string())
                && shows("queue/logical_block_size", &spec.block.to_string())
                && shows("backend", spec.backend)
                && shows("dev", &number)
        };
        while !is_ready() {
            if Instant::now() >= until {
                let error = io::Error::from(io::ErrorKind::TimedOut);
                return Err(HostError::sys("wait for", &self.path, error));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Sets queue/io_timeout. When a request reaches this age, the kernel checks whether its socket
    /// was replaced and, if so, resends it. A device with several sockets also shuts down that
    /// request's socket and resends the request on another one.
    ///
    /// # Errors
    /// [`HostError::Sys`].
    pub fn set_request_timeout(&self, age: Duration) -> Result<(), HostError> {
        let path = self.sys("queue/io_timeout");
        std::fs::write(&path, age.as_millis().to_string())
            .map_err(|error| HostError::sys("write", &path, error))
    }

    /// Sets the maximum request size in bytes, within the driver's limit (queue/max_sectors_kb).
    ///
    /// # Errors
    /// [`HostError::Sys`].
    pub fn set_max_request_size(&self, bytes: u64) -> Result<(), HostError> {
        let path = self.sys("queue/max_sectors_kb");
        std::fs::write(&path, (bytes >> 10).to_string())
            .map_err(|error| HostError::sys("write", &path, error))
    }

    /// Replaces dead sockets with `sockets`, so that waiting requests resume. The kernel closes any
    /// socket that has no dead one to replace.
    ///
    /// # Errors
    /// [`HostError::Sys`]: EINVAL if the device no longer belongs to `backend`.
    pub fn reconnect(&self, backend: &str, sockets: &[OwnedFd]) -> Result<(), HostError> {
        let request = self.request(backend).nested(attr::SOCKETS, &descriptors(sockets));
        self.call("reconnect", cmd::RECONFIGURE, &request)
    }

    /// Resizes the device to `size` bytes.
    ///
    /// # Errors
    /// As [`Self::reconnect`].
    pub fn resize(&self, backend: &str, size: u64) -> Result<(), HostError> {
        let request = self.request(backend).u64(attr::SIZE_BYTES, size);
        self.call("resize", cmd::RECONFIGURE, &request)
    }

    /// Disconnects the device: in-flight requests fail and the sockets are closed. Idempotent.
    /// While other processes have the device open, it stays allocated but unusable.
    ///
    /// # Errors
    /// [`HostError::Sys`].
    pub fn disconnect(&self) -> Result<(), HostError> {
        match self.call(
            "disconnect",
            cmd::DISCONNECT,
            &Attributes::default().u32(attr::INDEX, self.index),
        ) {
            Err(error) if error.errno() == libc::EINVAL && !self.is_configured() => Ok(()),
            done => done,
        }
    }

    /// Whether any process has configured the device.
    #[must_use]
    pub fn is_configured(&self) -> bool {
        self.sys("pid").exists()
    }

    fn request(&self, backend: &str) -> Attributes {
        Attributes::default().u32(attr::INDEX, self.index).text(attr::BACKEND_IDENTIFIER, backend)
    }

    fn call(
        &self,
        action: &'static str,
        command: u8,
        request: &Attributes,
    ) -> Result<(), HostError> {
        call(command, request).map(drop).map_err(|error| HostError::sys(action, &self.path, error))
    }
}

fn call(command: u8, request: &Attributes) -> io::Result<Vec<u8>> {
    Family::open(FAMILY)?.call(command, request)
}

fn descriptors(sockets: &[OwnedFd]) -> Attributes {
    sockets.iter().fold(Attributes::default(), |all, socket| {
        let fd = socket.as_raw_fd().unsigned_abs();
        all.nested(attr::SOCK_ITEM, &Attributes::default().u32(attr::SOCK_FD, fd))
    })
}

/// Configured devices whose backend identifier starts with `prefix`, each with the rest of its
/// identifier, sorted by device number.
#[must_use]
pub fn find(prefix: &str) -> Vec<(NbdDevice, String)> {
    let Ok(entries) = std::fs::read_dir("/sys/block") else { return Vec::new() };
    let named = |entry: std::fs::DirEntry| {
        let name = entry.file_name();
        let device = NbdDevice::at(name.to_str()?.strip_prefix("nbd")?.parse().ok()?);
        let rest = device.text("backend")?.strip_prefix(prefix)?.to_owned();
        device.is_configured().then_some((device, rest))
    };
    let mut found: Vec<_> = entries.flatten().filter_map(named).collect();
    found.sort_by_key(|(device, _)| device.index);
    found
}
