//! What the controller, the CLI and the web UI must agree on about restores and other requests for backups on
//! Kubernetes.

use serde::{Deserialize, Serialize};

/// The annotation of a claim that shows the progress of its restore, or what it waits for.
pub const PROGRESS_ANNOTATION: &str = "holdfast.dev/restore";
/// A change of this annotation of a BackupTarget has its backups listed again.
pub const LIST_NOW_ANNOTATION: &str = "holdfast.dev/list-now";
/// A new value of this annotation starts a run of a schedule, or a test of a target.
pub const RUN_NOW_ANNOTATION: &str = "holdfast.dev/run-now";

const TEMPORARY_PREFIX: &str = "restore-";
const UID_LENGTH: usize = 36;

/// The name of the claim that has the volume during a restore. `uid` is that of the claim or the
/// BackupRestore for which it is created.
#[must_use]
pub fn temporary_claim(uid: &str) -> String {
    format!("{TEMPORARY_PREFIX}{uid}")
}

/// Whether `claim`, which is `namespace/name`, has a name from [`temporary_claim`].
#[must_use]
pub fn is_temporary_claim(claim: &str) -> bool {
    let name = claim.split_once('/').map_or("", |(_, name)| name);
    name.strip_prefix(TEMPORARY_PREFIX).is_some_and(|uid| {
        uid.len() == UID_LENGTH && uid.chars().all(|c| c.is_ascii_hexdigit() || c == '-')
    })
}

/// The spec of a BackupRestore. Claims are `namespace/name`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RestoreSpec {
    /// The name of a BackupTarget.
    pub target: String,
    /// The claim that was backed up.
    pub claim: String,
    /// The id of one of its backups; the newest if absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup: Option<String>,
    /// The cluster that has taken the backup, if several use the target.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
    /// The claim that gets the data.
    pub into: String,
    /// Whether that claim may exist. Its volume is then kept under another claim.
    pub in_place: bool,
    /// The class of a new claim; that of the original if absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub storage_class_name: Option<String>,
}

impl RestoreSpec {
    /// The `generateName` of a BackupRestore with this spec.
    #[must_use]
    pub fn name_prefix(&self) -> String {
        format!("{}-", self.into.replace('/', "-"))
    }
}

/// The `status.phase` of a BackupRestore. It only advances, and a step that fails is repeated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestorePhase {
    /// The backup is being looked up. Nothing has been created.
    #[default]
    Pending,
    /// A new volume is being filled. Deleting the BackupRestore deletes it.
    Restoring,
    /// The complete volume is being given to the claim.
    Binding,
    /// The claim has the restored data.
    Done,
}
