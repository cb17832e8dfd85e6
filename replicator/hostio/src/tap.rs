//! TAP interfaces, through which a process receives and sends Ethernet frames.

use nix::errno::Errno;
use nix::libc;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;

/// A read buffer of this many bytes holds any frame with its header.
pub const MAX_FRAME: usize = 65 << 10;

/// Creates the interface `name` in the caller's network namespace. It exists until the file is
/// closed or the interface is deleted.
///
/// Each read or write transfers one frame behind a `virtio_net_hdr`. Segmentation offload is on, so
/// a frame may carry up to 64 KiB of a TCP stream.
///
/// # Errors
/// `InvalidInput` if `name` has more than 15 bytes, EBUSY if it is in use, or EPERM.
pub fn create(name: &str) -> io::Result<File> {
    if name.len() >= libc::IFNAMSIZ {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    let tap = OpenOptions::new().read(true).write(true).open("/dev/net/tun")?;
    // SAFETY: ifreq is integers and pointers, for which all-zero is a valid value.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    for (to, byte) in request.ifr_name.iter_mut().zip(name.bytes()) {
        *to = libc::c_char::from_ne_bytes([byte]);
    }
    request.ifr_ifru.ifru_flags = (libc::IFF_TAP | libc::IFF_NO_PI | libc::IFF_VNET_HDR) as i16;
    // SAFETY: TUNSETIFF reads and writes one ifreq, which outlives the call.
    Errno::result(unsafe { libc::ioctl(tap.as_raw_fd(), libc::TUNSETIFF, &raw mut request) })?;
    let offloads = libc::c_ulong::from(libc::TUN_F_CSUM | libc::TUN_F_TSO4);
    // SAFETY: TUNSETOFFLOAD takes its argument by value.
    Errno::result(unsafe { libc::ioctl(tap.as_raw_fd(), libc::TUNSETOFFLOAD, offloads) })?;
    Ok(tap)
}
