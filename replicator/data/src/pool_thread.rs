//! The control plane's interface to one data thread and its pool.

use super::command::{Answer, Command, DataError, DataEvent};
use super::directory::Directory;
use super::meter::Statistics;
use super::pool::{DataConfig, OpenPool, PoolError};
use super::thread::{self, Endpoints};
use hostio::Waker;
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use store::{Admin, PoolStats, ReplicaInfo};
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::oneshot;

/// Sends commands to one data thread; cheap to clone. The thread exits when the last handle is
/// dropped.
///
/// Every call returns [`DataError::Ended`] once the thread has exited, and a query about the pool returns
/// [`DataError::PoolClosed`] while no pool is served.
#[derive(Clone, Debug)]
pub struct PoolThread(Arc<Channel>);

#[derive(Debug)]
struct Channel {
    inbox: Inbox,
    address: SocketAddr,
    directory: Directory,
}

/// Takes the commands of all threads of a simulated node, each with the address of its thread.
pub(crate) type CommandQueue = mpsc::Sender<(SocketAddr, Command)>;

#[derive(Debug)]
enum Inbox {
    /// The field order matters: the sender is dropped first, so the thread wakes up to a closed
    /// channel.
    Thread {
        commands: mpsc::Sender<Command>,
        waker: WakeOnDrop,
    },
    Simulated(CommandQueue),
}

#[derive(Debug)]
struct WakeOnDrop(Waker);

impl Drop for WakeOnDrop {
    fn drop(&mut self) {
        self.0.wake();
    }
}

impl PoolThread {
    pub(crate) fn spawn(
        config: DataConfig,
        listener: TcpListener,
        directory: &Directory,
        events: UnboundedSender<DataEvent>,
    ) -> Result<(Self, JoinHandle<()>), PoolError> {
        let address = listener.local_addr().map_err(PoolError::setup("data thread"))?;
        let (commands, inbox) = mpsc::channel();
        let (ready, started) = mpsc::sync_channel(1);
        let listener =
            hostio::net::into_ring(listener.into()).map_err(PoolError::setup("data listener"))?;
        let endpoints =
            Endpoints { listener, address, directory: directory.clone(), commands: inbox, events };
        let join = std::thread::Builder::new()
            .name("data".into())
            .spawn(move || thread::main(config, endpoints, &ready))
            .map_err(PoolError::setup("data thread"))?;
        let waker = WakeOnDrop(started.recv().map_err(|_| PoolError::Ended)??);
        let inbox = Inbox::Thread { commands, waker };
        Ok((Self(Arc::new(Channel { inbox, address, directory: directory.clone() })), join))
    }

    pub(crate) fn simulated(
        address: SocketAddr,
        directory: &Directory,
        queue: &CommandQueue,
    ) -> Self {
        let inbox = Inbox::Simulated(queue.clone());
        Self(Arc::new(Channel { inbox, address, directory: directory.clone() }))
    }

    /// Where engines reach this thread's pool.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.0.address
    }

    pub(crate) fn send(&self, command: Command) {
        // A failed send drops the command and with it its answer: the caller sees `Ended`.
        match &self.0.inbox {
            Inbox::Thread { commands, waker } => {
                if commands.send(command).is_ok() {
                    waker.0.wake();
                }
            }
            Inbox::Simulated(queue) => drop(queue.send((self.address(), command))),
        }
    }

    pub(crate) async fn call<T>(
        &self,
        command: impl FnOnce(Answer<T>) -> Command,
    ) -> Result<T, DataError> {
        let (answer, result) = oneshot::channel();
        self.send(command(answer));
        result.await.unwrap_or(Err(DataError::Ended))
    }

    /// Creates, deletes or expands a replica. Idempotent.
    ///
    /// # Errors
    /// [`DataError::Store`] if the store has refused or failed the operation. After
    /// [`DataError::PoolClosed`] the operation may or may not have taken effect, and can be repeated once the
    /// pool is served again.
    pub async fn admin(&self, admin: Admin) -> Result<(), DataError> {
        self.call(|answer| Command::Admin { admin, answer }).await
    }

    /// Serves a pool. Until then, calls about the pool return [`DataError::PoolClosed`].
    pub fn serve_pool(&self, pool: OpenPool) {
        self.0.directory.assign(self.address(), pool.id);
        self.send(Command::ServePool { pool });
    }

    /// Accepts connections even though no pool has been served yet.
    pub fn listen(&self) {
        self.send(Command::Listen);
    }

    /// Closes the pool without a flush. Its lock is released with its last disk operation.
    pub async fn close_pool(&self) {
        // A thread that has ended has closed it too.
        let _ = self.call(|answer| Command::ClosePool { answer }).await;
    }

    /// The replicas in the pool.
    pub async fn replicas(&self) -> Result<Vec<ReplicaInfo>, DataError> {
        self.call(|answer| Command::Replicas { answer }).await
    }

    /// See [`store::Store::suspects`].
    pub async fn suspects(&self) -> Result<Vec<(types::ReplicaId, u32)>, DataError> {
        self.call(|answer| Command::Suspects { answer }).await
    }

    /// See [`store::Store::unverified`].
    pub async fn unverified(&self) -> Result<Vec<(types::ReplicaId, u64)>, DataError> {
        self.call(|answer| Command::Unverified { answer }).await
    }

    /// Those of the replicas `ids` that are in the pool.
    pub async fn replicas_among(
        &self,
        ids: Vec<types::ReplicaId>,
    ) -> Result<Vec<ReplicaInfo>, DataError> {
        self.call(|answer| Command::ReplicasAmong { ids, answer }).await
    }

    /// The catalog of the pool; see [`store::Store::catalog`].
    pub async fn catalog(&self) -> Result<Vec<u8>, DataError> {
        self.call(|answer| Command::Catalog { answer }).await
    }

    /// Capacity and usage of the pool.
    pub async fn pool(&self) -> Result<PoolStats, DataError> {
        self.call(|answer| Command::Pool { answer }).await
    }

    /// I/O statistics of the pool's disk and of every volume with an engine on this thread.
    pub async fn statistics(&self) -> Result<Statistics, DataError> {
        self.call(|answer| Command::Statistics { answer }).await
    }
}
