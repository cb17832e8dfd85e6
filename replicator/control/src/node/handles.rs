//! The identity of this node, and the handles that every part needs.

use super::addresses::Addresses;
use super::propose::Proposer;
use super::unrecorded::UnrecordedLosses;
use crate::config::Config;
use crate::events::Events;
use crate::raft::MetaHandle;
use client::{Client, Endpoint, Network};
use core::net::SocketAddr;
use core::sync::atomic::{AtomicBool, Ordering};
use core::time::Duration;
use credentials::{Credentials, Stream, Subject, mandate};
use metadata::{Location, NewReplica};
use runtime::JoinSet;
use std::io;
use std::sync::Arc;
use tonic::Status;
use types::{BootId, EngineInstance, Incarnation, NodeId, PoolId, Process, ReplicaId};

/// This node, as a member of its cluster. It holds the state of no part.
pub struct Node {
    pub config: Config,
    /// `None` in a cluster without TLS.
    pub credentials: Option<Credentials>,
    /// This run of the daemon, and the boot of its host.
    pub process: Process,
    pub meta: MetaHandle,
    pub proposer: Proposer,
    pub events: Events,
    pub addresses: Addresses,
    pub(crate) unrecorded_losses: UnrecordedLosses,
    network: Option<Arc<dyn Network>>,
    restarting: AtomicBool,
}

impl Node {
    pub(crate) fn new(
        config: Config,
        credentials: Option<Credentials>,
        boot: BootId,
        network: Option<Arc<dyn Network>>,
        meta: MetaHandle,
        events: Events,
    ) -> Self {
        let client = config.client(credentials.clone()).over(network.clone());
        let client = client.as_node(config.node, config.control_address);
        Self {
            process: Process { node: config.node, boot, run: EngineInstance(runtime::new_uuid()) },
            proposer: Proposer::new(config.node, client, meta.clone(), config.peers.clone()),
            events,
            addresses: Addresses::new(&config),
            unrecorded_losses: UnrecordedLosses::default(),
            restarting: AtomicBool::new(false),
            config,
            credentials,
            meta,
            network,
        }
    }

    /// Has the events and the addresses follow the applied state.
    pub(crate) fn start(self: &Arc<Self>, tasks: &mut JoinSet<()>) {
        tasks.spawn(self.events.clone().follow(self.meta.clone()));
        let node = Arc::clone(self);
        tasks.spawn(async move { node.addresses.follow(&node.config, &node.meta).await });
    }

    /// See [`Self::restarting`].
    pub(crate) fn begin_restart(&self) {
        self.restarting.store(true, Ordering::Relaxed);
    }

    /// Whether the daemon is shutting down and expects a successor.
    pub(crate) fn restarting(&self) -> bool {
        self.restarting.load(Ordering::Relaxed)
    }

    /// Whether `signed` is an administrator's mandate for `statement` ([`client::mandate`]).
    pub(crate) fn is_mandated(&self, statement: &str, signed: &str) -> bool {
        let identity = self.credentials.as_ref().and_then(Credentials::current);
        let signer = identity.and_then(|own| mandate::verify(&own, statement, signed));
        signer.is_some_and(|signer| signer.subject == Subject::Administrator)
    }

    pub(crate) const fn location(&self, pool: PoolId) -> Location {
        Location { node: self.config.node, pool }
    }

    /// The shortest interval for a periodic task that visits every replica of this node. It keeps
    /// the task's share of the CPU constant.
    pub(crate) fn scan_interval(&self) -> Duration {
        let state = self.meta.state();
        let pools = state.nodes.get(&self.config.node).into_iter().flat_map(|node| &node.pools);
        let replicas: u64 = pools
            .map(|pool| metadata::placement::Load::of(&state, self.location(pool.id)).replicas)
            .sum();
        Duration::from_millis(5 * replicas)
    }

    /// A client of the node at `address`.
    pub(crate) fn client_at(&self, address: SocketAddr, deadline: Duration) -> Client {
        let client = self.config.client(self.credentials.clone()).over(self.network.clone());
        client.set_endpoints(vec![Endpoint::Tcp(address)]);
        client.with_deadline(deadline)
    }

    /// A client of member `at`.
    ///
    /// # Errors
    /// UNAVAILABLE if its address is not known yet.
    pub fn peer(&self, at: NodeId, deadline: Duration) -> Result<Client, Status> {
        match self.meta.state().nodes.get(&at).map(|record| record.control_address.parse()) {
            Some(Ok(address)) => Ok(self.client_at(address, deadline)),
            _ => Err(Status::unavailable(format!("node {at} has no address yet"))),
        }
    }

    /// Connects to a data port of node `at`. A [`Network`] carries only calls.
    pub(crate) async fn connect(&self, at: NodeId, address: SocketAddr) -> io::Result<Stream> {
        if self.network.is_some() {
            return Err(io::ErrorKind::Unsupported.into());
        }
        credentials::connect(self.credentials.as_ref(), address, Some(at)).await
    }
}

/// A new replica with fresh ids.
pub(crate) fn new_replica(Location { node, pool }: Location) -> NewReplica {
    NewReplica {
        replica: ReplicaId(runtime::new_uuid()),
        incarnation: Incarnation(runtime::new_uuid()),
        node,
        pool,
        seed: None,
    }
}
