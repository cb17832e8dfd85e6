//! A device of the kernel's ublk driver. The kernel keeps it while no daemon is there (R14), but for ever: the device
//! holder has its note, and deletes it if no daemon comes.

use super::blocking::kernel;
use super::host::Host;
use crate::config::Config;
use crate::control::status::data_status;
use hostio::HostError;
use hostio::ublk::{Owner, Spec, UblkDevice};
use std::sync::Arc;
use tonic::Status;
use types::VolumeId;
use uuid::Uuid;

/// See the module; clones are the same device.
#[derive(Clone, Debug)]
pub(super) struct Ublk(pub(super) Arc<UblkDevice>);

/// All devices of this node. Blocking.
pub(super) fn find(config: &Config) -> Vec<UblkDevice> {
    hostio::ublk::find(Owner::of(config.cluster, config.node))
        .inspect_err(
            |error| tracing::warn!(%error, "ublk devices of a former process cannot be looked for"),
        )
        .unwrap_or_default()
}

impl Ublk {
    /// A device of `size` bytes that nobody can use yet.
    pub(super) async fn add(config: &Config, size: u64) -> Result<Self, Status> {
        let spec = Spec {
            size,
            depth: frontend::Ublk::DEPTH,
            longest_request: frontend::Ublk::LONGEST_REQUEST,
            label: Owner::of(config.cluster, config.node).label(Uuid::new_v4().as_fields().0),
        };
        Ok(Self(Arc::new(kernel("add a ublk device", move || UblkDevice::add(&spec)).await?)))
    }

    /// Serves a new device with the engine of `volume`.
    pub(super) async fn start(&self, host: Host<'_>, volume: VolumeId) -> Result<(), Status> {
        self.serve(host, volume).await?;
        self.call("start the ublk device", UblkDevice::start).await
    }

    /// Serves the device of a former daemon; the kernel issues again what that one did not answer.
    pub(super) async fn resume(&self, host: Host<'_>, volume: VolumeId) -> Result<(), Status> {
        self.call("take over the ublk device", UblkDevice::start_recovery).await?;
        self.serve(host, volume).await?;
        self.call("resume the ublk device", UblkDevice::end_recovery).await
    }

    async fn serve(&self, host: Host<'_>, volume: VolumeId) -> Result<(), Status> {
        let queue = self.call("open the queue of the ublk device", UblkDevice::queue).await?;
        host.data
            .attach_ublk(volume, queue)
            .await
            .map_err(|error| data_status("ublk front-end", &error))
    }

    pub(super) async fn resize(&self, size: u64) -> Result<(), Status> {
        if self.0.can_resize() {
            return self.call("grow the ublk device", move |device| device.resize(size)).await;
        }
        if self.0.size() == Some(size) {
            return Ok(());
        }
        Err(Status::failed_precondition(format!(
            "{} cannot grow while it is attached: ublk needs Linux 6.16 for that. Stop its pod, or detach the \
             volume: it has its {size} bytes from the next attach on",
            self.0.path().display()
        )))
    }

    /// Ends the device. Its front-end must not have been stopped: the kernel waits for what that has fetched.
    pub(super) async fn delete(&self) -> Result<(), Status> {
        self.call("delete the ublk device", UblkDevice::delete).await
    }

    async fn call<T: Send + 'static>(
        &self,
        doing: &'static str,
        call: impl FnOnce(&UblkDevice) -> Result<T, HostError> + Send + 'static,
    ) -> Result<T, Status> {
        let device = Arc::clone(&self.0);
        kernel(doing, move || call(&device)).await
    }
}
