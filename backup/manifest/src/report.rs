//! The results that `holdfast backup --json` prints. During an upgrade the controller reads those of another
//! release, so fields may be added, but none is renamed.

use crate::Manifest;
use serde::{Deserialize, Serialize};

/// A backup that `list` has found, or that `download` would restore.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Backup {
    pub id: String,
    /// Whether its date is in the future, or contradicts the order of its volume's backups.
    pub misdated: bool,
    /// Whether it is known to lack data.
    pub damaged: bool,
    /// All its data have been written or read back since this time; 0 if there is no such time.
    pub verified_unix_ms: u64,
    pub encrypted: bool,
    /// Without its wrapped key.
    #[serde(flatten)]
    pub manifest: Manifest,
}

/// What `check --access` has found out about a target that works.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probe {
    /// If so, the key opens it.
    pub has_repository: bool,
    /// These credentials cannot delete.
    pub append_only: bool,
    /// Deleted and overwritten objects stay as old versions.
    pub versioned: bool,
}

/// The result of reading a share of a target.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Verification {
    /// All data in the target have been read since this time; 0 if there is no such time.
    pub verified_unix_ms: u64,
    pub read_bytes: u64,
    /// The packs that this run or an earlier one has found damaged, and that are not pruned yet.
    pub damaged_packs: usize,
    pub damaged_backups: usize,
}
