//! The timeline of a failover. Its steps are stored as events, so that every node reports the same
//! timeline no matter which node observed a step. No decision depends on them.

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
