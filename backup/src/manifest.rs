//! What a backup says about its volume and its origin.

use crate::error::{Error, Result};
use client::api::{Segment, Snapshot, Volume};
use rustic_core::{Id, TreeId};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

/// The [`Manifest::format`] of a backup without lost blocks.
pub(crate) const FORMAT: u32 = 1;
/// The format of a backup with lost blocks, which release 0.3.0 would restore as zeros. It is the newest
/// that this build can restore.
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
    /// The id of the cluster. This and the following fields are empty or 0 in the backups of release 0.3.0.
    pub cluster: String,
    /// Its place in the repository, from 1. The members of a group share it, and so may concurrent backups.
    pub sequence: u64,
    /// The place of its snapshot among those of the volume; 0 before cluster version 3.
    pub snapshot_sequence: u64,
    /// The sequence number of its cluster's first backup in this repository.
    pub cluster_since: u64,
    /// The latest date of the backups without a sequence number that existed when it began.
    pub unsequenced_unix_ms: u64,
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
    pub(crate) fn of(volume: Volume, snapshot: Snapshot, wrapped_key: Vec<u8>) -> Self {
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

    /// It is equal for the members of a group, and differs between groups.
    pub(crate) fn moment(&self) -> (u64, &[String]) {
        (self.unix_ms, &self.taken_with)
    }
}

/// One volume at one moment. It is complete without any other backup.
#[derive(Clone, Debug, Default)]
pub struct Backup {
    pub manifest: Manifest,
    /// Whether its date is in the future, or contradicts the order of its volume's backups. Only
    /// [`crate::Repository::list`] sets this and the next two fields.
    pub misdated: bool,
    /// Whether it is known to lack data.
    pub damaged: bool,
    /// All its data have been written or read back since this time. 0 if it is damaged, or the target has
    /// not been read completely yet.
    pub verified_unix_ms: u64,
    /// Whether it is misdated because another clock has shown that it existed before its date.
    pub(crate) is_in_future: bool,
    pub(crate) parent: Option<Id>,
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

    /// The first 8 digits of its cluster's id, or `unknown`.
    #[must_use]
    pub fn cluster_label(&self) -> &str {
        match self.manifest.cluster.as_str() {
            "" => "unknown",
            id => id.get(..8).unwrap_or(id),
        }
    }

    /// Whether `text` is the id or the [label](Self::cluster_label) of its cluster.
    #[must_use]
    pub fn is_of_cluster(&self, text: &str) -> bool {
        text == self.cluster_label() || (text.len() >= 8 && self.manifest.cluster.starts_with(text))
    }

    /// Its id and date, for a message.
    #[must_use]
    pub fn describe(&self) -> String {
        let time =
            jiff::Timestamp::from_millisecond(self.manifest.unix_ms as i64).unwrap_or_default();
        format!("{} of {time:.3}", self.id())
    }

    pub(crate) fn is_taken_with(&self, other: &Self) -> bool {
        self.manifest.moment() == other.manifest.moment()
    }
}
