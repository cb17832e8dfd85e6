//! Finds a connection to one particular node.
//!
//! By default a node is reached at the control address that it registered. That address may be
//! unreachable from the caller while an endpoint that the user named works: for example, the Unix
//! socket of a node that is partitioned or runs in another network namespace. Endpoints are
//! therefore preferred. An endpoint is matched to its node by calling GetNode on it, when it is
//! first needed, so that a dead or hung endpoint never delays the other nodes.

use client::api::Node;
use client::{Client, Endpoint, Error};
use futures::stream::{FuturesUnordered, StreamExt as _};
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::OnceCell;
use tokio::time::{sleep, timeout};

/// How long silent endpoints are waited for before the control address is tried as well.
const HEDGE_DELAY: Duration = Duration::from_millis(300);

/// An endpoint that the user named.
struct Candidate {
    endpoint: Endpoint,
    client: Client,
    /// The id and name of the node behind the endpoint, once it has answered.
    node: OnceCell<(u64, String)>,
}

/// Maps nodes to clients, and keeps their connections open.
pub struct NodeResolver {
    /// Supplies the credentials and the relay.
    origin: Client,
    candidates: Vec<Candidate>,
    /// By node id, the control address and its client.
    by_address: Mutex<BTreeMap<u64, (String, Client)>>,
}

impl NodeResolver {
    /// Reaches every node at its control address, with the credentials of `client`.
    #[must_use]
    pub fn new(client: &Client) -> Self {
        Self { origin: client.clone(), candidates: Vec::new(), by_address: Mutex::default() }
    }

    /// Like [`Self::new`], but reaches a node through one of `client`'s endpoints if it has one.
    #[must_use]
    pub fn preferring_endpoints(client: &Client) -> Self {
        let candidate = |endpoint: Endpoint| Candidate {
            client: client.for_endpoint(endpoint.clone()),
            endpoint,
            node: OnceCell::new(),
        };
        let candidates = client.endpoints().into_iter().map(candidate).collect();
        Self { candidates, ..Self::new(client) }
    }

    /// A client whose only endpoint belongs to `node`.
    ///
    /// # Errors
    /// [`Error::Deadline`] if, after `limit`, some endpoint is still silent and the control address
    /// has not answered either. [`Error::Endpoint`] if the control address is malformed.
    /// [`Error::OtherNetwork`] if the endpoints lead into other network namespaces.
    pub async fn resolve(&self, node: &Node, limit: Duration) -> Result<Client, Error> {
        let address_answers = async {
            sleep(HEDGE_DELAY.min(limit / 2)).await;
            let answer = async { self.at_control_address(node).await?.get_node().await };
            if !answer.await.is_ok_and(|answer| answer.node == node.node) {
                std::future::pending().await
            }
        };
        let search = async {
            tokio::select! {
                biased;
                found = self.find(|id, _| id == node.node) => found,
                () = address_answers => None,
            }
        };
        match timeout(limit, search).await {
            Ok(Some(candidate)) => Ok(candidate.client.clone()),
            Ok(None) => self.at_control_address(node).await,
            Err(_) => Err(Error::Deadline { call: "GetNode", after: limit, last: None }),
        }
    }

    /// The endpoint of the node with this id or name, if it answers within `limit`.
    pub async fn endpoint_of(&self, node: &str, limit: Duration) -> Option<Endpoint> {
        let found = self.find(|id, name| name == node || node.parse() == Ok(id));
        Some(timeout(limit, found).await.ok()??.endpoint.clone())
    }

    /// Closes the connections to nodes that are not among `nodes`.
    pub(crate) fn retain(&self, nodes: &[Node]) {
        self.by_address().retain(|id, _| nodes.iter().any(|node| node.node == *id));
    }

    /// The first endpoint whose node `matches`, or `None` once all have answered or failed.
    /// Concurrent searches share one GetNode per endpoint. A failure is not remembered.
    async fn find(&self, matches: impl Fn(u64, &str) -> bool) -> Option<&Candidate> {
        let mut answers: FuturesUnordered<_> = self.candidates.iter().map(identify).collect();
        while let Some((candidate, node)) = answers.next().await {
            if node.is_some_and(|(id, name)| matches(*id, name)) {
                return Some(candidate);
            }
        }
        None
    }

    async fn at_control_address(&self, node: &Node) -> Result<Client, Error> {
        if let Some((address, client)) = self.by_address().get(&node.node)
            && *address == node.control_address
        {
            return Ok(client.clone());
        }
        if !self.shares_network().await {
            return Err(Error::OtherNetwork { node: node.name.clone() });
        }
        // A node's text must not name a socket on this machine.
        let address = node.control_address.parse().map_err(|_| Error::Endpoint {
            text: node.control_address.clone(),
            reason: "a control address must be IP:PORT".into(),
        })?;
        let client = self.origin.for_endpoint(Endpoint::Tcp(address));
        self.by_address().insert(node.node, (node.control_address.clone(), client.clone()));
        Ok(client)
    }

    /// Whether the cluster's addresses may be dialled from here.
    async fn shares_network(&self) -> bool {
        for endpoint in self.origin.endpoints() {
            if endpoint.shares_network().await {
                return true;
            }
        }
        false
    }

    fn by_address(&self) -> MutexGuard<'_, BTreeMap<u64, (String, Client)>> {
        // The map is only a cache, so it is still usable after a panic.
        self.by_address.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn identify(candidate: &Candidate) -> (&Candidate, Option<&(u64, String)>) {
    let get_node = || async { candidate.client.get_node().await.map(|n| (n.node, n.name)) };
    (candidate, candidate.node.get_or_try_init(get_node).await.ok())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use client::api::{GetNodeRequest, GetNodeResponse};
    use std::convert::Infallible;
    use std::path::Path;
    use tokio::net::{TcpListener, UnixListener};
    use tokio_stream::wrappers::{TcpListenerStream, UnixListenerStream};
    use tonic::body::Body;
    use tonic::codegen::{Service, http};
    use tonic::server::Grpc;
    use tonic::transport::Server;
    use tonic::{Request, Response};

    /// Only reached if a test is about to fail.
    const LIMIT: Duration = Duration::from_secs(20);
    /// Nothing listens here.
    const UNREACHABLE: &str = "127.0.0.1:1";

    /// A replicator that answers every call as GetNode of node `id`.
    fn replicator(
        id: u64,
    ) -> impl Service<
        http::Request<Body>,
        Response = http::Response<Body>,
        Error = Infallible,
        Future: Send,
    > + Clone {
        let get_node = tower::service_fn(move |_: Request<GetNodeRequest>| async move {
            Ok(Response::new(GetNodeResponse {
                node: id,
                name: format!("n{id}"),
                ..Default::default()
            }))
        });
        tower::service_fn(move |request| async move {
            Ok(Grpc::new(tonic_prost::ProstCodec::default()).unary(get_node, request).await)
        })
    }

    /// Serves node `id` on a Unix socket in `dir`, and returns its endpoint.
    fn serve(dir: &Path, id: u64) -> String {
        let path = dir.join(format!("n{id}"));
        let incoming = UnixListenerStream::new(UnixListener::bind(&path).unwrap());
        tokio::spawn(Server::builder().serve_with_incoming(replicator(id), incoming));
        format!("unix://{}", path.display())
    }

    fn resolver(endpoints: &[&String]) -> NodeResolver {
        NodeResolver::preferring_endpoints(&Client::new(endpoints).unwrap())
    }

    fn node(id: u64, control_address: &str) -> Node {
        Node { node: id, control_address: control_address.into(), ..Node::default() }
    }

    async fn resolve(resolver: &NodeResolver, node: &Node) -> String {
        resolver.resolve(node, LIMIT).await.unwrap().endpoints()[0].to_string()
    }

    #[tokio::test]
    async fn hung_and_dead_endpoints_affect_only_their_own_nodes() {
        let dir = tempfile::tempdir().unwrap();
        let _never_accepts = UnixListener::bind(dir.path().join("n1")).unwrap();
        let [hung, dead] = ["n1", "n2"].map(|n| format!("unix://{}/{n}", dir.path().display()));
        let third = serve(dir.path(), 3);
        let fourth = serve(dir.path(), 4);
        let resolver = resolver(&[&hung, &dead, &third, &fourth]);

        assert_eq!(resolve(&resolver, &node(4, UNREACHABLE)).await, fourth);
        assert_eq!(resolve(&resolver, &node(3, UNREACHABLE)).await, third);
        for name in ["n4", "4"] {
            assert_eq!(resolver.endpoint_of(name, LIMIT).await.unwrap().to_string(), fourth);
        }
        for id in [1, 2] {
            let found = resolver.resolve(&node(id, UNREACHABLE), Duration::from_millis(50)).await;
            assert!(matches!(found, Err(Error::Deadline { .. })), "node {id}");
        }

        serve(dir.path(), 2);
        assert_eq!(resolve(&resolver, &node(2, UNREACHABLE)).await, dead, "it has restarted");
    }

    #[tokio::test]
    async fn node_without_an_endpoint_is_reached_at_its_control_address() {
        let dir = tempfile::tempdir().unwrap();
        let first = serve(dir.path(), 1);
        let found = resolve(&resolver(&[&first]), &node(2, UNREACHABLE)).await;
        assert_eq!(found, format!("http://{UNREACHABLE}"));

        assert!(resolver(&[&first]).resolve(&node(2, &first), LIMIT).await.is_err(), "a socket");

        // While an endpoint is silent it might be the node's, so the address must answer first.
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let incoming = TcpListenerStream::new(listener);
        tokio::spawn(Server::builder().serve_with_incoming(replicator(2), incoming));
        let dead = format!("unix://{}/dead", dir.path().display());
        let found = resolve(&resolver(&[&dead, &first]), &node(2, &address)).await;
        assert_eq!(found, format!("http://{address}"));
    }
}
