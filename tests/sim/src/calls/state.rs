//! The gRPC calls in progress, and the end of the network that a client sees.

use crate::clock::Time;
use client::{Client, Endpoint, Network};
use core::net::{IpAddr, SocketAddr};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use tokio::sync::oneshot;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, StdError};

pub(super) type Request = http::Request<Body>;
pub(super) type Response = http::Response<Body>;

/// The control address of the node with index `n`.
#[must_use]
pub fn control_address(n: usize) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, n as u8 + 1], client::CONTROL_PORT))
}

/// The index of the node that has `address`.
pub(crate) fn node_at(address: SocketAddr) -> Option<usize> {
    let IpAddr::V4(address) = address.ip() else { return None };
    usize::from(address.octets()[3]).checked_sub(1)
}

/// Who makes a call, which determines its rights and its path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The daemon of the node with this index.
    Node(usize),
    /// Root on the called node, such as csi-node.
    Socket,
    /// Reaches every node whose host has power.
    Administrator,
}

/// What tasks hand to the network.
pub(super) enum Sent {
    Request {
        from: Origin,
        to: usize,
        request: Request,
        reply: oneshot::Sender<Response>,
    },
    Response {
        call: u64,
        response: Response,
    },
    /// A caller has stopped waiting.
    Cancellation,
}

/// The two ends of a call.
#[derive(Clone, Copy)]
pub(super) struct Route {
    pub from: Origin,
    pub to: usize,
    /// The run of the called daemon, if it was running when the call began. No later run knows the connection.
    pub run: Option<u64>,
}

/// A call whose caller is waiting. Dropping it breaks the caller's connection.
pub(super) struct Call {
    pub route: Route,
    pub reply: oneshot::Sender<Response>,
}

/// What happens to a call at a later time.
pub(super) enum Content {
    Request(Request),
    Response(Response),
    /// The server learns that the caller has gone.
    Cancellation,
    /// The caller learns that the connection is broken.
    Reset,
    /// The caller checks the connection, which has been silent for this long.
    Keepalive(Time),
}

pub(super) struct Packet {
    pub call: u64,
    pub route: Route,
    pub content: Content,
    /// When it was first sent.
    pub sent: Time,
    /// Whether it was lost, so that its event sends it again.
    pub is_lost: bool,
}

/// All calls of a run.
pub struct Calls {
    pub(super) outbox: Sender<Sent>,
    pub(super) sent: Receiver<Sent>,
    pub(super) waiting: BTreeMap<u64, Call>,
    /// Dropping an entry cancels the server's work on that call.
    pub(super) served: BTreeMap<u64, oneshot::Sender<()>>,
    /// By the number in their event.
    pub(super) packets: BTreeMap<u64, Box<Packet>>,
    last_number: u64,
}

impl Default for Calls {
    fn default() -> Self {
        let (outbox, sent) = channel();
        Self {
            outbox,
            sent,
            waiting: BTreeMap::new(),
            served: BTreeMap::new(),
            packets: BTreeMap::new(),
            last_number: 0,
        }
    }
}

impl Calls {
    /// The network as `from` sees it.
    #[must_use]
    pub fn network(&self, from: Origin) -> Arc<dyn Network> {
        Arc::new(Interface { from, outbox: self.outbox.clone() })
    }

    /// A client of the nodes with these indexes. The first one serves its local calls.
    pub fn client(&self, from: Origin, nodes: impl IntoIterator<Item = usize>) -> Client {
        let endpoints = nodes.into_iter().map(|n| Endpoint::Tcp(control_address(n)));
        Client::of(endpoints.collect()).over(Some(self.network(from)))
    }

    pub(super) fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }
}

struct Interface {
    from: Origin,
    outbox: Sender<Sent>,
}

/// Tells the network when a call's future is dropped.
struct Cancellation(Sender<Sent>);

impl Drop for Cancellation {
    fn drop(&mut self) {
        let _ = self.0.send(Sent::Cancellation);
    }
}

impl Network for Interface {
    fn call(&self, to: &Endpoint, request: Request) -> BoxFuture<Response, StdError> {
        let (reply, response) = oneshot::channel();
        if let Endpoint::Tcp(address) = to
            && let Some(to) = node_at(*address)
        {
            // This fails only at the end of a run.
            let _ = self.outbox.send(Sent::Request { from: self.from, to, request, reply });
        }
        let cancellation = Cancellation(self.outbox.clone());
        Box::pin(async move {
            let _cancellation = cancellation;
            response.await.map_err(|error| {
                let mut broken = Status::unavailable("the connection is broken");
                broken.set_source(Arc::new(tonic::ConnectError(error.into())));
                broken.into()
            })
        })
    }
}
