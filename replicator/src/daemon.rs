//! Starts the parts of the daemon in order, and shuts them down.

use crate::config::Config;
use crate::control::{self, DiskError, Disks, Identities, ListenError, Parts, RunError};
use crate::crash_reason;
use crate::meta::{self, MetaConfig, MetaError};
use credentials::{Credentials, Subject};
use data::{DataConfig, PoolError};
use hostio::watchdog::{Finding, OnHang, Timeouts, Watchdog};
use std::fs::{File, TryLockError};
use std::future::ready;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use thiserror::Error;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, watch};
use types::{ClusterId, ErrorCode};

/// Queue length for outgoing Raft messages. Further messages are dropped, and Raft resends them.
const OUTBOUND: usize = 4096;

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
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The control plane stopped unexpectedly.
    #[error(transparent)]
    Run(#[from] RunError),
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
    if config.pools.is_empty() && config.has_no_peers() && !config.data_dir.join("meta").exists() {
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
    let inheritance = tokio::task::spawn_blocking(move || control::Inheritance::inherit(&settings))
        .await
        .map_err(|error| host("clean up after the previous daemon")(io::Error::other(error)))?;
    let former = crash_reason::take(&config.data_dir);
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
    let credentials = credentials(&config)?;
    // An exiting predecessor releases its locks and sockets one by one, in no fixed order.
    let in_use = control::ListenError::is_in_use;
    let tcp =
        data::retry_while_in_use(|| ready(control::listen_tcp(config.control_address)), in_use)
            .await?;
    let passing = |error: &ListenError| match error {
        ListenError::Unix { source, .. } => config.reserve().relieves(source),
        error => error.is_in_use(),
    };
    let unix =
        data::retry_while_in_use(|| control::listen_unix(&config.control_socket), passing).await?;
    let listener = data::listen(config.data_address)
        .await
        .map_err(host(format!("listen on data_address {}", config.data_address)))?;

    let (send, outbound) = mpsc::channel(OUTBOUND);
    let member = MetaConfig {
        node: config.node,
        cluster: config.cluster,
        dir: config.data_dir.join("meta"),
        initial_voters: config.initial_voters(),
        watchdog: watchdog.clone(),
    };
    let start = || ready(meta::start(member.clone(), send.clone()));
    let meta =
        data::retry_while_in_use(start, |error| matches!(error, MetaError::InUse { .. })).await?;
    drop(send);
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
    let disks = Disks::open(&config, boot, &meta, &data).await?;
    tracing::info!(
        node = %config.node,
        name = config.name,
        cluster = %config.cluster,
        control_address = %config.control_address,
        data_address = %config.data_address,
        control_socket = %config.control_socket.display(),
        "the node is up"
    );

    let node = config.node;
    let socket = config.control_socket.clone();
    let identities = Identities::new(&config, credentials.clone());
    let parts = Parts {
        config,
        credentials,
        boot,
        disks,
        meta: meta.clone(),
        outbound,
        data: data.clone(),
        data_events,
        tcp,
        unix,
        inheritance,
        watchdog,
        stalled,
        former,
    };
    let result = control::run(parts, stopped.clone()).await;
    // Wait for the threads' last writes, so that the next daemon finds the pools unlocked.
    if !tokio::task::spawn_blocking(move || data.shutdown()).await.unwrap_or(false) {
        tracing::warn!(%node, "a data thread did not exit cleanly");
    }
    meta.shutdown().await;
    // If this fails, the next daemon replaces the socket.
    let _ = std::fs::remove_file(socket);
    if let Err(RunError::Duplicate(duplicate)) = result {
        tokio::select! {
            never = identities.stay_refused(duplicate) => never,
            _ = stopped.wait_for(|stopped| *stopped) => {}
        }
    }
    tracing::info!(%node, "stopped");
    Ok(result?)
}

/// Loads this node's credentials; `None` in a cluster without TLS.
fn credentials(config: &Config) -> Result<Option<Credentials>, DaemonError> {
    let usual = config.data_dir.join("credentials.pem");
    // A node that has joined and lost its file must not fall back to plain text.
    let expected = usual.exists() || credentials::enrolment::is_enrolled(&usual);
    let Some(path) = config.credentials.clone().or_else(|| expected.then_some(usual)) else {
        tracing::warn!(
            "no credentials are configured: anyone who can reach {} or {} can read and write every volume; see docs/security.md",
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
