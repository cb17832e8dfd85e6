//! The control plane of a node: gRPC services, liveness, fencing, replicas, attachments.
//!
//! It makes no decision that belongs to Raft and touches volume data only to export and import
//! images. It proposes commands, watches the applied state, and instructs the data thread.

mod approvals;
mod attach;
mod attachments;
mod audit;
mod authorization;
mod barriers;
mod caller;
mod catalog;
mod convert;
mod damage;
mod data_stream;
mod device;
pub mod diagnostics;
mod digest;
mod disks;
mod events;
mod export;
mod failover_record;
mod filesystems;
mod free_space;
mod grants;
mod heartbeat;
mod heartbeat_table;
mod identity;
mod isr;
mod job_reports;
mod jobs;
mod keys;
mod leader;
mod leader_transfer;
mod members;
mod membership;
mod new_cluster;
mod node;
mod node_names;
mod notices;
mod orphans;
mod path_check;
mod peer;
mod permissions;
mod pool_features;
mod pool_growth;
mod pool_service;
mod pool_shutdown;
mod pool_tasks;
mod propose;
mod reader_session;
mod reconcile;
mod recovery;
mod reopen;
mod salvage;
mod seed;
mod server;
mod service;
mod snapshot_names;
mod snapshot_reader;
mod snapshots;
mod statistics;
pub mod status;
mod steps;
mod tls;
pub mod transport;
mod volume_space;

pub use attachments::Attachments;
pub use device::FdStoreLink;
pub use disks::{DiskError, Disks};
pub use events::Events;
pub use heartbeat_table::Heartbeats;
pub use identity::{Duplicate, Identities};
pub use propose::Proposer;
pub use server::{ListenError, listen_tcp, listen_unix};

use crate::config::Config;
use crate::crash_reason::CrashReason;
use crate::meta::MetaHandle;
use client::api::EventKind;
use client::api::control_server::ControlServer;
use client::api::peer_server::PeerServer;
use client::api::pools_server::PoolsServer;
use client::api::recovery_server::RecoveryServer;
use client::api::salvage_server::SalvageServer;
use client::api::snapshots_server::SnapshotsServer;
use client::api::transfer_server::TransferServer;
use client::{MAX_MESSAGE, MAX_STATE};
use core::sync::atomic::AtomicBool;
use core::time::Duration;
use credentials::Credentials;
use data::{DataEvent, DataHandle};
use frontend::select::Selection;
use hostio::watchdog::{OnHang, Pulse, Watchdog};
use node::{Node, client_of};
use snapshot_names::InFlight;
use std::collections::BTreeMap;
use std::sync::Arc;
use thiserror::Error;
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::mpsc::{Receiver, UnboundedReceiver};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Server;
use tonic::transport::server::Router;
use transport::{Sender, Transport};
use types::{BootId, EngineInstance, NodeId, Process};
use uuid::Uuid;

/// Interval and timeout of the server's pings, so that dead clients do not keep connections
/// forever.
const PING_INTERVAL: Duration = Duration::from_secs(5);
/// Concurrent requests per connection.
const MAX_STREAMS: u32 = 256;
/// How often the runtime reports to the watchdog.
const WATCHDOG_INTERVAL: Duration = Duration::from_millis(500);
/// How long a shutdown is postponed for inherited devices that are not served yet.
const RESUME_TIMEOUT: Duration = Duration::from_secs(10);
/// How long running requests may take to finish at shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);

/// The components that the daemon starts before the control plane.
pub struct Parts {
    pub config: Config,
    /// `None` in a cluster without TLS.
    pub credentials: Option<Credentials>,
    pub boot: BootId,
    pub disks: Arc<Disks>,
    pub meta: MetaHandle,
    /// Outgoing Raft messages.
    pub outbound: Receiver<(NodeId, Vec<u8>)>,
    pub data: DataHandle,
    pub data_events: UnboundedReceiver<DataEvent>,
    /// Bound to the control address.
    pub tcp: TcpListener,
    /// Bound to the control socket.
    pub unix: UnixListener,
    /// Kernel devices of the previous daemon.
    pub inheritance: Inheritance,
    /// Also watches the control plane's runtime.
    pub watchdog: Watchdog,
    /// The watchdog's messages about stalled threads that do not abort the daemon.
    pub stalled: UnboundedReceiver<String>,
    /// Why the previous daemon aborted, if it did.
    pub former: Option<CrashReason>,
}

/// The kernel devices that the previous daemon left, and the connection to the fd store that kept
/// them.
#[derive(Debug)]
pub struct Inheritance {
    fd_store: Arc<FdStoreLink>,
    devices: Vec<device::Inherited>,
}

impl Inheritance {
    /// Takes over the devices in the fd store, and removes all other leftover devices, mounts and
    /// sockets. Blocks, and must be called before anything is served.
    #[must_use]
    pub fn inherit(config: &Config) -> Self {
        let fd_store = Arc::new(FdStoreLink::new(config));
        let devices = device::inherit(&fd_store, config);
        Self { fd_store, devices }
    }
}

/// Why the control plane stopped unexpectedly.
#[derive(Debug, Error)]
pub enum RunError {
    /// A listener failed permanently.
    #[error("the control API cannot be served: {0}")]
    Serve(#[from] tonic::transport::Error),
    /// The data thread is gone, and with it everything this node serves.
    #[error("the data thread ended unexpectedly")]
    DataEnded,
    /// The opened pool is not the one that stores this node's replicas (R11).
    #[error(transparent)]
    PoolSwapped(#[from] DiskError),
    /// The pool cannot be opened, and the node has never had one.
    #[error("{0}")]
    NoPool(String),
    #[error(transparent)]
    Version(#[from] metadata::UnsupportedVersion),
    /// This node is running elsewhere (R34).
    #[error(transparent)]
    Duplicate(#[from] Duplicate),
    /// A task of the control plane panicked.
    #[error("a control plane task panicked: {0}")]
    Panicked(String),
    /// The Raft thread stopped. The node must not serve without it.
    #[error("metadata failed: {0}")]
    MetaEnded(String),
}

/// Runs the control plane until `stop` becomes true; then attachments are closed cleanly where
/// they can be.
///
/// # Errors
/// [`RunError`].
pub async fn run(parts: Parts, stop: watch::Receiver<bool>) -> Result<(), RunError> {
    let Parts {
        config,
        boot,
        disks,
        meta,
        outbound,
        data,
        data_events,
        tcp,
        unix,
        inheritance,
        ..
    } = parts;
    for disk in disks.all() {
        // A node that was reinstalled or restored from an image has only its pools to tell it.
        metadata::Versions::SUPPORTED
            .check_encoded(&disk.data.catalog().await.unwrap_or_default())?;
    }
    let credentials = parts.credentials;
    let sender = Sender {
        cluster: config.cluster,
        node: config.node,
        address: config.control_address,
        credentials: credentials.clone(),
    };
    let transport = Transport::new(sender);
    for (node, address) in &config.peers {
        transport.set_peer(*node, *address);
    }
    let frontend = frontend::select::select(config.frontend);
    match &frontend {
        Ok(Selection { kind, reason }) => {
            tracing::info!(node = %config.node, frontend = kind.name(), reason, "selected the front-end");
        }
        Err(error) => {
            tracing::warn!(node = %config.node, %error, "volumes can only be attached for NBD clients");
        }
    }
    let node = Arc::new(Node {
        boot,
        process: Process { node: config.node, boot, run: EngineInstance(Uuid::new_v4()) },
        disks,
        proposer: Proposer::new(
            config.node,
            client_of(Vec::new(), config.cluster, credentials.clone())
                .as_node(config.node, config.control_address),
            meta.clone(),
            config.peers.clone(),
        ),
        transport,
        identities: Identities::new(&config, credentials.clone()),
        approvals: approvals::Approvals::default(),
        heartbeats: Heartbeats::default(),
        jobs: job_reports::JobReports::default(),
        volume_space: volume_space::VolumeSpaces::default(),
        events: Events::new(config.node),
        attachments: Attachments::default(),
        fd_store: inheritance.fd_store,
        snapshots: InFlight::default(),
        coordinator: barriers::Coordinator::default(),
        pool_changes: tokio::sync::Mutex::default(),
        filesystems: Arc::default(),
        free_space: free_space::FreeSpace::default(),
        broken_paths: watch::Sender::default(),
        frontend,
        split_from: watch::Sender::default(),
        reaches_leader: AtomicBool::new(false),
        digest: watch::Sender::default(),
        leaving: AtomicBool::new(false),
        meta,
        data,
        config,
        credentials: credentials.clone(),
    });

    if let Some(record) = own_record(&node).await {
        node.identities.check_move(&record).await?;
    }

    if let Some(CrashReason { unix_ms, reason }) = parts.former {
        let message = format!("the daemon aborted: {reason}");
        node.events.local_at(unix_ms, EventKind::DaemonCrashed, None, None, &message);
    }
    let resumptions = attach::claim(&node.attachments, inheritance.devices);

    recovery::check_log_against_pool(&node).await;
    let mut tasks = JoinSet::new();
    tasks.spawn(new_cluster::finalize(Arc::clone(&node)));
    tasks.spawn(recovery::watch_generation(Arc::clone(&node)));
    tasks.spawn(recovery::rejoin_when_suspended(Arc::clone(&node)));
    tasks.spawn(node.transport.clone().run(outbound));
    tasks.spawn(node.events.clone().follow(node.meta.clone()));
    tasks.spawn(node.events.clone().forward(EventKind::ThreadStalled, parts.stalled));
    tasks.spawn(beat(parts.watchdog.watch("control", OnHang::Exit)));
    tasks.spawn(node.free_space.clone().watch(node.config.clone(), node.events.clone()));
    tasks.spawn(follow_addresses(Arc::clone(&node)));
    if let Some(credentials) = credentials.clone() {
        tasks.spawn(tls::maintain(
            credentials,
            node.process,
            node.meta.clone(),
            node.events.clone(),
        ));
    }
    tasks.spawn(heartbeat::run(Arc::clone(&node)));
    tasks.spawn(leader::run(Arc::clone(&node), parts.watchdog.watch("leader", OnHang::Exit)));
    tasks.spawn(jobs::run(Arc::clone(&node)));
    tasks.spawn(digest::run(Arc::clone(&node)));
    tasks.spawn(path_check::run(Arc::clone(&node)));
    tasks.spawn(pool_tasks::run(Arc::clone(&node)));
    tasks.spawn(pool_tasks::follow_record(Arc::clone(&node)));
    tasks.spawn(failover_record::run(Arc::clone(&node)));
    tasks.spawn(attach::follow(Arc::clone(&node)));
    tasks.spawn(attach::guard(Arc::clone(&node)));
    tasks.spawn(attach::note_served(Arc::clone(&node)));
    tasks.spawn(attach::patrol(Arc::clone(&node)));
    tasks.spawn(attach::release_dead(Arc::clone(&node)));
    let (resuming, _) = watch::channel(());
    for resumption in resumptions {
        let resume = attach::resume(Arc::clone(&node), resumption);
        let running = resuming.subscribe();
        tasks.spawn(async move {
            resume.await;
            drop(running);
        });
    }

    let ended = |mut stop: watch::Receiver<bool>| async move {
        // An error means that the sender is gone, which also counts as a stop.
        drop(stop.wait_for(|stop| *stop).await);
    };
    let stopping = async {
        ended(stop).await;
        // A device needs the servers to resume, and the shutdown waits for syncs that need the device.
        let _ = tokio::time::timeout(RESUME_TIMEOUT, resuming.closed()).await;
    };
    let (drain, draining) = watch::channel(false);
    let serve_tcp = router(&node).serve_with_incoming_shutdown(
        ReceiverStream::new(server::accept(server::TcpEndpoint {
            listener: tcp,
            credentials,
            events: node.events.clone(),
        })),
        ended(draining.clone()),
    );
    let serve_unix = router(&node).serve_with_incoming_shutdown(
        ReceiverStream::new(server::accept(server::UnixEndpoint {
            listener: unix,
            credentials: node.credentials.clone(),
            node: node.config.node,
        })),
        ended(draining.clone()),
    );
    let serving = async { tokio::try_join!(serve_tcp, serve_unix).map(drop) };
    tokio::pin!(serving);
    let data_ended = isr::follow(Arc::clone(&node), data_events);
    tokio::pin!(data_ended);
    let result = tokio::select! {
        biased;
        () = stopping => {
            drain.send_replace(true);
            // Peers keep their streams open, so the wait must be bounded.
            let graceful = tokio::time::timeout(DRAIN_TIMEOUT, &mut serving);
            let closing = async {
                node.filesystems.quiesce().await;
                let transfer = leader_transfer::transfer_leadership(&node);
                let (graceful, ..) =
                    tokio::join!(graceful, transfer, attach::detach_unpreserved(&node), pool_shutdown::prepare(&node));
                // Last, because from here on I/O waits for the next daemon.
                heartbeat::announce_restart(&node).await;
                attach::suspend_all(&node).await;
                pool_shutdown::finish(&node).await;
                graceful
            };
            tokio::select! {
                graceful = closing => graceful.unwrap_or(Ok(())).map_err(RunError::from),
                () = &mut data_ended => Err(RunError::DataEnded),
            }
        }
        result = &mut serving => result.map_err(RunError::from),
        () = &mut data_ended => Err(RunError::DataEnded),
        reason = panicked(&mut tasks) => Err(RunError::Panicked(reason)),
        duplicate = node.identities.refused() => Err(duplicate.into()),
        wrong = reopen::guard(&node) => Err(wrong.into()),
        error = reopen::never_had_pool(&node) => Err(RunError::NoPool(error)),
        reason = node.meta.stopped() => {
            Err(RunError::MetaEnded(reason.map_or_else(|| "it ended".to_owned(), |r| r.to_string())))
        }
    };
    node.transport.stop();
    result
}

/// This node's record. A node that has lost its Raft log finds it in the catalog of a pool.
async fn own_record(node: &Node) -> Option<metadata::Node> {
    let here = node.config.node;
    if let Some(record) = node.meta.state().nodes.get(&here) {
        return Some(record.clone());
    }
    catalog::newest(node).await?.nodes.get(&here).cloned()
}

/// Completes with the panic message when one of `tasks` panics.
async fn panicked(tasks: &mut JoinSet<()>) -> String {
    while let Some(ended) = tasks.join_next().await {
        if let Err(error) = ended
            && error.is_panic()
        {
            return error.to_string();
        }
    }
    core::future::pending().await
}

/// Shows the watchdog that the runtime is running. Liveness, fencing and sealing depend on it.
async fn beat(pulse: Pulse) {
    loop {
        // The task may move between the runtime's threads.
        pulse.here();
        tokio::time::sleep(hostio::clock::until_next(WATCHDOG_INTERVAL)).await;
    }
}

/// Keeps the Raft transport's addresses in step with the applied state. A node that is in the
/// configuration keeps its configured address until its record changes: if all addresses have
/// changed, the state has the old ones until a leader is elected.
async fn follow_addresses(node: Arc<Node>) {
    let mut applied = node.meta.watch();
    let named = |id: &NodeId| node.config.peers.contains_key(id);
    let address = |member: &metadata::Node| (member.node, member.control_address.clone());
    let state = node.meta.state();
    let mut known: BTreeMap<NodeId, String> =
        state.nodes.values().map(address).filter(|(id, _)| named(id)).collect();
    loop {
        applied.borrow_and_update();
        for (member, address) in node.meta.state().nodes.values().map(address) {
            if known.get(&member) == Some(&address) {
                continue;
            }
            if let Ok(address) = address.parse() {
                node.transport.set_peer(member, address);
            }
            known.insert(member, address);
        }
        if applied.changed().await.is_err() {
            return;
        }
    }
}

fn router(node: &Arc<Node>) -> Router {
    let control = ControlServer::new(service::ControlService(Arc::clone(node)))
        .max_decoding_message_size(MAX_MESSAGE)
        .max_encoding_message_size(MAX_STATE);
    let control = node_names::Named::new(control, node.meta.clone());
    let control = authorization::Allowed::new(control, node);
    let transfer = TransferServer::new(service::ControlService(Arc::clone(node)));
    let snapshots = SnapshotsServer::new(service::ControlService(Arc::clone(node)));
    let snapshots = node_names::Named::new(snapshots, node.meta.clone());
    let peer = PeerServer::new(peer::PeerService(Arc::clone(node)))
        .max_decoding_message_size(MAX_STATE)
        .max_encoding_message_size(MAX_STATE);
    let peer = authorization::Allowed::new(peer, node);
    let peer = InterceptedService::new(
        peer,
        peer::of_this_cluster(node.config.cluster, node.meta.clone()),
    );
    let salvage = SalvageServer::new(salvage::SalvageService(Arc::clone(node)));
    let salvage = authorization::Allowed::new(salvage, node);
    let recovery = RecoveryServer::new(recovery::RecoveryService(Arc::clone(node)));
    let pools = PoolsServer::new(pool_service::PoolService(Arc::clone(node)));
    let pools = node_names::Named::new(pools, node.meta.clone());
    Server::builder()
        .http2_keepalive_interval(Some(PING_INTERVAL))
        .http2_keepalive_timeout(Some(PING_INTERVAL))
        .max_concurrent_streams(MAX_STREAMS)
        .max_frame_size(client::image::FRAME_BYTES)
        .add_service(salvage)
        .add_service(authorization::Allowed::new(recovery, node))
        .add_service(control)
        .add_service(authorization::Allowed::new(pools, node))
        .add_service(authorization::Allowed::new(transfer, node))
        .add_service(authorization::Allowed::new(snapshots, node))
        .add_service(peer)
}
