//! Resumes a kernel device that the previous daemon served (R14). This is an attach with the next
//! epoch, after which the kernel resends its unanswered requests.

use super::begin::{Purpose, activate, admit};
use super::{end, limits};
use crate::control::attachments::{Attachments, Operation, Origin};
use crate::control::device::{Device, Inherited};
use crate::control::node::Node;
use client::api::EventKind;
use std::path::PathBuf;
use std::sync::Arc;
use tonic::Status;
use types::{EngineInstance, Epoch, VolumeId};
use uuid::Uuid;

/// An inherited device, with the lock that keeps other attaches off the volume until it is resumed.
#[derive(Debug)]
pub(in crate::control) struct Resumption {
    inherited: Inherited,
    operation: Operation,
}

/// Locks the volumes of all inherited devices. Must be called before any request is served.
pub(in crate::control) fn claim(
    attachments: &Attachments,
    inherited: Vec<Inherited>,
) -> Vec<Resumption> {
    let claim = |inherited: Inherited| {
        let operation = attachments.begin_as(inherited.volume, Origin::Takeover).ok()?;
        Some(Resumption { inherited, operation })
    };
    inherited.into_iter().filter_map(claim).collect()
}

/// Resumes one device. If that fails, its I/O fails and it is removed.
pub(in crate::control) async fn resume(node: Arc<Node>, resumption: Resumption) {
    let Resumption { inherited, operation: _operation } = resumption;
    let volume = inherited.volume;
    let begun = hostio::clock::boottime();
    let former = Purpose::Resume {
        engines: inherited.note.engines.clone(),
        unreplicated: inherited.unreplicated(),
    };
    let path = inherited.note.device.clone();
    let instance = EngineInstance(Uuid::new_v4());
    let mut device = Device::inherited(node.host(), inherited, instance);
    match run(&node, volume, &mut device, path, &former, instance).await {
        Ok(epoch) => {
            let took = hostio::clock::boottime().since(begun).as_secs_f64();
            let message = format!("device resumed from the previous daemon after {took:.3} s");
            node.events.local(EventKind::DeviceResumed, Some(volume), Some(epoch), &message);
        }
        Err(status) => {
            let message =
                format!("cannot resume the previous daemon's device: {}", status.message());
            tracing::warn!(node = %node.config.node, %volume, "{message}");
            node.events.local(EventKind::DeviceResumeFailed, Some(volume), None, &message);
            device.remove(node.host(), true).await;
            // Release even if no epoch was granted, because the record may still name a previous
            // engine.
            let here = end::tear_down(&node, volume).await;
            let here = here.map(|stopped| end::Stopped { clean: false, ..stopped });
            if let Err(status) = end::release(&node, volume, here).await {
                tracing::warn!(node = %node.config.node, %volume, error = status.message(), "cannot record the detach");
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
    // Save the note before proposing, so that the next daemon recognizes this engine as one of the
    // device's.
    device.note(node.host(), path.clone()).await;
    let epoch = admit(node, volume, instance, former).await?;
    activate(node, volume, epoch, instance, former, device.key()).await?;
    device.resume(node.host(), path, instance).await?;
    node.attachments.set_device(volume, device.clone());
    if let Some(record) = node.meta.state().volumes.get(&volume) {
        limits::apply(node, record);
    }
    Ok(epoch)
}
