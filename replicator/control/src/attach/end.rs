//! Detaches healthy and failed attachments.

use super::attachments::Local;
use super::part::Attacher;
use super::pause;
use super::standby::Phase;
use super::users::{Users, wait_for_users};
use crate::node::Node;
use crate::status::CommandError;
use client::api;
use core::time::Duration;
use metadata::{Attachment, Command, Migration, Refused};
use policy::attachment::is_ours;
use runtime::timeout;
use std::sync::Arc;
use tonic::Status;
use types::{EngineInstance, Epoch, ErrorCode, NodeId, VolumeId};

/// How long an engine may take to flush, close the era and stop.
const ENGINE_STOP_TIMEOUT: Duration = Duration::from_secs(75);
/// Timeout of one command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(15);

/// An engine that has stopped, and whose attachment is yet to be ended in the record.
pub(super) struct Stopped {
    pub epoch: Epoch,
    pub instance: EngineInstance,
    /// Whether it closed cleanly (R20).
    pub clean: bool,
}

/// Detaches `volume` from this node. Nothing remains afterwards, except a failed device if its
/// users did not close it. Idempotent.
pub(crate) async fn detach(
    attacher: &Arc<Attacher>,
    volume: VolumeId,
    users: Users,
) -> Result<(), Status> {
    let operation = attacher.attachments.begin_after_background(volume).await?;
    let attacher = Arc::clone(attacher);
    let work = runtime::spawn(async move {
        let _operation = operation;
        attacher.lost_devices.remove(volume);
        let device = match attacher.attachments.inner().get(&volume) {
            Some(Local { device: Some(device), failed: None, standby: None, epoch, .. }) => {
                Some((device.clone(), *epoch))
            }
            _ => None,
        };
        if let Some((device, epoch)) = device {
            tokio::select! {
                biased;
                // Closing or flushing the device would wait, too.
                () = pause::begins(&attacher, volume), if users == Users::EvictAll => {
                    pause::abort(&attacher, volume, epoch, "it was force-detached");
                }
                left = wait_for_users(&*device, volume, users) => if let Some(left) = left? {
                    // From here on, no write through this device reaches the volume (guarantee 3).
                    attacher.attachments.fail(volume, epoch, "detached although it was in use");
                    attacher.node.events.report(left_behind(volume, &left));
                },
            }
        }
        let stopped = tear_down(&attacher, volume).await;
        release(&attacher.node, volume, stopped).await?;
        leave_migration(&attacher.node, volume).await
    });
    work.await.unwrap_or_else(|_| Err(Status::internal("the detach ended unexpectedly")))
}

/// The notice about users that still had the device open.
fn left_behind(volume: VolumeId, users: &str) -> api::Notice {
    /// Longer messages are refused.
    const BYTES: usize = 1000;
    let message = format!("detached while still in use; these users now get I/O errors: {users}");
    api::Notice {
        volume_id: volume.to_string(),
        reason: ErrorCode::UsersLeftBehind.name().into(),
        message: message.char_indices().take_while(|(at, _)| *at < BYTES).map(|(_, c)| c).collect(),
        warning: true,
        ..api::Notice::default()
    }
}

/// Removes an attachment's local state, whatever condition it is in. Returns `None` if it has no engine.
pub(super) async fn tear_down(attacher: &Attacher, volume: VolumeId) -> Option<Stopped> {
    let standby = attacher.attachments.inner().get(&volume)?.standby.clone();
    if let Some(standby) = standby {
        standby.enter(Phase::Ended);
        let device = attacher.attachments.inner().get_mut(&volume)?.device.take();
        if let Some(device) = device {
            device.remove(true).await;
        }
        attacher.data.end_diversion(volume);
        attacher.attachments.inner().remove(&volume);
        return None;
    }
    let (epoch, instance, device, failed) = {
        let mut locals = attacher.attachments.inner();
        let local = locals.get_mut(&volume)?;
        let ours = is_ours(&attacher.node.meta.state(), volume, local.epoch, local.instance);
        (local.epoch, local.instance, local.device.take(), local.failed.is_some() || !ours)
    };
    tracing::info!(node = %attacher.node.config.node, %volume, %epoch, failed, "detaching");
    if failed {
        attacher.data.fail_engine(volume);
    }
    if let Some(device) = device {
        // The kernel flushes a device that is being removed.
        let mut removal = device.remove(failed);
        tokio::select! {
            biased;
            () = &mut removal => {}
            () = pause::begins(attacher, volume) => {
                attacher.data.fail_engine(volume);
                removal.await;
            }
        }
    }
    let clean = stop(attacher, volume).await && !failed;
    attacher.attachments.inner().remove(&volume);
    Some(Stopped { epoch, instance, clean })
}

/// Stops the engine; returns whether it closed cleanly.
pub(super) async fn stop(attacher: &Attacher, volume: VolumeId) -> bool {
    match timeout(ENGINE_STOP_TIMEOUT, attacher.data.stop_engine(volume)).await {
        Ok(Ok(clean)) => clean,
        Ok(Err(error)) => {
            tracing::warn!(node = %attacher.node.config.node, %volume, %error, "the engine did not close cleanly");
            false
        }
        Err(_) => {
            tracing::warn!(node = %attacher.node.config.node, %volume, "the engine did not close in time");
            attacher.data.fail_engine(volume);
            false
        }
    }
}

/// Cleans up after a failed attach: stops the engine and tries to release the record.
pub(super) async fn abort_attach(
    attacher: &Attacher,
    volume: VolumeId,
    epoch: Epoch,
    instance: EngineInstance,
) {
    tear_down(attacher, volume).await;
    // If the leader is unreachable, the next attach or a fence supersedes this epoch.
    if let Err(status) =
        release(&attacher.node, volume, Some(Stopped { epoch, instance, clean: false })).await
    {
        tracing::warn!(node = %attacher.node.config.node, %volume, %epoch, error = status.message(), "cannot record the detach");
    }
}

/// Ends the volume's migration in the record, if this node is the one without the engine.
pub(super) async fn leave_migration(node: &Node, volume: VolumeId) -> Result<(), Status> {
    end_migration(node, volume, |migration, here| migration.standby() == here).await
}

/// Ends the volume's migration in the record, if `applies` holds for it and this node.
pub(super) async fn end_migration(
    node: &Node,
    volume: VolumeId,
    applies: fn(&Migration, NodeId) -> bool,
) -> Result<(), Status> {
    let here = node.config.node;
    let recorded = node.meta.state().volumes.get(&volume).and_then(|record| record.migration);
    if let Some(migration) = recorded
        && applies(&migration, here)
    {
        let end = Command::EndMigration { volume, node: here, id: migration.id };
        node.proposer.propose(end, COMMAND_TIMEOUT).await?;
    }
    Ok(())
}

/// Ends an attachment in the record: `here` if given, or else one of a previous daemon on this
/// node.
pub(super) async fn release(
    node: &Node,
    volume: VolumeId,
    here: Option<Stopped>,
) -> Result<(), Status> {
    if here.is_none() {
        // The record must show the current attachment, and the local state may be stale.
        node.proposer.catch_up(COMMAND_TIMEOUT).await?;
    }
    let state = node.meta.state();
    let Some(record) = state.volumes.get(&volume) else { return Ok(()) };
    let held = match record.attachment {
        Attachment::Attaching { node: at, instance }
        | Attachment::Attached { node: at, instance }
            if at == node.config.node =>
        {
            Some(Stopped { epoch: record.epoch, instance, clean: false })
        }
        _ => None,
    };
    let Some(Stopped { epoch, instance, clean }) = here.or(held) else { return Ok(()) };
    let detach = Command::Detach { volume, epoch, instance, clean };
    match node.proposer.propose(detach, COMMAND_TIMEOUT).await {
        Ok(_) => Ok(()),
        // The volume was taken over or deleted, so it is detached from this node either way.
        Err(CommandError::Refused(
            Refused::Superseded { .. } | Refused::WrongState { .. } | Refused::NoVolume { .. },
        )) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
