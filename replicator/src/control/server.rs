//! Listening: TCP and Unix sockets whose clients are not trusted to speak, or to stop speaking.

#[cfg(test)]
mod tests;

use super::events::Events;
use super::rights::Caller;
use core::net::SocketAddr;
use core::pin::Pin;
use core::task::{Context, Poll};
use core::time::Duration;
use credentials::{Credentials, Lobby, Stream};
use std::io;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UnixListener, UnixStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{Sleep, timeout};
use tonic::transport::server::Connected;

/// Connections of one listener at a time; others wait in the lobby.
const CONNECTIONS: usize = 512;
/// A client that has not said its first words by then is sent away.
const FIRST_BYTES: Duration = Duration::from_secs(5);
/// Length of the HTTP/2 client preface (RFC 9113, 3.4).
const PREFACE: usize = 24;
/// Pause after a failed accept (out of file descriptors): it fails again at once otherwise.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Why nothing can be listened to.
#[derive(Debug, Error)]
pub enum ListenError {
    /// TCP.
    #[error("cannot listen on control_address {address}: {source}")]
    Tcp {
        /// Where.
        address: SocketAddr,
        /// Why.
        #[source]
        source: io::Error,
    },
    /// Unix socket.
    #[error("cannot listen on control_socket {}: {source}", path.display())]
    Unix {
        /// Where.
        path: PathBuf,
        /// Why.
        #[source]
        source: io::Error,
    },
    /// Somebody answers on the Unix socket.
    #[error("control_socket {} is in use by another process", path.display())]
    InUse {
        /// Where.
        path: PathBuf,
    },
    /// What is there is not a socket; it is left alone.
    #[error("control_socket {} exists and is not a socket", path.display())]
    NotASocket {
        /// Where.
        path: PathBuf,
    },
}

impl ListenError {
    /// Whether somebody else listens there.
    pub(crate) fn is_in_use(&self) -> bool {
        match self {
            Self::Tcp { source, .. } => source.kind() == io::ErrorKind::AddrInUse,
            other => matches!(other, Self::InUse { .. }),
        }
    }
}

/// A connection that must say its first bytes in time, and that counts against the limit.
pub(crate) struct Guarded<S> {
    stream: S,
    caller: Caller,
    /// They say when plain text is over.
    credentials: Option<Credentials>,
    /// Until the preface is there.
    deadline: Option<Pin<Box<Sleep>>>,
    seen: usize,
    _permit: OwnedSemaphorePermit,
}

impl<S> Guarded<S> {
    fn new(
        (stream, caller): (S, Caller),
        credentials: Option<Credentials>,
        permit: OwnedSemaphorePermit,
    ) -> Self {
        let deadline = Some(Box::pin(tokio::time::sleep(FIRST_BYTES)));
        Self { stream, caller, credentials, deadline, seen: 0, _permit: permit }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Guarded<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let closed = |credentials: &Credentials| !credentials.admission().admits_plain();
        if this.caller == Caller::Anybody && this.credentials.as_ref().is_some_and(closed) {
            return Poll::Ready(Err(io::ErrorKind::PermissionDenied.into()));
        }
        let before = buf.filled().len();
        let read = Pin::new(&mut this.stream).poll_read(context, buf);
        if let Some(deadline) = &mut this.deadline {
            this.seen += buf.filled().len() - before;
            if this.seen >= PREFACE {
                this.deadline = None;
            } else if deadline.as_mut().poll(context).is_ready() {
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
        }
        read
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Guarded<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().stream).poll_write(context, buf)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(context)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().stream).poll_write_vectored(context, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

impl<S> Connected for Guarded<S> {
    type ConnectInfo = Caller;

    fn connect_info(&self) -> Caller {
        self.caller
    }
}

/// Listens on TCP.
///
/// # Errors
/// [`ListenError::Tcp`].
pub fn listen_tcp(address: SocketAddr) -> Result<TcpListener, ListenError> {
    let listen = || {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        // A daemon that starts again must not wait for the connections of the former to time out.
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        socket.listen(256)
    };
    listen().map_err(|source| ListenError::Tcp { address, source })
}

/// Listens on a Unix socket for root; one that a killed daemon left is replaced.
///
/// # Errors
/// [`ListenError`].
pub async fn listen_unix(path: &Path) -> Result<UnixListener, ListenError> {
    let refuse = |source| ListenError::Unix { path: path.to_owned(), source };
    match std::fs::symlink_metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(refuse(error)),
        Ok(metadata) if !metadata.file_type().is_socket() => {
            return Err(ListenError::NotASocket { path: path.to_owned() });
        }
        Ok(_) => match UnixStream::connect(path).await {
            Ok(_) => return Err(ListenError::InUse { path: path.to_owned() }),
            Err(_) => std::fs::remove_file(path).map_err(refuse)?,
        },
    }
    if let Some(parent) = path.parent() {
        std::fs::create_dir_all(parent).map_err(refuse)?;
    }
    let listener = UnixListener::bind(path).map_err(refuse)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600)).map_err(refuse)?;
    Ok(listener)
}

/// What can be accepted from.
pub(crate) trait Listener: Send + 'static {
    /// Somebody who has connected.
    type Guest: Send + 'static;
    /// A connection.
    type Stream: Send + 'static;
    /// What guests are shown.
    fn credentials(&self) -> Option<Credentials> {
        None
    }
    /// Waits for somebody.
    fn accept(&self) -> impl Future<Output = io::Result<Self::Guest>> + Send;
    /// Learns who he is, which may take as long as he likes.
    fn greet(
        &self,
        guest: Self::Guest,
    ) -> impl Future<Output = io::Result<(Self::Stream, Caller)>> + Send + 'static;
}

/// The control address.
pub(crate) struct Door {
    /// Bound to it.
    pub listener: TcpListener,
    /// None in a cluster without certificates.
    pub credentials: Option<Credentials>,
    /// Hear of who was refused.
    pub events: Events,
}

impl Listener for Door {
    type Guest = (TcpStream, SocketAddr);
    type Stream = Stream;

    fn credentials(&self) -> Option<Credentials> {
        self.credentials.clone()
    }

    async fn accept(&self) -> io::Result<Self::Guest> {
        let (stream, address) = self.listener.accept().await?;
        stream.set_nodelay(true)?;
        Ok((stream, address))
    }

    fn greet(
        &self,
        (stream, address): Self::Guest,
    ) -> impl Future<Output = io::Result<(Stream, Caller)>> + Send + 'static {
        let (credentials, events) = (self.credentials.clone(), self.events.clone());
        async move {
            let Some(credentials) = credentials else {
                return Ok((Stream::Left(stream), Caller::Anybody));
            };
            let met = credentials::accept(&credentials, stream).await;
            let (stream, holder) = met.inspect_err(|error| {
                // Who hangs up was not refused: a probe of the port, or a caller that has asked another node.
                if matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::Other) {
                    let message = format!("the control port refused {address}: {error}");
                    events.refusal("connection_refused", &message);
                }
            })?;
            Ok((stream, holder.map_or(Caller::Anybody, Caller::Known)))
        }
    }
}

impl Listener for UnixListener {
    type Guest = UnixStream;
    type Stream = UnixStream;

    async fn accept(&self) -> io::Result<UnixStream> {
        Self::accept(self).await.map(|(stream, _)| stream)
    }

    fn greet(
        &self,
        stream: UnixStream,
    ) -> impl Future<Output = io::Result<(UnixStream, Caller)>> + Send + 'static {
        core::future::ready(Ok((stream, Caller::Local)))
    }
}

/// Accepts, at most [`CONNECTIONS`] at a time, until the receiver is dropped.
pub(crate) fn accept<L: Listener>(listener: L) -> mpsc::Receiver<io::Result<Guarded<L::Stream>>> {
    let (connections, accepted) = mpsc::channel(1);
    let limit = Arc::new(Semaphore::new(CONNECTIONS));
    tokio::spawn(async move {
        let mut lobby = Lobby::default();
        loop {
            let accept = tokio::select! {
                accept = listener.accept() => accept,
                () = connections.closed() => return,
            };
            match accept {
                Ok(guest) => {
                    let (greeting, connections) = (listener.greet(guest), connections.clone());
                    let (limit, credentials) = (Arc::clone(&limit), listener.credentials());
                    lobby.seat(async move {
                        if let Ok(Ok(met)) = timeout(FIRST_BYTES, greeting).await
                            && let Ok(permit) = limit.acquire_owned().await
                        {
                            // Nobody listens only while the daemon ends.
                            let _ =
                                connections.send(Ok(Guarded::new(met, credentials, permit))).await;
                        }
                    });
                }
                Err(error) => {
                    tracing::warn!(%error, "a connection could not be accepted");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    });
    accepted
}
