//! Sockets made ready for a ring: blocking mode, close-on-exec, no delay.

use crate::ring::Fd;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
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

/// Takes a socket into a ring's hands: a ring waits by itself, and O_NONBLOCK (set by tokio, for
/// instance) would turn that waiting into EAGAIN.
pub fn into_ring(fd: OwnedFd) -> io::Result<Fd> {
    set_blocking(&fd, true)?;
    Ok(Arc::new(fd))
}

/// Sends what a connected socket takes without waiting, and takes that off `bufs`. The rest is for [`crate::Op::Send`], which
/// also tells what is wrong if something is.
pub fn send_at_once(fd: &Fd, bufs: &mut Vec<Buf>) {
    let (fd, flags) = (fd.as_raw_fd(), MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL);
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

/// Whether the other side has shut a connected socket down, both ways; what it sent before may still
/// wait to be received.
pub fn is_shut_down(fd: &impl AsFd) -> bool {
    let mut fds = [PollFd::new(fd.as_fd(), PollFlags::empty())];
    let looked = poll(&mut fds, PollTimeout::ZERO).is_ok();
    looked && fds[0].revents().is_some_and(|events| events.intersects(PollFlags::POLLHUP))
}

pub(crate) fn set_blocking(fd: &impl AsFd, blocking: bool) -> io::Result<()> {
    let mut flags = OFlag::from_bits_retain(fcntl(fd, FcntlArg::F_GETFL)?);
    flags.set(OFlag::O_NONBLOCK, !blocking);
    fcntl(fd, FcntlArg::F_SETFL(flags))?;
    Ok(())
}
