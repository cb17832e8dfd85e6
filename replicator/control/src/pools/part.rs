//! The state of this part, and what other parts may ask of it.

use super::disks::{DiskError, Disks};
use super::storage::Storage;
use crate::node::Node;
use crate::reports::JobReports;
use client::api::Filesystem;
use core::time::Duration;
use data::{DataHandle, PoolThread};
use metadata::NodeInfo;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::{Mutex, watch};
use types::PoolId;

/// Timeout of one command, long enough for a change of leader.
pub(crate) const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);

/// The pools of this node.
pub(crate) struct Pools {
    pub(super) node: Arc<Node>,
    pub(super) data: DataHandle,
    pub(super) storage: Arc<dyn Storage>,
    pub(super) job_reports: Arc<JobReports>,
    pub(super) disks: Arc<Disks>,
    /// Held while a pool is added or removed.
    pub(super) changes: Mutex<()>,
    /// The last measurement of the filesystem below the Raft log.
    pub(super) log_filesystem: watch::Sender<Option<Filesystem>>,
    /// The closed pools that were seen at another path than their own.
    pub(super) moved: watch::Sender<BTreeMap<PoolId, PathBuf>>,
}

impl Pools {
    /// Opens the node's disks; see [`Disks::open`].
    pub(crate) async fn open(
        node: Arc<Node>,
        data: DataHandle,
        storage: Arc<dyn Storage>,
        job_reports: Arc<JobReports>,
    ) -> Result<Arc<Self>, DiskError> {
        let disks = Disks::open(&node.config, &node.meta, &data, Arc::clone(&storage)).await?;
        Ok(Arc::new(Self {
            node,
            data,
            storage,
            job_reports,
            disks,
            changes: Mutex::default(),
            log_filesystem: watch::Sender::default(),
            moved: watch::Sender::default(),
        }))
    }

    /// This node's description, as Raft should record it.
    pub(crate) fn node_info(&self) -> NodeInfo {
        let config = &self.node.config;
        NodeInfo {
            node: config.node,
            name: config.name.clone(),
            control_address: config.control_address.to_string(),
            data_address: config.data_address.to_string(),
            pools: self.disks.pools(),
            zone: config.zone.clone(),
            process: self.node.process.run,
            build: config.build.clone(),
        }
    }

    /// The data thread of each disk, whether its pool is open or not.
    pub(crate) fn threads(&self) -> Vec<PoolThread> {
        self.disks.all().iter().map(|disk| disk.data.clone()).collect()
    }

    /// The path of the disk on which `pool` is open.
    pub(crate) fn path_of(&self, pool: PoolId) -> Option<String> {
        self.disks.of(pool).map(|disk| disk.path())
    }

    /// Records that the data thread has closed `pool` because of `errno`, which starts its reopening.
    pub(crate) fn pool_closed(&self, pool: PoolId, errno: i32) {
        if let Some(disk) = self.disks.of(pool) {
            disk.record_io_error(errno);
        }
    }

    /// As [`Self::pool_closed`], after a panic of the pool's store.
    pub(crate) fn pool_panicked(&self, pool: PoolId, panic: &types::Panic) {
        if let Some(disk) = self.disks.of(pool) {
            disk.record_panic(panic);
        }
    }

    /// The last measurement of the filesystem below the Raft log.
    pub(crate) fn log_filesystem(&self) -> Option<Filesystem> {
        self.log_filesystem.borrow().clone()
    }

    /// See [`Storage::is_same_device`].
    pub(crate) async fn is_same_device(&self, first: &Path, second: &Path) -> bool {
        self.storage.is_same_device(first, second).await
    }
}
