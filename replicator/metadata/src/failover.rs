//! The timeline of a failover. Its steps are stored as events, so that every node reports the same
//! timeline no matter which node observed a step. No decision depends on them.

use core::fmt;
use serde::{Deserialize, Serialize};

/// The steps that move a volume from a node that is down to another node, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum FailoverStep {
    /// The leader received the node's last heartbeat.
    LastHeartbeat,
    /// Raft committed that the node is down.
    Down,
    /// Raft committed the fence.
    Fenced,
    /// A surviving replica was sealed (R7).
    Sealed,
    /// The workload started to move. In Kubernetes, its pod was deleted.
    Moved,
    /// The volume was attached to another node.
    Attached,
    /// The first write on the new node was acknowledged.
    Written,
}

impl FailoverStep {
    /// The name of the step's event kind.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::LastHeartbeat => "failover_last_heartbeat",
            Self::Down => "failover_down",
            Self::Fenced => "failover_fenced",
            Self::Sealed => "failover_sealed",
            Self::Moved => "failover_moved",
            Self::Attached => "failover_attached",
            Self::Written => "failover_written",
        }
    }
}

impl fmt::Display for FailoverStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
