//! The protocol between two relays. The client sends a [`Hello`] and the server an [`Answer`], each as
//! JSON behind a big-endian 16-bit length. After that, the connection carries NFS unchanged. Unknown
//! fields are ignored, so a later release can add some.

use core::time::Duration;
use nix::sys::socket::{setsockopt, sockopt};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use types::VolumeId;

/// The limit for TCP, TLS, the hello and its answer together.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The buffer for each direction of a connection, in bytes.
pub const BUFFER: usize = 256 << 10;
/// A silent connection is replaced after this many seconds. After a long outage, TCP's own backoff
/// would outlast the NFS lease.
const SILENCE_SECONDS: u32 = 10;

/// A connection between two relays: TLS, plain TCP, or a pipe within the process.
pub trait Connection: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Connection for T {}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    pub volume: VolumeId,
    /// Must be the node in the client's certificate.
    pub node: u64,
    pub session: u64,
    /// The newest epoch that the client knows. A server that does not know it may have been replaced.
    pub epoch: u64,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    Accepted,
    /// Never final: only Raft tells a client that its session has ended.
    Refused(String),
}

pub async fn send(connection: &mut impl Connection, message: &impl Serialize) -> io::Result<()> {
    let json = serde_json::to_vec(message)?;
    let length = u16::try_from(json.len()).map_err(io::Error::other)?;
    connection.write_all(&[&length.to_be_bytes()[..], &json].concat()).await?;
    connection.flush().await
}

pub async fn receive<T: DeserializeOwned>(connection: &mut impl Connection) -> io::Result<T> {
    let mut json = vec![0; connection.read_u16().await?.into()];
    connection.read_exact(&mut json).await?;
    Ok(serde_json::from_slice(&json)?)
}

/// Prepares a socket between two nodes.
pub fn configure(socket: &TcpStream) -> io::Result<()> {
    setsockopt(socket, sockopt::KeepAlive, &true)?;
    setsockopt(socket, sockopt::TcpKeepIdle, &(SILENCE_SECONDS / 2))?;
    setsockopt(socket, sockopt::TcpKeepInterval, &1)?;
    setsockopt(socket, sockopt::TcpUserTimeout, &(SILENCE_SECONDS * 1000))?;
    socket.set_nodelay(true)
}

/// Prepares a socket for rustls, which would make a system call for every 4 KiB that it reads.
pub fn buffered(socket: impl Connection) -> impl Connection {
    BufReader::with_capacity(BUFFER, socket)
}

/// Waits for data, and reads all that has arrived. TLS returns one record of 16 KiB at a time, and
/// passing each on by itself would wake the receiver as often. Returns 0 at the end. Cancel safe.
pub async fn read_available(
    from: &mut (impl AsyncRead + Unpin),
    buffer: &mut [u8],
) -> io::Result<usize> {
    let mut length = from.read(buffer).await?;
    while length > 0 && length < buffer.len() {
        tokio::select! {
            biased;
            more = from.read(&mut buffer[length..]) => match more {
                // The next call finds the connection closed.
                Ok(0) | Err(_) => break,
                Ok(more) => length += more,
            },
            () = std::future::ready(()) => break,
        }
    }
    Ok(length)
}
