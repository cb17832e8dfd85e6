//! What the attached node does for the other node of a migration.

use super::follow::follow;
use super::requests::Forwarder;
use crate::access::Caller;
use crate::attach::end::{Stopped, release, stop};
use crate::attach::operations::run_to_completion;
use crate::attach::part::Attacher;
use crate::attach::resize::resize;
use crate::attach::state::{Attachment, Event, Role, State};
use crate::status::{data_status, denied, invalid};
use core::time::Duration;
use encryption::SectorCipher;
use metadata::Migration;
use std::sync::Arc;
use tonic::Status;
use types::{BlockOp, EngineInstance, MAX_IO, SECTOR, VolumeId};

const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the migration `id`, if it is between this node and `caller`.
fn authorize(
    attacher: &Attacher,
    caller: &Caller,
    volume: VolumeId,
    id: EngineInstance,
) -> Result<Migration, Status> {
    let here = attacher.node.config.node;
    let recorded =
        attacher.node.meta.state().volumes.get(&volume).and_then(|record| record.migration);
    let migration = recorded
        .filter(|migration| migration.id == id && migration.involves(here))
        .ok_or_else(|| Status::aborted(format!("volume {volume} has no migration {id} here")))?;
    let other = if migration.source == here { migration.target } else { migration.source };
    if !caller.speaks_for(other) {
        return Err(denied(format!("{caller} has no part in the migration of volume {volume}")));
    }
    Ok(migration)
}

fn no_engine(volume: VolumeId) -> Status {
    Status::aborted(format!("volume {volume} has no working engine on this node"))
}

/// Reads `len` bytes. Those of an encrypted volume are encrypted again, because the caller has not
/// proved that it has the key.
pub(crate) async fn read_for_peer(
    attacher: &Attacher,
    caller: &Caller,
    volume: VolumeId,
    id: EngineInstance,
    offset: u64,
    len: u32,
) -> Result<Vec<u8>, Status> {
    authorize(attacher, caller, volume, id)?;
    let length = u64::from(len);
    if length > MAX_IO || !length.is_multiple_of(SECTOR) || !offset.is_multiple_of(SECTOR) {
        return Err(invalid(
            "range",
            format!("{length} bytes at {offset}"),
            "whole sectors, at most 1 MiB",
        ));
    }
    let Some(Attachment { state: State::Serving(device), .. }) = attacher.attachments.get(volume)
    else {
        return Err(no_engine(volume));
    };
    let size = attacher.data.device_size(volume).await.map_err(|_| no_engine(volume))?;
    // After an expansion, the caller's device may have been resized first.
    let end = offset.saturating_add(length);
    if end > size && end > resize(attacher, volume).await? {
        return Err(invalid("offset", offset, "a range within the volume"));
    }
    let result = attacher.data.io(volume, BlockOp::Read { offset, len }).await;
    let Ok(Ok(Some(mut data))) = result else {
        let is_active =
            attacher.data.engine_status(volume).await.is_some_and(|status| status.active);
        if is_active && attacher.attachments.role(volume).is_none() {
            return Err(Status::data_loss(format!("volume {volume} cannot be read at {offset}")));
        }
        return Err(no_engine(volume));
    };
    if let Some(key) = device.key() {
        data = SectorCipher::new(key).encrypt(offset, data.as_slice());
    }
    Ok(data.as_slice().to_vec())
}

/// Releases `volume` for the target of the migration `id`. The device stays, but never writes again.
/// Idempotent.
pub(crate) async fn hand_over(
    attacher: &Arc<Attacher>,
    caller: Caller,
    volume: VolumeId,
    id: EngineInstance,
) -> Result<(), Status> {
    let attacher = Arc::clone(attacher);
    run_to_completion("the hand-over", async move { run(&attacher, &caller, volume, id).await })
        .await
}

async fn run(
    attacher: &Arc<Attacher>,
    caller: &Caller,
    volume: VolumeId,
    id: EngineInstance,
) -> Result<(), Status> {
    let node = &attacher.node;
    // There is no way back, so the migration must not have been aborted, and Raft must have a leader.
    node.proposer.catch_up(CATCH_UP_TIMEOUT).await?;
    authorize(attacher, caller, volume, id)?;
    let _operation = attacher.operations.begin_queued(volume).await;
    let migration = authorize(attacher, caller, volume, id)?;
    if migration.source != node.config.node {
        return Err(denied(format!("{caller} may not take volume {volume} back")));
    }
    // Without an engine there is nothing to hand over. If the record still names this node, `release_dead`
    // ends that.
    let Some(attachment) = attacher.attachments.get(volume) else { return Ok(()) };
    let is_granted = attachment.has_engine() && attachment.is_granted(&node.meta.state(), volume);
    let Some(device) = attachment.device().filter(|_| is_granted) else { return Ok(()) };
    let Attachment { epoch, instance, .. } = attachment;
    let size = attacher
        .data
        .device_size(volume)
        .await
        .map_err(|error| data_status("handing over", &error))?;
    // Before the first write fails, make sure that no later daemon resumes the device (R4).
    device.disown().await;
    attacher.attachments.apply(volume, Event::HandOver { migration: id });
    let key = device.key().cloned();
    let forwarder = Forwarder::new(attacher, volume, epoch, migration, Role::Source, key);
    forwarder.divert(size);
    let clean = stop(attacher, volume).await;
    attacher.attachments.apply(volume, Event::EngineStopped { clean });
    runtime::spawn(follow(forwarder));
    release(node, volume, Some(Stopped { epoch, instance, clean })).await
}
