//! What a backup says about its volume and its origin, and what `holdfast backup` reports about it.
//!
//! The data mover writes these types and the controller reads them. They are apart from the crate `backup`,
//! so that the controller needs none of its libraries.
#![forbid(unsafe_code)]

pub mod report;

use client::api::{Segment, Snapshot, Volume};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

/// The [`Manifest::format`] of a backup without lost blocks.
pub const FORMAT: u32 = 1;
/// The format of a backup with lost blocks. It is the newest that this build can restore.
pub const FORMAT_WITH_LOST_BLOCKS: u32 = 2;

/// The file `manifest.json` of a backup. Fields may be added, but none changes its meaning.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Manifest {
    pub format: u32,
    pub volume: String,
    pub volume_id: String,
    /// `namespace/name`, or empty.
    pub claim: String,
    /// The labels of the claim.
    pub labels: BTreeMap<String, String>,
    /// The name and spec of the PersistentVolume, or null.
    pub persistent_volume: Value,
    pub size_bytes: u64,
    /// The size before it was rounded up.
    pub requested_bytes: u64,
    /// The size of all segments.
    pub data_bytes: u64,
    /// Empty for a raw block volume.
    pub filesystem: String,
    pub parameters: Parameters,
    /// Set if the segments are ciphertext; empty if the volume had no key yet.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wrapped_key: Option<Vec<u8>>,
    pub snapshot_id: String,
    /// When the snapshot was taken.
    pub unix_ms: u64,
    /// When the snapshot was taken for the last backup that read all data.
    pub full_unix_ms: u64,
    /// The [names](Self::name) of all volumes that were taken at this moment.
    pub taken_with: Vec<String>,
    /// Empty for a manual backup.
    pub schedule: String,
    /// The byte offsets of the 4 KiB blocks that no replica could read. They are stored as zeros.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub lost_offsets: Vec<u64>,
    /// The id of the cluster.
    pub cluster: String,
    /// Its place in the repository, from 1. The members of a group share it, and so may concurrent backups.
    pub sequence: u64,
    /// The place of its snapshot among those of the volume.
    pub snapshot_sequence: u64,
    /// The sequence number of its cluster's first backup in this repository.
    pub cluster_since: u64,
    /// The id of the backup from which the volume was restored, or empty.
    pub restored_from: String,
    /// Where the next backup continues to compare unchanged segments.
    pub compared_to: u32,
}

/// The settings from the volume's class, as in `Volume` of the control API.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Parameters {
    pub repl: u32,
    pub priority_io: String,
    pub placement: String,
    pub group: String,
    pub group_exclusive: bool,
    pub iops_limit: u64,
    pub bandwidth_limit: u64,
    pub io_timeout_seconds: u64,
    pub write_through: bool,
    pub allowed: Vec<Segment>,
}

impl Manifest {
    /// Describes the backup of `snapshot`, apart from its place in a repository.
    #[must_use]
    pub fn of(volume: Volume, snapshot: Snapshot, wrapped_key: Vec<u8>) -> Self {
        Self {
            volume: volume.name,
            restored_from: volume.restored_from,
            snapshot_sequence: snapshot.sequence.unwrap_or(0),
            volume_id: volume.volume_id,
            claim: volume.claim,
            persistent_volume: serde_json::from_str(&volume.binding).unwrap_or_default(),
            size_bytes: snapshot.size_bytes,
            requested_bytes: snapshot.requested_bytes.min(snapshot.size_bytes),
            filesystem: snapshot.fs_type,
            parameters: Parameters {
                repl: volume.repl,
                priority_io: volume.priority_io,
                placement: volume.placement,
                group: volume.group,
                group_exclusive: volume.group_exclusive,
                iops_limit: volume.iops_limit,
                bandwidth_limit: volume.bandwidth_limit,
                io_timeout_seconds: volume.io_timeout_seconds,
                write_through: volume.write_through,
                allowed: volume.allowed,
            },
            wrapped_key: volume.encrypted.then_some(wrapped_key),
            snapshot_id: snapshot.snapshot_id,
            unix_ms: snapshot.created_unix_ms,
            ..Self::default()
        }
    }

    /// The claim, or else the name of the volume.
    #[must_use]
    pub fn name(&self) -> &str {
        if self.claim.is_empty() { &self.volume } else { &self.claim }
    }

    /// It is equal for the members of a group, and differs between groups.
    #[must_use]
    pub fn moment(&self) -> (u64, &[String]) {
        (self.unix_ms, &self.taken_with)
    }
}
