//! What the cluster knows about the backups of a volume. The backups themselves are known only to
//! their target.

use serde::{Deserialize, Serialize};

/// For reports and alerts. Times are in Unix milliseconds, and 0 means none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupTimes {
    /// When the snapshot of the last good backup was taken.
    pub last_unix_ms: u64,
    /// When the next backup becomes overdue.
    pub due_unix_ms: u64,
    /// The [`crate::Snapshot::sequence`] of the last good backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sequence: Option<u64>,
}

/// The restore of a backup into a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    /// The first bytes of the backup's id. No other backup may be written into the volume.
    pub backup: u64,
    /// The data before this byte are durable on the whole ISR.
    pub offset: u64,
}
