//! How long a failover takes on a Kubernetes cluster, and the flags that shorten it.

use core::fmt;

/// A command-line flag of a control plane component.
#[derive(Clone, Copy, Debug)]
pub struct Flag {
    name: &'static str,
    value: &'static str,
}

impl fmt::Display for Flag {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}={}", self.name, self.value)
    }
}

/// For the controller manager and the scheduler.
pub const LEASE_FLAGS: [Flag; 3] = [
    Flag { name: "leader-elect-lease-duration", value: "5s" },
    Flag { name: "leader-elect-renew-deadline", value: "4s" },
    Flag { name: "leader-elect-retry-period", value: "500ms" },
];
/// For etcd. They are its own defaults.
pub const ETCD_FLAGS: [Flag; 2] = [
    Flag { name: "heartbeat-interval", value: "100" },
    Flag { name: "election-timeout", value: "1000" },
];
