//! Identifies a run of a daemon and a boot of a host.

use crate::{BootId, EngineInstance, NodeId, ReplicaId};
use serde::{Deserialize, Serialize};

/// One run of a node's daemon. When it exits, its engines can no longer answer reads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Process {
    pub node: NodeId,
    /// The boot id of the host.
    pub boot: BootId,
    /// Unique for each start of the daemon.
    pub run: EngineInstance,
}

impl Process {
    /// Whether the existence of `self` proves that `other` has exited.
    ///
    /// A daemon starts only after it has locked its node's data directory, and the kernel releases
    /// that lock only when the previous daemon's last thread is gone. A different boot id proves
    /// nothing, because the machine may have been cloned.
    #[must_use]
    pub fn succeeds(&self, other: &Self) -> bool {
        (self.node, self.boot) == (other.node, other.boot) && self.run != other.run
    }
}

/// A replica that its engine has found to be in sync.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InSync {
    pub replica: ReplicaId,
    /// The boot id of its host at that time. After a reboot the replica may have lost unflushed
    /// writes (R9).
    pub boot: BootId,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_another_run_on_the_same_boot_of_the_node_is_a_successor() {
        let process = |node, boot, run| Process {
            node: NodeId(node),
            boot: BootId::from_bytes([boot; 16]),
            run: EngineInstance::from_bytes([run; 16]),
        };
        let old = process(1, 1, 1);
        for (new, succeeds) in [
            (process(1, 1, 2), true),
            (process(1, 1, 1), false),
            (process(1, 2, 2), false),
            (process(2, 1, 2), false),
        ] {
            assert_eq!(new.succeeds(&old), succeeds, "{new:?}");
        }
    }
}
