//! Parses replicator endpoints and connects to them.

use crate::Error;
use crate::relay::Relay;
use core::fmt;
use core::str::FromStr;
use core::time::Duration;
use credentials::Credentials;
use hyper_util::rt::TokioIo;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use tokio::net::UnixStream;
use tonic::transport::{Channel, Endpoint as Transport, Uri};

/// Default port of the control API.
pub const CONTROL_PORT: u16 = 7420;
/// How long a TCP or Unix connect may take.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// HTTP/2 ping interval; with [`KEEPALIVE_TIMEOUT`] a silent peer is noticed within 3 s.
pub const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// How long a ping may stay unanswered.
pub const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a ping may stay unanswered if it queues behind the data of an image.
pub(crate) const BULK_TIMEOUT: Duration = Duration::from_secs(30);

/// Where a replicator listens.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Endpoint {
    /// TCP control address.
    Tcp(SocketAddr),
    /// Unix socket.
    Unix(PathBuf),
}

impl Endpoint {
    /// Returns a channel that connects on first use and reconnects after a failure. If the peer
    /// stops responding (network partition, stopped process), calls fail within 3 s. With
    /// `credentials`, TCP connections use TLS and accept only nodes of that cluster.
    #[must_use]
    pub fn channel(&self, credentials: Option<&Credentials>) -> Channel {
        self.channel_with(credentials, None, KEEPALIVE_TIMEOUT)
    }

    /// Whether the addresses that this replicator names are meant for the caller's network too.
    ///
    /// A Unix socket can lead into another network namespace, such as a node of a lab. A call to one
    /// of its addresses would leave by the caller's default route, towards an unrelated host.
    /// False as well while nothing listens on the socket, because the answer is unknown then.
    pub async fn shares_network(&self) -> bool {
        let Self::Unix(path) = self else { return true };
        let Ok(stream) = UnixStream::connect(path).await else { return false };
        let namespace = |process: &str| std::fs::read_link(format!("/proc/{process}/ns/net")).ok();
        let pid = stream.peer_cred().ok().and_then(|peer| peer.pid());
        match (pid.and_then(|pid| namespace(&pid.to_string())), namespace("thread-self")) {
            (Some(theirs), Some(ours)) => theirs == ours,
            // A process in another container is invisible. Holdfast's pods use the host's network.
            _ => true,
        }
    }

    /// `silence` is how long a ping may stay unanswered.
    pub(crate) fn channel_with(
        &self,
        credentials: Option<&Credentials>,
        relay: Option<Arc<dyn Relay>>,
        silence: Duration,
    ) -> Channel {
        let configure = |transport: Transport| {
            transport
                .connect_timeout(CONNECT_TIMEOUT)
                .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
                .keep_alive_timeout(silence)
                .keep_alive_while_idle(true)
                .max_frame_size(crate::image::FRAME_BYTES)
        };
        match self {
            Self::Tcp(address) if let Some(relay) = relay => {
                let address = *address;
                let connector = tower::service_fn(move |_: Uri| {
                    let connecting = Arc::clone(&relay).connect(address);
                    async move { connecting.await.map(TokioIo::new) }
                });
                // The handshake crosses the same slow link as a ping.
                configure(Transport::from_static("http://localhost"))
                    .connect_timeout(CONNECT_TIMEOUT + silence)
                    .connect_with_connector_lazy(connector)
            }
            Self::Tcp(address) => {
                let address = *address;
                let credentials = credentials.cloned();
                let connector = tower::service_fn(move |_: Uri| {
                    let credentials = credentials.clone();
                    async move {
                        let connected = credentials::connect(credentials.as_ref(), address, None);
                        connected.await.map(TokioIo::new)
                    }
                });
                configure(Transport::from_static("http://localhost"))
                    .connect_with_connector_lazy(connector)
            }
            Self::Unix(path) => {
                let path = path.clone();
                let credentials = credentials.cloned();
                let connector = tower::service_fn(move |_: Uri| {
                    let path = path.clone();
                    let credentials = credentials.clone();
                    async move {
                        credentials::connect_unix(credentials.as_ref(), &path)
                            .await
                            .map(TokioIo::new)
                    }
                });
                // The URI only supplies the HTTP/2 `:authority` header; the connector ignores it.
                configure(Transport::from_static("http://localhost"))
                    .connect_with_connector_lazy(connector)
            }
        }
    }
}

impl FromStr for Endpoint {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let refuse = |reason: &str| Error::Endpoint {
            text: text.chars().take(256).collect(),
            reason: reason.to_owned(),
        };
        if let Some(path) = text.strip_prefix("unix://").or_else(|| text.strip_prefix("unix:")) {
            if !path.starts_with('/') {
                return Err(refuse("the path of a Unix socket must be absolute"));
            }
            // sockaddr_un.sun_path holds 108 bytes with its terminator (unix(7)).
            if path.len() > 107 {
                return Err(refuse("the path of a Unix socket is longer than 107 bytes"));
            }
            return Ok(Self::Unix(PathBuf::from(path)));
        }
        // Kubernetes gives a pod its host's bare IP. A manifest cannot simply append a port,
        // because an IPv6 address would need brackets.
        if let Ok(ip) = text.parse::<IpAddr>() {
            return Ok(Self::Tcp((ip, CONTROL_PORT).into()));
        }
        let address = text.strip_prefix("http://").unwrap_or(text).trim_end_matches('/');
        address.parse().map(Self::Tcp).map_err(|_| refuse("not an IP address with a port"))
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address) => write!(f, "http://{address}"),
            Self::Unix(path) => write!(f, "unix://{}", path.display()),
        }
    }
}
