//! Detaches healthy and failed attachments, and hands devices over at shutdown.

use super::pause;
use super::users::{Users, wait_for_users};
use crate::control::attachments::Local;
use crate::control::node::Node;
use crate::control::status::CommandError;
use client::api;
use core::time::Duration;
use metadata::{Attachment, Command, Refused};
use policy::attachment::is_ours;
use std::sync::Arc;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::Status;
use types::{EngineInstance, Epoch, ErrorCode, VolumeId};

/// How long an engine may take to flush, close the era and stop.
const ENGINE_STOP_TIMEOUT: Duration = Duration::from_secs(75);
/// How long a detach may take during shutdown.
const SHUTDOWN_DETACH_TIMEOUT: Duration = Duration::from_secs(8);
/// How long shutdown waits for an absent fd store. The pods of both may be replaced at the same
/// time.
const FD_STORE_WAIT: Duration = Duration::from_secs(15);
/// How long shutdown waits for an absent fd store once the engines have stopped. It is short because
/// I/O is blocked by then.
const FINAL_FD_STORE_WAIT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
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
pub(in crate::control) async fn detach(
    node: &Arc<Node>,
    volume: VolumeId,
    users: Users,
) -> Result<(), Status> {
    let operation = node.attachments.begin_after_background(volume).await?;
    let node = Arc::clone(node);
    let work = tokio::spawn(async move {
        let _operation = operation;
        let device = match node.attachments.inner().get(&volume) {
            Some(Local { device: Some(device), failed: None, epoch, .. }) => {
                Some((device.clone(), *epoch))
            }
            _ => None,
        };
        if let Some((device, epoch)) = device {
            tokio::select! {
                biased;
                // Closing or flushing the device would wait, too.
                () = pause::begins(&node, volume), if users == Users::EvictAll => {
                    pause::abort(&node, volume, epoch, "it was force-detached");
                }
                left = wait_for_users(&device, volume, users) => if let Some(left) = left? {
                    // From here on, no write through this device reaches the volume (guarantee 3).
                    node.attachments.fail(volume, epoch, "detached although it was in use");
                    node.events.report(left_behind(volume, &left));
                },
            }
        }
        let stopped = tear_down(&node, volume).await;
        release(&node, volume, stopped).await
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

/// At shutdown, detaches the volumes whose devices do not survive a restart, so that their next
/// attach is quick. [`suspend_all`] handles the others. An attachment whose device is in use fails,
/// as it does after a kill (R14), and `release_dead` later ends it in the record.
pub(in crate::control) async fn detach_unpreserved(node: &Arc<Node>) {
    let detach = |volume| async move {
        if outlives(node, volume).await {
            return;
        }
        let ended =
            match timeout(SHUTDOWN_DETACH_TIMEOUT, detach(node, volume, Users::Refuse)).await {
                Ok(Ok(())) => return,
                Ok(Err(status)) => status.message().to_owned(),
                Err(_) => "timed out".to_owned(),
            };
        tracing::warn!(node = %node.config.node, %volume, error = ended, "not detached cleanly");
        if let Ok(_operation) = node.attachments.begin(volume) {
            tear_down(node, volume).await;
        }
    };
    futures::future::join_all(node.attachments.volumes().into_iter().map(detach)).await;
}

/// Whether the device of `volume` is healthy and preserved for the next daemon (R14). Its users are
/// not considered, because an open raw block device cannot be distinguished from an idle one.
async fn outlives(node: &Arc<Node>, volume: VolumeId) -> bool {
    let device = match node.attachments.inner().get(&volume) {
        Some(Local { device: Some(device), failed: None, .. }) => device.clone(),
        _ => return false,
    };
    let until = Instant::now() + FD_STORE_WAIT;
    // Meanwhile, `guard` hands all devices to the fd store once it appears.
    while !device.is_kept(node.host()).await {
        if device.path().is_none() || !node.fd_store.is_service() || Instant::now() >= until {
            return false;
        }
        sleep(POLL_INTERVAL).await;
    }
    true
}

/// The last step of a shutdown: stops the engines of preserved devices, which then wait for the
/// next daemon. The volumes stay attached in the record.
pub(in crate::control) async fn suspend_all(node: &Arc<Node>) {
    let suspend = |volume| async move {
        let Ok(_operation) = node.attachments.begin(volume) else { return };
        let device = node.attachments.inner().get(&volume).and_then(|local| local.device.clone());
        let Some(device) = device else { return };
        let until = Instant::now() + SHUTDOWN_DETACH_TIMEOUT;
        let suspended = timeout_at(until, device.suspend(node.host())).await.is_ok();
        // The engine may have failed in-flight I/O, in which case the kernel has seen errors (R4).
        // An engine that does not respond must be treated as failed.
        let status =
            timeout(SHUTDOWN_DETACH_TIMEOUT, node.data.engine_status(volume)).await.ok().flatten();
        if status.is_none_or(|status| status.failed.is_some()) {
            tracing::warn!(node = %node.config.node, %volume, "the engine failed during shutdown; the next daemon will not resume the device");
            device.disown(node.host()).await;
            return;
        }
        let clean = suspended && timeout_at(until, stop(node, volume)).await.unwrap_or(false);
        // The fd store may have exited since the check. While this process has the device, it can
        // hand it to a new one.
        let until = Instant::now() + FINAL_FD_STORE_WAIT;
        while node.fd_store.is_service()
            && Instant::now() < until
            && !device.is_kept(node.host()).await
        {
            sleep(POLL_INTERVAL).await;
            device.preserve(node.host()).await;
        }
        tracing::info!(node = %node.config.node, %volume, clean, "device left for the next daemon");
        node.attachments.inner().remove(&volume);
    };
    futures::future::join_all(node.attachments.volumes().into_iter().map(suspend)).await;
}

/// Removes an attachment's local state, whatever condition it is in. Returns `None` if it has none.
pub(super) async fn tear_down(node: &Node, volume: VolumeId) -> Option<Stopped> {
    let (epoch, instance, device, failed) = {
        let mut locals = node.attachments.inner();
        let local = locals.get_mut(&volume)?;
        let ours = is_ours(&node.meta.state(), volume, local.epoch, local.instance);
        (local.epoch, local.instance, local.device.take(), local.failed.is_some() || !ours)
    };
    tracing::info!(node = %node.config.node, %volume, %epoch, failed, "detaching");
    if failed {
        node.data.fail_engine(volume);
    }
    if let Some(device) = device {
        // The kernel flushes a device that is being removed.
        let mut removal = core::pin::pin!(device.remove(node.host(), failed));
        tokio::select! {
            () = &mut removal => {}
            () = pause::begins(node, volume) => {
                node.data.fail_engine(volume);
                removal.await;
            }
        }
    }
    let clean = stop(node, volume).await && !failed;
    node.attachments.inner().remove(&volume);
    Some(Stopped { epoch, instance, clean })
}

async fn stop(node: &Node, volume: VolumeId) -> bool {
    match timeout(ENGINE_STOP_TIMEOUT, node.data.stop_engine(volume)).await {
        Ok(Ok(clean)) => clean,
        Ok(Err(error)) => {
            tracing::warn!(node = %node.config.node, %volume, %error, "the engine did not close cleanly");
            false
        }
        Err(_) => {
            tracing::warn!(node = %node.config.node, %volume, "the engine did not close in time");
            node.data.fail_engine(volume);
            false
        }
    }
}

/// Cleans up after a failed attach: stops the engine and tries to release the record.
pub(super) async fn abort_attach(
    node: &Node,
    volume: VolumeId,
    epoch: Epoch,
    instance: EngineInstance,
) {
    tear_down(node, volume).await;
    // If the leader is unreachable, the next attach or a fence supersedes this epoch.
    if let Err(status) =
        release(node, volume, Some(Stopped { epoch, instance, clean: false })).await
    {
        tracing::warn!(node = %node.config.node, %volume, %epoch, error = status.message(), "cannot record the detach");
    }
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
