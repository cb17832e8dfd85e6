//! Authenticates and authorizes readers of the metrics.

use credentials::{Credentials, Stream, Subject};
use std::io;
use tokio::net::TcpStream;

/// Access control for the metrics port.
#[derive(Clone, Debug)]
pub enum Access {
    /// TLS 1.3 with a client certificate from the same CA as these credentials of the controller.
    Certificates(Credentials),
    /// Plain HTTP without authentication.
    Open,
}

impl Access {
    /// Performs the handshake. Also returns the peer's subject if that subject may not read
    /// metrics.
    pub(super) async fn handshake(
        &self,
        stream: TcpStream,
    ) -> io::Result<(Stream, Option<Subject>)> {
        let Self::Certificates(own) = self else { return Ok((Stream::Left(stream), None)) };
        let own = own.current().ok_or_else(|| io::Error::other("there is no certificate yet"))?;
        // Only the current CA is used: Prometheus does not announce which CAs it trusts.
        let strict = Credentials::fixed(own.without_previous_ca().map_err(io::Error::other)?);
        let (stream, credentials::Peer { subject, .. }) =
            credentials::accept(&strict, stream).await?;
        let readers = [Subject::Scraper, Subject::Observer, Subject::Administrator];
        let denied = if readers.contains(&subject) { None } else { Some(subject) };
        Ok((stream, denied))
    }
}
