//! Sends Raft messages to the other nodes. Each peer has its own task, connection and bounded
//! queue.
//!
//! Raft tolerates message loss, so sending never blocks: a full queue or a missing connection drops
//! the message. Reconnecting must be fast, so that Raft works within a second or two after a
//! partition heals.

#[cfg(test)]
mod tests;

use client::api::RaftMessage;
use client::api::peer_client::PeerClient;
use client::{CLUSTER, KEEPALIVE_INTERVAL, KEEPALIVE_TIMEOUT, MAX_STATE};
use core::net::SocketAddr;
use core::time::Duration;
use credentials::Credentials;
use hyper_util::rt::TokioIo;
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::{Channel, Endpoint, Uri};
use tonic::{Request, Status};
use types::{ClusterId, NodeId};

/// Queue length per peer. Further messages are dropped, and Raft resends them.
const QUEUE: usize = 256;
/// Includes the TLS handshake, for which a busy peer gets as long as it may be silent on an open connection.
/// This does not delay reconnecting after a partition, because [`credentials::connect`] keeps dialling.
const CONNECT_TIMEOUT: Duration = KEEPALIVE_INTERVAL.saturating_add(KEEPALIVE_TIMEOUT);
/// The connection is reopened if the peer accepts no message for this long.
const STUCK_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_BACKOFF: Duration = Duration::from_millis(150);

/// This node's identity on Raft connections.
#[derive(Clone, Debug)]
pub struct Sender {
    pub cluster: ClusterId,
    pub node: NodeId,
    /// Sent with each message, so that a peer that does not know this node yet can respond.
    pub address: SocketAddr,
    /// `None` in a cluster without TLS.
    pub credentials: Option<Credentials>,
}

struct Peer {
    address: SocketAddr,
    queue: mpsc::Sender<Vec<u8>>,
    task: JoinHandle<()>,
}

/// The outgoing half of the Raft transport; cheap to clone.
#[derive(Clone)]
pub struct Transport {
    sender: Arc<Sender>,
    peers: Arc<Mutex<BTreeMap<NodeId, Peer>>>,
}

impl Transport {
    #[must_use]
    pub fn new(sender: Sender) -> Self {
        Self { sender: Arc::new(sender), peers: Arc::default() }
    }

    /// Sets or changes the address of `node`.
    pub fn set_peer(&self, node: NodeId, address: SocketAddr) {
        if node == self.sender.node {
            return;
        }
        let mut peers = self.peers.lock().unwrap_or_else(PoisonError::into_inner);
        if peers.get(&node).is_some_and(|peer| peer.address == address) {
            return;
        }
        let (queue, messages) = mpsc::channel(QUEUE);
        let task = tokio::spawn(link(Arc::clone(&self.sender), node, address, messages));
        if let Some(former) = peers.insert(node, Peer { address, queue, task }) {
            former.task.abort();
        }
    }

    /// Queues a message for `node`. It is dropped if the queue is full or the peer is unknown.
    pub fn send(&self, node: NodeId, message: Vec<u8>) {
        let peers = self.peers.lock().unwrap_or_else(PoisonError::into_inner);
        match peers.get(&node) {
            None => tracing::debug!(peer = %node, "no address for a raft message"),
            Some(peer) => {
                if peer.queue.try_send(message).is_err() {
                    tracing::debug!(peer = %node, "raft message dropped: the queue is full");
                }
            }
        }
    }

    /// Sends Raft's outgoing messages to the current `addresses`, until the channel closes.
    pub async fn run(
        self,
        mut outbound: mpsc::Receiver<(NodeId, Vec<u8>)>,
        mut addresses: watch::Receiver<BTreeMap<NodeId, SocketAddr>>,
    ) {
        addresses.mark_changed();
        loop {
            tokio::select! {
                // A reply must go to the address that came with its request.
                biased;
                Ok(()) = addresses.changed() => {
                    for (node, address) in addresses.borrow_and_update().iter() {
                        self.set_peer(*node, *address);
                    }
                }
                next = outbound.recv() => match next {
                    Some((node, message)) => self.send(node, message),
                    None => return,
                },
            }
        }
    }

    /// Ends all connections.
    pub fn stop(&self) {
        let peers = self.peers.lock().map(|mut peers| std::mem::take(&mut *peers));
        for peer in peers.unwrap_or_default().into_values() {
            peer.task.abort();
        }
    }
}

/// Keeps a connection to `peer` open and sends it the queued messages.
async fn link(
    sender: Arc<Sender>,
    peer: NodeId,
    address: SocketAddr,
    mut queue: mpsc::Receiver<Vec<u8>>,
) {
    let credentials = sender.credentials.clone();
    // With TLS, any other node at that address is rejected.
    let connector = tower::service_fn(move |_: Uri| {
        let credentials = credentials.clone();
        async move {
            let connected = credentials::connect(credentials.as_ref(), address, Some(peer));
            connected.await.map(TokioIo::new)
        }
    });
    // The URI only supplies the HTTP/2 `:authority` header.
    let endpoint = Endpoint::from_static("http://localhost")
        .connect_timeout(CONNECT_TIMEOUT)
        .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .keep_alive_while_idle(true);
    // Log only when the state changes, not for every attempt.
    let mut up = None;
    loop {
        let error = match endpoint.connect_with_connector(connector.clone()).await {
            Err(error) => {
                let source = std::error::Error::source(&error).map(ToString::to_string);
                source.unwrap_or_else(|| error.to_string())
            }
            Ok(channel) => {
                if up != Some(true) {
                    tracing::info!(%peer, %address, "raft link is up");
                }
                up = Some(true);
                // What was queued without a connection is stale.
                while queue.try_recv().is_ok() {}
                match feed(&sender, channel, &mut queue).await {
                    Ok(()) => return,
                    Err(status) => status.message().to_owned(),
                }
            }
        };
        if up != Some(false) {
            tracing::warn!(%peer, %address, error, "raft link is down");
        }
        up = Some(false);
        tokio::time::sleep(RETRY_BACKOFF).await;
    }
}

/// Sends messages on one connection until it breaks or the queue closes.
async fn feed(
    sender: &Sender,
    channel: Channel,
    queue: &mut mpsc::Receiver<Vec<u8>>,
) -> Result<(), Status> {
    let (stream, messages) = mpsc::channel(QUEUE);
    let mut request = Request::new(ReceiverStream::new(messages));
    let cluster: MetadataValue<Ascii> = sender
        .cluster
        .to_string()
        .parse()
        .map_err(|_| Status::internal("the cluster id is not a valid gRPC metadata value"))?;
    request.metadata_mut().insert(CLUSTER, cluster);
    let mut client = PeerClient::new(channel).max_encoding_message_size(MAX_STATE);
    let mut call = pin!(client.raft(request));
    let mut stuck_since: Option<Instant> = None;
    loop {
        tokio::select! {
            answer = &mut call => {
                return Err(answer.err().unwrap_or_else(|| Status::unavailable("the peer ended the stream")));
            }
            message = queue.recv() => {
                let Some(message) = message else { return Ok(()) };
                let from_address = sender.address.to_string();
                let message = RaftMessage { from: sender.node.0, message, from_address };
                // The stream is full if the peer is slower than Raft, which resends, or has stopped
                // reading.
                if stream.try_send(message).is_ok() {
                    stuck_since = None;
                } else if stuck_since.get_or_insert_with(Instant::now).elapsed() >= STUCK_TIMEOUT {
                    return Err(Status::unavailable("the peer has stopped reading messages"));
                }
            }
        }
    }
}
