//! Connections that use mutual TLS if there are credentials.

use crate::identity::Peer;
use crate::shared::Credentials;
use crate::subject::Subject;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, BufReader};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::{sleep, timeout};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};
use tokio_util::either::Either;
use types::NodeId;

/// A node that becomes reachable again is connected to within this time.
const REDIAL_INTERVAL: Duration = Duration::from_millis(150);

/// The first byte of every TLS connection (RFC 8446, 5.1).
const HANDSHAKE_RECORD: u8 = 22;

/// A plain or TLS connection.
pub type Stream<S = TcpStream> = Either<S, TlsStream<S>>;

fn none_yet() -> io::Error {
    io::Error::other("there is no certificate yet")
}

async fn dial(address: SocketAddr) -> io::Result<TcpStream> {
    let stream = first_to_finish(|| TcpStream::connect(address)).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// TCP retransmits a lost SYN only after one second, so short attempts are made in parallel to the
/// first. The first attempt keeps running, because a high-latency path needs it.
async fn first_to_finish<Attempt: Future>(attempt: impl Fn() -> Attempt) -> Attempt::Output {
    let others = async {
        sleep(REDIAL_INTERVAL).await;
        loop {
            if let Ok(result) = timeout(REDIAL_INTERVAL, attempt()).await {
                break result;
            }
        }
    };
    tokio::select! {
        biased;
        result = attempt() => result,
        result = others => result,
    }
}

/// Connects to `node` at `address`, or to any node if `node` is `None`. Uses plain TCP if there are
/// no `credentials`.
///
/// # Errors
/// TCP and TLS errors, including an unexpected peer at that address.
pub async fn connect(
    credentials: Option<&Credentials>,
    address: SocketAddr,
    node: Option<NodeId>,
) -> io::Result<Stream> {
    secure(credentials, dial(address).await?, node).await
}

/// Like [`connect`], for a connection that the caller has opened.
///
/// # Errors
/// TCP and TLS errors, including an unexpected peer.
pub async fn secure<S: AsyncRead + AsyncWrite + Unpin>(
    credentials: Option<&Credentials>,
    stream: S,
    node: Option<NodeId>,
) -> io::Result<Stream<S>> {
    let Some(credentials) = credentials else { return Ok(Either::Left(stream)) };
    let identity = credentials.current().ok_or_else(none_yet)?;
    let connector = TlsConnector::from(Arc::clone(&identity.client));
    let stream = connector.connect(identity.name(node), stream).await?;
    // Its address may still be configured, and it must not answer in the place of a member.
    if let Some(Subject::Node(server)) = identity.subject_of(stream.get_ref().1.peer_certificates())
        && credentials.removed_nodes().contains(server)
    {
        return Err(io::Error::other(format!("node {server} was removed from the cluster")));
    }
    Ok(Either::Right(stream.into()))
}

/// Connects to a replicator's Unix socket. Without TLS the caller has the rights of that node, so TLS is used
/// only to present the certificate of a user or role.
///
/// # Errors
/// The errors of the socket.
pub async fn connect_unix(
    credentials: Option<&Credentials>,
    path: &Path,
) -> io::Result<Stream<UnixStream>> {
    let identity = credentials.and_then(Credentials::current);
    let adds_no_rights = identity.is_some_and(|own| {
        matches!(own.subject, Subject::Node(_)) || !own.is_valid(SystemTime::now())
    });
    if !adds_no_rights {
        match secure(credentials, UnixStream::connect(path).await?, None).await {
            // The daemon has no valid certificate. It can still say what is wrong,
            // and the permissions of the path authenticate it.
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                tracing::debug!(%error, path = %path.display(), "continuing without a certificate");
            }
            result => return result,
        }
    }
    UnixStream::connect(path).await.map(Either::Left)
}

/// Waits for the client's first byte, and leaves it in the buffer.
///
/// # Errors
/// The errors of the socket.
pub async fn starts_with_tls(stream: &mut BufReader<UnixStream>) -> io::Result<bool> {
    Ok(stream.fill_buf().await?.first() == Some(&HANDSHAKE_RECORD))
}

/// Performs the server side of the handshake and returns what the client's certificate says.
///
/// # Errors
/// TLS errors, including a certificate of another cluster.
pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
    credentials: &Credentials,
    stream: S,
) -> io::Result<(Stream<S>, Peer)> {
    let identity = credentials.current().ok_or_else(none_yet)?;
    let stream = TlsAcceptor::from(Arc::clone(&identity.server)).accept(stream).await?;
    let certificates = stream.get_ref().1.peer_certificates().unwrap_or_default();
    let peer = certificates.first().and_then(|certificate| identity.peer(certificate));
    let peer =
        peer.ok_or_else(|| io::Error::other("the certificate belongs to another cluster"))?;
    Ok((Either::Right(stream.into()), peer))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::Instant;

    /// The time to connect over a network that is down for `cut` and has this `round_trip`; all in
    /// milliseconds.
    async fn time_to_connect(cut: u64, round_trip: u64) -> u128 {
        let begun = Instant::now();
        let attempt = || async {
            while begun.elapsed() < Duration::from_millis(cut) {
                sleep(Duration::from_secs(1)).await;
            }
            sleep(Duration::from_millis(round_trip)).await;
        };
        first_to_finish(attempt).await;
        begun.elapsed().as_millis()
    }

    #[tokio::test(start_paused = true)]
    async fn lost_syn_is_retried_early_and_high_latency_still_connects() {
        assert_eq!(time_to_connect(200, 1).await, 301);
        assert_eq!(time_to_connect(0, 400).await, 400);
    }
}
