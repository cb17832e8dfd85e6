//! Follows the record for a device that has no engine: fails the device when its migration is over, and
//! attaches the volume to a target that needs it.

use super::requests::Forwarder;
use crate::attach::begin::{Purpose, activate, begin_epoch};
use crate::attach::state::{Event, Role};
use crate::attach::{end, failure};
use client::api::HandOverVolumeRequest;
use core::time::Duration;
use metadata::{Suspension, Volume};
use policy::migration::{is_current, takes_over};
use std::sync::Arc;
use tonic::Status;

const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Runs until the device has an engine, has failed or is removed.
pub(super) async fn follow(device: Arc<Forwarder>) {
    let node = &device.attacher.node;
    let volume = device.volume;
    // The status changes with every applied entry, and with a suspension.
    let mut status = node.meta.watch_status();
    let mut demands = device.demand.subscribe();
    loop {
        let route = device.route();
        if !device.is_migrating() {
            return;
        }
        let superseded = status.borrow_and_update().suspended == Some(Suspension::Superseded);
        let demand = *demands.borrow_and_update();
        let state = node.meta.state();
        let record = match state.volumes.get(&volume) {
            Some(record) if !superseded && is_entitled(record, &device) => record,
            _ => return device.fail("its migration has ended: all I/O fails until it is detached"),
        };
        if device.role == Role::Target && takes_over(&state, record, node.config.node, demand) {
            if record.user() == Some(device.other) && !state.is_down(device.other) {
                request_hand_over(&device).await;
            }
            if let Err(error) = take_over(&device).await {
                tracing::info!(node = %node.config.node, %volume, error = error.message(), "cannot take over yet");
                runtime::sleep(RETRY_INTERVAL).await;
            }
            continue;
        }
        tokio::select! {
            biased;
            () = device.route_changed(route) => {}
            _ = demands.changed() => {}
            changed = status.changed() => if changed.is_err() {
                return;
            },
        }
    }
}

/// Only the target outlives the record of its migration: without that, it refuses the source's reads.
fn is_entitled(record: &Volume, device: &Forwarder) -> bool {
    let is_recorded = record.migration.is_some_and(|migration| migration.id == device.id);
    is_current(record, device.id) && (is_recorded || device.role == Role::Target)
}

/// A failure is only logged: Raft knows whether the source has released the volume.
async fn request_hand_over(device: &Forwarder) {
    let request = HandOverVolumeRequest {
        volume_id: device.volume.to_string(),
        migration_id: device.id.to_string(),
    };
    if let Ok(peer) = device.peer()
        && let Err(error) = peer.hand_over_volume(request).await
    {
        tracing::info!(volume = %device.volume, %error, "the source has not handed over");
        device.disconnect();
    }
}

/// One attempt at an ordinary attach (R2). Every attempt has the same engine instance, which is in the
/// device's note from the start (R14).
async fn take_over(device: &Forwarder) -> Result<(), Status> {
    let attacher = &device.attacher;
    let volume = device.volume;
    let id = device.id;
    let ended = || Status::aborted(format!("the migration of volume {volume} has ended here"));
    let _operation = attacher.operations.begin_queued(volume).await;
    if !device.is_migrating() || attacher.attachments.device(volume).is_none() {
        return Err(ended());
    }
    let purpose = Purpose::Migration { id };
    let epoch = begin_epoch(attacher, volume, id, &purpose).await?;
    // An abort does not change the epoch, so only the state after the grant is sure to show it.
    if attacher.node.meta.state().volumes.get(&volume).is_none_or(|record| !is_current(record, id))
    {
        return Err(ended());
    }
    let activated = activate(attacher, volume, epoch, id, &purpose, device.key.as_ref()).await;
    if activated.is_err() || attacher.attachments.apply(volume, Event::Switch(epoch)).is_none() {
        end::stop(attacher, volume).await;
        return activated;
    }
    // In this order, so that the engine has the write-back log before its first write.
    attacher.data.end_diversion(volume);
    attacher.attachments.apply(volume, Event::EndDiversion);
    // A failure that the engine reported before the switch found no attachment of its epoch.
    if attacher.data.engine_status(volume).await.is_none_or(|status| status.failed.is_some()) {
        failure::fail(attacher, volume, epoch, "its engine failed at the end of the migration");
    }
    Ok(())
}
