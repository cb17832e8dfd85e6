//! Prepares sockets for use with a ring: blocking mode, close-on-exec and TCP_NODELAY.

use crate::ring::Fd;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::libc;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockType, send, sendmsg, setsockopt, socket, sockopt,
};
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::sync::Arc;
use types::Buf;

/// An unconnected TCP socket for [`crate::Op::Connect`], with TCP_NODELAY.
pub fn tcp_socket(addr: &SocketAddr) -> io::Result<Fd> {
    let family = if addr.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    let fd = socket(family, SockType::Stream, SockFlag::SOCK_CLOEXEC, None)?;
    setsockopt(&fd, sockopt::TcpNoDelay, &true)?;
    Ok(Arc::new(fd))
}

/// Sets TCP_NODELAY on an accepted or std socket.
pub fn set_nodelay(fd: &impl AsFd) -> io::Result<()> {
    setsockopt(fd, sockopt::TcpNoDelay, &true)?;
    Ok(())
}

/// Makes the kernel notice a peer that has vanished silently, and resend lost segments soon. If an option
/// cannot be set, that only takes longer.
pub fn detect_losses_early(socket: &impl AsFd) {
    let _ = setsockopt(socket, sockopt::KeepAlive, &true);
    let _ = setsockopt(socket, sockopt::TcpKeepIdle, &5);
    let _ = setsockopt(socket, sockopt::TcpKeepInterval, &5);
    let _ = setsockopt(socket, sockopt::TcpUserTimeout, &10_000);
    // A connection with fewer than four segments in flight recovers from a loss only by a timeout. Those
    // double by default, so four losses in a row at a full switch would silence it for 3 s.
    let on: libc::c_int = 1;
    // SAFETY: the kernel reads only the given number of bytes, which is the size of `on`.
    unsafe {
        libc::setsockopt(
            socket.as_fd().as_raw_fd(),
            libc::IPPROTO_TCP,
            libc::TCP_THIN_LINEAR_TIMEOUTS,
            (&raw const on).cast(),
            size_of_val(&on) as libc::socklen_t,
        );
    }
}

/// Prepares a socket for a ring by clearing O_NONBLOCK (which tokio sets, for example). The ring
/// does the waiting, and that flag would make operations fail with EAGAIN instead.
pub fn into_ring(fd: OwnedFd) -> io::Result<Fd> {
    set_blocking(&fd, true)?;
    Ok(Arc::new(fd))
}

/// See [`crate::Ring::send_at_once`].
pub fn send_at_once(fd: &Fd, bufs: &mut Vec<Buf>) {
    let fd = fd.as_raw_fd();
    let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL;
    let sent = if let [only] = &bufs[..] {
        send(fd, only.as_slice(), flags)
    } else {
        let slices: Vec<_> = bufs.iter().map(|buf| IoSlice::new(buf.as_slice())).collect();
        sendmsg::<()>(fd, &slices, &[], flags, None)
    };
    let mut sent = sent.unwrap_or(0);
    bufs.retain_mut(|buf| {
        let gone = sent.min(buf.len());
        sent -= gone;
        *buf = buf.slice(gone..buf.len());
        !buf.is_empty()
    });
}

/// See [`crate::Ring::is_shut_down`].
pub fn is_shut_down(fd: &impl AsFd) -> bool {
    let mut fds = [PollFd::new(fd.as_fd(), PollFlags::empty())];
    let polled = poll(&mut fds, PollTimeout::ZERO).is_ok();
    polled && fds[0].revents().is_some_and(|events| events.intersects(PollFlags::POLLHUP))
}

pub(crate) fn set_blocking(fd: &impl AsFd, blocking: bool) -> io::Result<()> {
    let mut flags = OFlag::from_bits_retain(fcntl(fd, FcntlArg::F_GETFL)?);
    flags.set(OFlag::O_NONBLOCK, !blocking);
    fcntl(fd, FcntlArg::F_SETFL(flags))?;
    Ok(())
}
