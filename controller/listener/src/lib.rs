//! The accept loop of all HTTP servers in `holdfast-controller`: the admission webhook, the metrics
//! exporter and the web UI. It serves an axum [`Router`] over HTTP/1.1, within [`Limits`].
//!
//! These servers share a process and its memory limit, so a peer must never be able to
//! hold an unbounded number of sockets, an unbounded amount of memory, or either for unbounded time.
//! `axum::serve` has no such limits, and no TLS.
//!
//! ```text
//!  accept ─► pending: handshake, then wait for a permit ─► served ─► closed
//!            at most `pending`; the oldest is dropped      at most `connections`
//! ```
#![forbid(unsafe_code)]

#[cfg(test)]
mod tests;

use axum::Router;
use axum::extract::DefaultBodyLimit;
use axum::http::Request;
use core::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use core::time::Duration;
use http_body_util::Limited;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::server::TlsStream;
use tower::ServiceExt;

/// Largest request line plus headers, in bytes.
const MAX_HEADER_BYTES: usize = 64 << 10;
/// Delay after a failed `accept`, which usually means that the process is out of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(500);

/// What the peers of one listening socket may use.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Connections served at once. HTTP/1.1 handles one request at a time on a connection, so this
    /// also limits concurrent requests.
    pub connections: usize,
    /// Connections that are in their handshake or wait to be served. At the limit the oldest one is
    /// closed: if new ones were refused instead, silent peers could lock out all others.
    pub pending: usize,
    /// Time allowed for the TLS handshake.
    pub handshake_timeout: Duration,
    /// Time allowed for the headers of each request to arrive. This is also the idle timeout
    /// between requests.
    pub header_timeout: Duration,
    /// How long a connection accepts further requests. With `None` it is closed after one.
    pub keep_alive: Option<Duration>,
    /// A connection is closed after this time even in the middle of a request, because the peer may
    /// never send the body or read the response.
    pub lifetime: Duration,
    /// Largest request body, in bytes.
    pub body_bytes: usize,
}

/// Listens on `address`. `[::]` stands for all addresses of both families, so on a kernel without
/// IPv6 it is replaced by `0.0.0.0`.
///
/// # Errors
/// Those of bind(2).
pub async fn bind(mut address: SocketAddr) -> io::Result<TcpListener> {
    if address.ip() == Ipv6Addr::UNSPECIFIED && TcpSocket::new_v6().is_err() {
        address.set_ip(Ipv4Addr::UNSPECIFIED.into());
    }
    TcpListener::bind(address).await
}

/// The handshake of plain HTTP, which does nothing.
pub async fn plain(stream: TcpStream) -> io::Result<(TcpStream, ())> {
    Ok((stream, ()))
}

/// The handshake of TLS without client certificates.
pub async fn tls(
    config: Arc<ServerConfig>,
    stream: TcpStream,
) -> io::Result<(TlsStream<TcpStream>, ())> {
    Ok((TlsAcceptor::from(config).accept(stream).await?, ()))
}

/// Serves `router` on `socket`. Never returns.
///
/// `handshake` turns each accepted socket into the stream to serve and a description of the peer,
/// which handlers receive as `Extension<Peer>`. If it fails, the connection is closed.
pub async fn serve<Handshake, Stream, Peer>(
    socket: TcpListener,
    limits: Limits,
    handshake: impl Fn(TcpStream) -> Handshake,
    router: Router,
) where
    Handshake: Future<Output = io::Result<(Stream, Peer)>> + Send + 'static,
    Stream: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    Peer: Clone + Send + Sync + 'static,
{
    // `Limits::body_bytes` replaces axum's own limit, which covers only some extractors.
    let router = router.layer(DefaultBodyLimit::disable());
    let permits = Arc::new(Semaphore::new(limits.connections));
    let mut pending = VecDeque::<AbortHandle>::new();
    loop {
        let (stream, address) = match socket.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, ?socket, "cannot accept an HTTP connection");
                sleep(ACCEPT_BACKOFF).await;
                continue;
            }
        };
        pending.retain(|task| !task.is_finished());
        if pending.len() >= limits.pending
            && let Some(oldest) = pending.pop_front()
        {
            oldest.abort();
        }
        // This fails only on a socket that is already broken, which the handshake then reports.
        let _ = stream.set_nodelay(true);
        let handshake = timeout(limits.handshake_timeout, handshake(stream));
        let permits = Arc::clone(&permits);
        let router = router.clone();
        let task = tokio::spawn(async move {
            let (stream, peer) = match handshake.await.unwrap_or_else(|late| Err(late.into())) {
                Ok(established) => established,
                Err(error) => return tracing::debug!(%error, %address, "handshake failed"),
            };
            let permit = permits.acquire_owned().await;
            // A task of its own, so that the connection no longer counts as pending.
            tokio::spawn(async move {
                let served = timeout(limits.lifetime, requests(stream, peer, limits, router));
                if let Err(error) = served.await.unwrap_or_else(|late| Err(late.into())) {
                    tracing::debug!(%error, %address, "HTTP connection failed");
                }
                drop(permit);
            });
        });
        pending.push_back(task.abort_handle());
    }
}

/// Serves the requests of one connection.
async fn requests(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    peer: impl Clone + Send + Sync + 'static,
    limits: Limits,
    router: Router,
) -> io::Result<()> {
    let service = service_fn(move |request: Request<Incoming>| {
        let mut request = request.map(|body| Limited::new(body, limits.body_bytes));
        request.extensions_mut().insert(peer.clone());
        router.clone().oneshot(request)
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(limits.header_timeout)
        .max_buf_size(MAX_HEADER_BYTES)
        .keep_alive(limits.keep_alive.is_some())
        .serve_connection(TokioIo::new(stream), service);
    tokio::pin!(connection);
    if let Some(keep_alive) = limits.keep_alive {
        if let Ok(result) = timeout(keep_alive, connection.as_mut()).await {
            return result.map_err(io::Error::other);
        }
        connection.as_mut().graceful_shutdown();
    }
    connection.await.map_err(io::Error::other)
}
