//! Ends the attachments that Raft records for this node, but that have no engine, and the migrations
//! that have no device.

use super::end;
use super::operations::Origin;
use super::part::Attacher;
use super::state::Role;
use core::time::Duration;
use metadata::{State, Volume, VolumeKey};
use std::sync::Arc;
use types::VolumeId;

/// How often to retry releasing attachments that have no engine.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Ends attachments that the record assigns to this node but that have no engine and will not be
/// resumed: internal attachments of a previous daemon, attachments whose detach could not be
/// recorded, and epochs that were granted after the caller had timed out. No other node would end
/// them, and they block users of the volume. Runs forever.
pub(super) async fn release_dead(attacher: Arc<Attacher>) {
    let node = &attacher.node;
    let mut applied = node.meta.watch();
    loop {
        applied.borrow_and_update();
        let here = node.config.node;
        let dead: Vec<VolumeId> = {
            let state = node.meta.state();
            state
                .attached_to(here)
                .filter(|record| is_dead(&attacher, &state, record))
                .map(|record| record.volume)
                .collect()
        };
        for volume in &dead {
            // A running operation means that the attachment is alive, or is about to be replaced.
            let Ok(_operation) = attacher.operations.begin(*volume, Origin::Internal) else {
                continue;
            };
            let state = node.meta.state();
            if state.volumes.get(volume).is_some_and(|record| is_dead(&attacher, &state, record)) {
                tracing::info!(node = %here, %volume, "ending an attachment that has no engine");
                if let Err(status) = end::release(node, *volume, None).await {
                    tracing::warn!(node = %here, %volume, error = status.message(), "cannot record the detach");
                }
            }
        }
        let changed = async {
            if dead.is_empty() {
                applied.changed().await.is_ok()
            } else {
                runtime::sleep(POLL_INTERVAL).await;
                applied.has_changed().is_ok()
            }
        };
        if !changed.await {
            return;
        }
    }
}

/// Ends the migrations whose device on this node has failed or is gone, because they keep third nodes
/// away. Runs forever.
pub(super) async fn end_migrations(attacher: Arc<Attacher>) {
    let node = &attacher.node;
    let here = node.config.node;
    let mut applied = node.meta.watch();
    loop {
        applied.borrow_and_update();
        let mut volumes = Vec::new();
        for record in node.meta.state().volumes.find(VolumeKey::Migrating) {
            if record.migration.is_some_and(|migration| migration.standby() == here) {
                volumes.push(record.volume);
            }
        }
        for &volume in &volumes {
            let is_abandoned = || !node.restarting() && attacher.attachments.role(volume).is_none();
            // Checked again under the lock, which an attach holds until the device exists.
            if is_abandoned()
                && let Ok(_operation) = attacher.operations.begin(volume, Origin::Internal)
                && is_abandoned()
                && let Err(status) = end::leave_migration(node, volume).await
            {
                tracing::warn!(node = %here, %volume, error = status.message(), "cannot end the migration");
            }
        }
        if !volumes.is_empty() {
            runtime::sleep(POLL_INTERVAL).await;
        } else if applied.changed().await.is_err() {
            return;
        }
    }
}

/// Whether the engine in the record does not belong to this daemon. Devices that await resuming are
/// protected by their running operation; those left for the next daemon by the `restarting` check.
fn is_dead(attacher: &Attacher, state: &State, record: &Volume) -> bool {
    let volume = record.volume;
    let is_alive = attacher.attachments.get(volume).is_some_and(|attachment| {
        // A target keeps the volume between its attempts to start an engine.
        attachment.role() == Some(Role::Target)
            || (attachment.has_engine() && attachment.is_granted(state, volume))
    });
    !is_alive && !attacher.node.restarting()
}
