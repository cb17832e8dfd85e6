//! Direct inspection of disks for the checkers, without simulated I/O.

use crate::node::index;
use crate::world::World;
use types::SnapshotId;

impl World {
    /// The block of `replica` at volume offset `offset`. Returns `None` if the daemon is not
    /// running or has no such replica, and `Some(None)` for zeros.
    pub(crate) fn peek(
        &self,
        replica: types::ReplicaId,
        node: types::NodeId,
        offset: u64,
    ) -> Option<Option<types::Buf>> {
        self.look(replica, node, None, offset).map(Option::<&types::Buf>::cloned)
    }

    /// Like [`Self::peek`], for a block of a snapshot.
    pub(crate) fn peek_snapshot(
        &self,
        replica: &metadata::Replica,
        snapshot: SnapshotId,
        block: u32,
    ) -> Option<Option<types::Buf>> {
        let offset = u64::from(block) * types::BLOCK;
        let held = self.look(replica.replica, replica.node, Some(snapshot), offset)?;
        // An allocated block of zeros equals an unallocated one.
        Some(held.filter(|buf| !types::is_zeros(buf.as_slice())).cloned())
    }

    fn look(
        &self,
        replica: types::ReplicaId,
        node: types::NodeId,
        snapshot: Option<SnapshotId>,
        offset: u64,
    ) -> Option<Option<&types::Buf>> {
        let (store, disk) = self.nodes[index(node)].store_of(replica)?;
        let at = store.locate(replica, snapshot, offset)?;
        Some(at.and_then(|at| disk.block(at.offset)))
    }
}
