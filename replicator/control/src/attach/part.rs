//! The state and the handles of this part.

use super::attachments::{Attachments, Origin};
use super::comparisons::Comparisons;
use super::device::{Devices, Frontend};
use super::filesystems::Filesystems;
use super::lost_devices::LostDevices;
use crate::node::Node;
use crate::pools::Pools;
use crate::reports::{Paths, VolumeSpaces};
use client::api::{DeadMount, SyncRequest, SyncResult};
use data::DataHandle;
use frontend::select::{NoFrontend, Selection};
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};
use types::VolumeId;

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
        self.attachments.running(volume) == Some(Origin::Takeover)
    }

    /// Asks the running operation on `volume` to end early, if it can continue later.
    pub(crate) fn want(&self, volume: VolumeId) {
        self.attachments.want(volume);
    }

    /// The pods' mounts of earlier attachments, as csi-node last reported them.
    pub(crate) fn dead_mounts(&self) -> Vec<DeadMount> {
        self.attachments.dead_mounts()
    }

    /// By volume id, why the device of the previous daemon was removed.
    pub(crate) fn lost_devices<T: FromIterator<(String, String)>>(&self) -> T {
        self.lost_devices.reasons()
    }

    /// Replaces the dead mounts, and returns the previous list.
    pub(crate) fn set_dead_mounts(&self, dead: Vec<DeadMount>) -> Vec<DeadMount> {
        self.attachments.set_dead_mounts(dead)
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

    /// The front-end for a caller that names none.
    ///
    /// # Errors
    /// FAILED_PRECONDITION, naming the kernel features that are missing.
    pub(super) fn kernel_device(&self) -> Result<Frontend, Status> {
        match self.default_frontend() {
            Ok(selection) => Ok(Frontend::Kernel(selection.kind)),
            Err(error) => Err(Status::failed_precondition(error.to_string())),
        }
    }
}
