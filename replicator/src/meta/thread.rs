//! The metadata thread, which runs the Raft driver. It takes a batch of requests, syncs the log
//! once, and responds.

use super::applied::{Applied, Gate};
use super::error::MetaError;
use super::handle::{MetaConfig, MetaHandle, Request};
use super::wal::{Identity, Wal};
use hostio::watchdog::{OnHang, Pulse};
use metadata::{
    ChangeError, Driver, DriverConfig, DriverError, Input, LogBatch, LogContents, LogStore,
    Outcome, Output, ProposeError, RaftStatus, State, StoreError,
};
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::{Duration, Instant};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot, watch};
use types::{EngineInstance, NodeId};

/// Raft's tick. An election starts 1 to 2 s after the leader's last message.
const TICK: Duration = Duration::from_millis(100);
/// Queue length for requests. Further requests are rejected as busy.
const QUEUE: usize = 4096;
/// Maximum number of requests per sync.
const BATCH: usize = 512;

type Proposal = oneshot::Sender<Result<(u64, Outcome), ProposeError>>;

/// A caller that is waiting for a response.
enum Waiter {
    Proposal(Proposal),
    Read(oneshot::Sender<Result<u64, ProposeError>>),
    Change(oneshot::Sender<Result<u64, ChangeError>>),
}

/// Wraps the log, and tells the watchdog and the handles when the thread is waiting for the disk.
struct SlowLog {
    wal: Wal,
    pulse: Arc<Pulse>,
    writing_since: watch::Sender<Option<Instant>>,
}

impl SlowLog {
    fn wait<T>(&mut self, action: impl FnOnce(&mut Wal) -> T) -> T {
        self.pulse.disk();
        self.writing_since.send_replace(Some(Instant::now()));
        let result = action(&mut self.wal);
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
    driver: Driver<SlowLog, Applied>,
    pulse: Arc<Pulse>,
    requests: Receiver<Request>,
    outbound: mpsc::Sender<(NodeId, Vec<u8>)>,
    state: watch::Sender<Arc<State>>,
    applied: watch::Sender<u64>,
    status: watch::Sender<RaftStatus>,
    waiters: BTreeMap<u64, Waiter>,
    last_ticket: u64,
    out: Vec<Output>,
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
) -> Result<MetaHandle, MetaError> {
    start_with(config, outbound, Arc::new(|_| {}))
}

/// Like [`start`], but calls `gate` before each sled operation.
pub(super) fn start_with(
    config: MetaConfig,
    outbound: mpsc::Sender<(NodeId, Vec<u8>)>,
    gate: Gate,
) -> Result<MetaHandle, MetaError> {
    if config.node == NodeId(0) {
        return Err(MetaError::Config {
            field: "node",
            value: "0".into(),
            accepted: "ids start at 1",
        });
    }
    let identity = Identity { cluster: config.cluster, node: config.node };
    let (wal, contents) = match Wal::open(&config.dir, identity, || bootstrap(&config)) {
        Err(error @ (MetaError::LogLost { .. } | MetaError::Corrupt { .. })) => {
            tracing::error!(%error, "discarding the Raft log; this node will ask the cluster for a new one");
            Wal::discard(&config.dir, identity)?
        }
        opened => opened?,
    };
    let (store, found) = Applied::open(&config.dir, identity, config.watchdog.clone(), gate);
    let pulse = Arc::new(config.watchdog.watch("metadata", OnHang::Exit));
    let (writing_since, writing_receiver) = watch::channel(None);
    let log = SlowLog { wal, writing_since, pulse: Arc::clone(&pulse) };
    let instance = EngineInstance(uuid::Uuid::new_v4());
    let driver =
        Driver::open(DriverConfig::new(config.node, instance), contents, found, log, store)
            .map_err(|error| driver_error(error, &config))?;

    let (requests, queue) = sync_channel(QUEUE);
    let (state, state_receiver) = watch::channel(Arc::clone(driver.state()));
    let (applied, applied_receiver) = watch::channel(driver.state().applied);
    let (status, status_receiver) = watch::channel(driver.status());
    let (failure, failure_receiver) = watch::channel(None);
    let mut thread = Thread {
        driver,
        pulse,
        requests: queue,
        outbound,
        state,
        applied,
        status,
        waiters: BTreeMap::new(),
        last_ticket: 0,
        out: Vec::new(),
    };
    // Apply all entries that are known to be committed before returning. The cached state may be
    // old, and the daemon checks the pool's identity against it (R11).
    thread.driver.flush(&mut thread.out).map_err(|error| driver_error(error, &config))?;
    thread.publish();
    let node = config.node;
    std::thread::Builder::new()
        .name("metadata".into())
        .spawn(move || {
            // raft-rs panics when its invariants are violated, and that must end the process too.
            let reason = match catch_unwind(AssertUnwindSafe(|| thread.run())) {
                // Release the directory before the handles see that the thread has ended.
                Ok(Ok(())) => return drop(thread),
                Ok(Err(error)) => describe(&error),
                Err(_) => "the metadata thread panicked".to_owned(),
            };
            thread.pulse.rest();
            // Dropping the driver could be slow, and the process is about to exit.
            core::mem::forget(thread.driver);
            tracing::error!(%node, reason, "metadata has failed");
            failure.send_replace(Some(reason.into()));
        })
        .map_err(|source| MetaError::Io {
            action: "start the metadata thread of",
            path: config.dir.clone(),
            source,
        })?;
    Ok(MetaHandle {
        requests,
        state: state_receiver,
        applied: applied_receiver,
        status: status_receiver,
        failure: failure_receiver,
        writing_since: writing_receiver,
    })
}

/// The error with its causes.
fn describe(error: &DriverError) -> String {
    let mut text = error.to_string();
    let mut cause = std::error::Error::source(error);
    while let Some(error) = cause {
        text = format!("{text}: {error}");
        cause = error.source();
    }
    text
}

impl Thread {
    fn run(&mut self) -> Result<(), DriverError> {
        self.pulse.here();
        let mut next_tick = Instant::now() + TICK;
        loop {
            self.pulse.beat();
            let wait = next_tick.saturating_duration_since(Instant::now());
            let mut first = match self.requests.recv_timeout(wait) {
                Ok(request) => Some(request),
                Err(RecvTimeoutError::Timeout) => None,
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
            };
            self.driver.set_time(hostio::clock::unix_ms());
            for _ in 0..BATCH {
                let Some(request) = first.take().or_else(|| self.requests.try_recv().ok()) else {
                    break;
                };
                if !self.take(request)? {
                    return Ok(());
                }
            }
            let now = Instant::now();
            if now >= next_tick {
                // After a stall, tick once instead of catching up: this node's own stall says
                // nothing about its peers.
                next_tick = now + TICK;
                self.driver.step(Input::Tick, &mut self.out)?;
            }
            self.driver.flush(&mut self.out)?;
            self.publish();
            self.deliver()?;
        }
    }

    fn ticket(&mut self, waiter: Waiter) -> u64 {
        self.last_ticket += 1;
        self.waiters.insert(self.last_ticket, waiter);
        self.last_ticket
    }

    /// Passes a request to the driver. Returns `false` to stop the thread.
    fn take(&mut self, request: Request) -> Result<bool, DriverError> {
        let input = match request {
            Request::Message(bytes) => Input::Message(bytes),
            Request::Propose(command, sender) => {
                let ticket = self.ticket(Waiter::Proposal(sender));
                Input::Propose { ticket, command: *command }
            }
            Request::ReadIndex(sender) => {
                Input::ReadIndex { ticket: self.ticket(Waiter::Read(sender)) }
            }
            Request::Change(change, sender) => {
                let ticket = self.ticket(Waiter::Change(sender));
                Input::ChangeMembership { ticket, change }
            }
            Request::Step(input) => input,
            Request::Stop => return Ok(false),
        };
        self.driver.step(input, &mut self.out)?;
        Ok(true)
    }

    /// Publishes the state. This must happen before any outcome in it is delivered.
    fn publish(&self) {
        let state = self.driver.state();
        let applied = state.applied;
        if !Arc::ptr_eq(&self.state.borrow(), state) {
            self.state.send_replace(Arc::clone(state));
            self.applied.send_replace(applied);
        }
        let status = self.driver.status();
        self.status.send_if_modified(|shown| {
            let differs = *shown != status;
            if differs {
                if (shown.leader, shown.role) != (status.leader, status.role) {
                    tracing::info!(
                        node = %status.node, term = status.term, role = %status.role,
                        leader = status.leader.map_or(0, |leader| leader.0), "Raft role changed"
                    );
                }
                *shown = status;
            }
            differs
        });
    }

    fn deliver(&mut self) -> Result<(), DriverError> {
        let mut unreachable = Vec::new();
        for output in core::mem::take(&mut self.out) {
            // A waiter that went away (timed out) needs no answer.
            match output {
                Output::Send { to, message } => match self.outbound.try_send((to, message)) {
                    Err(TrySendError::Full(_)) if !unreachable.contains(&to) => {
                        unreachable.push(to)
                    }
                    _ => {}
                },
                Output::Proposed { ticket, result } => {
                    if let Some(Waiter::Proposal(sender)) = self.waiters.remove(&ticket) {
                        let _ = sender.send(result);
                    }
                }
                Output::Read { ticket, result } => {
                    if let Some(Waiter::Read(sender)) = self.waiters.remove(&ticket) {
                        let _ = sender.send(result);
                    }
                }
                Output::Changed { ticket, result } => {
                    if let Some(Waiter::Change(sender)) = self.waiters.remove(&ticket) {
                        let _ = sender.send(result);
                    }
                }
                Output::Event(event) => tracing::info!(
                    kind = ?event.kind, index = event.index,
                    volume = event.volume.map(|v| v.to_string()), node = event.node.map(|n| n.0),
                    epoch = event.epoch.map(|e| e.0), "{}", event.message
                ),
            }
        }
        for node in unreachable {
            self.driver.step(Input::Unreachable(node), &mut self.out)?;
        }
        Ok(())
    }
}
