//! Connections for a caller that cannot dial the cluster's addresses itself.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};

/// A byte stream to a replicator.
pub trait Connection: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Connection for T {}

/// The result of [`Relay::connect`].
pub type Connecting = Pin<Box<dyn Future<Output = io::Result<Box<dyn Connection>>> + Send>>;

/// Opens the connections of a client that [`crate::Client::through`] has created.
pub trait Relay: Send + Sync {
    /// Connects to the control port at `address`, including the TLS handshake.
    fn connect(self: Arc<Self>, address: SocketAddr) -> Connecting;
}
