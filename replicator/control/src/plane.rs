//! Creates the parts of the control plane, starts their tasks, and shuts them down.

use crate::access::{Duplicate, Identities, tls};
use crate::attach::{self, Attacher, Devices, Resuming};
use crate::config::Config;
use crate::events::Events;
use crate::heartbeat::{self, Heartbeat, Reports};
use crate::leader::{self, Leader};
use crate::node::Node;
use crate::pools::{self, DiskError, Pools, Storage, catalog};
use crate::raft::MetaHandle;
use crate::recovery::{self, Recovery};
use crate::reports::Paths;
use crate::rpc::{self, Diagnose, Handles};
use crate::shares::{self, Shares};
use crate::snapshots::Snapshots;
use client::Network;
use core::pin::pin;
use core::time::Duration;
use credentials::Credentials;
use data::{DataEvent, DataHandle};
use hostio::watchdog::{OnHang, Watchdog};
use policy::liveness::HEARTBEAT_INTERVAL;
use runtime::{Instant, JoinError, JoinSet, timeout};
use std::sync::Arc;
use thiserror::Error;
use tokio::sync::mpsc::UnboundedReceiver;
use tonic::service::Routes;
use types::BootId;

/// How long a shutdown looks for a leader that takes note of it. This covers an election on busy nodes.
const ANNOUNCEMENT_TIMEOUT: Duration = Duration::from_secs(5);

/// What the host, a daemon or the simulator, provides to the control plane.
pub struct Parts {
    pub config: Config,
    /// `None` in a cluster without TLS.
    pub credentials: Option<Credentials>,
    pub boot: BootId,
    /// `None` to reach the other nodes by TCP.
    pub network: Option<Arc<dyn Network>>,
    pub meta: MetaHandle,
    pub data: DataHandle,
    pub data_events: UnboundedReceiver<DataEvent>,
    pub storage: Arc<dyn Storage>,
    pub devices: Arc<dyn Devices>,
    pub events: Events,
    /// Watches the leader's loop.
    pub watchdog: Watchdog,
    pub diagnostics: Diagnose,
}

/// Why the control plane did not start, or stopped unexpectedly.
#[derive(Debug, Error)]
pub enum RunError {
    /// The data thread is gone, and with it everything this node serves.
    #[error("the data thread ended unexpectedly: {0}")]
    DataEnded(String),
    /// No disk can be opened, or the only one is not this node's pool (R11).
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

/// The control plane of one node. Dropping it cancels its background tasks.
pub struct ControlPlane {
    handles: Handles,
    tasks: JoinSet<()>,
    resuming: Resuming,
    data_events: UnboundedReceiver<DataEvent>,
}

impl ControlPlane {
    /// Opens the pools and starts the background tasks. Until this returns, the host must neither send
    /// nor deliver a Raft message (R32, R34).
    ///
    /// # Errors
    /// This node must not run with these pools or at this address. After [`RunError::Duplicate`] the host
    /// must not exit; see [`Duplicate::stay_refused`].
    pub async fn start(parts: Parts) -> Result<Self, RunError> {
        let handles = create_parts(&parts).await?;
        check_start(&handles).await?;
        let leader = Leader::new(
            handles.node.clone(),
            parts.data,
            handles.heartbeats.clone(),
            handles.attacher.clone(),
            handles.snapshots.clone(),
        );

        let mut tasks = JoinSet::new();
        handles.node.start(&mut tasks);
        tasks.spawn(tls::maintain(handles.node.clone()));
        recovery::start(&handles.recovery, &mut tasks);
        pools::start(&handles.pools, &mut tasks);
        let resuming = attach::start(&handles.attacher, &mut tasks);
        tasks.spawn(shares::detach_unattended(handles.shares.clone()));
        heartbeat::start(&handles.heartbeat, &mut tasks);
        leader::start(&leader, parts.watchdog.watch("leader", OnHang::Exit), &mut tasks);
        Ok(Self { handles, tasks, resuming, data_events: parts.data_events })
    }

    #[must_use]
    pub fn node(&self) -> Arc<Node> {
        self.handles.node.clone()
    }

    #[must_use]
    pub fn data(&self) -> DataHandle {
        self.handles.data.clone()
    }

    /// Where the host reports what its probes of the data paths find.
    #[must_use]
    pub fn paths(&self) -> Arc<Paths> {
        self.handles.paths.clone()
    }

    /// Adds a background task of the host. Like the others, it ends [`Self::run`] if it panics.
    pub fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(task);
    }

    /// The gRPC services. Each request must carry its [`crate::Caller`] as an extension.
    #[must_use]
    pub fn routes(&self) -> Routes {
        rpc::routes(&self.handles)
    }

    /// Runs until `stop` completes, and then closes the attachments cleanly where it can.
    /// `drain_servers` is awaited when no further calls are wanted.
    ///
    /// # Errors
    /// The node must not go on, and has not shut down cleanly. After [`RunError::Duplicate`] the host must
    /// not exit; see [`Duplicate::stay_refused`].
    pub async fn run(
        mut self,
        stop: impl Future<Output = ()>,
        drain_servers: impl Future<Output = ()>,
    ) -> Result<(), RunError> {
        let handles = &self.handles;
        let mut data_ended =
            pin!(attach::follow_data_events(handles.attacher.clone(), self.data_events));
        let stopping = async {
            stop.await;
            // A device needs the servers to resume, and the shutdown waits for syncs that need the device.
            self.resuming.finished().await;
        };
        tokio::select! {
            biased;
            () = stopping => {}
            reason = &mut data_ended => return Err(RunError::DataEnded(reason)),
            error = failure(handles, &mut self.tasks) => return Err(error),
        }
        tokio::select! {
            biased;
            () = shut_down(handles, drain_servers) => Ok(()),
            reason = data_ended => Err(RunError::DataEnded(reason)),
        }
    }
}

/// Gives each part the handles that it needs. It can use only the parts that come before it.
async fn create_parts(host: &Parts) -> Result<Handles, DiskError> {
    let node = Arc::new(Node::new(
        host.config.clone(),
        host.credentials.clone(),
        host.boot,
        host.network.clone(),
        host.meta.clone(),
        host.events.clone(),
    ));
    let data = host.data.clone();
    let identities = Arc::new(Identities::new(node.clone()));
    let reports = Reports::default();
    let heartbeats = reports.heartbeats.clone();
    let paths = reports.paths.clone();
    let pools =
        Pools::open(node.clone(), data.clone(), host.storage.clone(), reports.jobs.clone()).await?;
    let attacher = Attacher::new(
        node.clone(),
        data.clone(),
        pools.clone(),
        host.devices.clone(),
        reports.volume_spaces.clone(),
        paths.clone(),
    );
    let shares = Shares::new(node.clone(), attacher.clone());
    let snapshots = Snapshots::new(node.clone(), attacher.clone(), heartbeats.clone());
    let heartbeat = Heartbeat::new(
        node.clone(),
        data.clone(),
        pools.clone(),
        attacher.clone(),
        identities.clone(),
        reports,
    );
    let recovery = Recovery::new(
        node.clone(),
        pools.clone(),
        heartbeat.clone(),
        heartbeats.clone(),
        identities.clone(),
    );
    let diagnostics = host.diagnostics.clone();
    Ok(Handles {
        node,
        data,
        identities,
        heartbeats,
        paths,
        pools,
        attacher,
        shares,
        snapshots,
        heartbeat,
        recovery,
        diagnostics,
    })
}

/// Compares this build (R33), this address (R34) and the Raft log (R32) with what the pools know.
async fn check_start(handles: &Handles) -> Result<(), RunError> {
    catalog::check_versions(&handles.pools).await?;
    if let Some(record) = own_record(&handles.node, &handles.pools).await {
        handles.identities.check_move(&record).await?;
    }
    recovery::check_log_against_pool(&handles.recovery).await;
    Ok(())
}

/// This node's record. A node that has lost its Raft log finds it in the catalog of a pool.
async fn own_record(node: &Node, pools: &Pools) -> Option<metadata::Node> {
    let here = node.config.node;
    if let Some(record) = node.meta.state().nodes.get(&here) {
        return Some(record.clone());
    }
    catalog::newest(pools).await?.nodes.get(&here).cloned()
}

/// Completes when the node must not go on.
async fn failure(handles: &Handles, tasks: &mut JoinSet<()>) -> RunError {
    tokio::select! {
        biased;
        message = panicked(tasks) => RunError::Panicked(message),
        duplicate = handles.identities.refused() => duplicate.into(),
        wrong_disk = pools::close_wrong_pools(&handles.pools) => wrong_disk.into(),
        error = pools::never_had_pool(&handles.pools) => RunError::NoPool(error),
        reason = handles.node.meta.stopped() => {
            RunError::MetaEnded(reason.as_deref().unwrap_or("it ended").to_owned())
        }
    }
}

/// Completes with the panic message when one of `tasks` panics.
async fn panicked(tasks: &mut JoinSet<()>) -> String {
    while let Some(ended) = tasks.join_next().await {
        if let Err(JoinError::Panicked(message)) = ended {
            return message;
        }
    }
    core::future::pending().await
}

async fn shut_down(handles: &Handles, drain_servers: impl Future<Output = ()>) {
    handles.attacher.quiesce_filesystems().await;
    leader::transfer_leadership(&handles.node).await;
    // Before the servers stop, so that the leader can tell clients why this node does not respond.
    obtain_grace_period(handles).await;
    tokio::join!(
        drain_servers,
        attach::detach_unpreserved(&handles.attacher),
        pools::shutdown::prepare(&handles.pools),
    );
    // Last, because from here on I/O waits for the next daemon.
    attach::suspend_all(&handles.attacher).await;
    pools::shutdown::finish(&handles.pools).await;
}

/// Waits until another node leads and knows of the restart. Otherwise this node would be marked down after
/// the failure timeout, and its pods would be moved.
async fn obtain_grace_period(handles: &Handles) {
    let node = handles.node.config.node;
    let deadline = Instant::now() + ANNOUNCEMENT_TIMEOUT;
    while timeout(HEARTBEAT_INTERVAL, handles.heartbeat.announce_restart()).await.is_err() {
        if Instant::now() >= deadline {
            tracing::warn!(%node, "no leader knows of the restart; stopping without a grace period");
            return;
        }
        tracing::info!(%node, "waiting for another node to lead and to learn of the restart");
        leader::transfer_leadership(&handles.node).await;
    }
}
