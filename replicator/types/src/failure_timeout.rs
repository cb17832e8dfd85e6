//! The cluster's setting for how soon a silent node is down (docs/internals/decisions/failover.md).

use crate::{LEASE, Timeouts};
use core::time::Duration;
use serde::{Deserialize, Serialize};

/// How long a node may be silent before it is down, in seconds.
///
/// Below the default, everything that a failover waits for shrinks in proportion: heartbeats, Raft
/// elections and read leases. Nodes learn of a change at different times, which is safe because each
/// lease carries its own length (R8).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailureTimeout(pub u32);

impl FailureTimeout {
    /// For idle networks on which a round trip takes a few milliseconds.
    pub const FAST: Self = Self(1);
    pub const DEFAULT: Self = Self(Timeouts::DEFAULT.node.as_secs() as u32);

    #[must_use]
    pub const fn duration(self) -> Duration {
        Duration::from_secs(self.0 as u64)
    }

    /// Adapts a `period` that suits the default. A longer timeout leaves it as it is.
    #[must_use]
    pub fn scale(self, period: Duration) -> Duration {
        period * self.0.clamp(Self::FAST.0, Self::DEFAULT.0) / Self::DEFAULT.0
    }

    /// The read lease that engines ask for. It has expired by the time that their node is down.
    #[must_use]
    pub fn lease(self) -> Duration {
        self.scale(LEASE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_follows_the_timeout_up_to_its_limit() {
        for (seconds, lease) in [(0, 1), (1, 1), (2, 2), (3, 3), (600, 3)] {
            assert_eq!(FailureTimeout(seconds).lease(), Duration::from_secs(lease));
        }
    }
}
