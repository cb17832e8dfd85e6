//! Starts the parts of the daemon in order, and shuts them down.

use crate::config::Config;
use crate::crash_reason::{self, CrashReason};
use crate::device::{HostDevices, Inheritance};
use crate::diagnostics;
use crate::meta::{self, MetaConfig, MetaError, Started};
use crate::net::{self, ListenError, Listeners, ServeError};
use crate::scrub;
use crate::storage::HostStorage;
use client::api::EventKind;
use control::{ControlPlane, Events, Parts, RunError};
use credentials::{Credentials, Subject};
use data::{DataConfig, PoolError};
use hostio::watchdog::{Finding, OnHang, Pulse, Timeouts, Watchdog};
use std::fs::{File, TryLockError};
use std::future::ready;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use thiserror::Error;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, watch};
use types::{ClusterId, ErrorCode, NodeId};

/// Queue length for outgoing Raft messages. Further messages are dropped, and Raft resends them.
const OUTBOUND: usize = 4096;
/// How often the runtime reports to the watchdog.
const WATCHDOG_INTERVAL: Duration = Duration::from_millis(500);

/// Why the daemon failed to start or stopped. The messages are written for the operator.
#[derive(Debug, Error)]
pub enum DaemonError {
    /// A system call failed.
    #[error("cannot {doing}: {source}")]
    Host {
        /// The operation, as a verb phrase.
        doing: String,
        #[source]
        source: io::Error,
    },
    /// The node lacks something without which the daemon cannot run.
    #[error(transparent)]
    Requirement(#[from] crate::preflight::Missing),
    #[error(
        "a node with pool = \"none\" cannot start a cluster; list nodes that have pools in `peers`"
    )]
    NoPeers,
    /// Another daemon has locked the data directory.
    #[error("data_dir {} is in use by another replicator", path.display())]
    DataDirInUse { path: PathBuf },
    /// The credentials are required but cannot be loaded.
    #[error(transparent)]
    Credentials(#[from] credentials::Error),
    /// The credentials belong to another node or cluster.
    #[error(
        "the credentials belong to {subject} in cluster {cluster}, not to this node; create this node's with `holdfast cluster join`"
    )]
    NotOurs { subject: Subject, cluster: ClusterId },
    /// The control address or socket cannot be bound.
    #[error(transparent)]
    Listen(#[from] ListenError),
    #[error(transparent)]
    Meta(#[from] MetaError),
    #[error(transparent)]
    Pool(#[from] PoolError),
    /// The control plane stopped unexpectedly.
    #[error(transparent)]
    Run(#[from] ServeError),
}

fn host(doing: impl Into<String>) -> impl FnOnce(io::Error) -> DaemonError {
    let doing = doing.into();
    move |source| DaemonError::Host { doing, source }
}

/// Runs the daemon until SIGTERM or SIGINT.
///
/// # Errors
/// [`DaemonError`]; nothing is left running.
pub async fn run(config: Config) -> Result<(), DaemonError> {
    crate::preflight::check_daemon(&config)?;
    let mut terminate = signal(SignalKind::terminate()).map_err(host("wait for signals"))?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(host("wait for signals"))?;
    if let Err(error) = hostio::process::raise_nofile() {
        tracing::warn!(%error, "cannot raise the limit of open files");
    }
    let (stop, stopped) = watch::channel(false);
    let node = config.node;
    let signals = tokio::spawn(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
        tracing::info!(%node, "received a signal; shutting down");
        // Without a receiver, the daemon has already stopped.
        let _ = stop.send(true);
    });
    let result = serve(config, stopped).await;
    signals.abort();
    result
}

/// Runs the daemon until `stopped` is true.
///
/// # Errors
/// [`DaemonError`]; nothing is left running.
pub async fn serve(config: Config, mut stopped: watch::Receiver<bool>) -> Result<(), DaemonError> {
    if config.pools.is_empty()
        && config.control().has_no_peers()
        && !config.data_dir.join("meta").exists()
    {
        return Err(DaemonError::NoPeers);
    }
    let boot = hostio::clock::boot_id().map_err(host("read the boot id"))?;
    // Take the lock before touching the directory: what looks like the leftovers of a killed daemon
    // may be in use by a live one.
    let _lock = lock_data_dir(&config.data_dir).await?;
    // Mounts and loop devices are rediscovered by the paths that the kernel reports, which contain
    // no symlinks.
    let data_dir = config.data_dir.canonicalize().map_err(host("resolve data_dir"))?;
    let config = Config { data_dir, ..config };
    let settings = config.clone();
    let inheritance = tokio::task::spawn_blocking(move || Inheritance::inherit(&settings))
        .await
        .map_err(|error| host("clean up after the previous daemon")(io::Error::other(error)))?;
    let events = Events::new(config.node);
    if let Some(CrashReason { unix_ms, reason }) = crash_reason::take(&config.data_dir) {
        let message = format!("the daemon aborted: {reason}");
        events.local_at(unix_ms, EventKind::DaemonCrashed, None, None, &message);
    }
    let (watchdog, stalled) = start_watchdog(&config)?;
    let credentials = credentials(&config)?;
    let listeners = Listeners::bind(&config).await?;
    let listener = data::listen(config.data_address)
        .await
        .map_err(host(format!("listen on data_address {}", config.data_address)))?;

    let (send, outbound) = mpsc::channel(OUTBOUND);
    let Started { handle: meta, scrub: log_scrub } =
        start_metadata(&config, &watchdog, send).await?;
    let settings = DataConfig {
        node: config.node,
        credentials: credentials.clone(),
        grants: credentials.is_some().then(|| Arc::new(meta.clone()) as _),
        scrub: config.scrub,
        buffers: config.buffers,
        cpu: None,
        watchdog: watchdog.clone(),
    };
    let (data, data_events) = data::start(settings, listener)?;

    let shown = config.clone();
    let parts = Parts {
        config: config.control(),
        credentials: credentials.clone(),
        boot,
        network: None,
        meta: meta.clone(),
        data: data.clone(),
        data_events,
        storage: Arc::new(HostStorage::new(&config, boot)),
        devices: Arc::new(HostDevices::new(
            config.clone(),
            data.clone(),
            events.clone(),
            inheritance,
        )),
        events: events.clone(),
        watchdog: watchdog.clone(),
        diagnostics: Arc::new(move || diagnostics::gather(&shown)),
    };
    let result = match ControlPlane::start(parts).await {
        Ok(mut plane) => {
            log_start(&config);
            let credentials = credentials.as_ref().and_then(Credentials::path).map(Path::to_owned);
            plane.spawn(scrub::run(log_scrub, credentials, events.clone()));
            plane.spawn(events.forward(EventKind::ThreadStalled, stalled));
            plane.spawn(beat(watchdog.watch("control", OnHang::Exit)));
            net::serve(plane, listeners, outbound, stopped.clone()).await
        }
        Err(error) => {
            // A refused copy keeps running, and nobody must wait for its answer.
            drop(listeners);
            Err(error.into())
        }
    };

    if let Err(ServeError::Control(error @ (RunError::Panicked(_) | RunError::DataEnded(_)))) =
        &result
    {
        crash_reason::save(&config.data_dir, error.to_string());
    }
    let node = config.node;
    // Wait for the threads' last writes, so that the next daemon finds the pools unlocked.
    if !tokio::task::spawn_blocking(move || data.shutdown()).await.unwrap_or(false) {
        tracing::warn!(%node, "a data thread did not exit cleanly");
    }
    meta.shutdown().await;
    // If this fails, the next daemon replaces the socket.
    let _ = std::fs::remove_file(&config.control_socket);
    if let Err(ServeError::Control(RunError::Duplicate(duplicate))) = result {
        let config = config.control();
        tokio::select! {
            never = duplicate.stay_refused(&config, credentials) => never,
            _ = stopped.wait_for(|stopped| *stopped) => {}
        }
    }
    tracing::info!(%node, "stopped");
    Ok(result?)
}

fn log_start(config: &Config) {
    tracing::info!(
        node = %config.node,
        name = config.name,
        cluster = %config.cluster,
        control_address = %config.control_address,
        data_address = %config.data_address,
        control_socket = %config.control_socket.display(),
        "the node is up"
    );
}

/// Also returns the watchdog's messages about stalled threads that do not abort the daemon.
fn start_watchdog(
    config: &Config,
) -> Result<(Watchdog, mpsc::UnboundedReceiver<String>), DaemonError> {
    let (stalls, stalled) = mpsc::unbounded_channel();
    let watchdog = Watchdog::default();
    let data_dir = config.data_dir.clone();
    let report = move |finding, name: &'static str, still: Duration| {
        let seconds = still.as_secs();
        let what = match finding {
            Finding::Hung(OnHang::Exit) => {
                let reason =
                    ErrorCode::ThreadHung.tag(format!("its {name} thread hung for {seconds} s"));
                crash_reason::end(&data_dir, reason);
            }
            Finding::Hung(OnHang::Abandon) => "it is abandoned and replaced by a new thread",
            Finding::WaitingForDisk => "it is waiting for its disk",
        };
        // The receiver is gone only during shutdown.
        let _ =
            stalls.send(format!("the {name} thread has made no progress for {seconds} s: {what}"));
    };
    // Exiting would fail I/O that is still allowed to wait for the same disk.
    let disk = config.timeouts.io.max(Timeouts::default().disk);
    watchdog
        .start(Timeouts { disk, ..Timeouts::default() }, report)
        .map_err(host("start the watchdog"))?;
    Ok((watchdog, stalled))
}

/// Shows the watchdog that the runtime is running. Liveness, fencing and sealing depend on it.
async fn beat(pulse: Pulse) {
    loop {
        // The task may move between the runtime's threads.
        pulse.here();
        tokio::time::sleep(hostio::clock::until_next(WATCHDOG_INTERVAL)).await;
    }
}

async fn start_metadata(
    config: &Config,
    watchdog: &Watchdog,
    outbound: mpsc::Sender<(NodeId, Vec<u8>)>,
) -> Result<Started, MetaError> {
    let member = MetaConfig {
        node: config.node,
        cluster: config.cluster,
        dir: config.data_dir.join("meta"),
        initial_voters: config.initial_voters(),
        watchdog: watchdog.clone(),
    };
    let start = || ready(meta::start(member.clone(), outbound.clone()));
    data::retry_while_in_use(start, |error| matches!(error, MetaError::InUse { .. })).await
}

/// Loads this node's credentials; `None` in a cluster without TLS.
fn credentials(config: &Config) -> Result<Option<Credentials>, DaemonError> {
    let usual = config.data_dir.join("credentials.pem");
    // A node that has joined and lost its file must not fall back to plain text.
    let expected = usual.exists() || credentials::enrolment::is_enrolled(&usual);
    let Some(path) = config.credentials.clone().or_else(|| expected.then_some(usual)) else {
        tracing::warn!(
            "no credentials are configured: anyone who can reach {} or {} can read and write every volume; see docs/tasks/security/without-kubernetes.md",
            config.control_address,
            config.data_address
        );
        return Ok(None);
    };
    let credentials = Credentials::follow(&path)?;
    match credentials.current() {
        Some(now) if (now.cluster, now.subject) != (config.cluster, Subject::Node(config.node)) => {
            Err(DaemonError::NotOurs { subject: now.subject, cluster: now.cluster })
        }
        _ => Ok(Some(credentials)),
    }
}

/// Creates the directory and locks it until the returned file is dropped.
async fn lock_data_dir(path: &Path) -> Result<File, DaemonError> {
    std::fs::create_dir_all(path).map_err(host(format!("create data_dir {}", path.display())))?;
    let lock = path.join("lock");
    let file = File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .open(&lock)
        .map_err(host(format!("open {}", lock.display())))?;
    let is_taken = |error: &TryLockError| matches!(error, TryLockError::WouldBlock);
    match data::retry_while_in_use(|| ready(file.try_lock()), is_taken).await {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(DaemonError::DataDirInUse { path: path.to_owned() }),
        Err(TryLockError::Error(error)) => Err(host(format!("lock {}", lock.display()))(error)),
    }
}
