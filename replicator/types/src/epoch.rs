//! The numbers that order attachments and writes.

use core::fmt;
use serde::{Deserialize, Serialize};

/// The fencing token that Raft grants to one attachment of a volume. A higher epoch always
/// supersedes a lower one (R2, R3).
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Epoch(pub u64);

impl Epoch {
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A window of about 30 s of writes within one epoch, as in dm-era. It is the unit of delta resync
/// (R17, R18).
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Era(pub u32);

impl Era {
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

/// An era of a specific epoch, ordered by epoch first. A region's write-intent record holds the
/// stamp of its last write (R17). The default value means "never written".
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct EraStamp {
    pub epoch: Epoch,
    pub era: Era,
}

/// Version of a volume's ISR: every change is a compare-and-set on (epoch, version) (R1).
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct IsrVersion(pub u64);

impl IsrVersion {
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}
