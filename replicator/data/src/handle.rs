//! The control plane's interface to the data threads, and to the engines on them.

use super::command::{Answer, Command, DataError, DataEvent, Diversion, EngineSpec, SnapshotJob};
use super::directory::Directory;
use super::grants::Verdict;
use super::pool::{DataConfig, PoolError, listen};
use super::pool_thread::{CommandQueue, PoolThread};
use super::write_back_log::WriteBackLog;
use core::ops::Range;
use encryption::DataKey;
use engine::{
    Barrier, CompareResult, Input, IsrAnswer, IsrView, MemberSpec, SnapshotTaken, Status,
};
use metadata::Limits;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, TcpListener};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixListener;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::thread::JoinHandle;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, WeakUnboundedSender};
use types::{InSync, PoolId, SnapshotId, VolumeId};
use wire::{Hello, SealInfo};

/// Sends commands to the data threads; cheap to clone.
///
/// Every call returns [`DataError::Ended`] once its thread has exited. A call that needs the volume's engine
/// returns [`DataError::NotAttached`], and has no effect, if this node has none. A method lists only its
/// other errors.
#[derive(Clone, Debug)]
pub struct DataHandle(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    backend: Backend,
    directory: Directory,
    first: PoolThread,
    threads: Mutex<Threads>,
}

/// What carries out the commands.
#[derive(Debug)]
enum Backend {
    Threads { config: DataConfig, events: WeakUnboundedSender<DataEvent> },
    Simulated(CommandQueue),
}

#[derive(Debug)]
struct Threads {
    /// A thread outlives its pool, because engines never move.
    by_address: BTreeMap<SocketAddr, PoolThread>,
    /// The thread of each volume's last engine, unless that is the first.
    homes: BTreeMap<VolumeId, PoolThread>,
    /// These volumes have front-ends, so their next engine must start on the same thread.
    diverted: BTreeSet<VolumeId>,
    running: Vec<JoinHandle<()>>,
}

/// Answers the requests of a [`Diversion`], also after it has ended.
#[derive(Debug)]
pub struct Responder {
    thread: PoolThread,
}

impl Responder {
    pub fn complete(&self, id: types::IoId, result: types::BlockResult) {
        self.thread.send(Command::CompleteDiverted { id, result });
    }
}

/// Starts the first thread, without a pool. Engines of other nodes connect to `listener`.
///
/// # Errors
/// [`PoolError::Setup`] if the thread, its ring or the listener could not be set up.
pub fn start(
    config: DataConfig,
    listener: TcpListener,
) -> Result<(DataHandle, UnboundedReceiver<DataEvent>), PoolError> {
    let (sender, receiver) = tokio::sync::mpsc::unbounded_channel();
    let events = sender.downgrade();
    let directory = Directory::default();
    let (first, join) = PoolThread::spawn(config.clone(), listener, &directory, sender)?;
    let handle = DataHandle::new(Backend::Threads { config, events }, directory, first);
    handle.lock().running.push(join);
    Ok((handle, receiver))
}

impl DataHandle {
    /// A handle that starts no thread. The caller runs a [`crate::Thread`] with `directory` for each address
    /// that a command comes with. The first thread listens on `first`.
    #[must_use]
    pub fn simulated(
        first: SocketAddr,
        directory: Directory,
    ) -> (Self, mpsc::Receiver<(SocketAddr, Command)>) {
        let (queue, commands) = mpsc::channel();
        let first = PoolThread::simulated(first, &directory, &queue);
        (Self::new(Backend::Simulated(queue), directory, first), commands)
    }

    fn new(backend: Backend, directory: Directory, first: PoolThread) -> Self {
        let by_address = [(first.address(), first.clone())].into();
        let threads = Mutex::new(Threads {
            by_address,
            homes: BTreeMap::new(),
            diverted: BTreeSet::new(),
            running: Vec::new(),
        });
        Self(Arc::new(Shared { backend, directory, first, threads }))
    }

    fn lock(&self) -> MutexGuard<'_, Threads> {
        self.0.threads.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn at(&self, address: SocketAddr) -> Option<PoolThread> {
        self.lock().by_address.get(&address).cloned()
    }

    fn home(&self, volume: VolumeId) -> PoolThread {
        self.lock().homes.get(&volume).unwrap_or(&self.0.first).clone()
    }

    /// The thread that serves `pool`, or else the first.
    fn thread_of(&self, pool: Option<PoolId>) -> PoolThread {
        let address = pool.and_then(|pool| self.0.directory.address_of(pool));
        address.and_then(|address| self.at(address)).unwrap_or_else(|| self.0.first.clone())
    }

    async fn call<T>(
        &self,
        volume: VolumeId,
        command: impl FnOnce(Answer<T>) -> Command,
    ) -> Result<T, DataError> {
        self.home(volume).call(command).await
    }

    /// The thread that listens on `address`, which is started if there is none.
    ///
    /// # Errors
    /// The address is in use, or the thread could not be set up.
    pub async fn thread(&self, address: SocketAddr) -> Result<PoolThread, PoolError> {
        if let Some(thread) = self.at(address) {
            return Ok(thread);
        }
        let (config, events) = match &self.0.backend {
            Backend::Threads { config, events } => (config, events),
            Backend::Simulated(queue) => {
                let thread = PoolThread::simulated(address, &self.0.directory, queue);
                self.lock().by_address.insert(address, thread.clone());
                return Ok(thread);
            }
        };
        let listener =
            listen(address).await.map_err(|source| PoolError::Listen { address, source })?;
        let events = events.upgrade().ok_or(PoolError::Ended)?;
        let (thread, join) =
            PoolThread::spawn(config.clone(), listener, &self.0.directory, events)?;
        let mut threads = self.lock();
        threads.by_address.insert(address, thread.clone());
        threads.running.push(join);
        Ok(thread)
    }

    /// All threads that were started.
    #[must_use]
    pub fn threads(&self) -> Vec<PoolThread> {
        self.lock().by_address.values().cloned().collect()
    }

    /// Answers [`DataEvent::Unconfirmed`].
    pub fn apply_verdict(
        &self,
        (thread, connection): (SocketAddr, u32),
        hello: Hello,
        verdict: Verdict,
    ) {
        if let Some(thread) = self.at(thread) {
            thread.send(Command::ApplyVerdict { connection, hello, verdict });
        }
    }

    /// Seals one replica without an engine (R7), on the node at `address` or locally if that is
    /// `None`.
    ///
    /// # Errors
    /// [`DataError::Replica`] if it refused, [`DataError::Unreachable`] after 6 s.
    pub async fn seal(
        &self,
        hello: Hello,
        address: Option<SocketAddr>,
    ) -> Result<SealInfo, DataError> {
        self.thread_of(Some(hello.pool))
            .call(|answer| Command::Seal { hello, address, answer })
            .await
    }

    /// Starts the engine of a granted epoch, which seals the replicas, chooses the source and
    /// reconciles them (R2, R20). Returns the ISR that `Activate` must commit. With a `key`, the
    /// volume's data is encrypted.
    ///
    /// # Errors
    /// [`DataError::Attached`]; [`DataError::Engine`] if the epoch was superseded or no replica in
    /// the ISR could be sealed in time. In that case the caller must stop the engine.
    pub async fn start_engine(
        &self,
        spec: EngineSpec,
        key: Option<DataKey>,
    ) -> Result<Vec<InSync>, DataError> {
        let volume = spec.volume;
        if self.engine_status(volume).await.is_some() {
            return Err(DataError::Attached(volume));
        }
        self.choose_thread(volume, &spec.members);
        let spec = Box::new(spec);
        self.call(volume, |answer| Command::StartEngine { spec, key, answer }).await
    }

    /// Assigns a volume that has no engine here to the thread of its local replica.
    pub fn choose_thread(&self, volume: VolumeId, members: &[MemberSpec]) {
        if self.lock().diverted.contains(&volume) {
            return;
        }
        let local = members.iter().filter(|member| member.address.is_none());
        let best = local.max_by_key(|member| (!member.node_down, member.in_isr));
        let thread = self.thread_of(best.map(|member| member.pool));
        if thread.address() == self.0.first.address() {
            self.lock().homes.remove(&volume);
        } else {
            self.lock().homes.insert(volume, thread);
        }
    }

    /// Diverts all new requests of the volume's front-ends, each of which the caller must answer. The
    /// front-ends need no engine from now on, and outlive one that stops.
    #[must_use]
    pub fn divert(&self, volume: VolumeId, diversion: Diversion) -> Responder {
        self.lock().diverted.insert(volume);
        let thread = self.home(volume);
        thread.send(Command::Divert { volume, diversion });
        Responder { thread }
    }

    /// Sends new requests to the volume's engine. Without one, the front-ends must be detached first.
    pub fn end_diversion(&self, volume: VolumeId) {
        self.home(volume).send(Command::EndDiversion { volume });
        self.lock().diverted.remove(&volume);
    }

    /// The size that the volume's front-ends announce, in bytes.
    ///
    /// # Errors
    /// [`DataError::NotAttached`] if it has neither an engine nor a diversion.
    pub async fn device_size(&self, volume: VolumeId) -> Result<u64, DataError> {
        self.call(volume, |answer| Command::DeviceSize { volume, answer }).await
    }

    /// Notifies the engine that `Activate` was committed with this ISR, so I/O may start.
    pub async fn activate(&self, volume: VolumeId, view: IsrView) -> Result<(), DataError> {
        self.call(volume, |answer| Command::Activate { volume, view, answer }).await
    }

    /// Refreshes addresses and liveness of the volume's replicas.
    pub fn set_members(&self, volume: VolumeId, members: Vec<MemberSpec>) {
        self.home(volume).send(Command::SetMembers { volume, members });
    }

    /// Sets the volume's IOPS and bandwidth limits and its I/O timeout.
    pub fn set_limits(&self, volume: VolumeId, limits: Limits) {
        self.home(volume).send(Command::SetLimits { volume, limits });
    }

    /// See [`engine::Input::LeaseLength`].
    pub fn set_lease_length(&self, volume: VolumeId, length: core::time::Duration) {
        let input = engine::Input::LeaseLength(length);
        // The caller does not wait for the answer.
        let (answer, _) = tokio::sync::oneshot::channel();
        self.home(volume).send(Command::Notify { volume, input, answer });
    }

    /// Notifies the engine and the front-ends that the volume now has `size` bytes (R25).
    pub async fn resize_engine(&self, volume: VolumeId, size: u64) -> Result<(), DataError> {
        self.call(volume, |answer| Command::Resize { volume, size, answer }).await
    }

    /// Flushes, closes the era and the replicas (R20), and removes the engine, even one that has
    /// failed. Returns true if every replica in the ISR was closed cleanly. The front-ends must be
    /// detached first.
    pub async fn stop_engine(&self, volume: VolumeId) -> Result<bool, DataError> {
        self.call(volume, |answer| Command::StopEngine { volume, answer }).await
    }

    /// Fails all current and future I/O at once, because the attachment was superseded.
    pub fn fail_engine(&self, volume: VolumeId) {
        self.home(volume).send(Command::FailEngine { volume });
    }

    /// Serves a FUSE session with one file called `name` on `fd`, a mounted `/dev/fuse`. An
    /// unexpected end is reported as [`DataEvent::LinkDead`].
    pub async fn attach_fuse(
        &self,
        volume: VolumeId,
        fd: OwnedFd,
        name: String,
    ) -> Result<(), DataError> {
        self.call(volume, |answer| Command::AttachFuse { volume, fd, name, answer }).await
    }

    /// Serves NBD clients of `listener`.
    ///
    /// # Errors
    /// [`DataError::Descriptor`] if the ring cannot use `listener`, which is then closed.
    pub async fn attach_nbd(
        &self,
        volume: VolumeId,
        listener: UnixListener,
    ) -> Result<(), DataError> {
        self.call(volume, |answer| Command::AttachNbd { volume, listener, answer }).await
    }

    /// Serves the kernel's NBD driver on `socket`. An unexpected end is reported as
    /// [`DataEvent::LinkDead`].
    ///
    /// # Errors
    /// [`DataError::Descriptor`] if the ring cannot use `socket`, which is then closed.
    pub async fn attach_kernel_nbd(
        &self,
        volume: VolumeId,
        socket: OwnedFd,
    ) -> Result<(), DataError> {
        self.call(volume, |answer| Command::AttachKernelNbd { volume, socket, answer }).await
    }

    /// Serves the queue of a ublk device. An unexpected end is reported as [`DataEvent::LinkDead`].
    pub async fn attach_ublk(
        &self,
        volume: VolumeId,
        queue: hostio::ublk::Queue,
    ) -> Result<(), DataError> {
        self.call(volume, |answer| Command::AttachUblk { volume, queue, answer }).await
    }

    /// Announces that the volume's kernel device is about to be removed, so the end of its
    /// connections is not reported as [`DataEvent::LinkDead`].
    pub async fn expect_end(&self, volume: VolumeId) -> Result<(), DataError> {
        self.call(volume, |answer| Command::ExpectEnd { volume, answer }).await
    }

    /// Keeps `log` current from now on. The volume must not have a front-end yet.
    pub async fn log_write_back(
        &self,
        volume: VolumeId,
        log: WriteBackLog,
    ) -> Result<(), DataError> {
        self.call(volume, |answer| Command::LogWriteBack { volume, log, answer }).await
    }

    /// Stops all front-ends of the volume and returns when they are gone.
    pub async fn detach_frontends(&self, volume: VolumeId) -> Result<(), DataError> {
        self.call(volume, |answer| Command::DetachFrontends { volume, answer }).await
    }

    /// The status of the volume's engine; `None` if there is no engine.
    pub async fn engine_status(&self, volume: VolumeId) -> Option<Status> {
        self.call(volume, |answer| Command::Status { volume, answer }).await.ok()
    }

    /// Checks, compares and repairs these bytes of all in-sync replicas and their snapshots, online.
    ///
    /// # Errors
    /// [`DataError::ComparisonFailed`] names the node of a replica that dropped out. [`DataError::Comparison`]
    /// means that the comparison could not start, or was aborted for another reason. In both cases, the
    /// blocks that were repaired so far stay repaired.
    pub async fn compare(
        &self,
        volume: VolumeId,
        bytes: Range<u64>,
    ) -> Result<CompareResult, DataError> {
        self.call(volume, |answer| Command::Compare { volume, bytes, answer }).await
    }

    /// Has the region with this index checked soon, which ends in a [`DataEvent::Checked`].
    pub async fn recheck(&self, volume: VolumeId, region: u32) -> Result<(), DataError> {
        self.call(volume, |answer| Command::Notify {
            volume,
            input: Input::Recheck(region),
            answer,
        })
        .await
    }

    /// Marks the block at byte `offset` as lost, or accepts its loss. Like a write, this needs a flush.
    pub async fn lost(
        &self,
        volume: VolumeId,
        offset: u64,
        action: engine::LostAction,
    ) -> Result<types::BlockResult, DataError> {
        self.call(volume, |answer| Command::Lost { volume, offset, action, answer }).await
    }

    /// Takes a snapshot of a volume that is active on this node (R26). The snapshot is valid only
    /// once Raft has committed which replicas have it. A member of a group reports to `barriers`, and
    /// waits at each for [`Self::leave_barrier`].
    ///
    /// # Errors
    /// [`DataError::Snapshot`] if the snapshot was aborted. Some replicas may have the snapshot, which must
    /// not be committed.
    pub async fn snapshot(
        &self,
        volume: VolumeId,
        snapshot: SnapshotId,
        barriers: Option<UnboundedSender<Barrier>>,
    ) -> Result<SnapshotTaken, DataError> {
        let job = SnapshotJob { snapshot, barriers };
        self.call(volume, |answer| Command::Snapshot { volume, job, answer }).await
    }

    /// Lets a member of a group pass a barrier, or aborts it with a reason.
    pub async fn leave_barrier(
        &self,
        volume: VolumeId,
        snapshot: SnapshotId,
        passed: Result<Barrier, String>,
    ) -> Result<(), DataError> {
        let input = match passed {
            Ok(barrier) => Input::PassBarrier { snapshot, barrier },
            Err(reason) => Input::AbortSnapshot { snapshot, reason },
        };
        self.call(volume, |answer| Command::Notify { volume, input, answer }).await
    }

    /// Durably reverts a volume that is active on this node, but has no device.
    ///
    /// # Errors
    /// [`DataError::Revert`] if the revert was aborted. If the replicas had already been asked, some of them
    /// may have reverted, and the engine has failed too.
    pub async fn revert(&self, volume: VolumeId, snapshot: SnapshotId) -> Result<(), DataError> {
        self.call(volume, |answer| Command::Revert { volume, snapshot, answer }).await
    }

    /// Submits a block request to a volume that is active on this node. It bypasses the volume's
    /// I/O limits, so the caller must bound its requests in flight.
    pub async fn io(
        &self,
        volume: VolumeId,
        op: types::BlockOp,
    ) -> Result<types::BlockResult, DataError> {
        self.call(volume, |answer| Command::Io { volume, op, answer }).await
    }

    /// Answers [`DataEvent::ShrinkIsr`] and [`DataEvent::GrowIsr`].
    pub fn isr_changed(&self, volume: VolumeId, ticket: u64, result: IsrAnswer) {
        self.home(volume).send(Command::IsrChanged { volume, ticket, result });
    }

    /// Makes the threads exit without stopping their engines cleanly, and blocks until they have
    /// unlocked their pools. Returns false if one had panicked.
    #[must_use]
    pub fn shutdown(&self) -> bool {
        for thread in self.threads() {
            thread.send(Command::Shutdown);
        }
        let running = std::mem::take(&mut self.lock().running);
        let mut is_clean = true;
        for thread in running {
            is_clean &= thread.join().is_ok();
        }
        is_clean
    }
}
