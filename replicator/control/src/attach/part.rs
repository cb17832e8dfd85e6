//! The state and the handles of this part.

use super::attachments::Attachments;
use super::comparisons::Comparisons;
use super::device::{Devices, Frontend};
use super::filesystems::Filesystems;
use super::lost_devices::LostDevices;
use super::operations::{Operations, Origin};
use crate::node::Node;
use crate::pools::Pools;
use crate::reports::{Paths, VolumeSpaces};
use client::api::{DeadMount, SyncRequest, SyncResult};
use core::time::Duration;
use data::DataHandle;
use frontend::select::{NoFrontend, Selection};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};
use types::VolumeId;

/// The timeout of one Raft command, long enough for a change of leader.
pub(super) const COMMAND_TIMEOUT: Duration = Duration::from_secs(15);

/// Owns the engines and devices of this node.
pub(crate) struct Attacher {
    pub(super) node: Arc<Node>,
    pub(super) data: DataHandle,
    pub(super) pools: Arc<Pools>,
    pub(super) devices: Arc<dyn Devices>,
    pub(super) volume_spaces: Arc<VolumeSpaces>,
    pub(super) paths: Arc<Paths>,
    pub(super) lost_devices: LostDevices,
    pub(super) attachments: Attachments,
    pub(super) operations: Operations,
    /// Held while limits are read and sent to an engine, so that the latest win.
    pub(super) sending_limits: Mutex<()>,
    dead_mounts: Mutex<Vec<DeadMount>>,
    pub(super) comparisons: Comparisons,
    pub(super) filesystems: Arc<Filesystems>,
}

impl Attacher {
    pub(crate) fn new(
        node: Arc<Node>,
        data: DataHandle,
        pools: Arc<Pools>,
        devices: Arc<dyn Devices>,
        volume_spaces: Arc<VolumeSpaces>,
        paths: Arc<Paths>,
    ) -> Arc<Self> {
        Arc::new(Self {
            node,
            data,
            pools,
            devices,
            volume_spaces,
            paths,
            lost_devices: LostDevices::default(),
            attachments: Attachments::default(),
            operations: Operations::default(),
            sending_limits: Mutex::default(),
            dead_mounts: Mutex::default(),
            comparisons: Comparisons::default(),
            filesystems: Arc::default(),
        })
    }

    /// The volumes that are attached, or being attached, to this node.
    pub(crate) fn volumes(&self) -> Vec<VolumeId> {
        self.attachments.volumes()
    }

    /// The volumes attached to this node on which all I/O fails.
    pub(crate) fn failed(&self) -> BTreeSet<VolumeId> {
        self.attachments.failed()
    }

    /// Whether an inherited device of `volume` is waiting to be resumed. Until then the volume must
    /// not be treated as detached.
    pub(crate) fn takes_over(&self, volume: VolumeId) -> bool {
        self.operations.running(volume) == Some(Origin::Takeover)
    }

    /// Asks the running operation on `volume` to end early, if it can continue later.
    pub(crate) fn want(&self, volume: VolumeId) {
        self.operations.want(volume);
    }

    /// The pods' mounts of earlier attachments, as csi-node last reported them.
    pub(crate) fn dead_mounts(&self) -> Vec<DeadMount> {
        self.dead_mounts.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// By volume id, why the device of the previous daemon was removed.
    pub(crate) fn lost_devices(&self) -> Vec<(String, String)> {
        self.lost_devices.reasons()
    }

    /// Replaces the dead mounts, and returns the previous list.
    pub(crate) fn set_dead_mounts(&self, dead: Vec<DeadMount>) -> Vec<DeadMount> {
        let mut current = self.dead_mounts.lock().unwrap_or_else(PoisonError::into_inner);
        core::mem::replace(&mut current, dead)
    }

    /// Makes the caller, csi-node, the one that receives requests to sync filesystems.
    pub(crate) fn listen_for_syncs(
        &self,
        results: Streaming<SyncResult>,
    ) -> ReceiverStream<Result<SyncRequest, Status>> {
        self.filesystems.listen(results)
    }

    /// See [`Filesystems::sync_share_mount`].
    pub(crate) async fn sync_share_mount(&self, volume: VolumeId) -> Result<(), String> {
        self.filesystems.sync_share_mount(volume).await
    }

    /// The first step of a shutdown; see [`Filesystems::quiesce`].
    pub(crate) async fn quiesce_filesystems(&self) {
        self.filesystems.quiesce().await;
    }

    /// See [`Devices::default_frontend`].
    pub(crate) fn default_frontend(&self) -> Result<Selection, NoFrontend> {
        self.devices.default_frontend()
    }

    /// The `requested` front-end, or else this node's default.
    ///
    /// # Errors
    /// FAILED_PRECONDITION, naming the kernel features that are missing.
    pub(super) fn frontend(&self, requested: Option<Frontend>) -> Result<Frontend, Status> {
        if let Some(frontend) = requested {
            return Ok(frontend);
        }
        match self.default_frontend() {
            Ok(selection) => Ok(Frontend::Kernel(selection.kind)),
            Err(error) => Err(Status::failed_precondition(error.to_string())),
        }
    }
}
