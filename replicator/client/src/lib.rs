//! Client of the replicator's control API, with leader redirects and retries.
//!
//! Calls are idempotent on the server, so UNAVAILABLE and broken connections are retried until the
//! client's deadline. Every other response is returned unchanged. This crate must never turn an
//! error into a success, and never wait without a bound.
#![forbid(unsafe_code)]

pub mod backup;
pub mod ca_rotation;
mod calls;
mod channel;
mod deadline;
mod endpoint;
mod error;
pub mod image;
pub mod mandate;
pub mod record;
mod relay;
mod route;
mod statistics;
#[cfg(test)]
mod tests;
pub mod transfer;

pub use channel::Network;
pub use credentials;
pub use deadline::time_to_respond;
pub use endpoint::{
    CONNECT_TIMEOUT, CONTROL_PORT, Endpoint, KEEPALIVE_INTERVAL, KEEPALIVE_TIMEOUT,
};
pub use error::Error;
pub use proto::control as api;
pub use relay::{Connecting, Connection, Relay};

use channel::Channel;
use core::time::Duration;
use credentials::Credentials;
use error::is_broken;
use route::{Route, Scope};
use runtime::{Instant, sleep_until, timeout_at};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::{Code, Request, Response, Status};

/// Metadata key of a redirect: Raft id of the leader, decimal.
pub const LEADER_ID: &str = "holdfast-leader-id";
/// Metadata key of a redirect: control address of the leader, `IP:PORT`.
pub const LEADER_ADDRESS: &str = "holdfast-leader-address";

/// Largest request that replicators accept, in bytes.
pub const MAX_MESSAGE: usize = 4 << 20;
/// Largest message that may contain all metadata (responses and Raft messages), in bytes. A volume
/// takes about 400 bytes, a snapshot about 200.
pub const MAX_STATE: usize = 256 << 20;

/// Default deadline of a call; see [`Client::with_deadline`].
pub const DEFAULT_DEADLINE: Duration = Duration::from_secs(30);

/// Minimum deadline of AttachVolume and DetachVolume: an attach waits up to 60 s for a fence, and
/// sealing the replicas comes on top.
pub const ATTACH_DEADLINE: Duration = Duration::from_secs(90);

/// Metadata key for the caller's cluster id on calls between replicators. A replicator of another
/// cluster rejects the call.
pub const CLUSTER: &str = "holdfast-cluster";
/// Metadata key for the generation of the caller's state, decimal. A replicator of another
/// generation rejects a Peer call.
pub const GENERATION: &str = "holdfast-generation";
/// Metadata key for the calling node and its control address, as `ID@IP:PORT`.
pub const SENDER: &str = "holdfast-sender";
/// Metadata key with which a duplicate of a node is refused: the control address at which that node
/// is running.
pub const RUNNING_AT: &str = "holdfast-running-at";

/// State shared by all clones of a client.
#[derive(Default)]
struct Shared {
    endpoints: Vec<Endpoint>,
    /// The last known leader.
    leader: Option<Endpoint>,
    channels: BTreeMap<Endpoint, Channel>,
    /// Whether the connections carry images.
    bulk: bool,
    credentials: Option<Credentials>,
}

/// A client of one cluster. It is cheap to clone and connects on first use.
///
/// # Example
///
/// Create a volume with two replicas and attach it to the local node:
///
/// ```no_run
/// use client::Client;
/// use client::api::CreateVolumeRequest;
///
/// # async fn example() -> Result<(), client::Error> {
/// let client = Client::new(["unix:///run/holdfast/control.sock"])?;
/// let request = CreateVolumeRequest {
///     name: "db".into(),
///     size_bytes: 1 << 30,
///     repl: 2,
///     ..Default::default()
/// };
/// let volume = client.create_volume(request).await?;
/// for replica in &volume.replicas {
///     println!("{}: {}", replica.node_name, replica.status());
/// }
/// let attachment = client.attach_volume(&volume.volume_id, "").await?;
/// println!("attached as {}", attachment.device);
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Client {
    shared: Arc<Mutex<Shared>>,
    deadline: Duration,
    /// Whether to connect to the address in a redirect.
    follow: bool,
    /// The cluster that the caller is a member of.
    cluster: Option<MetadataValue<Ascii>>,
    generation: Option<u64>,
    /// The value of [`SENDER`].
    sender: Option<MetadataValue<Ascii>>,
    /// The value of [`mandate::KEY`].
    mandate: Option<MetadataValue<Ascii>>,
    /// The name of the node that the caller runs on, if it is known.
    host: Option<String>,
    relay: Option<Arc<dyn Relay>>,
    network: Option<Arc<dyn Network>>,
}

impl Client {
    /// Creates a client for `endpoints` (`http://IP:PORT`, `IP:PORT`, `IP` or `unix:///path`)
    /// without connecting. Calls marked `[local]` in `control.proto` go to the first endpoint, all
    /// others to the leader.
    ///
    /// # Errors
    /// [`Error::NoEndpoint`], [`Error::Endpoint`].
    pub fn new<I>(endpoints: I) -> Result<Self, Error>
    where
        I: IntoIterator,
        I::Item: AsRef<str>,
    {
        let endpoints = endpoints
            .into_iter()
            .map(|text| text.as_ref().parse())
            .collect::<Result<Vec<Endpoint>, Error>>()?;
        if endpoints.is_empty() {
            return Err(Error::NoEndpoint);
        }
        Ok(Self::of(endpoints))
    }

    /// Like [`Client::new`], for parsed endpoints. If there are none, calls fail with
    /// [`Error::NoEndpoint`].
    #[must_use]
    pub fn of(endpoints: Vec<Endpoint>) -> Self {
        let shared = Shared { endpoints, ..Shared::default() };
        let shared = Arc::new(Mutex::new(shared));
        Self {
            shared,
            deadline: DEFAULT_DEADLINE,
            follow: true,
            cluster: None,
            generation: None,
            sender: None,
            mandate: None,
            host: None,
            relay: None,
            network: None,
        }
    }

    /// Like [`Client::of`], but `relay` opens all connections to TCP addresses.
    #[must_use]
    pub fn through(relay: Arc<dyn Relay>, endpoints: Vec<Endpoint>) -> Self {
        Self { relay: Some(relay), ..Self::of(endpoints) }
    }

    /// Has `network` carry all calls, if there is one.
    #[must_use]
    pub fn over(self, network: Option<Arc<dyn Network>>) -> Self {
        Self { network, ..self }
    }

    /// A new client of `endpoint` alone, with the credentials and the relay of this one.
    #[must_use]
    pub fn for_endpoint(&self, endpoint: Endpoint) -> Self {
        let client = Self { relay: self.relay.clone(), ..Self::of(vec![endpoint]) };
        client.over(self.network.clone()).with_credentials(self.credentials())
    }

    /// Makes this client and its clones use TLS with `credentials`, and accept only nodes
    /// of that cluster. With `None` they use plain text.
    #[must_use]
    pub fn with_credentials(self, credentials: Option<Credentials>) -> Self {
        {
            let mut shared = self.shared();
            shared.credentials = credentials;
            shared.channels.clear();
        }
        self
    }

    /// Returns a client with connections of its own, which tolerate the delays of a slow link that
    /// is saturated by an image.
    #[must_use]
    pub fn for_images(&self) -> Self {
        let leader = self.shared().leader.clone();
        let endpoints = self.endpoints();
        let credentials = self.credentials();
        let shared = Shared { endpoints, leader, credentials, bulk: true, ..Shared::default() };
        Self { shared: Arc::new(Mutex::new(shared)), ..self.clone() }
    }

    /// Like [`Self::for_images`], but its `[replica]` calls go to a node with an in-sync replica of `volume`,
    /// and to the caller's own if that has one. If those cannot be reached, the leader is asked.
    pub async fn for_replicas_of(&self, volume: &api::Volume) -> Self {
        let usual = Vec::from_iter(self.leader().into_iter().chain(self.endpoints()));
        let mut endpoints = Vec::new();
        if let Some(first) = usual.first()
            && self.follow
            && first.shares_network().await
        {
            endpoints = route::replica_endpoints(volume, self.host.as_deref());
        }
        endpoints.extend(usual);
        let client = self.for_images();
        client.set_endpoints(endpoints);
        client.set_leader(None);
        client
    }

    /// Returns a clone that knows the name of the node that the caller runs on.
    #[must_use]
    pub fn on_host(&self, host: Option<String>) -> Self {
        Self { host, ..self.clone() }
    }

    /// The endpoint that answered the last call for the leader.
    #[must_use]
    pub fn leader(&self) -> Option<Endpoint> {
        self.shared().leader.clone()
    }

    /// The credentials that this client presents.
    #[must_use]
    pub fn credentials(&self) -> Option<Credentials> {
        self.shared().credentials.clone()
    }

    /// Returns a clone with another per-call deadline. Connections are shared.
    #[must_use]
    pub fn with_deadline(&self, deadline: Duration) -> Self {
        Self { deadline, ..self.clone() }
    }

    /// Returns a clone that ignores the address in a redirect and looks for the leader among its
    /// own endpoints. Use it when the cluster's addresses are unreachable, for example in network
    /// namespaces that are accessed through Unix sockets.
    #[must_use]
    pub fn without_redirects(&self) -> Self {
        Self { follow: false, ..self.clone() }
    }

    /// Returns a clone that identifies itself as a member of `cluster` (a UUID). Replicators of
    /// other clusters reject its Peer calls.
    #[must_use]
    pub fn in_cluster(&self, cluster: &str) -> Self {
        Self { cluster: cluster.parse().ok(), ..self.clone() }
    }

    /// Returns a clone that sends `generation`, if there is one, as [`GENERATION`].
    #[must_use]
    pub fn in_generation(&self, generation: Option<u64>) -> Self {
        Self { generation, ..self.clone() }
    }

    /// Returns a clone that sends `node` and its control `address` as [`SENDER`].
    #[must_use]
    pub fn as_node(&self, node: types::NodeId, address: core::net::SocketAddr) -> Self {
        Self { sender: format!("{}@{address}", node.0).parse().ok(), ..self.clone() }
    }

    /// Returns a clone that sends `mandate`, if there is one, with each call.
    #[must_use]
    pub fn with_mandate(&self, mandate: Option<MetadataValue<Ascii>>) -> Self {
        Self { mandate, ..self.clone() }
    }

    /// Returns a clone whose calls carry a [`mandate`] for `statement`, if the client has credentials.
    fn mandating(&self, statement: &str) -> Self {
        let identity = self.credentials().and_then(|own| own.current());
        let signed = identity.and_then(|own| credentials::mandate::sign(&own, statement));
        self.with_mandate(signed.and_then(|text| text.parse().ok()))
    }

    /// `left` is how long the caller will wait for the response.
    fn request<T>(&self, message: T, left: Duration) -> Request<T> {
        let mut request = Request::new(message);
        deadline::set(&mut request, left);
        if let Some(cluster) = &self.cluster {
            request.metadata_mut().insert(CLUSTER, cluster.clone());
        }
        if let Some(sender) = &self.sender {
            request.metadata_mut().insert(SENDER, sender.clone());
        }
        if let Some(signed) = &self.mandate {
            request.metadata_mut().insert(mandate::KEY, signed.clone());
        }
        if let Some(generation) = self.generation {
            request.metadata_mut().insert(GENERATION, generation.into());
        }
        request
    }

    /// The endpoints, in the order in which they are tried.
    #[must_use]
    pub fn endpoints(&self) -> Vec<Endpoint> {
        self.shared().endpoints.clone()
    }

    /// Replaces the endpoints of all clones, after the cluster's membership has changed.
    pub fn set_endpoints(&self, endpoints: Vec<Endpoint>) {
        let mut shared = self.shared();
        shared.channels.retain(|endpoint, _| endpoints.contains(endpoint));
        shared.endpoints = endpoints;
    }

    /// Sets the leader, if the caller knows it from another source.
    pub fn set_leader(&self, leader: Option<Endpoint>) {
        self.shared().leader = leader;
    }

    fn shared(&self) -> MutexGuard<'_, Shared> {
        // No code panics while it holds the lock; the data is a cache in any case.
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn channel(&self, endpoint: &Endpoint) -> Channel {
        if let Some(network) = &self.network {
            return Channel::Network(Arc::clone(network), endpoint.clone());
        }
        let mut shared = self.shared();
        if let Some(channel) = shared.channels.get(endpoint) {
            return channel.clone();
        }
        let silence = if shared.bulk { endpoint::BULK_TIMEOUT } else { KEEPALIVE_TIMEOUT };
        let connection =
            endpoint.channel_with(shared.credentials.as_ref(), self.relay.clone(), silence);
        let channel = Channel::Connection(connection);
        shared.channels.insert(endpoint.clone(), channel.clone());
        channel
    }

    /// Runs `attempt` against the members that `scope` allows until one responds, for at most the
    /// longer of the client's deadline and `least`.
    async fn call<T, F, A>(
        &self,
        call: &'static str,
        scope: Scope,
        least: Duration,
        attempt: A,
    ) -> Result<T, Error>
    where
        A: Fn(Channel, Duration) -> F,
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let after = self.deadline.max(least);
        let deadline = Instant::now() + after;
        let mut route = {
            let shared = self.shared();
            Route::new(scope, &shared.endpoints, shared.leader.clone())
        };
        let mut last = None;
        loop {
            let endpoint = route.target().ok_or(Error::NoEndpoint)?;
            let left = deadline.saturating_duration_since(Instant::now());
            let answer = timeout_at(deadline, attempt(self.channel(&endpoint), left)).await;
            let mut status = match answer {
                Err(_) => return Err(Error::Deadline { call, after, last }),
                Ok(Ok(response)) => {
                    if scope == Scope::Leader {
                        self.shared().leader = Some(endpoint);
                    }
                    return Ok(response.into_inner());
                }
                Ok(Err(status))
                    if matches!(endpoint, Endpoint::Tcp(_))
                        && self.credentials().is_none()
                        && self.relay.is_none() =>
                {
                    error::suggest_credentials(status)
                }
                Ok(Err(status)) => status,
            };
            let backoff = match (scope, classify(&status)) {
                // The connection has outlived its certificate, so the call was not carried out.
                _ if status.code() == Code::Unauthenticated && self.can_authenticate_again() => {
                    self.forget(&endpoint, true);
                    route.unavailable()
                }
                (Scope::Leader, Verdict::Redirect(leader)) if self.follow => {
                    if endpoint.shares_network().await {
                        route.redirected(leader)
                    } else {
                        status = error::suggest_sockets(status);
                        self.forget(&endpoint, false);
                        route.unavailable()
                    }
                }
                (Scope::Leader, Verdict::Redirect(_)) => {
                    self.forget(&endpoint, false);
                    route.unavailable()
                }
                (Scope::Leader | Scope::Local | Scope::Any, Verdict::Retry) => {
                    self.forget(&endpoint, is_broken(&status));
                    route.unavailable()
                }
                _ => {
                    let endpoint = endpoint.to_string();
                    return Err(Error::Status { call, endpoint, status: Box::new(status) });
                }
            };
            tracing::debug!(call, %endpoint, code = ?status.code(), message = status.message(), "retrying");
            last = Some(more_informative(last, status));
            if Instant::now() + backoff >= deadline {
                return Err(Error::Deadline { call, after, last });
            }
            sleep_until(Instant::now() + backoff).await;
        }
    }

    /// A relay renews an expired certificate when it is asked for a connection.
    fn can_authenticate_again(&self) -> bool {
        let identity = self.credentials().and_then(|credentials| credentials.current());
        self.relay.is_some()
            || identity.is_some_and(|own| own.validity().contains(&std::time::SystemTime::now()))
    }

    /// Forgets `endpoint` as the leader. With `reconnect`, later calls get a new connection to it.
    fn forget(&self, endpoint: &Endpoint, reconnect: bool) {
        let mut shared = self.shared();
        if shared.leader.as_ref() == Some(endpoint) {
            shared.leader = None;
        }
        if reconnect {
            shared.channels.remove(endpoint);
        }
    }
}

/// Chooses the status to report if the deadline passes now. Just before the deadline, the leader
/// explains what it is waiting for. The next attempt may only get a redirect, which must not hide
/// that explanation.
fn more_informative(earlier: Option<Box<Status>>, latest: Status) -> Box<Status> {
    let is_redirect = matches!(classify(&latest), Verdict::Redirect(_));
    let explains = |status: &Status| status.code() == Code::Unavailable && !is_broken(status);
    match earlier {
        Some(earlier) if is_redirect && explains(&earlier) => earlier,
        _ => Box::new(latest),
    }
}

/// What an error response means for the next attempt.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    /// Another member is the leader.
    Redirect(Endpoint),
    /// The endpoint cannot respond at the moment.
    Retry,
    /// Return the error to the caller.
    Final,
}

fn classify(status: &Status) -> Verdict {
    if is_broken(status) || status.code() == Code::Unavailable {
        return Verdict::Retry;
    }
    let address = status.metadata().get(LEADER_ADDRESS).and_then(|value| value.to_str().ok());
    match (status.code(), address.map(str::parse)) {
        // A node must not send the caller to a socket on the caller's own machine.
        (Code::FailedPrecondition, Some(Ok(leader @ Endpoint::Tcp(_)))) => {
            Verdict::Redirect(leader)
        }
        _ => Verdict::Final,
    }
}
