//! The state that the control plane's tasks and services share. Its components do not depend on
//! this struct.

use super::approvals::Approvals;
use super::attachments::Attachments;
use super::barriers::Coordinator;
use super::device::{FdStoreLink, Frontend, Host};
use super::disks::Disks;
use super::events::Events;
use super::filesystems::Filesystems;
use super::free_space::FreeSpace;
use super::heartbeat_table::Heartbeats;
use super::identity::Identities;
use super::job_reports::JobReports;
use super::propose::Proposer;
use super::snapshot_names::InFlight;
use super::transport::Transport;
use super::volume_space;
use crate::config::Config;
use crate::meta::MetaHandle;
use client::api::BrokenPath;
use client::{Client, Endpoint};
use core::net::SocketAddr;
use core::sync::atomic::{AtomicBool, Ordering};
use core::time::Duration;
use credentials::{Credentials, Subject, mandate};
use data::DataHandle;
use frontend::select::{NoFrontend, Selection};
use metadata::{Location, NewReplica, NodeInfo};
use std::sync::Arc;
use tokio::sync::watch;
use tonic::Status;
use types::{BootId, ClusterId, Incarnation, NodeId, PoolId, Process, ReplicaId};
use uuid::Uuid;

pub struct Node {
    pub(super) config: Config,
    pub(super) credentials: Option<Credentials>,
    pub(super) boot: BootId,
    pub(super) process: Process,
    pub(super) disks: Arc<Disks>,
    pub(super) meta: MetaHandle,
    pub(super) data: DataHandle,
    pub(super) proposer: Proposer,
    pub(super) transport: Transport,
    pub(super) identities: Identities,
    pub(super) approvals: Approvals,
    pub(super) heartbeats: Heartbeats,
    pub(super) jobs: JobReports,
    pub(super) volume_space: volume_space::VolumeSpaces,
    pub(super) events: Events,
    pub(super) attachments: Attachments,
    pub(super) fd_store: Arc<FdStoreLink>,
    pub(super) snapshots: InFlight,
    pub(super) coordinator: Coordinator,
    /// Held while a pool is added or removed.
    pub(super) pool_changes: tokio::sync::Mutex<()>,
    pub(super) filesystems: Arc<Filesystems>,
    pub(super) free_space: FreeSpace,
    /// The data paths from this node that do not work.
    pub(super) broken_paths: watch::Sender<Vec<BrokenPath>>,
    /// The default front-end of this node.
    pub(super) frontend: Result<Selection, NoFrontend>,
    /// The names of the running nodes that were recovered separately from this one (R32).
    pub(super) split_from: tokio::sync::watch::Sender<Vec<String>>,
    /// Whether a leader accepted the last heartbeat. Raft does not tell a learner that it has none.
    pub(super) reaches_leader: AtomicBool,
    /// Of a recent applied state.
    pub(super) digest: watch::Sender<Option<policy::upgrade::Digest>>,
    /// Set on SIGTERM.
    pub(super) leaving: AtomicBool,
}

impl Node {
    /// Whether the daemon is shutting down and expects a successor.
    pub(super) fn restarting(&self) -> bool {
        self.leaving.load(Ordering::Relaxed)
    }

    /// Fails with UNAVAILABLE during a split brain, in which each side would otherwise move the
    /// other's pods to its own data.
    pub(super) fn check_not_split(&self) -> Result<(), Status> {
        let split_from = self.split_from.borrow();
        let Some(other) = split_from.first() else { return Ok(()) };
        let here = &self.config.name;
        Err(Status::unavailable(format!(
            "{here} and {other} were recovered separately; see `holdfast status`"
        )))
    }

    /// Whether `signed` is an administrator's mandate for `statement` ([`client::mandate`]).
    pub(super) fn is_mandated(&self, statement: &str, signed: &str) -> bool {
        let identity = self.credentials.as_ref().and_then(Credentials::current);
        let signer = identity.and_then(|own| mandate::verify(&own, statement, signed));
        signer.is_some_and(|signer| signer.subject == Subject::Administrator)
    }

    /// The kernel device that this node chose.
    ///
    /// # Errors
    /// FAILED_PRECONDITION, naming the kernel features that are missing.
    pub(super) fn kernel_device(&self) -> Result<Frontend, Status> {
        match &self.frontend {
            Ok(selection) => Ok(Frontend::Kernel(selection.kind)),
            Err(error) => Err(Status::failed_precondition(error.to_string())),
        }
    }

    pub(super) const fn location(&self, pool: PoolId) -> Location {
        Location { node: self.config.node, pool }
    }

    /// This node's description for heartbeats.
    pub(super) fn info(&self) -> NodeInfo {
        NodeInfo {
            node: self.config.node,
            name: self.config.name.clone(),
            control_address: self.config.control_address.to_string(),
            data_address: self.config.data_address.to_string(),
            pools: self.disks.pools(),
            zone: self.config.zone.clone(),
            process: self.process.run,
            build: metadata::Build::current(),
        }
    }

    /// The shortest interval for a periodic task that visits every replica of this node. It keeps
    /// the task's share of the CPU constant.
    pub(super) fn scan_interval(&self) -> Duration {
        let state = self.meta.state();
        let pools = state.nodes.get(&self.config.node).into_iter().flat_map(|node| &node.pools);
        let replicas: u64 = pools
            .map(|pool| metadata::placement::Load::of(&state, self.location(pool.id)).replicas)
            .sum();
        Duration::from_millis(5 * replicas)
    }

    /// The components that devices need.
    pub(super) fn host(&self) -> Host<'_> {
        let Self { config, data, fd_store, events, frontend, .. } = self;
        Host { config, data, fd_store, events, frontend }
    }
}

/// A new replica with fresh ids.
pub(super) fn new_replica(Location { node, pool }: Location) -> NewReplica {
    NewReplica {
        replica: ReplicaId(Uuid::new_v4()),
        incarnation: Incarnation(Uuid::new_v4()),
        node,
        pool,
        seed: None,
    }
}

/// A client that identifies itself as a member of `cluster`.
pub(super) fn client_of(
    endpoints: Vec<Endpoint>,
    cluster: ClusterId,
    credentials: Option<Credentials>,
) -> Client {
    Client::of(endpoints).with_credentials(credentials).in_cluster(&cluster.to_string())
}

/// A client of member `at`; UNAVAILABLE if its address is not known yet.
pub(super) fn peer(node: &Node, at: NodeId, deadline: Duration) -> Result<Client, Status> {
    let state = node.meta.state();
    let address = state.nodes.get(&at).map(|record| record.control_address.parse::<SocketAddr>());
    match address {
        Some(Ok(address)) => {
            let endpoints = vec![Endpoint::Tcp(address)];
            let client = client_of(endpoints, node.config.cluster, node.credentials.clone());
            Ok(client.with_deadline(deadline))
        }
        _ => Err(Status::unavailable(format!("node {at} has no address yet"))),
    }
}
