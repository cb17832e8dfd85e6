//! At shutdown, leaves preserved devices for the next daemon and detaches the others (R14).

use crate::attach::end::{detach, stop, tear_down};
use crate::attach::operations::Origin;
use crate::attach::part::Attacher;
use crate::attach::state::{Event, Role};
use crate::attach::users::Users;
use core::time::Duration;
use futures::future::join_all;
use runtime::{Instant, sleep, timeout, timeout_at};
use std::sync::Arc;
use types::VolumeId;

/// How long a detach may take during shutdown.
const SHUTDOWN_DETACH_TIMEOUT: Duration = Duration::from_secs(8);
/// How long shutdown waits for an absent fd store. The pods of both may be replaced at the same
/// time.
const FD_STORE_WAIT: Duration = Duration::from_secs(15);
/// How long shutdown waits for an absent fd store once the engines have stopped. It is short because
/// I/O is blocked by then.
const FINAL_FD_STORE_WAIT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// At shutdown, detaches the volumes whose devices do not survive a restart, so that their next
/// attach is quick. [`suspend_all`] handles the others. An attachment whose device is in use fails,
/// as it does after a kill (R14), and `release_dead` later ends it in the record.
pub(crate) async fn detach_unpreserved(attacher: &Arc<Attacher>) {
    let volumes = attacher.attachments.volumes().into_iter();
    join_all(volumes.map(|volume| detach_unless_preserved(attacher, volume))).await;
}

async fn detach_unless_preserved(attacher: &Arc<Attacher>, volume: VolumeId) {
    if outlives(attacher, volume).await {
        return;
    }
    let ended =
        match timeout(SHUTDOWN_DETACH_TIMEOUT, detach(attacher, volume, Users::Refuse)).await {
            Ok(Ok(())) => return,
            Ok(Err(status)) => status.message().to_owned(),
            Err(_) => "timed out".to_owned(),
        };
    tracing::warn!(node = %attacher.node.config.node, %volume, error = ended, "not detached cleanly");
    if let Ok(_operation) = attacher.operations.begin(volume, Origin::Request) {
        tear_down(attacher, volume).await;
    }
}

/// Whether the device of `volume` is healthy and preserved for the next daemon (R14). Its users are
/// not considered, because an open raw block device cannot be distinguished from an idle one.
async fn outlives(attacher: &Attacher, volume: VolumeId) -> bool {
    let Some(device) = attacher.attachments.writable_device(volume) else { return false };
    let until = Instant::now() + FD_STORE_WAIT;
    // Meanwhile, `keep_preserved` hands all devices to the fd store once it appears.
    while !device.is_preserved().await {
        if device.path().is_none()
            || !attacher.devices.fd_store_is_service()
            || Instant::now() >= until
        {
            return false;
        }
        sleep(POLL_INTERVAL).await;
    }
    true
}

/// The last step of a shutdown: stops the engines of preserved devices, which then wait for the
/// next daemon. The volumes stay attached in the record.
pub(crate) async fn suspend_all(attacher: &Attacher) {
    let volumes = attacher.attachments.volumes().into_iter();
    join_all(volumes.map(|volume| suspend(attacher, volume))).await;
}

async fn suspend(attacher: &Attacher, volume: VolumeId) {
    let Ok(_operation) = attacher.operations.begin(volume, Origin::Request) else { return };
    let Some(device) = attacher.attachments.device(volume) else { return };
    let until = Instant::now() + SHUTDOWN_DETACH_TIMEOUT;
    let suspended = timeout_at(until, device.suspend()).await.is_ok();
    // The engine may have failed in-flight I/O, in which case the kernel has seen errors (R4).
    // An engine that does not respond must be treated as failed.
    let status =
        timeout(SHUTDOWN_DETACH_TIMEOUT, attacher.data.engine_status(volume)).await.ok().flatten();
    let is_target = attacher.attachments.role(volume) == Some(Role::Target);
    if !is_target && status.is_none_or(|status| status.failed.is_some()) {
        tracing::warn!(node = %attacher.node.config.node, %volume, "the engine failed during shutdown; the next daemon will not resume the device");
        device.disown().await;
        return;
    }
    let clean = suspended
        && (is_target || timeout_at(until, stop(attacher, volume)).await.unwrap_or(false));
    // The fd store may have exited since the check. While this process has the device, it can
    // hand it to a new one.
    let until = Instant::now() + FINAL_FD_STORE_WAIT;
    while attacher.devices.fd_store_is_service()
        && Instant::now() < until
        && !device.is_preserved().await
    {
        sleep(POLL_INTERVAL).await;
        device.preserve().await;
    }
    tracing::info!(node = %attacher.node.config.node, %volume, clean, "device left for the next daemon");
    attacher.attachments.apply(volume, Event::Suspend);
}
