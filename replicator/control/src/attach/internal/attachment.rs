//! Begins and ends an internal attachment.

use crate::attach::begin::{Purpose, activate, admit};
use crate::attach::end;
use crate::attach::operations::{Operation, in_flight};
use crate::attach::part::Attacher;
use policy::attachment::is_ours;
use tonic::Status;
use types::{EngineInstance, Epoch, VolumeId};

/// An engine that runs without a device; it must be [ended](Internal::end).
pub(super) struct Internal<'a> {
    attacher: &'a Attacher,
    volume: VolumeId,
    epoch: Epoch,
    instance: EngineInstance,
    /// Keeps other operations off the volume.
    operation: Operation,
}

impl<'a> Internal<'a> {
    pub(super) async fn begin(
        attacher: &'a Attacher,
        volume: VolumeId,
        operation: Operation,
    ) -> Result<Self, Status> {
        // The device of a migration is in use, although the record does not grant it the volume.
        if attacher.attachments.role(volume).is_some() {
            return Err(in_flight(volume));
        }
        if is_superseded(attacher, volume) {
            end::tear_down(attacher, volume).await;
        }
        let instance = EngineInstance(runtime::new_uuid());
        let epoch = admit(attacher, volume, instance, &Purpose::Internal).await?;
        if let Err(status) =
            activate(attacher, volume, epoch, instance, &Purpose::Internal, None).await
        {
            end::abort_attach(attacher, volume, epoch, instance).await;
            return Err(status);
        }
        Ok(Self { attacher, volume, epoch, instance, operation })
    }

    pub(super) fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Completes when another operation is waiting for the volume.
    pub(super) async fn wanted(&self) {
        self.operation.wanted().await;
    }

    /// Whether the record still grants the volume to this engine, and it has not failed.
    pub(super) fn works(&self) -> bool {
        let attachment = self.attacher.attachments.get(self.volume);
        attachment.is_some_and(|attachment| attachment.failure().is_none())
            && is_ours(&self.attacher.node.meta.state(), self.volume, self.epoch, self.instance)
    }

    /// Stops the engine, and releases the volume.
    pub(super) async fn end(self) {
        let clean = self.stop().await;
        self.release(clean).await;
    }

    /// Stops the engine; returns whether it closed cleanly on every in-sync replica.
    pub(super) async fn stop(&self) -> bool {
        end::tear_down(self.attacher, self.volume).await.is_some_and(|stopped| stopped.clean)
    }

    pub(super) async fn release(self, clean: bool) {
        let here = Some(end::Stopped { epoch: self.epoch, instance: self.instance, clean });
        // If the leader is unreachable, `release_dead` or a fence ends the attachment later.
        if let Err(status) = end::release(&self.attacher.node, self.volume, here).await {
            tracing::warn!(volume = %self.volume, epoch = %self.epoch, error = status.message(), "cannot record the detach");
        }
    }
}

/// Whether this node still has the engine or device of an attachment that a fence or a recovery has
/// ended.
pub(super) fn is_superseded(attacher: &Attacher, volume: VolumeId) -> bool {
    let attachment = attacher.attachments.get(volume);
    attachment.is_some_and(|attachment| !attachment.is_granted(&attacher.node.meta.state(), volume))
}
