//! What a backup says about its volume, and which backup a restore takes.

use crate::error::{Error, Result};
use client::api::{Segment, Snapshot, Volume};
use rustic_core::{Id, TreeId};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

/// The [`Manifest::format`] of a backup without lost blocks.
pub(crate) const FORMAT: u32 = 1;
/// That of a backup with lost blocks, which release 0.3.0 would restore as zeros. It is the newest that this
/// build can restore.
pub(crate) const FORMAT_WITH_LOST_BLOCKS: u32 = 2;

/// The file `manifest.json` of a backup. Fields may be added, but none changes its meaning.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Manifest {
    pub format: u32,
    pub volume: String,
    pub volume_id: String,
    /// `namespace/name`, or empty.
    pub claim: String,
    /// Those of the claim.
    pub labels: BTreeMap<String, String>,
    /// Its name and spec, or null.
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
    pub wrapped_key: Option<Vec<u8>>,
    pub snapshot_id: String,
    /// When the snapshot was taken.
    pub unix_ms: u64,
    /// The same for the last backup that read all data.
    pub full_unix_ms: u64,
    /// The [names](Self::name) of all volumes that were taken at this moment.
    pub taken_with: Vec<String>,
    /// Empty for a manual backup.
    pub schedule: String,
    /// The byte offsets of the 4 KiB blocks that no replica could read. They are stored as zeros.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub lost_offsets: Vec<u64>,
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
    pub(crate) fn of(volume: Volume, snapshot: Snapshot, wrapped_key: Vec<u8>) -> Self {
        Self {
            volume: volume.name,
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

    /// Fails if this build would misread the backup.
    pub(crate) fn check_format(&self) -> Result<()> {
        if self.format > FORMAT_WITH_LOST_BLOCKS {
            let reason = format!("its format {} needs a newer release of Holdfast", self.format);
            return Err(Error::invalid("backup", reason));
        }
        Ok(())
    }

    /// The claim, or else the name of the volume.
    #[must_use]
    pub fn name(&self) -> &str {
        if self.claim.is_empty() { &self.volume } else { &self.claim }
    }
}

/// One volume at one moment. It is complete without any other backup.
#[derive(Clone, Debug)]
pub struct Backup {
    pub manifest: Manifest,
    pub(crate) snapshot: Id,
    pub(crate) tree: TreeId,
}

impl Backup {
    /// The first 16 hexadecimal digits of its restic snapshot.
    #[must_use]
    pub fn id(&self) -> String {
        self.snapshot.to_hex()[..16].to_owned()
    }

    /// Whether `text` is at least 8 digits of its id.
    #[must_use]
    pub fn has_id(&self, text: &str) -> bool {
        text.len() >= 8 && self.snapshot.to_hex().starts_with(text)
    }
}

/// The newest backup of each name. A mover that is killed may have published only a part of a group.
/// That part is passed over if possible, so that the group's volumes return from the same moment.
#[must_use]
pub fn newest(backups: &[Backup]) -> BTreeMap<&str, &Backup> {
    let mut sorted = Vec::from_iter(backups.iter().map(|it| (it.manifest.name(), it)));
    sorted.sort_by_key(|(_, it)| it.manifest.unix_ms);
    let mut latest = BTreeMap::new();
    latest.extend(sorted.iter().copied());
    sorted.retain(|(_, Backup { manifest, .. })| {
        let mut members = manifest.taken_with.iter().filter_map(|name| latest.get(name.as_str()));
        members.all(|other| other.manifest.unix_ms >= manifest.unix_ms)
    });
    latest.extend(sorted);
    latest
}
