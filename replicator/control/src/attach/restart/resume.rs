//! Resumes a kernel device that the previous daemon served (R14). This is an attach with the next
//! epoch, after which the kernel resends its unanswered requests.

use crate::attach::begin::{Purpose, activate, admit};
use crate::attach::device::InheritedDevice;
use crate::attach::migration::stage::resume_target;
use crate::attach::operations::Origin;
use crate::attach::part::Attacher;
use crate::attach::state::Event;
use crate::attach::{end, limits};
use client::api::EventKind;
use core::time::Duration;
use runtime::{JoinSet, timeout};
use std::sync::Arc;
use tokio::sync::watch;
use tonic::Status;
use types::{EngineInstance, Epoch};

/// How long a shutdown is postponed for inherited devices that are not served yet.
const RESUME_TIMEOUT: Duration = Duration::from_secs(10);

/// The tasks that resume inherited devices. Each has a receiver of this channel while it runs.
pub(crate) struct Resuming(watch::Sender<()>);

impl Resuming {
    /// Completes when all inherited devices are resumed or removed, or after [`RESUME_TIMEOUT`].
    pub(crate) async fn finished(&self) {
        let _ = timeout(RESUME_TIMEOUT, self.0.closed()).await;
    }
}

/// Starts to resume all inherited devices. Their volumes are locked when this returns.
pub(crate) fn resume_all(attacher: &Arc<Attacher>, tasks: &mut JoinSet<()>) -> Resuming {
    let resuming = watch::Sender::new(());
    for device in attacher.devices.take_inherited() {
        let Ok(operation) = attacher.operations.begin(device.volume(), Origin::Takeover) else {
            continue;
        };
        let attacher = Arc::clone(attacher);
        let running = resuming.subscribe();
        tasks.spawn(async move {
            resume(&attacher, device).await;
            drop(operation);
            drop(running);
        });
    }
    Resuming(resuming)
}

/// Resumes one device. If that fails, its I/O fails and it is removed.
async fn resume(attacher: &Arc<Attacher>, mut device: Box<dyn InheritedDevice>) {
    let node = &attacher.node;
    let volume = device.volume();
    let begun = crate::clock::boottime();
    match run(attacher, &mut *device).await {
        Ok(epoch) => {
            let took = crate::clock::boottime().since(begun).as_secs_f64();
            let message = format!("device resumed from the previous daemon after {took:.3} s");
            node.events.local(EventKind::DeviceResumed, Some(volume), Some(epoch), &message);
        }
        Err(status) => {
            let message =
                format!("cannot resume the previous daemon's device: {}", status.message());
            tracing::warn!(node = %node.config.node, %volume, "{message}");
            node.events.local(EventKind::DeviceResumeFailed, Some(volume), None, &message);
            device.remove().await;
            // After a failover, the volume has a user on another node.
            if let Some(record) = node.meta.state().volumes.get(&volume)
                && record.user().is_none_or(|user| user == node.config.node)
            {
                attacher.lost_devices.insert(volume, record.epoch, status.message().to_owned());
            }
            // Release even if no epoch was granted, because the record may still name a previous
            // engine.
            let here = end::tear_down(attacher, volume).await;
            let here = here.map(|stopped| end::Stopped { clean: false, ..stopped });
            if let Err(status) = end::release(node, volume, here).await {
                tracing::warn!(node = %node.config.node, %volume, error = status.message(), "cannot record the detach");
            }
        }
    }
}

async fn run(attacher: &Arc<Attacher>, device: &mut dyn InheritedDevice) -> Result<Epoch, Status> {
    let volume = device.volume();
    let purpose =
        Purpose::Resume { engines: device.engines(), unreplicated: device.unreplicated() };
    let instance = EngineInstance(runtime::new_uuid());
    // Save the note before proposing, so that the next daemon recognizes this engine as one of the
    // device's.
    device.add_engine(instance).await;
    let epoch = match admit(attacher, volume, instance, &purpose).await {
        Ok(epoch) => epoch,
        Err(refused) => return resume_target(attacher, device).await?.ok_or(refused),
    };
    activate(attacher, volume, epoch, instance, &purpose, device.key()).await?;
    let served = device.resume(instance).await?;
    attacher.attachments.apply(volume, Event::AddDevice(served));
    if let Some(record) = attacher.node.meta.state().volumes.get(&volume) {
        limits::apply(attacher, record);
    }
    Ok(epoch)
}
