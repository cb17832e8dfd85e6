//! The state of this node's disk, and opening its pool (R13). The daemon keeps running and voting
//! while the pool is closed.

use crate::config::Config;
use client::api::PoolState;
use core::time::Duration;
use data::{BootFile, DataHandle, OpenPool, PoolError};
use hostio::HostError;
use hostio::clock::boottime;
use metadata::{PoolInfo, State};
use policy::reopen::History;
use std::io;
use store::{OpenError, is_out_of_space};
use tokio::sync::{Mutex, MutexGuard, watch};
use types::{BootId, ErrorCode, PoolId};
use uuid::Uuid;

/// What is known about the disk at one moment.
#[derive(Clone, Debug)]
pub(super) struct View {
    /// The pool that is open, or was open last. `None` if this daemon has never opened one.
    pub pool: Option<PoolInfo>,
    /// The pool's boot id (R9).
    pub boot: BootId,
    /// Why the pool is closed; `None` while it is open.
    pub closed: Option<PoolState>,
    /// The last error, for operators.
    pub error: String,
    history: History,
}

impl View {
    pub fn state(&self) -> PoolState {
        let unreliable = self.history.on_probation(boottime());
        self.closed.unwrap_or(if unreliable { PoolState::Unreliable } else { PoolState::InService })
    }

    /// The delay before the next attempt to open the pool.
    pub fn backoff(&self) -> Duration {
        self.history.backoff(self.closed == Some(PoolState::BackingFull), boottime())
    }

    fn close(&mut self, state: PoolState, error: String) {
        if self.closed.replace(state).is_none() {
            self.boot = BootId(Uuid::new_v4());
            self.history.closed(state == PoolState::BackingFull, boottime());
        }
        self.error = error;
    }

    fn open(&mut self, pool: &OpenPool) {
        let stats = pool.store().stats();
        let before = self.pool.replace(PoolInfo { id: stats.pool, bytes: stats.capacity });
        if before.is_some_and(|before| before.id != stats.pool) {
            self.history = History::default();
        }
        self.history.opened(boottime());
        self.closed = None;
    }
}

/// The device is a pool of this cluster, but not the one with this node's replicas (R11).
#[derive(Debug, thiserror::Error)]
#[error(
    "{} the device is pool {found}, which belongs to {owner}, but this node's replicas are in pool \
     {expected}: swap the disks back or correct the pool's path; if this node's disk is dead, put \
     in a blank one and run `holdfast node replace-disk`",
    ErrorCode::PoolMismatch
)]
pub struct WrongPool {
    expected: PoolId,
    found: PoolId,
    owner: String,
}

impl WrongPool {
    /// Looks up the owner of `found` in `state`.
    #[must_use]
    pub fn new(state: &State, expected: PoolId, found: PoolId) -> Self {
        let owner = state.nodes.values().find(|it| it.pool.is_some_and(|pool| pool.id == found));
        let owner = owner.map_or_else(|| "no member".to_owned(), |it| format!("node {}", it.name));
        Self { expected, found, owner }
    }

    /// Explains `error`, if it is about another pool.
    #[must_use]
    pub fn of(error: &PoolError, state: &State) -> Option<Self> {
        match *error {
            PoolError::Open { source: OpenError::OtherPool { found, expected }, .. } => {
                Some(Self::new(state, expected, found))
            }
            _ => None,
        }
    }
}

/// This node's disk.
#[derive(Debug)]
pub struct Disk {
    view: watch::Sender<View>,
    boot_file: BootFile,
    device: Mutex<()>,
}

impl Disk {
    /// Opens the pool at start-up, if it can be opened. `host` is the host's boot id. Blocks.
    ///
    /// # Errors
    /// The device is in use or holds something else than this node's pool (R11), or it is unusable
    /// and the node has never had a pool.
    pub fn open(
        config: &Config,
        host: BootId,
        state: &State,
    ) -> Result<(Self, Option<OpenPool>), PoolError> {
        let boot_file = BootFile { path: config.data_dir.join("pool-boot"), host };
        let boot = boot_file.load().unwrap_or_else(|| BootId(Uuid::new_v4()));
        let mut view = View {
            pool: None,
            boot,
            closed: None,
            error: String::new(),
            history: History::default(),
        };
        // This state may be behind: see `reconcile::swapped` and `reopen::never_had_pool`.
        let expected = policy::pool::expected(state, config.node);
        let is_new = state.nodes.is_empty() && config.has_no_peers();
        let open = |path| OpenPool::open(path, config.cluster, expected, boot, boot_file.clone());
        let pool = match config.pool.as_deref().map(open).transpose() {
            Ok(None) => {
                view.closed = Some(PoolState::None);
                None
            }
            Ok(Some(pool)) => {
                view.open(&pool);
                Some(pool)
            }
            Err(error) if is_new || is_wrong_device(&error) => {
                return Err(error);
            }
            Err(error @ PoolError::Device { source: HostError::InUse { .. }, .. }) => {
                return Err(error);
            }
            Err(error) => {
                tracing::warn!(%error, "starting without the pool");
                view.close(classify(&error), error.to_string());
                None
            }
        };
        Ok((Self { view: watch::Sender::new(view), boot_file, device: Mutex::default() }, pool))
    }

    pub(super) fn view(&self) -> View {
        self.view.borrow().clone()
    }

    pub(super) fn watch(&self) -> watch::Receiver<View> {
        self.view.subscribe()
    }

    /// Records that the data thread has closed the pool because of `errno`.
    pub(super) fn closed(&self, errno: i32) {
        let error = io::Error::from_raw_os_error(errno).to_string();
        self.view.send_modify(|view| view.close(after(errno), error));
    }

    /// Keeps other tasks from opening or formatting the device.
    pub(super) async fn lock(&self) -> MutexGuard<'_, ()> {
        self.device.lock().await
    }

    /// Tries once to open a closed pool and to hand it to `data`. Returns whether it did. The
    /// caller holds [`Self::lock`], and must not be cancelled.
    pub(super) async fn reopen(&self, config: &Config, state: &State, data: &DataHandle) -> bool {
        let View { boot, closed: Some(_), .. } = self.view() else { return false };
        let Some(path) = config.pool.clone() else { return false };
        let (cluster, file) = (config.cluster, self.boot_file.clone());
        let expected = policy::pool::expected(state, config.node);
        let open = move || OpenPool::open(&path, cluster, expected, boot, file);
        let opened = tokio::task::spawn_blocking(open).await.unwrap_or(Err(PoolError::Ended));
        let succeeded = opened.is_ok();
        // The pool is handed over under the view's lock, so that its next error is recorded later.
        self.view.send_modify(|view| match opened {
            Ok(pool) => {
                view.open(&pool);
                data.serve_pool(pool);
            }
            Err(error) => {
                let wrong = WrongPool::of(&error, state).map(|it| it.to_string());
                view.close(classify(&error), wrong.unwrap_or_else(|| error.to_string()));
            }
        });
        succeeded
    }
}

const fn after(errno: i32) -> PoolState {
    if is_out_of_space(errno) { PoolState::BackingFull } else { PoolState::Failing }
}

/// An overwritten pool is an accident and not a wrong configuration, so the node runs without it.
fn is_wrong_device(error: &PoolError) -> bool {
    classify(error) == PoolState::Foreign
        && !matches!(error, PoolError::Open { source: OpenError::Overwritten { .. }, .. })
}

fn classify(error: &PoolError) -> PoolState {
    match error {
        PoolError::Open { source, .. } => match *source {
            OpenError::Io { errno, .. } => after(errno),
            OpenError::Blank => PoolState::Blank,
            // `node replace-disk` has formatted it, and was interrupted.
            OpenError::OtherPool { found, expected } if found.replaces(expected) => {
                PoolState::Blank
            }
            OpenError::OtherPool { .. }
            | OpenError::OtherCluster { .. }
            | OpenError::Foreign { .. }
            | OpenError::Overwritten { .. }
            | OpenError::Partition { .. }
            | OpenError::UnsupportedFormat { .. } => PoolState::Foreign,
            _ => PoolState::Failing,
        },
        PoolError::Device {
            source: HostError::WrongKind { .. } | HostError::NoDirectIo { .. },
            ..
        } => PoolState::Foreign,
        _ => PoolState::Failing,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use metadata::{Node, NodeInfo, NodeStatus};

    #[test]
    fn swapped_disk_is_named_with_its_owner() {
        let [expected, found] = [1, 2].map(|byte| PoolId::from_bytes([byte; 16]));
        let (node, control_address, data_address, class, zone, boot, process) = Default::default();
        let (name, pool) = ("n2".into(), Some(PoolInfo { id: found, bytes: 1 }));
        let info = NodeInfo {
            node,
            name,
            control_address,
            data_address,
            pool,
            class,
            zone,
            boot,
            process,
        };
        let state =
            State { nodes: [(node, Node::new(info, NodeStatus::Up))].into(), ..State::default() };
        let message = WrongPool::new(&state, expected, found).to_string();
        assert!(message.contains("belongs to node n2") && message.contains("swap"), "{message}");
    }
}
