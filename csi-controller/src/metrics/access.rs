//! Who may read the metrics.

use credentials::{Credentials, Holder, Stream};
use std::io;
use tokio::net::TcpStream;

/// How the metrics' port is guarded.
#[derive(Clone, Debug)]
pub enum Access {
    /// TLS 1.3, for those with a certificate of the same authority as these credentials of the controller.
    Certificates(Credentials),
    /// Plain HTTP, for anybody.
    Open,
}

impl Access {
    /// The connection after its handshake, and who is there if he may not read.
    pub(super) async fn greet(&self, stream: TcpStream) -> io::Result<(Stream, Option<Holder>)> {
        let Self::Certificates(own) = self else { return Ok((Stream::Left(stream), None)) };
        let own = own.now().ok_or_else(|| io::Error::other("there is no certificate yet"))?;
        // No plain text during a takeover, and no former authority: Prometheus does not say which one it trusts.
        let strict = Credentials::fixed(own.alone().map_err(io::Error::other)?);
        let (stream, holder) = credentials::accept(&strict, stream).await?;
        let reads = [Holder::Scraper, Holder::Observer, Holder::Administrator];
        Ok((stream, holder.filter(|holder| !reads.contains(holder))))
    }
}
