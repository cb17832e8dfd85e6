//! Detaches healthy and failed attachments.

use super::operations::{Origin, run_to_completion};
use super::part::{Attacher, COMMAND_TIMEOUT};
use super::pause;
use super::state::{self, Event, State};
use super::users::{Users, wait_for_users};
use crate::node::Node;
use crate::status::CommandError;
use client::api;
use core::time::Duration;
use metadata::{Attachment, Command, Migration, Refused};
use runtime::timeout;
use std::sync::Arc;
use tonic::Status;
use types::{EngineInstance, Epoch, ErrorCode, NodeId, VolumeId};

/// How long an engine may take to flush, close the era and stop.
const ENGINE_STOP_TIMEOUT: Duration = Duration::from_secs(75);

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
    let operation = attacher.operations.begin_after_background(volume, Origin::Request).await?;
    let attacher = Arc::clone(attacher);
    run_to_completion("the detach", async move {
        let _operation = operation;
        attacher.lost_devices.remove(volume);
        evict(&attacher, volume, users).await?;
        let stopped = tear_down(&attacher, volume).await;
        release(&attacher.node, volume, stopped).await?;
        leave_migration(&attacher.node, volume).await
    })
    .await
}

/// Waits for the users of a healthy device, and fails the attachment if some remain that may be evicted.
async fn evict(attacher: &Arc<Attacher>, volume: VolumeId, users: Users) -> Result<(), Status> {
    let Some(state::Attachment { epoch, state: State::Serving(device), .. }) =
        attacher.attachments.get(volume)
    else {
        return Ok(());
    };
    tokio::select! {
        biased;
        // Closing or flushing the device would wait, too.
        () = pause::begins(attacher, volume), if users == Users::EvictAll => {
            pause::abort(attacher, volume, epoch, "it was force-detached");
        }
        left = wait_for_users(&*device, volume, users) => if let Some(left) = left? {
            // From here on, no write through this device reaches the volume (guarantee 3).
            attacher.attachments.fail(volume, epoch, "detached although it was in use");
            attacher.node.events.report(left_behind(volume, &left));
        },
    }
    Ok(())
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
    let before = attacher.attachments.apply(volume, Event::RemoveDevice)?;
    let device = before.device().cloned();
    let has_engine = before.has_engine();
    let failed =
        before.failure().is_some() || !before.is_granted(&attacher.node.meta.state(), volume);
    let state::Attachment { epoch, instance, .. } = before;
    // Nothing else may keep the device open once it is removed.
    drop(before);
    if !has_engine {
        if let Some(device) = device {
            device.remove(true).await;
        }
        attacher.data.end_diversion(volume);
        attacher.attachments.remove(volume);
        return None;
    }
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
    attacher.attachments.remove(volume);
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
