//! Kernel TLS 1.3 (Linux, Documentation/networking/tls.rst). Once a socket has keys, the kernel
//! encrypts and decrypts records, and the caller sends and receives plaintext. No function here
//! waits for the peer.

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
    Send,
    Receive,
}

/// AES-128-GCM state for one direction.
#[derive(Default)]
pub struct Key {
    pub key: [u8; 16],
    /// The per-direction IV (RFC 8446, 5.3).
    pub iv: [u8; 12],
    /// Sequence number of the next record.
    pub sequence: u64,
}

/// Checks on a loopback connection that the kernel supports setting and updating keys (Linux 6.14
/// and newer).
///
/// # Errors
/// `ENOENT` without the `tls` module, `EBUSY` if keys cannot be updated, or a TCP error.
pub fn probe() -> io::Result<()> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let socket = TcpStream::connect_timeout(&listener.local_addr()?, Duration::from_millis(200))?;
    prepare(&socket)?;
    [Direction::Send, Direction::Receive]
        .repeat(2)
        .into_iter()
        .try_for_each(|direction| set_key(&socket, direction, &Key::default()))
}

/// Prepares a connected socket for [`set_key`]. Until a key is set, the socket works as before,
/// even if this fails.
pub fn prepare(socket: &impl AsFd) -> io::Result<()> {
    Ok(setsockopt(socket, TcpUlp::default(), b"tls")?)
}

/// Sets or updates a key. Call it only between two records, with no operation in flight in that
/// direction.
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
/// `WouldBlock` if the socket is full; nothing was sent. After any other error the socket is
/// unusable.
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
    let mut iov =
        libc::iovec { iov_base: message.as_ptr().cast_mut().cast(), iov_len: message.len() };
    header.msg_iov = &raw mut iov;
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

/// Receives the control record that made an ordinary receive fail with `EIO`, truncated to the
/// length of `buf`.
///
/// # Errors
/// `InvalidData` if it is not a handshake record, for example an alert.
pub fn receive_handshake<'b>(socket: &impl AsFd, buf: &'b mut [u8]) -> io::Result<&'b [u8]> {
    let mut iovs = [IoSliceMut::new(buf)];
    let mut control = nix::cmsg_space!(u8);
    let fd = socket.as_fd().as_raw_fd();
    let record = recvmsg::<()>(fd, &mut iovs, Some(&mut control), MsgFlags::MSG_DONTWAIT)?;
    let kind = record.cmsgs()?.next();
    let bytes = record.bytes;
    match kind {
        Some(ControlMessageOwned::TlsGetRecordType(TlsGetRecordType::Handshake)) => {
            Ok(&buf[..bytes])
        }
        _ => Err(io::ErrorKind::InvalidData.into()),
    }
}
