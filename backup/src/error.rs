//! Why a backup, a restore or the maintenance of a repository failed.

use std::sync::Arc;
use thiserror::Error;

pub(crate) type Result<T> = core::result::Result<T, Error>;

/// After any of these, all listed backups are as they were.
#[derive(Debug, Error)]
pub enum Error {
    /// Repeating the operation will not help.
    #[error("{field}: {reason}")]
    Invalid { field: &'static str, reason: String },
    #[error("target {location} is unreachable, full or misconfigured: {}", with_cause(.error))]
    Target { location: String, error: Arc<object_store::Error> },
    /// Carries the target's location.
    #[error(
        "target {0} does not let these credentials delete; run this with others, and remove `retention` from its schedules"
    )]
    AppendOnly(String),
    /// Carries the object's path, or its description.
    #[error("{0} is missing or damaged in the target; run `holdfast backup check`")]
    Damaged(String),
    /// See [`crate::Manifest::lost_offsets`].
    #[error("the block at byte {offset} was lost before this backup; try an earlier one")]
    LostBlock { offset: u64 },
    #[error(
        "backup {id} is damaged at byte {offset}; restore another, or repeat this with `holdfast backup restore --allow-damage`"
    )]
    DamagedBackup { id: String, offset: u64 },
    /// Carries the claim or volume. The target was read, so the answer is certain.
    #[error("the target has no backup of {0}")]
    NoBackup(String),
    #[error("the repository is locked by {0}; try again later")]
    Locked(String),
    #[error("the repository's lock could not be renewed in time; try again")]
    LockExpired,
    /// See [`crate::Created::missed_segments`].
    #[error(
        "{segments} MiB of {name} had changed unnoticed. They are right in the new backup, but may not be in earlier ones; run `holdfast volume scrub`, back up with --full, and report it"
    )]
    MissedChanges { name: String, segments: u64 },
    #[error(
        "only {stored} of {expected} files were stored, so the backup was discarded; try again"
    )]
    Incomplete { stored: u64, expected: u64 },
    #[error("{}; run `holdfast backup check`", .0.display_log())]
    Format(Box<rustic_core::RusticError>),
    #[error("{}", .0.message())]
    Cluster(tonic::Status),
}

impl Error {
    pub(crate) fn invalid(field: &'static str, reason: impl ToString) -> Self {
        Self::Invalid { field, reason: reason.to_string() }
    }

    /// Whether the target has answered, but not with the right data.
    pub(crate) fn is_damage(&self) -> bool {
        matches!(self, Self::Damaged(_) | Self::Format(_))
    }
}

/// An error, followed by its source, the source of that, and so on.
pub(crate) fn sources<'a>(
    error: &'a (dyn core::error::Error + 'static),
) -> impl Iterator<Item = &'a (dyn core::error::Error + 'static)> {
    core::iter::successors(Some(error), |error| error.source())
}

/// `object_store` says only "error sending request" for a refused connection or an unknown host.
fn with_cause(error: &object_store::Error) -> String {
    let message = error.to_string();
    match sources(error).last().map(ToString::to_string) {
        Some(cause) if !message.contains(&cause) => format!("{message}: {cause}"),
        _ => message,
    }
}

impl From<tonic::Status> for Error {
    fn from(status: tonic::Status) -> Self {
        Self::Cluster(status)
    }
}

impl From<client::Error> for Error {
    fn from(error: client::Error) -> Self {
        Self::Cluster(error.to_status())
    }
}
