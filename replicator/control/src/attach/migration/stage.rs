//! Gives the target of a migration its device.

use super::follow::follow;
use super::requests::Forwarder;
use crate::attach::begin::healthy;
use crate::attach::describe::describe;
use crate::attach::device::{Frontend, InheritedDevice};
use crate::attach::end;
use crate::attach::keys::check_unlocked;
use crate::attach::operations::{Origin, run_to_completion};
use crate::attach::part::{Attacher, COMMAND_TIMEOUT};
use crate::attach::state::{Attachment, Event, Role, State};
use crate::attach::wait::attach;
use client::api;
use core::time::Duration;
use encryption::DataKey;
use metadata::Command;
use policy::attachment::members;
use std::sync::Arc;
use tonic::Status;
use types::{EngineInstance, Epoch, ErrorCode, VolumeId};

/// Like [`attach`], but allows a migration. If a node that is up has allowed one, this node becomes
/// its target instead. Idempotent.
pub(crate) async fn attach_migratable(
    attacher: &Arc<Attacher>,
    volume: VolumeId,
    frontend: Option<Frontend>,
    key: Option<DataKey>,
    max_wait: Duration,
) -> Result<api::Attachment, Status> {
    let node = &attacher.node;
    node.proposer.catch_up(COMMAND_TIMEOUT).await?;
    let state = node.meta.state();
    if let Some(record) = state.volumes.get(&volume)
        && record.migratable
        && record.user().is_some_and(|user| user != node.config.node && !state.is_down(user))
    {
        let epoch = record.epoch;
        let operation = attacher.operations.begin_after_background(volume, Origin::Request).await?;
        let attacher = Arc::clone(attacher);
        return run_to_completion("the attach", async move {
            let _operation = operation;
            stage(&attacher, volume, epoch, frontend, key).await
        })
        .await;
    }
    let attachment = attach(attacher, volume, frontend, key, max_wait).await?;
    if !attachment.migration_target {
        let allow = Command::AllowMigration { volume, epoch: Epoch(attachment.epoch) };
        node.proposer.propose(allow, COMMAND_TIMEOUT).await?;
    }
    Ok(attachment)
}

async fn stage(
    attacher: &Arc<Attacher>,
    volume: VolumeId,
    epoch: Epoch,
    frontend: Option<Frontend>,
    key: Option<DataKey>,
) -> Result<api::Attachment, Status> {
    let node = &attacher.node;
    if let Some(present) = healthy(attacher, volume, frontend).await? {
        return Ok(present);
    }
    check_unlocked(&node.meta.state(), volume, key.as_ref())?;
    check_paths(attacher, volume)?;
    let frontend = attacher.frontend(frontend)?;
    end::tear_down(attacher, volume).await;
    end::leave_migration(node, volume).await?;
    let id = EngineInstance(runtime::new_uuid());
    let begin = Command::BeginMigration { volume, epoch, node: node.config.node, id };
    // After any failure from here on, `end_migrations` removes the record.
    node.proposer.propose(begin, COMMAND_TIMEOUT).await?;
    let ended =
        || Status::aborted(format!("the migration of volume {volume} ended while attaching"));
    become_target(attacher, volume, id, key.clone()).ok_or_else(ended)?;
    match attacher.devices.create(volume, frontend, id, key).await {
        Ok(device) => {
            attacher.attachments.apply(volume, Event::AddDevice(device));
        }
        Err(status) => {
            end::tear_down(attacher, volume).await;
            return Err(status);
        }
    }
    describe(attacher, volume).await.ok_or_else(ended)
}

/// Refuses a target that is known not to reach an in-sync replica. Its first write would take the volume
/// from the source, where it works.
fn check_paths(attacher: &Attacher, volume: VolumeId) -> Result<(), Status> {
    let state = attacher.node.meta.state();
    let Some(record) = state.volumes.get(&volume) else { return Ok(()) };
    let broken = attacher.paths.broken.borrow();
    for replica in record.isr.iter().filter_map(|id| record.replicas.get(id)) {
        if broken.iter().any(|path| path.node == replica.node.0) {
            return Err(Status::failed_precondition(ErrorCode::DataPathBroken.tag(format!(
                "volume {} cannot migrate to node {}, which cannot reach the data port of node {}",
                record.label(),
                attacher.node.config.node,
                replica.node
            ))));
        }
    }
    Ok(())
}

/// Serves an inherited device as the target of a migration (R14). Returns the volume's epoch, or `None` if
/// the device is not a target. After an error the caller must tear the attachment down.
pub(crate) async fn resume_target(
    attacher: &Arc<Attacher>,
    device: &mut dyn InheritedDevice,
) -> Result<Option<Epoch>, Status> {
    let volume = device.volume();
    let recorded =
        attacher.node.meta.state().volumes.get(&volume).and_then(|record| record.migration);
    let id = match recorded {
        Some(migration) if device.engines().contains(&migration.id) => migration.id,
        _ => return Ok(None),
    };
    // A stale state may hide that the device has had an engine, and has written.
    attacher.node.proposer.catch_up(COMMAND_TIMEOUT).await?;
    check_unlocked(&attacher.node.meta.state(), volume, device.key())?;
    let Some(epoch) = become_target(attacher, volume, id, device.key().cloned()) else {
        return Ok(None);
    };
    let served = device.resume(id).await?;
    attacher.attachments.apply(volume, Event::AddDevice(served));
    Ok(Some(epoch))
}

/// Creates the local state, and is ready for requests: the kernel may read while it creates the device.
/// Returns the volume's epoch, or `None` if the migration `id` no longer waits for its target.
fn become_target(
    attacher: &Arc<Attacher>,
    volume: VolumeId,
    id: EngineInstance,
    key: Option<DataKey>,
) -> Option<Epoch> {
    let state = attacher.node.meta.state();
    let record = state.volumes.get(&volume)?;
    let migration =
        record.migration.filter(|migration| migration.id == id && !migration.switched)?;
    let epoch = record.epoch;
    let target = Attachment { epoch, instance: id, state: State::Target { device: None } };
    attacher.attachments.insert(volume, target);
    attacher.data.choose_thread(volume, &members(&state, record, migration.target));
    let forwarder = Forwarder::new(attacher, volume, epoch, migration, Role::Target, key);
    forwarder.divert(record.size);
    runtime::spawn(follow(forwarder));
    Some(epoch)
}
