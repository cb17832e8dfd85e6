//! What the data thread asks before another node may use an epoch at a copy here.

use core::fmt;
use types::Epoch;
use wire::Hello;

/// Who knows what Raft has granted.
pub trait Grants: Send {
    /// Called on the data thread, once for each session: it must not wait.
    fn judge(&self, hello: &Hello) -> Verdict;
}

impl fmt::Debug for dyn Grants {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Grants")
    }
}

/// What becomes of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The store gets it, and applies its own rules (R3, R11).
    Admit,
    /// Likewise, until the next verdict.
    AdmitForNow,
    /// It waits for the next verdict.
    Hold,
    /// Its epoch is over; this is the volume's.
    Superseded(Epoch),
    /// Its node never had that epoch.
    NotGranted,
}

impl Verdict {
    /// Whether no other one follows.
    #[must_use]
    pub const fn is_final(self) -> bool {
        !matches!(self, Self::AdmitForNow | Self::Hold)
    }
}
