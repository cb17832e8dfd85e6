//! The control plane's interface to the data thread.

use super::command::{Answer, Command, DataError, DataEvent, EngineSpec};
use super::grants::Verdict;
use super::meter::Statistics;
use super::pool::{DataConfig, OpenPool, PoolError};
use super::thread;
use encryption::DataKey;
use engine::{
    CompareResult, IsrAnswer, IsrView, MemberSpec, PopulateSource, SnapshotTaken, Status,
};
use hostio::Waker;
use metadata::Limits;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixListener;
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use store::{Admin, PoolStats, ReplicaInfo};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::oneshot;
use types::{InSync, SnapshotId, VolumeId};
use wire::{Hello, SealInfo};

/// Sends commands to the data thread; cheap to clone. Calls return [`DataError::Ended`] once the
/// thread has exited. The thread exits when the last handle is dropped.
#[derive(Clone, Debug)]
pub struct DataHandle(Arc<Channel>);

/// The field order matters: the sender is dropped first, so the thread wakes up to a closed
/// channel.
#[derive(Debug)]
struct Channel {
    commands: mpsc::Sender<Command>,
    waker: WakeOnDrop,
}

#[derive(Debug)]
struct WakeOnDrop(Waker);

impl Drop for WakeOnDrop {
    fn drop(&mut self) {
        self.0.wake();
    }
}

/// Starts the thread.
///
/// # Errors
/// The ring or the listener could not be set up.
pub fn start(
    config: DataConfig,
) -> Result<(DataHandle, UnboundedReceiver<DataEvent>, JoinHandle<()>), PoolError> {
    let (commands, inbox) = mpsc::channel();
    let (events, outbox) = tokio::sync::mpsc::unbounded_channel();
    let (ready, started) = mpsc::sync_channel(1);
    let join = std::thread::Builder::new()
        .name("data".into())
        .spawn(move || thread::main(config, inbox, events, &ready))
        .map_err(|source| PoolError::Setup { what: "data thread", source })?;
    let waker = started.recv().map_err(|_| PoolError::Ended)??;
    let channel = Channel { commands, waker: WakeOnDrop(waker) };
    Ok((DataHandle(Arc::new(channel)), outbox, join))
}

impl DataHandle {
    fn send(&self, command: Command) {
        // A failed send drops the command and with it its answer: the caller sees `Ended`.
        if self.0.commands.send(command).is_ok() {
            self.0.waker.0.wake();
        }
    }

    async fn call<T>(&self, command: impl FnOnce(Answer<T>) -> Command) -> Result<T, DataError> {
        let (answer, result) = oneshot::channel();
        self.send(command(answer));
        result.await.unwrap_or(Err(DataError::Ended))
    }

    /// Creates, deletes or expands a replica. Idempotent.
    ///
    /// # Errors
    /// [`DataError::Store`].
    pub async fn admin(&self, admin: Admin) -> Result<(), DataError> {
        self.call(|answer| Command::Admin { admin, answer }).await
    }

    /// Serves a reopened pool. Until then, calls about the pool return [`DataError::PoolClosed`].
    pub fn serve_pool(&self, pool: OpenPool) {
        self.send(Command::ServePool { pool });
    }

    /// Answers [`DataEvent::Unconfirmed`].
    pub fn apply_verdict(&self, connection: u32, hello: Hello, verdict: Verdict) {
        self.send(Command::ApplyVerdict { connection, hello, verdict });
    }

    /// The replicas in this node's pool.
    ///
    /// # Errors
    /// [`DataError::Ended`].
    pub async fn replicas(&self) -> Result<Vec<ReplicaInfo>, DataError> {
        self.call(|answer| Command::Replicas { answer }).await
    }

    /// The catalog of this node's pool; see [`store::Store::catalog`].
    ///
    /// # Errors
    /// [`DataError::Ended`].
    pub async fn catalog(&self) -> Result<Vec<u8>, DataError> {
        self.call(|answer| Command::Catalog { answer }).await
    }

    /// Capacity and usage of this node's pool.
    ///
    /// # Errors
    /// [`DataError::Ended`].
    pub async fn pool(&self) -> Result<PoolStats, DataError> {
        self.call(|answer| Command::Pool { answer }).await
    }

    /// I/O statistics of the pool's disk and of every volume with an engine on this node.
    ///
    /// # Errors
    /// [`DataError::Ended`].
    pub async fn statistics(&self) -> Result<Statistics, DataError> {
        self.call(|answer| Command::Statistics { answer }).await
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
        self.call(|answer| Command::Seal { hello, address, answer }).await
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
        let spec = Box::new(spec);
        self.call(|answer| Command::StartEngine { spec, key, answer }).await
    }

    /// Notifies the engine that `Activate` was committed with this ISR, so I/O may start.
    ///
    /// # Errors
    /// [`DataError::NotAttached`].
    pub async fn activate(&self, volume: VolumeId, view: IsrView) -> Result<(), DataError> {
        self.call(|answer| Command::Activate { volume, view, answer }).await
    }

    /// Refreshes addresses and liveness of the volume's replicas.
    pub fn set_members(&self, volume: VolumeId, members: Vec<MemberSpec>) {
        self.send(Command::SetMembers { volume, members });
    }

    /// Sets the volume's IOPS and bandwidth limits and its I/O timeout.
    pub fn set_limits(&self, volume: VolumeId, limits: Limits) {
        self.send(Command::SetLimits { volume, limits });
    }

    /// Notifies the engine and the front-ends that the volume now has `size` bytes (R25).
    ///
    /// # Errors
    /// [`DataError::NotAttached`].
    pub async fn resize_engine(&self, volume: VolumeId, size: u64) -> Result<(), DataError> {
        self.call(|answer| Command::Resize { volume, size, answer }).await
    }

    /// Flushes, closes the era and the replicas (R20), and removes the engine, even one that has
    /// failed. Returns true if every replica in the ISR was closed cleanly. The front-ends must be
    /// detached first.
    ///
    /// # Errors
    /// [`DataError::NotAttached`].
    pub async fn stop_engine(&self, volume: VolumeId) -> Result<bool, DataError> {
        self.call(|answer| Command::StopEngine { volume, answer }).await
    }

    /// Fails all current and future I/O at once, because the attachment was superseded.
    pub fn fail_engine(&self, volume: VolumeId) {
        self.send(Command::FailEngine { volume });
    }

    /// Serves a FUSE session with one file called `name` on `fd`, a mounted `/dev/fuse`. An
    /// unexpected end is reported as [`DataEvent::LinkDead`].
    ///
    /// # Errors
    /// [`DataError::NotAttached`], [`DataError::Descriptor`].
    pub async fn attach_fuse(
        &self,
        volume: VolumeId,
        fd: OwnedFd,
        name: String,
    ) -> Result<(), DataError> {
        self.call(|answer| Command::AttachFuse { volume, fd, name, answer }).await
    }

    /// Serves NBD clients of `listener`.
    ///
    /// # Errors
    /// [`DataError::NotAttached`], [`DataError::Descriptor`].
    pub async fn attach_nbd(
        &self,
        volume: VolumeId,
        listener: UnixListener,
    ) -> Result<(), DataError> {
        self.call(|answer| Command::AttachNbd { volume, listener, answer }).await
    }

    /// Serves the kernel's NBD driver on `socket`. An unexpected end is reported as
    /// [`DataEvent::LinkDead`].
    ///
    /// # Errors
    /// [`DataError::NotAttached`], [`DataError::Descriptor`].
    pub async fn attach_kernel_nbd(
        &self,
        volume: VolumeId,
        socket: OwnedFd,
    ) -> Result<(), DataError> {
        self.call(|answer| Command::AttachKernelNbd { volume, socket, answer }).await
    }

    /// Serves the queue of a ublk device. An unexpected end is reported as [`DataEvent::LinkDead`].
    ///
    /// # Errors
    /// [`DataError::NotAttached`].
    pub async fn attach_ublk(
        &self,
        volume: VolumeId,
        queue: hostio::ublk::Queue,
    ) -> Result<(), DataError> {
        self.call(|answer| Command::AttachUblk { volume, queue, answer }).await
    }

    /// Announces that the volume's kernel device is about to be removed, so the end of its
    /// connections is not reported as [`DataEvent::LinkDead`].
    ///
    /// # Errors
    /// [`DataError::Ended`].
    pub async fn expect_end(&self, volume: VolumeId) -> Result<(), DataError> {
        self.call(|answer| Command::ExpectEnd { volume, answer }).await
    }

    /// Stops all front-ends of the volume and returns when they are gone.
    ///
    /// # Errors
    /// [`DataError::Ended`].
    pub async fn detach_frontends(&self, volume: VolumeId) -> Result<(), DataError> {
        self.call(|answer| Command::DetachFrontends { volume, answer }).await
    }

    /// The status of the volume's engine; `None` if there is no engine.
    pub async fn engine_status(&self, volume: VolumeId) -> Option<Status> {
        self.call(|answer| Command::Status { volume, answer }).await.ok()
    }

    /// Compares all in-sync replicas, online.
    ///
    /// # Errors
    /// [`DataError::NotAttached`], [`DataError::Comparison`].
    pub async fn compare(&self, volume: VolumeId) -> Result<CompareResult, DataError> {
        self.call(|answer| Command::Compare { volume, answer }).await
    }

    /// Takes a snapshot of a volume that is active on this node (R26). The snapshot is valid only
    /// once Raft has committed which replicas have it.
    ///
    /// # Errors
    /// [`DataError::NotAttached`], [`DataError::Snapshot`].
    pub async fn snapshot(
        &self,
        volume: VolumeId,
        snapshot: SnapshotId,
    ) -> Result<SnapshotTaken, DataError> {
        self.call(|answer| Command::Snapshot { volume, snapshot, answer }).await
    }

    /// Copies a snapshot into a new volume that is active on this node. The data is not flushed
    /// until [`Self::stop_engine`].
    ///
    /// # Errors
    /// [`DataError::NotAttached`], [`DataError::Populate`].
    pub async fn populate(
        &self,
        volume: VolumeId,
        source: PopulateSource,
    ) -> Result<(), DataError> {
        self.call(|answer| Command::Populate { volume, source, answer }).await
    }

    /// Submits a block request to a volume that is active on this node. It bypasses the volume's
    /// I/O limits, so the caller must bound its requests in flight.
    ///
    /// # Errors
    /// [`DataError::NotAttached`].
    pub async fn io(
        &self,
        volume: VolumeId,
        op: types::BlockOp,
    ) -> Result<types::BlockResult, DataError> {
        self.call(|answer| Command::Io { volume, op, answer }).await
    }

    /// Answers [`DataEvent::ShrinkIsr`] and [`DataEvent::GrowIsr`].
    pub fn isr_changed(&self, volume: VolumeId, ticket: u64, result: IsrAnswer) {
        self.send(Command::IsrChanged { volume, ticket, result });
    }

    /// Makes the thread exit without stopping its engines cleanly.
    pub fn shutdown(&self) {
        self.send(Command::Shutdown);
    }
}
