//! What the kernel has measured on a TCP connection (`TCP_INFO` in tcp(7)).

use nix::libc;
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::time::Duration;

/// The indexes of 32-bit fields in `struct tcp_info` of include/uapi/linux/tcp.h, to which Linux only
/// ever appends. The C library's copy of the struct lacks most of them.
const TOTAL_RETRANS: usize = 25;
const MIN_RTT: usize = 37;
const DATA_SEGS_IN: usize = 38;
const DATA_SEGS_OUT: usize = 39;
const DSACK_DUPS: usize = 54;

/// The counters of one connection, since it was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TcpInfo {
    pub least_round_trip: Duration,
    /// Segments with data.
    pub sent: u32,
    pub received: u32,
    /// Segments that were sent again, except those that had only been late.
    pub lost: u32,
}

impl TcpInfo {
    /// # Errors
    /// If `socket` is no TCP socket.
    pub fn of(socket: &impl AsFd) -> io::Result<Self> {
        let mut fields = [0_u32; DSACK_DUPS + 1];
        let mut length = size_of_val(&fields) as libc::socklen_t;
        // SAFETY: the kernel writes at most `length` bytes, which is the size of `fields`, and any
        // bytes are valid integers.
        let result = unsafe {
            libc::getsockopt(
                socket.as_fd().as_raw_fd(),
                libc::IPPROTO_TCP,
                libc::TCP_INFO,
                fields.as_mut_ptr().cast(),
                &raw mut length,
            )
        };
        nix::errno::Errno::result(result)?;
        Ok(Self {
            least_round_trip: Duration::from_micros(fields[MIN_RTT].into()),
            sent: fields[DATA_SEGS_OUT],
            received: fields[DATA_SEGS_IN],
            lost: fields[TOTAL_RETRANS].saturating_sub(fields[DSACK_DUPS]),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read as _, Write as _};
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn segments_are_counted_in_each_direction() -> io::Result<()> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let mut client = TcpStream::connect(listener.local_addr()?)?;
        let (mut server, _) = listener.accept()?;
        for _ in 0..3 {
            client.write_all(b"x")?;
            server.read_exact(&mut [0])?;
        }
        let sender = TcpInfo::of(&client)?;
        let receiver = TcpInfo::of(&server)?;
        assert!(sender.sent >= 3 && receiver.received >= 3, "{sender:?} {receiver:?}");
        assert_eq!((sender.received, receiver.sent), (0, 0));
        assert!(!sender.least_round_trip.is_zero());
        Ok(())
    }
}
