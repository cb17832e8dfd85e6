//! Runs periodic jobs on every filesystem that is staged on this node.
//!
//! The mount table and the replicator determine what is staged, so a restart of this process loses
//! nothing. Each step of a job runs on its own thread, so a dead device blocks no other job,
//! filesystem or unmount. A filesystem is open only during a step, because an open file would
//! prevent its unmount.

use crate::Error;
use crate::threads::Threads;
use core::time::Duration;
use csi_common::SyncWithin;
use hostio::mountinfo::{DeviceNumber, MountTable};
use nix::libc::{O_CLOEXEC, O_DIRECTORY};
use nix::sys::stat::{fstat, major, minor};
use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use tokio::sync::{
    Mutex as AsyncMutex, OwnedMutexGuard, OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock,
};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use types::VolumeId;

/// How long an unmount waits for running jobs on its filesystem.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

/// Minimum delay before a failed job is retried.
const RETRY_BACKOFF: Duration = Duration::from_secs(1);

/// The filesystem of a live volume, mounted writable here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Staged {
    pub volume: VolumeId,
    pub device: DeviceNumber,
    /// The staging path.
    pub point: PathBuf,
    /// How soon writes must reach all replicas.
    pub sync: SyncWithin,
}

impl Staged {
    /// Opens the root directory. Fails if the filesystem is no longer mounted at `point`.
    pub(crate) fn open(&self) -> io::Result<File> {
        let options = O_DIRECTORY | O_CLOEXEC;
        let root = OpenOptions::new().read(true).custom_flags(options).open(&self.point)?;
        let device = fstat(&root)?.st_dev;
        if (major(device), minor(device)) == (self.device.major, self.device.minor) {
            return Ok(root);
        }
        Err(io::Error::new(io::ErrorKind::NotFound, "not mounted there any more"))
    }
}

/// A periodic job on one filesystem.
pub trait Job: Send + 'static {
    /// Used in logs.
    fn name(&self) -> &'static str;

    /// Runs one step, which must be short because an unmount waits for it. Returns the delay before
    /// the next step, or `None` when the job is finished.
    ///
    /// # Errors
    /// Any error is logged, and the step is retried later.
    fn run(&mut self, staged: &Staged, root: &File) -> io::Result<Option<Duration>>;
}

/// The jobs of a filesystem, each with the delay before its first step.
pub type Jobs = Vec<(Duration, Box<dyn Job>)>;

/// One lock per job, held while that job has the filesystem open.
type Locks = Vec<Arc<AsyncMutex<()>>>;

/// The indexes of the locks for on-demand work. A search for lost blocks must not delay a snapshot.
const SYNC_LOCK: usize = 0;
const LOST_BLOCKS_LOCK: usize = 1;

/// Permission to keep a filesystem open.
#[derive(Debug)]
pub struct Access {
    _lock: OwnedMutexGuard<()>,
    _gate: OwnedRwLockReadGuard<()>,
}

/// While a guard exists, no job has a filesystem open. Guards can coexist: the replicator requests
/// a pause before it exits, and this process pauses when it exits, possibly at the same time.
#[derive(Clone, Debug)]
pub struct PauseGuard {
    _gate: Arc<OwnedRwLockWriteGuard<()>>,
}

struct Entry {
    staged: Staged,
    /// The first two are [`SYNC_LOCK`] and [`LOST_BLOCKS_LOCK`]. Each job has one of the others.
    locks: Locks,
    /// Aborted when dropped. A step that is already running on its thread still finishes.
    tasks: JoinSet<()>,
}

/// The periodic jobs of all filesystems on this node. Clones share the state.
#[derive(Clone)]
pub struct Maintenance {
    jobs: Arc<dyn Fn(&Staged) -> Jobs + Send + Sync>,
    entries: Arc<Mutex<BTreeMap<VolumeId, Entry>>>,
    /// Held for reading by everything that has a filesystem open.
    gate: Arc<RwLock<()>>,
    /// The write guard of `gate`, shared by all [`PauseGuard`]s.
    paused: Arc<AsyncMutex<Weak<OwnedRwLockWriteGuard<()>>>>,
    threads: Threads,
}

impl Maintenance {
    /// Creates an empty set. `jobs` returns the jobs for each filesystem that is added.
    #[must_use]
    pub fn new(jobs: impl Fn(&Staged) -> Jobs + Send + Sync + 'static) -> Self {
        let entries = Arc::default();
        let gate = Arc::default();
        let paused = Arc::default();
        Self { jobs: Arc::new(jobs), entries, gate, paused, threads: Threads::default() }
    }

    fn entries(&self) -> MutexGuard<'_, BTreeMap<VolumeId, Entry>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether jobs are running on a filesystem of `volume` on `device`.
    pub(crate) fn has(&self, volume: VolumeId, device: DeviceNumber) -> bool {
        self.entries().get(&volume).is_some_and(|entry| entry.staged.device == device)
    }

    /// Starts the jobs of `staged`. Does nothing if they are already running.
    pub fn begin(&self, staged: Staged) {
        let mut entries = self.entries();
        if entries.get(&staged.volume).is_some_and(|entry| entry.staged == staged) {
            return;
        }
        let mut tasks = JoinSet::new();
        let mut locks = Locks::from([Arc::default(), Arc::default()]);
        for (first, job) in (self.jobs)(&staged) {
            let lock = Arc::default();
            locks.push(Arc::clone(&lock));
            let gate = Arc::clone(&self.gate);
            let threads = self.threads.clone();
            tasks.spawn(repeat(staged.clone(), job, first, lock, gate, threads));
        }
        entries.insert(staged.volume, Entry { staged, locks, tasks });
    }

    /// Stops the jobs on the filesystem at `point` and waits, with a timeout, for running steps.
    /// Call this before unmounting from a live device.
    pub async fn end(&self, point: &Path) {
        let ended = {
            let mut entries = self.entries();
            let found = entries.values().find(|entry| entry.staged.point == point);
            let volume = found.map(|entry| entry.staged.volume);
            volume.and_then(|volume| entries.remove(&volume))
        };
        let Some(Entry { locks, mut tasks, .. }) = ended else { return };
        // Otherwise a job could open the filesystem again while this waits for another.
        tasks.shutdown().await;
        let all = async {
            for lock in locks {
                drop(lock.lock().await);
            }
        };
        if timeout(DRAIN_TIMEOUT, all).await.is_err() {
            tracing::warn!(path = %point.display(), "a job on the filesystem is still waiting for its device");
        }
    }

    /// Stops the jobs of filesystems that are no longer mounted.
    ///
    /// # Errors
    /// [`Error::Io`] if the mount table cannot be read.
    pub fn forget_unmounted(&self) -> Result<(), Error> {
        let mut entries = self.entries();
        // Read the table under the lock, so that it includes the mount of every entry.
        let table = MountTable::read()?;
        entries.retain(|_, Entry { staged, .. }| {
            table.at(&staged.point).any(|mount| mount.device == staged.device)
        });
        Ok(())
    }

    /// Waits until no job has a filesystem open, and blocks all jobs until the guard is dropped. A
    /// process cannot exit while one of its threads waits for a device, so call this before the
    /// devices stop serving or this process exits.
    pub async fn pause(&self) -> PauseGuard {
        let mut paused = self.paused.lock().await;
        if let Some(gate) = paused.upgrade() {
            return PauseGuard { _gate: gate };
        }
        let gate = Arc::new(Arc::clone(&self.gate).write_owned().await);
        *paused = Arc::downgrade(&gate);
        PauseGuard { _gate: gate }
    }

    /// Returns the staged filesystem of `volume` with permission to open it, or `None` if it is not
    /// staged.
    pub async fn lock(&self, volume: VolumeId) -> Option<(Staged, Access)> {
        self.lock_at(volume, SYNC_LOCK).await
    }

    /// Like [`Self::lock`], but neither waits for the other.
    pub async fn lock_for_lost_blocks(&self, volume: VolumeId) -> Option<(Staged, Access)> {
        self.lock_at(volume, LOST_BLOCKS_LOCK).await
    }

    async fn lock_at(&self, volume: VolumeId, index: usize) -> Option<(Staged, Access)> {
        let (staged, lock) = {
            let entries = self.entries();
            let entry = entries.get(&volume)?;
            (entry.staged.clone(), Arc::clone(entry.locks.get(index)?))
        };
        Some((staged, access(&lock, &self.gate).await))
    }
}

async fn access(lock: &Arc<AsyncMutex<()>>, gate: &Arc<RwLock<()>>) -> Access {
    // Take the gate first. Otherwise an unmount would have to wait until a pause ends.
    let gate = Arc::clone(gate).read_owned().await;
    Access { _lock: Arc::clone(lock).lock_owned().await, _gate: gate }
}

async fn repeat(
    staged: Staged,
    job: Box<dyn Job>,
    first: Duration,
    lock: Arc<AsyncMutex<()>>,
    gate: Arc<RwLock<()>>,
    threads: Threads,
) {
    let name = job.name();
    let job = Arc::new(Mutex::new(job));
    let mut delay = first;
    let mut failed = false;
    loop {
        sleep(delay).await;
        let access = access(&lock, &gate).await;
        let at = staged.clone();
        let job = Arc::clone(&job);
        let work = move || {
            let result = at.open().and_then(|root| {
                job.lock().unwrap_or_else(PoisonError::into_inner).run(&at, &root)
            });
            // The filesystem is closed by now.
            drop(access);
            result
        };
        let result = match threads.spawn(work) {
            Ok(outcome) => outcome.await.unwrap_or_else(|_| Err(io::Error::other("it panicked"))),
            Err(error) => Err(error),
        };
        match result {
            Ok(None) => return,
            Ok(Some(next)) => {
                delay = next;
                failed = false;
            }
            Err(error) => {
                if !failed {
                    let at = staged.point.display();
                    tracing::warn!(volume = %staged.volume, path = %at, %error, "{name} failed");
                }
                delay = delay.max(RETRY_BACKOFF);
                failed = true;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::os::unix::fs::MetadataExt;
    use std::sync::mpsc::{Receiver, Sender, channel};
    use tokio::time::timeout;

    const TIMEOUT: Duration = Duration::from_secs(120);

    /// A job that reports each step. Without a sync interval, a step blocks until it is released.
    struct TestJob(Sender<VolumeId>, Arc<Mutex<Receiver<()>>>);

    impl Job for TestJob {
        fn name(&self) -> &'static str {
            "test"
        }

        fn run(&mut self, staged: &Staged, root: &File) -> io::Result<Option<Duration>> {
            assert!(root.metadata()?.is_dir());
            self.0.send(staged.volume).unwrap();
            if staged.sync == SyncWithin(None) {
                // An error means that the test is over.
                let _ = self.1.lock().unwrap().recv();
            }
            Ok(Some(Duration::from_millis(1)))
        }
    }

    fn staged(number: u8, point: &Path, sync: SyncWithin) -> Staged {
        let device = std::fs::metadata(point).unwrap().dev();
        Staged {
            volume: format!("00000000-0000-4000-8000-0000000000{number:02}").parse().unwrap(),
            device: DeviceNumber { major: major(device), minor: minor(device) },
            point: point.to_owned(),
            sync,
        }
    }

    #[tokio::test]
    async fn pause_can_be_held_twice() {
        let maintenance = Maintenance::new(|_: &Staged| Jobs::new());
        let first = maintenance.pause().await;
        let second = timeout(TIMEOUT, maintenance.pause()).await.unwrap();
        drop(first);
        assert!(maintenance.gate.try_read().is_err(), "the second guard still holds the pause");
        drop(second);
        assert!(maintenance.gate.try_read().is_ok());
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn stuck_job_blocks_only_its_own_unmount() {
        let directory = tempfile::tempdir().unwrap();
        let (started, runs) = channel();
        let (release, end) = channel();
        let end = Arc::new(Mutex::new(end));
        let maintenance = Maintenance::new(move |_: &Staged| {
            let job: Box<dyn Job> = Box::new(TestJob(started.clone(), Arc::clone(&end)));
            vec![(Duration::ZERO, job)]
        });
        let stuck = staged(1, directory.path(), SyncWithin(None));
        maintenance.begin(stuck.clone());
        assert_eq!(runs.recv_timeout(TIMEOUT), Ok(stuck.volume));
        // Kubelet may stage a volume twice. That must not start a second job.
        maintenance.begin(stuck.clone());
        let second = directory.path().join("second");
        std::fs::create_dir(&second).unwrap();
        let other = staged(2, &second, SyncWithin::default());
        maintenance.begin(other.clone());
        for _ in 0..3 {
            assert_eq!(runs.recv_timeout(TIMEOUT), Ok(other.volume));
        }
        timeout(TIMEOUT, maintenance.end(&second)).await.unwrap();

        let ending = maintenance.end(&stuck.point);
        tokio::pin!(ending);
        assert!(timeout(Duration::from_millis(50), &mut ending).await.is_err(), "it is still open");
        release.send(()).unwrap();
        timeout(TIMEOUT, ending).await.unwrap();
        while runs.try_recv().is_ok() {}
        assert!(maintenance.lock(stuck.volume).await.is_none());
        assert!(runs.recv_timeout(Duration::from_millis(50)).is_err(), "nothing runs any more");
    }

    /// Its channel closes when it is stopped.
    struct IdleJob {
        _alive: tokio::sync::mpsc::Sender<()>,
    }

    impl Job for IdleJob {
        fn name(&self) -> &'static str {
            "idle"
        }

        fn run(&mut self, _: &Staged, _: &File) -> io::Result<Option<Duration>> {
            Ok(Some(Duration::from_millis(1)))
        }
    }

    #[tokio::test]
    async fn jobs_stop_before_an_unmount_waits_for_other_work() {
        let directory = tempfile::tempdir().unwrap();
        let (alive, mut stopped) = tokio::sync::mpsc::channel(1);
        let alive = Mutex::new(Some(alive));
        let maintenance = Maintenance::new(move |_: &Staged| {
            let job = IdleJob { _alive: alive.lock().unwrap().take().unwrap() };
            vec![(Duration::ZERO, Box::new(job) as Box<dyn Job>)]
        });
        let staged = staged(1, directory.path(), SyncWithin(None));
        maintenance.begin(staged.clone());
        let _other_work = maintenance.lock(staged.volume).await.unwrap();
        tokio::select! {
            () = maintenance.end(&staged.point) => panic!("the job ran until the wait timed out"),
            _ = stopped.recv() => {}
        }
    }

    #[test]
    fn unmounted_filesystem_is_not_opened() {
        let directory = tempfile::tempdir().unwrap();
        let mut gone = staged(1, directory.path(), SyncWithin(None));
        assert!(gone.open().is_ok());
        gone.device.minor += 1;
        assert_eq!(gone.open().unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
