//! Connects the control plane to the real network: its listeners, the Raft transport, and the probes
//! of the data paths.

mod path_check;
mod server;
mod transport;

pub(crate) use server::ListenError;

use crate::config::Config;
use control::{ControlPlane, RunError};
use core::future::ready;
use core::time::Duration;
use server::{TcpEndpoint, UnixEndpoint, accept, listen_tcp, listen_unix};
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Server;
use transport::{Sender, Transport};
use types::NodeId;

/// Interval and timeout of the server's pings, so that dead clients do not keep connections
/// forever.
const PING_INTERVAL: Duration = Duration::from_secs(5);
/// Concurrent requests per connection.
const MAX_STREAMS: u32 = 256;
/// How long running requests may take to finish at shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);

/// Why the node stopped serving.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// A listener failed permanently.
    #[error("the control API cannot be served: {0}")]
    Listener(#[from] tonic::transport::Error),
    #[error(transparent)]
    Control(#[from] RunError),
}

/// The control address and the control socket.
pub(crate) struct Listeners {
    tcp: TcpListener,
    unix: UnixListener,
}

impl Listeners {
    pub(crate) async fn bind(config: &Config) -> Result<Self, ListenError> {
        // An exiting predecessor releases its locks and sockets one by one, in no fixed order.
        let bind_tcp = || ready(listen_tcp(config.control_address));
        let tcp = data::retry_while_in_use(bind_tcp, ListenError::is_in_use).await?;
        let is_transient = |error: &ListenError| match error {
            ListenError::Unix { source, .. } => config.reserve().relieves(source),
            error => error.is_in_use(),
        };
        let unix =
            data::retry_while_in_use(|| listen_unix(&config.control_socket), is_transient).await?;
        Ok(Self { tcp, unix })
    }
}

/// Runs `plane`, serves its API and sends Raft's `outbound` messages, until `stop` is true.
pub(crate) async fn serve(
    mut plane: ControlPlane,
    listeners: Listeners,
    outbound: mpsc::Receiver<(NodeId, Vec<u8>)>,
    stop: watch::Receiver<bool>,
) -> Result<(), ServeError> {
    let node = plane.node();
    let transport = Transport::new(Sender {
        cluster: node.config.cluster,
        node: node.config.node,
        address: node.config.control_address,
        credentials: node.credentials.clone(),
    });
    plane.spawn(transport.clone().run(outbound, node.addresses.watch()));
    plane.spawn(path_check::run(plane.node(), plane.data(), plane.paths()));

    let (drain, draining) = watch::channel(false);
    let serving = serve_api(&plane, listeners, draining);
    let drain_servers = async {
        drain.send_replace(true);
        // Peers keep their streams open, so the wait must be bounded.
        let _ = timeout(DRAIN_TIMEOUT, drain.closed()).await;
    };
    let result = tokio::select! {
        biased;
        result = plane.run(becomes_true(stop), drain_servers) => result.map_err(ServeError::from),
        Err(error) = serving => Err(error.into()),
    };
    transport.stop();
    result
}

/// Accepts calls until `draining` is true, and keeps that receiver until the last call has ended.
fn serve_api(
    plane: &ControlPlane,
    listeners: Listeners,
    draining: watch::Receiver<bool>,
) -> impl Future<Output = Result<(), tonic::transport::Error>> + use<> {
    let node = plane.node();
    let tcp = accept(TcpEndpoint {
        listener: listeners.tcp,
        credentials: node.credentials.clone(),
        events: node.events.clone(),
    });
    let unix = accept(UnixEndpoint {
        listener: listeners.unix,
        credentials: node.credentials.clone(),
        node: node.config.node,
    });
    let mut server = Server::builder()
        .http2_keepalive_interval(Some(PING_INTERVAL))
        .http2_keepalive_timeout(Some(PING_INTERVAL))
        .max_concurrent_streams(MAX_STREAMS)
        .max_frame_size(client::image::FRAME_BYTES);
    let serve_tcp = server
        .add_routes(plane.routes())
        .serve_with_incoming_shutdown(ReceiverStream::new(tcp), becomes_true(draining.clone()));
    let serve_unix = server
        .add_routes(plane.routes())
        .serve_with_incoming_shutdown(ReceiverStream::new(unix), becomes_true(draining.clone()));
    async move {
        tokio::try_join!(serve_tcp, serve_unix)?;
        drop(draining);
        Ok(())
    }
}

/// Also completes if the sender is gone.
async fn becomes_true(mut flag: watch::Receiver<bool>) {
    drop(flag.wait_for(|flag| *flag).await);
}
