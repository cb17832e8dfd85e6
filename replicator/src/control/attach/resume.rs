//! Taking over a kernel device whose daemon is gone (R14): an attach with the next epoch, after
//! which the kernel sends again what was not answered.

use super::begin::{Purpose, activate, admit};
use super::{end, limits};
use crate::control::attachments::{Attachments, On, Operation};
use crate::control::device::{Device, Inherited};
use crate::control::node::Node;
use std::path::PathBuf;
use std::sync::Arc;
use tonic::Status;
use types::{EngineInstance, Epoch, VolumeId};
use uuid::Uuid;

/// A device to be taken over, and the right to do it: nobody else may attach the volume before.
#[derive(Debug)]
pub(in crate::control) struct Resumption {
    inherited: Inherited,
    operation: Operation,
}

/// Claims all inherited devices. To be called before anybody is served.
pub(in crate::control) fn claim(
    attachments: &Attachments,
    inherited: Vec<Inherited>,
) -> Vec<Resumption> {
    let claim = |inherited: Inherited| {
        let operation = attachments.begin_as(inherited.volume, On::Takeover).ok()?;
        Some(Resumption { inherited, operation })
    };
    inherited.into_iter().filter_map(claim).collect()
}

/// Takes over one device; if that cannot be, its I/O gets errors and it is removed.
pub(in crate::control) async fn resume(node: Arc<Node>, resumption: Resumption) {
    let Resumption { inherited, operation: _operation } = resumption;
    let volume = inherited.volume;
    let begun = hostio::clock::boottime();
    let former = Purpose::Resume(inherited.note.engines.clone());
    let path = inherited.note.device.clone();
    let instance = EngineInstance(Uuid::new_v4());
    let mut device = Device::inherited(node.host(), inherited, instance);
    match run(&node, volume, &mut device, path, &former, instance).await {
        Ok(epoch) => {
            let took = hostio::clock::boottime().since(begun).as_secs_f64();
            let message = format!("device taken over from a former daemon after {took:.3} s");
            node.events.local("device_resumed", Some(volume), Some(epoch), &message);
        }
        Err(status) => {
            let message = format!("the device of a former daemon is lost: {}", status.message());
            tracing::warn!(node = %node.config.node, %volume, "{message}");
            node.events.local("device_lost", Some(volume), None, &message);
            device.remove(node.host(), true).await;
            // Even if no epoch was granted: the record may still have the volume with a former engine.
            let here = end::tear_down(&node, volume).await;
            let here = here.map(|(epoch, instance, _)| (epoch, instance, false));
            if let Err(status) = end::release(&node, volume, here).await {
                tracing::warn!(node = %node.config.node, %volume, error = status.message(), "not released");
            }
        }
    }
}

async fn run(
    node: &Node,
    volume: VolumeId,
    device: &mut Device,
    path: PathBuf,
    former: &Purpose,
    instance: EngineInstance,
) -> Result<Epoch, Status> {
    // Before Raft hears of it: a successor of ours must know this engine as one of the device's.
    device.note(node.host(), path.clone()).await;
    let epoch = admit(node, volume, instance, former).await?;
    activate(node, volume, epoch, instance, former, device.key()).await?;
    device.resume(node.host(), path, instance).await?;
    node.attachments.set_device(volume, device.clone());
    if let Some(record) = node.meta.state().volumes.get(&volume) {
        limits::tell(node, record);
    }
    Ok(epoch)
}
