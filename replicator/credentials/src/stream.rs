//! TCP connections that use mutual TLS if there are credentials.

use crate::shared::Credentials;
use crate::subject::Subject;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};
use tokio_util::either::Either;
use types::NodeId;

/// A node that becomes reachable again is connected to within this time.
const REDIAL_INTERVAL: Duration = Duration::from_millis(150);

/// A plain or TLS connection.
pub type Stream = Either<TcpStream, TlsStream<TcpStream>>;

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

/// Like [`connect`], for a TCP connection that the caller has opened.
///
/// # Errors
/// The same as [`connect`].
pub async fn secure(
    credentials: Option<&Credentials>,
    stream: TcpStream,
    node: Option<NodeId>,
) -> io::Result<Stream> {
    let Some(credentials) = credentials else { return Ok(Either::Left(stream)) };
    let identity = credentials.current().ok_or_else(none_yet)?;
    let connector = TlsConnector::from(Arc::clone(&identity.client));
    Ok(Either::Right(connector.connect(identity.name(node), stream).await?.into()))
}

/// Performs the server side of the handshake and returns the client's subject.
///
/// # Errors
/// TLS errors, including a certificate of another cluster.
pub async fn accept(credentials: &Credentials, stream: TcpStream) -> io::Result<(Stream, Subject)> {
    let identity = credentials.current().ok_or_else(none_yet)?;
    let stream = TlsAcceptor::from(Arc::clone(&identity.server)).accept(stream).await?;
    let subject = identity.subject_of(stream.get_ref().1.peer_certificates());
    let subject =
        subject.ok_or_else(|| io::Error::other("the certificate belongs to another cluster"))?;
    Ok((Either::Right(stream.into()), subject))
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
