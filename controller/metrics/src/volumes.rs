//! Volume metrics: replica state from the leader, and I/O, resync and scrub counters from the
//! volume's engine.

use super::io;
use super::text::{Labels, Text, having};
use client::api::{Statistics, Volume, VolumeState};
use std::collections::BTreeMap;

/// The units of `repaired_blocks` and `LostBlocks`, and of `differing_blocks`, in control.proto.
const BLOCK: f64 = 4096.0;
const COMPARED_BLOCK: f64 = 65536.0;

/// The usable volumes, with their labels. The claim's labels have the same names as in kubelet's
/// metrics, so that the two can be joined.
pub fn labelled(volumes: &[Volume]) -> Vec<(Labels, &Volume)> {
    let labels = |volume: &Volume| {
        let labels = Labels::default().and("volume", &volume.name);
        match volume.claim.split_once('/') {
            Some((space, claim)) => {
                labels.and("namespace", space).and("persistentvolumeclaim", claim)
            }
            None => labels,
        }
    };
    // These have no usable replicas yet or any more, and a new volume may have the same name as one
    // that is being deleted.
    let passing = [VolumeState::Creating, VolumeState::Populating, VolumeState::Deleting];
    let usable = volumes.iter().filter(|volume| !passing.contains(&volume.state()));
    usable.map(|volume| (labels(volume), volume)).collect()
}

/// Writes the metrics that come from the leader.
pub fn write_state(text: &mut Text, volumes: &[(Labels, &Volume)]) {
    let help =
        "Always 1. The labels give the volume's id and the node to which the volume is attached.";
    text.family("volume_info", "gauge", help);
    for (labels, volume) in volumes {
        let labels = labels.and("volume_id", &volume.volume_id);
        text.sample("volume_info", &labels.and("node", &volume.attached_node_name), 1);
    }
    text.each("volume_size_bytes", "Size of the volume.", volumes, |volume| volume.size_bytes);
    text.each("volume_replicas_desired", "Desired number of replicas.", volumes, |volume| {
        volume.repl
    });
    let help = "Number of in-sync replicas on nodes that are not down.";
    text.each("volume_replicas_in_sync", help, volumes, |volume| health::in_sync(volume));
    let help = "Whether the volume has failed. A failed volume returns an error for every request, until \
        it is detached and attached again.";
    text.each("volume_failed", help, volumes, |volume| u8::from(volume.failed));
    let help = "The time at which the snapshot for the last good backup was taken. The value is 0 if \
        there is no good backup. Subtract the value from `time()` to get the backup's age.";
    text.each("volume_last_backup_timestamp_seconds", help, volumes, |volume| {
        volume.backup_unix_ms / 1000
    });
    let help = "The time at which the next backup becomes overdue. The value is 0 if no schedule \
        selects the volume.";
    text.each("volume_backup_due_timestamp_seconds", help, volumes, |volume| {
        volume.backup_due_unix_ms / 1000
    });

    let shared = having(volumes, |volume| volume.share.as_ref().map(|_| *volume));
    let help = "Number of client sessions of the shared volume. Each node that has the volume mounted \
        has a session. Only shared volumes have this metric.";
    text.each("volume_share_clients", help, &shared, |volume| volume.share_clients().len());
    let help = "Whether clients of the shared volume are waiting for a server.";
    text.each("volume_share_unserved", help, &shared, |volume| {
        u8::from(health::shares::lacks_server(volume))
    });
}

/// Writes the lost bytes of `volumes`, and of those `deleted` volumes whose snapshots have any.
pub fn write_lost(text: &mut Text, volumes: &[(Labels, &Volume)], deleted: &[Volume]) {
    let mut rows = volumes.to_vec();
    for (labels, volume) in labelled(deleted) {
        if volume.has_lost_blocks() {
            // Another volume may have the same name.
            rows.push((labels.and("deleted_volume_id", &volume.volume_id), volume));
        }
    }
    let help = "Bytes of the volume and its snapshots that no replica can read. The true amount may be \
        higher. The value falls when the blocks are rewritten or discarded, or when you run `holdfast \
        volume accept-loss`. `deleted_volume_id` is set only for a deleted volume whose snapshots have \
        lost blocks.";
    text.each("volume_lost_bytes", help, &rows, |volume| {
        let listed: f64 = volume.lost.iter().map(|run| f64::from(run.blocks)).sum();
        listed.max(u8::from(volume.lost_unlisted).into()) * BLOCK
    });
}

/// Writes the metrics that come from the nodes.
pub fn write_counted(
    text: &mut Text,
    volumes: &[(Labels, &Volume)],
    answers: &BTreeMap<u64, Statistics>,
) {
    let mut engines = BTreeMap::new();
    let mut allocated = BTreeMap::new();
    for node in answers.values() {
        for engine in &node.volumes {
            let bounds = node.latency_bounds_seconds.as_slice();
            engines.insert((&engine.volume_id, engine.epoch), (engine, bounds));
        }
        for replica in node.pools.iter().flat_map(|pool| &pool.replicas) {
            let most = allocated.entry(&replica.volume_id).or_default();
            *most = replica.allocated_bytes.max(*most);
        }
    }
    let allocated = having(volumes, |volume| allocated.get(&volume.volume_id).copied());
    let help = "Pool space used by the largest replica, including snapshots.";
    text.each("volume_allocated_bytes", help, &allocated, |bytes| *bytes);

    // A fenced node keeps its engine until the volume is unmounted there, but its counters no
    // longer describe the volume.
    let engines = having(volumes, |volume| {
        let id = &volume.volume_id;
        engines.range((id, volume.epoch)..=(id, u64::MAX)).next_back().map(|(_, engine)| *engine)
    });
    let counted = having(&engines, |(engine, bounds)| Some((engine.io.as_ref()?, *bounds)));
    io::write(text, "volume", &counted);

    let engines = having(&engines, |(engine, _)| Some(*engine));
    let help = "Writes that are waiting for free space in a pool.";
    text.each("volume_writes_waiting_for_space", help, &engines, |e| e.waiting_writes);
    let help = "How long I/O has been waiting for unreachable replicas or stalled disks. The value is \
        0 during the first 5 s.";
    text.each("volume_io_paused_seconds", help, &engines, |e| e.paused_seconds);
    let help = "Bytes that remain to be compared, summed over all running resyncs.";
    text.each("volume_resync_remaining_bytes", help, &engines, |e| e.resync_remaining_bytes);
    let help = "Bytes that scrubs have read and verified on all in-sync replicas.";
    text.each("volume_scrubbed_bytes_total", help, &engines, |e| e.scrubbed_bytes);
    let scrubbed = having(&engines, |e| Some(e.scrubbed_unix_seconds).filter(|at| *at > 0));
    let help = "When the last complete scrub finished. Each time the volume is attached, the metric is \
        missing until a scrub finishes.";
    text.each("volume_last_scrub_timestamp_seconds", help, &scrubbed, |at| *at);
    let help =
        "Bytes that were unreadable or corrupt on one replica and were rewritten from another.";
    text.each("volume_repaired_bytes_total", help, &engines, |e| e.repaired_blocks as f64 * BLOCK);
    let name = "volume_differing_bytes_total";
    let help = "Bytes that differed between the in-sync replicas, and that no repair has made \
        equal. They are counted in units of 64 KiB.";
    text.each(name, help, &engines, |e| e.differing_blocks as f64 * COMPARED_BLOCK);
}
