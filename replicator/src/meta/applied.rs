//! An on-disk cache of the applied state. It only spares a restart from replaying the log;
//! correctness does not depend on it.
//!
//! The cache is a sled database with its own worker thread, because sled can deadlock on its
//! internal locks. The Raft thread never waits for the worker: it queues changes, which are merged
//! while the worker is busy. A hung worker is abandoned, and a new one writes the whole state to a
//! new database. The log contains its own snapshot, so it can be truncated regardless of what sled
//! has: a start with an old cache, or none, continues from the log.

mod batch;
pub(super) mod db;

pub(super) use db::Gate;

use super::wal::Identity;
use batch::Batch;
use core::time::Duration;
use db::Db;
use hostio::watchdog::{OnHang, Pulse, Watchdog};
use metadata::{AppliedStore, Changed, State};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Instant;

/// With this many abandoned workers still hanging, no new one is started.
const MAX_STUCK: usize = 3;
/// How long the worker may take to close its database at shutdown.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);
/// How often a caller that waits for the worker checks whether it was abandoned.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The work that is queued for the worker.
#[derive(Default)]
struct Pending {
    batch: Option<Batch>,
    flush: bool,
    end: bool,
}

/// Passes work from the Raft thread to the worker.
#[derive(Default)]
struct WorkQueue {
    pending: Mutex<Pending>,
    submitted: Condvar,
}

impl WorkQueue {
    fn pending(&self) -> MutexGuard<'_, Pending> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn submit(&self, update: impl FnOnce(&mut Pending)) {
        update(&mut self.pending());
        self.submitted.notify_one();
    }

    /// Waits for work and takes all of it.
    fn take(&self, pulse: &Pulse) -> Pending {
        let idle =
            |pending: &mut Pending| pending.batch.is_none() && !pending.flush && !pending.end;
        pulse.rest();
        let waited = self.submitted.wait_while(self.pending(), idle);
        pulse.beat();
        core::mem::take(&mut *waited.unwrap_or_else(PoisonError::into_inner))
    }
}

/// The worker's loop. It exits on request or when sled fails, which is harmless because a stale
/// cache is valid.
fn run_worker(mut db: Db, queue: &WorkQueue, pulse: &Pulse) {
    loop {
        let Pending { batch, flush, end } = queue.take(pulse);
        let done = batch.map_or(Ok(()), |batch| db.write(batch));
        let done = done.and_then(|()| if flush { db.flush() } else { Ok(()) });
        if let Err(error) = done {
            tracing::error!(%error, "the applied state is no longer cached; restarts will take longer");
            // Closing it would flush it, which may never return.
            core::mem::forget(db);
            return;
        }
        if end {
            return db.close();
        }
    }
}

/// The thread that owns a database.
struct Worker {
    queue: Arc<WorkQueue>,
    pulse: Arc<Pulse>,
    thread: JoinHandle<()>,
    /// Delivers the state found when the database was opened; disconnects when the worker exits.
    opened: Receiver<Option<State>>,
}

/// The Raft thread's handle to the cache.
pub(super) struct Applied {
    dir: PathBuf,
    identity: Identity,
    watchdog: Watchdog,
    gate: Gate,
    /// `None` if sled failed, or after one hung.
    worker: Option<Worker>,
    /// A worker was abandoned and has not been replaced yet.
    needs_replacement: bool,
    stuck: Vec<JoinHandle<()>>,
}

impl Applied {
    /// Opens the cache under `dir`. Returns no state if there is none, if it is invalid, or if sled
    /// hangs.
    pub(super) fn open(
        dir: &Path,
        identity: Identity,
        watchdog: Watchdog,
        gate: Gate,
    ) -> (Self, Option<State>) {
        let dir = dir.to_path_buf();
        let stuck = Vec::new();
        let mut applied =
            Self { dir, identity, watchdog, gate, worker: None, needs_replacement: false, stuck };
        applied.begin(false);
        let mut found = None;
        if let Some(worker) = &applied.worker {
            loop {
                match worker.opened.recv_timeout(POLL_INTERVAL) {
                    Ok(state) => found = state,
                    Err(RecvTimeoutError::Timeout) if !worker.pulse.is_abandoned() => continue,
                    Err(_) => {}
                }
                break;
            }
        }
        (applied, found)
    }

    /// Starts a worker on the newest database or, if `fresh`, on a new one.
    fn begin(&mut self, fresh: bool) {
        let queue = Arc::new(WorkQueue::default());
        let pulse = Arc::new(self.watchdog.watch("applied state", OnHang::Abandon));
        let (open, opened) = sync_channel(1);
        let dir = self.dir.clone();
        let identity = self.identity;
        let gate = Gate::clone(&self.gate);
        let pending = Arc::clone(&queue);
        let beat = Arc::clone(&pulse);
        let work = move || {
            beat.here();
            let db = if fresh {
                Db::fresh(&dir, identity, &gate).map(|db| (db, None))
            } else {
                Db::open(&dir, identity, &gate)
            };
            match db {
                Ok((db, state)) => {
                    // The receiver is gone if opening took too long.
                    let _ = open.try_send(state);
                    run_worker(db, &pending, &beat);
                }
                Err(error) => {
                    tracing::error!(%error, "cannot cache the applied state; restarts will take longer");
                }
            }
        };
        match std::thread::Builder::new().name("applied".into()).spawn(work) {
            Ok(thread) => self.worker = Some(Worker { queue, pulse, thread, opened }),
            Err(error) => {
                tracing::error!(%error, "cannot cache the applied state; restarts will take longer")
            }
        }
    }

    /// Abandons a hung worker and starts a new one, unless too many hang. Returns true if there is
    /// a new worker, whose database is empty.
    fn renew(&mut self) -> bool {
        if let Some(hung) = self.worker.take_if(|worker| worker.pulse.is_abandoned()) {
            // Make it exit if it ever wakes up.
            hung.queue.submit(|pending| *pending = Pending { end: true, ..Pending::default() });
            self.stuck.push(hung.thread);
            self.needs_replacement = true;
        }
        self.worker.take_if(|worker| worker.thread.is_finished());
        if !self.needs_replacement {
            return false;
        }
        self.stuck.retain(|thread| !thread.is_finished());
        if self.stuck.len() >= MAX_STUCK {
            return false;
        }
        self.needs_replacement = false;
        self.begin(true);
        self.worker.is_some()
    }

    /// Queues the `changed` records of `state` for the worker, or all records if `changed` is
    /// `None`.
    fn enqueue(&mut self, state: &State, changed: Option<&BTreeSet<Changed>>) {
        // A new worker's database is empty, so it needs all records.
        let has_new_worker = changed.is_some() && self.renew();
        let changed = if has_new_worker { None } else { changed };
        let Some(worker) = &self.worker else { return };
        let batch = match changed {
            Some(changed) => Batch::new(self.identity, state, changed),
            None => Batch::whole(self.identity, state),
        };
        match batch {
            Ok(batch) => worker.queue.submit(|pending| {
                pending.batch = Some(match pending.batch.take() {
                    Some(earlier) => earlier.then(batch),
                    None => batch,
                });
            }),
            Err(error) => {
                tracing::error!(%error, "the applied state is no longer cached; restarts will take longer");
                self.worker = None;
            }
        }
    }
}

impl AppliedStore for Applied {
    fn write(&mut self, state: &State, changed: &BTreeSet<Changed>) {
        self.enqueue(state, Some(changed));
    }

    fn replace(&mut self, state: &State) {
        self.renew();
        self.enqueue(state, None);
    }

    fn flush(&mut self) {
        if let Some(worker) = &self.worker {
            worker.queue.submit(|pending| pending.flush = true);
        }
    }
}

impl Drop for Applied {
    fn drop(&mut self) {
        let Some(worker) = self.worker.take() else { return };
        worker.queue.submit(|pending| pending.end = true);
        let until = Instant::now() + CLOSE_TIMEOUT;
        let left = || until.saturating_duration_since(Instant::now());
        // Wait for the channel to disconnect, skipping an unread state.
        while worker.opened.recv_timeout(left()).is_ok() {}
    }
}

#[cfg(test)]
mod tests;
