//! The control plane of a node: gRPC services, liveness, fencing, replicas, attachments.
//!
//! It decides nothing that Raft should decide and touches no data: it proposes commands, watches
//! the applied state, and tells the data thread what follows from it.

mod attach;
mod attachments;
mod convert;
mod damage;
mod device;
pub mod diagnostics;
mod doors;
mod events;
mod farewell;
mod filesystems;
mod grants;
mod heartbeat;
mod isr;
mod keys;
mod leader;
mod names;
mod naming;
mod node;
mod notices;
mod peer;
mod propose;
mod reconcile;
mod record;
mod rights;
mod roll;
mod rooms;
mod server;
mod service;
mod snapshots;
mod statistics;
pub mod status;
mod steps;
pub mod transport;

pub use attachments::Attachments;
pub use device::Keeper;
pub use events::Events;
pub use propose::Proposer;
pub use roll::Roll;
pub use server::{ListenError, listen_tcp, listen_unix};

use crate::config::Config;
use crate::last_words::LastWords;
use crate::meta::MetaHandle;
use client::api::control_server::ControlServer;
use client::api::peer_server::PeerServer;
use client::{MAX_MESSAGE, MAX_STATE};
use core::sync::atomic::AtomicBool;
use core::time::Duration;
use credentials::Credentials;
use data::{DataEvent, DataHandle};
use frontend::select::Selection;
use hostio::watchdog::{Fate, Pulse, Watchdog};
use metadata::PoolInfo;
use naming::InFlight;
use node::{Node, client_of};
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
use types::{BootId, EngineInstance, NodeId, PoolId, Process};
use uuid::Uuid;

/// Pings of the server on idle connections, and how long they may stay unanswered: dead clients
/// must not keep connections for ever.
const PING: Duration = Duration::from_secs(5);
/// Requests at a time on one connection.
const STREAMS: u32 = 256;
/// How often the runtime shows that it runs.
const BEAT: Duration = Duration::from_millis(500);
/// How long requests may take to end when the daemon ends.
const GRACE: Duration = Duration::from_millis(500);

/// The parts that were started before.
pub struct Parts {
    /// The configuration.
    pub config: Config,
    /// What this node shows to the others; `None` in a cluster without certificates.
    pub credentials: Option<Credentials>,
    /// Boot of the host.
    pub boot: BootId,
    /// The pool that is served.
    pub pool: PoolInfo,
    /// Raft.
    pub meta: MetaHandle,
    /// What Raft wants to send.
    pub outbound: Receiver<(NodeId, Vec<u8>)>,
    /// The data thread.
    pub data: DataHandle,
    /// What it reports.
    pub data_events: UnboundedReceiver<DataEvent>,
    /// Bound to the control address.
    pub tcp: TcpListener,
    /// Bound to the control socket.
    pub unix: UnixListener,
    /// Kernel devices of a former daemon.
    pub legacy: Legacy,
    /// Watches the runtime, too.
    pub watchdog: Watchdog,
    /// What it says of threads that the daemon does not end for.
    pub stalled: UnboundedReceiver<String>,
    /// Why the former daemon ended itself, if it did.
    pub former: Option<LastWords>,
}

/// What a former daemon of this node left: kernel devices, and the link to their holder.
#[derive(Debug)]
pub struct Legacy {
    keeper: Arc<Keeper>,
    devices: Vec<device::Inherited>,
}

impl Legacy {
    /// Takes it over, and removes the devices, mounts and sockets that nobody kept. Blocking;
    /// to be called before anything is served.
    #[must_use]
    pub fn inherit(config: &Config) -> Self {
        let keeper = Arc::new(Keeper::new(config));
        let devices = device::inherit(&keeper, config);
        Self { keeper, devices }
    }
}

/// Why the control plane ended unasked.
#[derive(Debug, Error)]
pub enum RunError {
    /// A listener failed for good.
    #[error("the control API cannot be served: {0}")]
    Serve(#[from] tonic::transport::Error),
    /// The data thread is gone, and with it everything this node serves.
    #[error("the data thread ended unexpectedly")]
    DataEnded,
    /// Another pool than the one that holds this node's replicas (R11).
    #[error(
        "the pool is {found}, but this node's replicas are in pool {expected}: give it that one back, or replace the node"
    )]
    PoolSwapped {
        /// The pool in metadata.
        expected: PoolId,
        /// The pool that this daemon opened.
        found: PoolId,
    },
    /// A part of the control plane panicked, and nobody does its work any more.
    #[error("a part of the control plane ended: {0}")]
    Panicked(String),
    /// Raft is gone: without it this node may not serve.
    #[error("metadata failed: {0}")]
    MetaEnded(String),
}

/// Runs the control plane until `stop` becomes true; then attachments are closed cleanly where
/// they can be.
///
/// # Errors
/// [`RunError`].
pub async fn run(parts: Parts, stop: watch::Receiver<bool>) -> Result<(), RunError> {
    let Parts { config, boot, pool, meta, outbound, data, data_events, tcp, unix, legacy, .. } =
        parts;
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
            tracing::info!(node = %config.node, frontend = kind.name(), reason, "kernel devices");
        }
        Err(error) => {
            tracing::warn!(node = %config.node, %error, "volumes can only be attached for NBD clients");
        }
    }
    let node = Arc::new(Node {
        boot,
        process: Process { node: config.node, boot, run: EngineInstance(Uuid::new_v4()) },
        pool,
        proposer: Proposer::new(
            config.node,
            client_of(Vec::new(), config.cluster, credentials.clone()),
            meta.clone(),
            config.peers.clone(),
        ),
        transport,
        roll: Roll::default(),
        rooms: rooms::Rooms::default(),
        events: Events::new(config.node),
        attachments: Attachments::default(),
        keeper: legacy.keeper,
        snapshots: InFlight::default(),
        filesystems: Arc::default(),
        frontend,
        leaving: AtomicBool::new(false),
        meta,
        data,
        config,
        credentials: credentials.clone(),
    });

    if let Some(LastWords { unix_ms, reason }) = parts.former {
        let message = format!("the daemon ended itself: {reason}");
        node.events.local_at(unix_ms, "daemon_ended", None, None, &message);
    }
    let resumptions = attach::claim(&node.attachments, legacy.devices);

    let mut tasks = JoinSet::new();
    tasks.spawn(node.transport.clone().run(outbound));
    tasks.spawn(node.events.clone().follow(node.meta.clone()));
    tasks.spawn(node.events.clone().tell("thread_stalled", parts.stalled));
    tasks.spawn(beat(parts.watchdog.watch("control", Fate::Ends)));
    tasks.spawn(follow_addresses(Arc::clone(&node)));
    if let Some(credentials) = credentials.clone() {
        tasks.spawn(doors::keep(credentials, node.process, node.meta.clone(), node.events.clone()));
    }
    tasks.spawn(heartbeat::run(Arc::clone(&node)));
    tasks.spawn(leader::run(Arc::clone(&node), parts.watchdog.watch("leader", Fate::Ends)));
    tasks.spawn(reconcile::run(Arc::clone(&node)));
    tasks.spawn(record::run(Arc::clone(&node)));
    tasks.spawn(attach::follow(Arc::clone(&node)));
    tasks.spawn(attach::guard(Arc::clone(&node)));
    tasks.spawn(attach::note_served(Arc::clone(&node)));
    tasks.spawn(attach::release_dead(Arc::clone(&node)));
    for resumption in resumptions {
        tasks.spawn(attach::resume(Arc::clone(&node), resumption));
    }

    let ended = |mut stop: watch::Receiver<bool>| async move {
        // An error means that nobody can stop this any more: it ends as well.
        drop(stop.wait_for(|stop| *stop).await);
    };
    let serve_tcp = router(&node).serve_with_incoming_shutdown(
        ReceiverStream::new(server::accept(server::Door {
            listener: tcp,
            credentials,
            events: node.events.clone(),
        })),
        ended(stop.clone()),
    );
    let serve_unix = router(&node).serve_with_incoming_shutdown(
        ReceiverStream::new(server::accept(unix)),
        ended(stop.clone()),
    );
    let serving = async { tokio::try_join!(serve_tcp, serve_unix).map(drop) };
    tokio::pin!(serving);
    let data_ended = isr::follow(Arc::clone(&node), data_events);
    tokio::pin!(data_ended);
    let result = tokio::select! {
        // The servers end by the same signal, at once if nobody is connected: that is not the whole farewell.
        biased;
        () = ended(stop.clone()) => {
            // Peers keep their streams open: they are not waited for longer than this.
            let graceful = tokio::time::timeout(GRACE, &mut serving);
            let closing = async {
                node.filesystems.rest().await;
                let hand_over = farewell::hand_over_leadership(&node);
                let (graceful, ..) =
                    tokio::join!(graceful, hand_over, attach::detach_mortal(&node));
                // Last, because from here on I/O waits for the next daemon.
                heartbeat::take_leave(&node).await;
                attach::retire_all(&node).await;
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
        expected = reconcile::swapped(&node) => {
            Err(RunError::PoolSwapped { expected, found: node.pool.id })
        }
        reason = node.meta.stopped() => {
            Err(RunError::MetaEnded(reason.map_or_else(|| "it ended".to_owned(), |r| r.to_string())))
        }
    };
    node.transport.stop();
    result
}

/// Completes when one of `tasks` has panicked, with its words.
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

/// Shows that the runtime runs: liveness, fencing and sealing need it.
async fn beat(pulse: Pulse) {
    loop {
        // On whichever of its threads that is.
        pulse.here();
        tokio::time::sleep(BEAT).await;
    }
}

/// Who may be asked: the members of the state, at the addresses that they have there. Of those that the configuration
/// names only what changes: where all addresses are new, the state has the old ones until somebody leads.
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
    let control = names::Named::new(control, node.meta.clone());
    let control = rights::Allowed::new(control, node);
    let peer = PeerServer::new(peer::PeerService(Arc::clone(node)))
        .max_decoding_message_size(MAX_STATE)
        .max_encoding_message_size(MAX_STATE);
    let peer = rights::Allowed::new(peer, node);
    let peer = InterceptedService::new(peer, peer::of_this_cluster(node.config.cluster));
    Server::builder()
        .http2_keepalive_interval(Some(PING))
        .http2_keepalive_timeout(Some(PING))
        .max_concurrent_streams(STREAMS)
        .add_service(control)
        .add_service(peer)
}
