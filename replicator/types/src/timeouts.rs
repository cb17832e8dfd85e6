//! The time limits that decide when a node, a replica or an I/O has failed.
//!
//! They only affect how long an outage is waited for. Safety rests on seals and leases (R3, R8),
//! so nodes with different timeouts can work together.

use core::ops::RangeInclusive;
use core::time::Duration;
use thiserror::Error;

/// The accepted I/O timeouts of a node or a volume, in seconds.
pub const IO_TIMEOUT_SECONDS: RangeInclusive<u64> = 10..=86_400;
const MAX_NODE_SECONDS: u64 = 600;

/// The failure timeouts of one node (docs/reference/timeouts.md).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timeouts {
    /// A replica is unreachable once nothing has been received from it for this long.
    pub link: Duration,
    /// A node is down, and its volumes may be fenced, once it has sent no heartbeat for this long.
    /// The cluster's [`crate::FailureTimeout`] overrides it.
    pub node: Duration,
    /// A replica leaves the ISR once its disk has held up writes for this long without progress,
    /// while the disk of another replica works.
    pub disk: Duration,
    /// After an outage of the whole cluster, how much longer nodes and replicas may take to return.
    /// The ports of a switch do not come up at the same time.
    pub reconnect: Duration,
    /// An I/O that has waited this long fails its volume. A volume can override it.
    pub io: Duration,
}

/// A timeout is out of range, or contradicts another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error(
    "{name}_timeout_seconds = {seconds} is invalid; accepted: {min} to {max}, because {reason}"
)]
pub struct InvalidTimeout {
    /// The field of [`Timeouts`].
    pub name: &'static str,
    pub seconds: u64,
    pub min: u64,
    pub max: u64,
    pub reason: &'static str,
}

impl Timeouts {
    pub const DEFAULT: Self = Self {
        link: Duration::from_secs(2),
        node: Duration::from_secs(3),
        disk: Duration::from_secs(6),
        reconnect: Duration::from_secs(10),
        io: Duration::from_secs(300),
    };

    /// Checks the ranges of the timeouts and the relations between them, in whole seconds.
    ///
    /// # Errors
    /// The first timeout that is invalid, given those before it.
    pub fn check(self) -> Result<Self, InvalidTimeout> {
        let check = |name, value: Duration, min, max, reason| {
            let seconds = value.as_secs();
            let error = InvalidTimeout { name, seconds, min, max, reason };
            if (min..=max).contains(&seconds) { Ok(seconds) } else { Err(error) }
        };
        let reason = "two pings must fit into it, and TCP closes a silent connection after 10 s";
        let link = check("link", self.link, 2, 9, reason)?;
        let reason = "it must exceed link_timeout_seconds, or an outage would move pods before it affects replicas";
        let node = check("node", self.node, link + 1, MAX_NODE_SECONDS, reason)?;
        let reason = "it takes 3 s to learn whether the other replicas' disks have stalled too";
        let disk = check("disk", self.disk, 4, 600, reason)?;
        let reason = "a node that died during an outage is not failed over for this long";
        let reconnect = check("reconnect", self.reconnect, 0, 600, reason)?;
        let reason = "it must exceed the node, disk and reconnect timeouts together, or I/O would fail before a replica can be dropped";
        let min = (node + disk + reconnect + 1).max(*IO_TIMEOUT_SECONDS.start());
        check("io", self.io, min, *IO_TIMEOUT_SECONDS.end(), reason)?;
        Ok(self)
    }

    /// The longest node timeout with which a replica is still dropped before I/O fails.
    #[must_use]
    pub fn longest_node_timeout(&self) -> Duration {
        let rest = self.disk + self.reconnect + Duration::from_secs(1);
        self.io.saturating_sub(rest).min(Duration::from_secs(MAX_NODE_SECONDS))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_timeout_is_checked_against_the_others() {
        for (seconds, expected) in [
            ([2, 3, 6, 10, 300], None),
            ([9, 10, 4, 0, 15], None),
            ([1, 3, 6, 10, 300], Some(("link", 2))),
            ([10, 30, 6, 10, 300], Some(("link", 2))),
            ([5, 5, 6, 10, 300], Some(("node", 6))),
            ([2, 3, 3, 10, 300], Some(("disk", 4))),
            ([2, 3, 6, u64::MAX, 300], Some(("reconnect", 0))),
            ([2, 60, 60, 10, 130], Some(("io", 131))),
            ([2, 3, 4, 0, 9], Some(("io", 10))),
        ] {
            let [link, node, disk, reconnect, io] = seconds.map(Duration::from_secs);
            let error = Timeouts { link, node, disk, reconnect, io }.check().err();
            assert_eq!(error.map(|error| (error.name, error.min)), expected, "{seconds:?}");
        }
    }
}
