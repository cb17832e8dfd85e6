//! TCP connections, with TLS where there are credentials.

use crate::holder::Holder;
use crate::shared::Credentials;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};
use tokio_util::either::Either;
use types::NodeId;

/// The first byte of TLS (RFC 8446, 5.1); HTTP/2 and the replica protocol begin with letters.
pub const HANDSHAKE: u8 = 22;

/// A node that can be reached again is connected to within this time.
const REDIAL: Duration = Duration::from_millis(150);

/// A connection.
pub type Stream = Either<TcpStream, TlsStream<TcpStream>>;

fn none_yet() -> io::Error {
    io::Error::other("there is no certificate yet")
}

async fn dial(address: SocketAddr) -> io::Result<TcpStream> {
    let stream = first_to_end(|| TcpStream::connect(address)).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// TCP repeats a lost SYN only after a second. So short attempts are made beside the first one, which a long cable needs.
async fn first_to_end<Attempt: Future>(attempt: impl Fn() -> Attempt) -> Attempt::Output {
    let others = async {
        sleep(REDIAL).await;
        loop {
            if let Ok(ended) = timeout(REDIAL, attempt()).await {
                break ended;
            }
        }
    };
    tokio::select! {
        biased;
        ended = attempt() => ended,
        ended = others => ended,
    }
}

/// Connects to `node` at `address`, or to whichever node is there. Without TLS if there are no `credentials`, or if the
/// handshake fails while the cluster is being taken over.
///
/// # Errors
/// Those of TCP and TLS; somebody else at that address.
pub async fn connect(
    credentials: Option<&Credentials>,
    address: SocketAddr,
    node: Option<NodeId>,
) -> io::Result<Stream> {
    let stream = dial(address).await?;
    let Some(credentials) = credentials else { return Ok(Either::Left(stream)) };
    let present = credentials.now().ok_or_else(none_yet)?;
    let connector = TlsConnector::from(Arc::clone(&present.client));
    match connector.connect(present.name(node), stream).await {
        Ok(stream) => Ok(Either::Right(stream.into())),
        Err(_) if credentials.admission().admits_plain() => dial(address).await.map(Either::Left),
        Err(error) => Err(error),
    }
}

/// Learns who has connected: nobody, if he speaks plain text while the cluster is being taken over.
///
/// # Errors
/// Those of TLS; somebody who is not of this cluster.
pub async fn accept(
    credentials: &Credentials,
    stream: TcpStream,
) -> io::Result<(Stream, Option<Holder>)> {
    let admission = credentials.admission();
    let mut first = [HANDSHAKE];
    stream.peek(&mut first).await?;
    if first != [HANDSHAKE] && admission.admits_plain() {
        return Ok((Either::Left(stream), None));
    }
    let present = credentials.now().ok_or_else(none_yet)?;
    let stream = TlsAcceptor::from(Arc::clone(&present.server)).accept(stream).await?;
    let holder = present.holder_of(stream.get_ref().1.peer_certificates());
    let holder = holder.ok_or_else(|| io::Error::other("a certificate of another cluster"))?;
    if let Holder::Node(node) = holder {
        // Before it is answered: it may refuse plain text from then on.
        admission.note_tls(node, true);
    }
    Ok((Either::Right(stream.into()), Some(holder)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::Instant;

    /// How long it takes over a cable that is mended after `cut`, with that `round_trip`; all in milliseconds.
    async fn time_to_connect(cut: u64, round_trip: u64) -> u128 {
        let begun = Instant::now();
        let attempt = || async {
            while begun.elapsed() < Duration::from_millis(cut) {
                sleep(Duration::from_secs(1)).await;
            }
            sleep(Duration::from_millis(round_trip)).await;
        };
        first_to_end(attempt).await;
        begun.elapsed().as_millis()
    }

    #[tokio::test(start_paused = true)]
    async fn a_lost_syn_costs_no_second_and_a_long_cable_nothing_more() {
        assert_eq!(time_to_connect(200, 1).await, 301);
        assert_eq!(time_to_connect(0, 400).await, 400);
    }
}
