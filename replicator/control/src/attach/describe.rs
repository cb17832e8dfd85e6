//! Converts an attachment to its control API message.

use super::part::Attacher;
use super::pause;
use super::state::Role;
use crate::convert;
use client::api;
use types::VolumeId;

/// `None` if `volume` has no device on this node.
pub(crate) async fn describe(attacher: &Attacher, volume: VolumeId) -> Option<api::Attachment> {
    // A target may take over meanwhile, and must not seem to have lost its engine.
    let earlier_role = attacher.attachments.role(volume);
    let status = attacher.data.engine_status(volume).await;
    let size_bytes = match &status {
        Some(status) => status.size,
        None => attacher.data.device_size(volume).await.unwrap_or(0),
    };
    let local = attacher.attachments.get(volume)?;
    let device = local.device()?;
    let is_there = device.is_there();
    let role = local.role().or(earlier_role);
    let engine_works = local.failure().is_none()
        && status.as_ref().is_some_and(|status| status.failed.is_none() && status.active);
    let failed = !is_there || (role.is_none() && !engine_works);
    // If the device was detached by hand, its name may belong to another volume by now.
    let path = device.path().filter(|_| is_there);
    let scrub = status.as_ref().map(|status| status.scrub).unwrap_or_default();
    let waiting = status.as_ref().and_then(|status| status.waiting.as_ref());
    let state = attacher.node.meta.state();
    let record = state.volumes.get(&volume);
    let migration = record.and_then(|record| record.migration);
    let lost = record.into_iter().flat_map(|record| state.lost_blocks(record));
    let here = attacher.node.config.node;
    let full = waiting.iter().flat_map(|waiting| &waiting.replicas);
    Some(api::Attachment {
        volume_id: volume.to_string(),
        epoch: local.epoch.0,
        device: path.map(|path| path.display().to_string()).unwrap_or_default(),
        nbd_socket: device.nbd_socket().display().to_string(),
        frontend: device.frontend().as_str().to_owned(),
        reason: local.failure().unwrap_or(device.reason()).to_owned(),
        failed,
        encrypted: device.key().is_some(),
        migration_target: role == Some(Role::Target),
        migration_source: migration.is_some_and(|migration| migration.source == here),
        migrated_away: role == Some(Role::Source),
        size_bytes,
        volume_bytes: record.map_or(0, |record| record.size),
        latency: None,
        replicas: status.as_ref().map(convert::progress).unwrap_or_default(),
        writes: status.as_ref().map_or(0, |status| status.writes),
        reads: status.as_ref().map_or(0, |status| status.reads),
        flushes: status.as_ref().map_or(0, |status| status.flushes),
        repaired_blocks: status.as_ref().map_or(0, |status| status.repaired),
        waiting_writes: waiting.map_or(0, |waiting| waiting.writes as u64),
        full_nodes: full.map(|(node, _)| convert::node_name(&state, *node)).collect(),
        paused: status
            .as_ref()
            .and_then(|status| pause::explain(&state, status))
            .unwrap_or_default(),
        available_bytes: attacher.volume_spaces.of(volume),
        scrubbed_bytes: scrub.checked,
        differing_blocks: scrub.different,
        scrubbed_unix_seconds: scrub.finished.map_or(0, convert::unix_seconds),
        unrepairable_blocks: status.as_ref().map_or(0, |status| status.unrepairable),
        lost: lost.map(|run| convert::lost_blocks(&state, run)).collect(),
        lost_unlisted: record
            .map(|record| convert::byte_spans(&record.losses.unlisted))
            .unwrap_or_default(),
    })
}
