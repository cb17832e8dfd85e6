//! Finds the replicas that may have the last intact copy of a block.

use crate::state::{Replica, ReplicaState, Volume};

impl Volume {
    /// The replicas outside the ISR that have been in it, and whose data still exist.
    pub fn former_members(&self) -> impl Iterator<Item = &Replica> {
        self.replicas.values().filter(|replica| self.is_former_member(replica))
    }

    fn is_former_member(&self, replica: &Replica) -> bool {
        replica.state == ReplicaState::Ready
            && !replica.is_new()
            && !self.isr.contains(&replica.replica)
    }
}
