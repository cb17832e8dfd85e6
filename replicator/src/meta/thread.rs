//! The metadata thread, which runs the Raft driver. It takes a batch of requests, syncs the log
//! once, and responds.

use super::applied::{Applied, Gate};
use super::error::MetaError;
use super::scrub::{LogScrub, SharedWal};
use super::wal::{Identity, Wal};
use control::raft::{Member, MetaHandle, Request};
use hostio::watchdog::{OnHang, Pulse, Watchdog};
use metadata::{
    Driver, DriverConfig, DriverError, Input, LogBatch, LogContents, LogStore, StoreError,
};
use runtime::Instant;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, watch};
use types::{ClusterId, EngineInstance, NodeId, catch_panic};

/// Maximum number of requests per sync.
const BATCH: usize = 512;

/// How to run the metadata member of this node.
#[derive(Clone, Debug)]
pub struct MetaConfig {
    /// This node; not 0.
    pub node: NodeId,
    pub cluster: ClusterId,
    /// Created if missing, and locked by one process at a time.
    pub dir: PathBuf,
    /// The same list on each initial voter; used only when the directory is empty. A node that
    /// joins later passes none and waits to be added.
    pub initial_voters: Vec<NodeId>,
    /// Watches the metadata thread and the cache's worker.
    pub watchdog: Watchdog,
}

impl MetaConfig {
    const fn identity(&self) -> Identity {
        Identity { cluster: self.cluster, node: self.node }
    }
}

/// A running metadata member.
pub struct Started {
    pub handle: MetaHandle,
    pub scrub: LogScrub,
}

/// Wraps the log, and tells the watchdog and the handles when the thread is waiting for the disk.
struct SlowLog {
    wal: SharedWal,
    pulse: Arc<Pulse>,
    writing_since: watch::Sender<Option<Instant>>,
}

impl SlowLog {
    fn wait<T>(&mut self, action: impl FnOnce(&mut Wal) -> T) -> T {
        self.pulse.disk();
        self.writing_since.send_replace(Some(Instant::now()));
        let result = action(&mut self.wal.lock());
        self.writing_since.send_replace(None);
        self.pulse.beat();
        result
    }
}

impl LogStore for SlowLog {
    fn persist(&mut self, batch: &LogBatch) -> Result<(), StoreError> {
        self.wait(|wal| wal.persist(batch))
    }

    fn rewrite(&mut self, contents: &LogContents) -> Result<(), StoreError> {
        self.wait(|wal| wal.rewrite(contents))
    }
}

struct Thread {
    member: Member<SlowLog, Applied>,
    pulse: Arc<Pulse>,
    outbound: mpsc::Sender<(NodeId, Vec<u8>)>,
}

fn driver_error(source: DriverError, config: &MetaConfig) -> MetaError {
    MetaError::Driver { dir: config.dir.clone(), source }
}

fn bootstrap(config: &MetaConfig) -> Result<LogContents, MetaError> {
    let voters = &config.initial_voters;
    if voters.is_empty() {
        return Ok(LogContents::default());
    }
    if !voters.contains(&config.node) || voters.contains(&NodeId(0)) {
        return Err(MetaError::Config {
            field: "peers",
            value: format!("{voters:?}"),
            accepted: "a list with this node and without node 0, or none on a node that joins later",
        });
    }
    LogContents::bootstrap(voters).map_err(|e| MetaError::Driver {
        dir: config.dir.clone(),
        source: DriverError::Unreadable { index: 1, source: e },
    })
}

/// Opens or bootstraps the metadata member in `config.dir` and starts its thread. Raft messages for
/// other members go to `outbound`; if that is full they are dropped, and Raft resends them.
///
/// # Errors
/// [`MetaError`]; nothing was started.
pub fn start(
    config: MetaConfig,
    outbound: mpsc::Sender<(NodeId, Vec<u8>)>,
) -> Result<Started, MetaError> {
    start_with(config, outbound, Arc::new(|_| {}))
}

/// Like [`start`], but calls `gate` before each sled operation.
pub(super) fn start_with(
    config: MetaConfig,
    outbound: mpsc::Sender<(NodeId, Vec<u8>)>,
    gate: Gate,
) -> Result<Started, MetaError> {
    if config.node == NodeId(0) {
        return Err(MetaError::Config {
            field: "node",
            value: "0".into(),
            accepted: "ids start at 1",
        });
    }
    let pulse = Arc::new(config.watchdog.watch("metadata", OnHang::Exit));
    // Reading a bad sector or a large state takes long, and is no hang.
    pulse.rest();
    let (writing_since, writing_receiver) = watch::channel(None);
    let opened = Wal::open(&config.dir, config.identity(), metadata::Versions::SUPPORTED, || {
        bootstrap(&config)
    })
    .and_then(|log| open_driver(&config, log, &pulse, &writing_since, &gate));
    let driver = match opened {
        Err(error) if is_unusable(&error) => {
            let error = describe(&error);
            tracing::error!(
                error,
                "discarding the Raft log; this node will ask the cluster for a new one"
            );
            let log = Wal::discard(&config.dir, config.identity())?;
            open_driver(&config, log, &pulse, &writing_since, &gate)?
        }
        opened => opened?,
    };
    let scrub = driver.log_store().wal.scrub();

    let (member, handle) =
        Member::new(driver, writing_receiver).map_err(|error| driver_error(error, &config))?;
    let mut thread = Thread { member, pulse, outbound };
    let node = config.node;
    std::thread::Builder::new()
        .name("metadata".into())
        .spawn(move || {
            // A panic that the driver could not contain must end the process too.
            let reason = match catch_panic(|| thread.run()) {
                Ok(Ok(())) => return,
                Ok(Err(error)) => describe(&error),
                Err(panic) => panic.to_string(),
            };
            thread.pulse.rest();
            tracing::error!(%node, reason, "metadata has failed");
            thread.member.fail(&reason);
        })
        .map_err(|source| MetaError::Io {
            action: "start the metadata thread of",
            path: config.dir.clone(),
            source,
        })?;
    Ok(Started { handle, scrub })
}

/// Starts the driver on a log that has just been opened.
fn open_driver(
    config: &MetaConfig,
    (wal, contents): (Wal, LogContents),
    pulse: &Arc<Pulse>,
    writing_since: &watch::Sender<Option<Instant>>,
    gate: &Gate,
) -> Result<Driver<SlowLog, Applied>, MetaError> {
    let (store, found) =
        Applied::open(&config.dir, config.identity(), config.watchdog.clone(), Gate::clone(gate));
    let wal = SharedWal::new(wal);
    let log = SlowLog { wal, writing_since: writing_since.clone(), pulse: Arc::clone(pulse) };
    let settings = DriverConfig::new(config.node, EngineInstance(uuid::Uuid::new_v4()));
    let opened = catch_panic(|| Driver::open(settings, contents, found, log, store));
    opened.unwrap_or_else(|panic| Err(panic.into())).map_err(|error| driver_error(error, config))
}

/// Whether the log itself is at fault, so that any build would fail in the same way. A panic, or contents that
/// this build cannot decode, may be its own bug, and another build must still find the log.
const fn is_unusable(error: &MetaError) -> bool {
    matches!(
        error,
        MetaError::LogLost { .. }
            | MetaError::Corrupt { .. }
            | MetaError::Driver { source: DriverError::BrokenLog(_), .. }
    )
}

/// The error with its causes.
fn describe(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text = format!("{text}: {error}");
        cause = error.source();
    }
    text
}

impl Thread {
    fn run(&mut self) -> Result<(), DriverError> {
        self.pulse.here();
        let mut next_tick = Instant::now() + self.member.driver().tick_interval();
        loop {
            self.pulse.beat();
            let wait = next_tick.saturating_duration_since(Instant::now());
            let mut first = self.member.wait_for_request(wait);
            self.member.driver_mut().set_time(hostio::clock::unix_ms());
            for _ in 0..BATCH {
                match first.take().or_else(|| self.member.next_request()) {
                    Some(Request::Stop) => return Ok(()),
                    Some(request) => self.member.take(request)?,
                    None => break,
                };
            }
            let now = Instant::now();
            if now >= next_tick {
                // After a stall, tick once instead of catching up: this node's own stall says
                // nothing about its peers.
                next_tick = now + self.member.driver().tick_interval();
                self.member.take(Request::Step(Input::Tick))?;
            }
            self.flush()?;
        }
    }

    fn flush(&mut self) -> Result<(), DriverError> {
        let mut unreachable = BTreeSet::new();
        for output in self.member.flush()? {
            if let Some(message) = self.member.deliver(output)
                && let Err(TrySendError::Full((to, _))) = self.outbound.try_send(message)
            {
                unreachable.insert(to);
            }
        }
        for node in unreachable {
            self.member.take(Request::Step(Input::Unreachable(node)))?;
        }
        Ok(())
    }
}
