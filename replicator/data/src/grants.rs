//! The check that Raft granted an epoch to a node, made before that node may use the epoch on a
//! local replica.

use core::fmt;
use types::Epoch;
use wire::Hello;

/// A view of the epochs that Raft has granted.
pub trait Grants: Send + Sync {
    /// Called on the data thread, once for each session. It must not block.
    fn judge(&self, hello: &Hello) -> Verdict;
}

impl fmt::Debug for dyn Grants {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Grants")
    }
}

/// Whether a remote node may open a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The session is passed to the store, which applies its own rules (R3, R11).
    Admit,
    /// As [`Self::Admit`], but a later verdict may close the session.
    AdmitForNow,
    /// The session waits for a later verdict.
    Hold,
    /// The session's epoch is over. The value is the volume's current epoch.
    Superseded(Epoch),
    /// The session's node was never granted that epoch.
    NotGranted,
    /// The session's node is not a member, or may not read this volume's snapshots.
    NotPermitted,
}

impl Verdict {
    /// Whether no later verdict will follow.
    #[must_use]
    pub const fn is_final(self) -> bool {
        !matches!(self, Self::AdmitForNow | Self::Hold)
    }
}
