//! The length of the read leases that the engine asks for, and how long it relies on each (R8).

use core::time::Duration;
use types::LEASE;
use wire::Request;

/// The part of a lease that the engine relies on, counted from the time it sent the request. The rest
/// allows for clocks that run at different rates.
fn trusted_part(lease: Duration) -> Duration {
    lease * 4 / 5
}

#[derive(Debug)]
pub(super) struct LeaseLength {
    requested: Duration,
    /// The trusted part of the shortest length that this engine has ever requested.
    least_trusted: Duration,
}

impl Default for LeaseLength {
    fn default() -> Self {
        Self { requested: LEASE, least_trusted: trusted_part(LEASE) }
    }
}

impl LeaseLength {
    /// What the next ping asks for.
    pub(super) fn requested(&self) -> Duration {
        self.requested
    }

    pub(super) fn set(&mut self, length: Duration) {
        self.requested = length.min(LEASE);
        self.least_trusted = self.least_trusted.min(trusted_part(self.requested));
    }

    /// How long the engine may rely on the reply to `request`. A replica answers a ping at once, with the
    /// lease that it names. Any other reply may have come before or after any ping.
    pub(super) fn trusted(&self, request: &Request) -> Duration {
        match request {
            Request::Ping { lease } => trusted_part(*lease),
            _ => self.least_trusted,
        }
    }
}
