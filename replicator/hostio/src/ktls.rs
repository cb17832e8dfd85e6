//! The kernel's record layer of TLS 1.3 (Linux, Documentation/networking/tls.rst): a socket that was given keys takes and gives
//! plain bytes. Nothing here waits for the peer.

use nix::libc;
use nix::sys::socket::sockopt::{TcpTlsRx, TcpTlsTx, TcpUlp, TlsCryptoInfo};
use nix::sys::socket::{ControlMessageOwned, MsgFlags, TlsGetRecordType, recvmsg, setsockopt};
use std::io::{self, IoSliceMut};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::fd::{AsFd, AsRawFd};
use std::time::Duration;

/// The content type of handshake records (RFC 8446, 5.1).
const HANDSHAKE: u8 = 22;

/// One half of a connection.
#[derive(Clone, Copy, Debug)]
pub enum Direction {
    /// What this side sends.
    Send,
    /// What it receives.
    Receive,
}

/// AES-128-GCM for one direction.
#[derive(Default)]
pub struct Key {
    /// The traffic key.
    pub key: [u8; 16],
    /// Its IV (RFC 8446, 5.3).
    pub iv: [u8; 12],
    /// Number of the next record.
    pub sequence: u64,
}

/// Finds out on loopback whether this kernel takes keys and also changes them, as Linux does from 6.14 on.
///
/// # Errors
/// `ENOENT` without the module `tls`, `EBUSY` if keys cannot be changed; those of TCP.
pub fn probe() -> io::Result<()> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let socket = TcpStream::connect_timeout(&listener.local_addr()?, Duration::from_millis(200))?;
    prepare(&socket)?;
    [Direction::Send, Direction::Receive]
        .repeat(2)
        .into_iter()
        .try_for_each(|direction| set_key(&socket, direction, &Key::default()))
}

/// Makes a connected socket ready for [`set_key`]. Until then it works as before, also if this fails.
pub fn prepare(socket: &impl AsFd) -> io::Result<()> {
    Ok(setsockopt(socket, TcpUlp::default(), b"tls")?)
}

/// Sets or changes a key, between two records and while no operation in that direction is under way.
pub fn set_key(socket: &impl AsFd, direction: Direction, key: &Key) -> io::Result<()> {
    let [a, b, c, d, iv @ ..] = key.iv;
    let info = TlsCryptoInfo::Aes128Gcm(libc::tls12_crypto_info_aes_gcm_128 {
        info: libc::tls_crypto_info {
            version: libc::TLS_1_3_VERSION,
            cipher_type: libc::TLS_CIPHER_AES_GCM_128,
        },
        iv,
        key: key.key,
        salt: [a, b, c, d],
        rec_seq: key.sequence.to_be_bytes(),
    });
    Ok(match direction {
        Direction::Send => setsockopt(socket, TcpTlsTx, &info),
        Direction::Receive => setsockopt(socket, TcpTlsRx, &info),
    }?)
}

/// Sends a short `message` as a handshake record.
///
/// # Errors
/// `WouldBlock`: the socket is full, and nothing was sent. After any other it is of no use.
pub fn send_handshake(socket: &impl AsFd, message: &[u8]) -> io::Result<()> {
    /// A control message of one byte, as `CMSG_DATA` and `CMSG_SPACE` lay it out.
    #[repr(C)]
    struct RecordType(libc::cmsghdr, u8);
    // SAFETY: both are integers and pointers, for which all-zero is a valid value.
    let (mut control, mut header): (RecordType, libc::msghdr) = unsafe { core::mem::zeroed() };
    control.0.cmsg_len = (size_of::<libc::cmsghdr>() + 1) as _;
    control.0.cmsg_level = libc::SOL_TLS;
    control.0.cmsg_type = libc::TLS_SET_RECORD_TYPE;
    control.1 = HANDSHAKE;
    let mut piece =
        libc::iovec { iov_base: message.as_ptr().cast_mut().cast(), iov_len: message.len() };
    header.msg_iov = &raw mut piece;
    header.msg_iovlen = 1;
    header.msg_control = (&raw mut control).cast();
    header.msg_controllen = size_of::<RecordType>() as _;
    let flags = libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL;
    // SAFETY: all that `header` points to outlives the call, has the lengths given, and is only read.
    let sent = unsafe { libc::sendmsg(socket.as_fd().as_raw_fd(), &raw const header, flags) };
    match usize::try_from(sent) {
        Ok(sent) if sent == message.len() => Ok(()),
        Ok(_) => Err(io::ErrorKind::WriteZero.into()),
        Err(_) => Err(io::Error::last_os_error()),
    }
}

/// Takes the record for which an ordinary receive has failed with `EIO`; returns as much of it as `buf` holds.
///
/// # Errors
/// `InvalidData` if it is no handshake record: an alert, for one.
pub fn receive_handshake<'b>(socket: &impl AsFd, buf: &'b mut [u8]) -> io::Result<&'b [u8]> {
    let (mut pieces, mut control) = ([IoSliceMut::new(buf)], nix::cmsg_space!(u8));
    let fd = socket.as_fd().as_raw_fd();
    let record = recvmsg::<()>(fd, &mut pieces, Some(&mut control), MsgFlags::MSG_DONTWAIT)?;
    let (kind, bytes) = (record.cmsgs()?.next(), record.bytes);
    match kind {
        Some(ControlMessageOwned::TlsGetRecordType(TlsGetRecordType::Handshake)) => {
            Ok(&buf[..bytes])
        }
        _ => Err(io::ErrorKind::InvalidData.into()),
    }
}
