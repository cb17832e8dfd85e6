//! Checks that write-intent records cover everything that a resync must compare (R17, R19).
//!
//! Checked whenever a replica joins the ISR, an epoch is activated or a daemon starts: each block
//! that differs between an intact in-sync replica and a stale one is in a region whose write-intent
//! record, on either replica, is newer than the stale replica's last closed era. (A resync starts
//! from the lower last closed era of the two, but the source's can advance at any time.)
//!
//! Checked when a resync ends: its target has a record for each region that the in-sync replicas wrote in an
//! earlier epoch, even if there was nothing to copy. It may later be the source for a third replica.
//!
//! Not checked: replicas whose daemon is not running or whose disk failed, and blocks with injected
//! bit rot.

use crate::node::index;
use crate::world::World;
use metadata::{ReplicaState, Volume};
use types::{BLOCK, Epoch, EraStamp, NodeId, REGION, ReplicaId, VolumeId};

/// The last write of a client that an engine has sent to a region.
#[derive(Debug)]
pub(crate) struct SentWrite {
    pub stamp: EraStamp,
    pub offset: u64,
    pub first_block: Vec<u8>,
}

impl World {
    /// Called when node `n` has opened its pool.
    pub(crate) fn check_returned(&mut self, n: usize) {
        let Some(state) = self.newest_state() else { return };
        let here = self.nodes[n].id;
        let volumes: Vec<Volume> =
            state.replicas_on(here).map(|(volume, _)| volume.clone()).collect();
        for record in volumes {
            let Some(volume) = self.checks.volume(record.volume) else { continue };
            let intact = self.checks.isr.members(record.volume, record.epoch);
            self.check_resync_sets(volume, &record, &intact);
        }
    }

    pub(super) fn check_resync_sets(
        &mut self,
        volume: usize,
        record: &Volume,
        intact: &[(ReplicaId, NodeId)],
    ) {
        let behind = record.replicas.values().filter(|replica| {
            replica.state == ReplicaState::Ready
                && !record.isr.contains(&replica.replica)
                && !self.checks.isr.has_failed(replica.replica)
        });
        let behind: Vec<_> = behind.map(|replica| (replica.replica, replica.node)).collect();
        let missed = behind.iter().find_map(|target| {
            let found = |source| Some((source, self.first_missed(volume, source, *target)?));
            intact.iter().find_map(|source| found(*source)).map(|found| (found, target))
        });
        if let Some((((source, _), block), (target, node))) = missed {
            self.violation(format!(
                "intents: a resync of {target} on node {node} from {source} would skip block {block} of volume {volume}, which differs"
            ));
        }
    }

    /// Called when the engine of `epoch` has resynced `target`.
    pub(super) fn check_inherited_intents(
        &mut self,
        volume: VolumeId,
        epoch: Epoch,
        target: ReplicaId,
    ) {
        // An attach may also choose a source that has lost power, if it had nothing to lose.
        let (mut members, others) = self.checks.isr.intact(volume, epoch).unwrap_or_default();
        members.extend(others.into_iter().filter(|(replica, _)| *replica != target));
        let Some(node) = self.nodes.iter().find(|node| node.store_of(target).is_some()) else {
            return;
        };
        let Some(info) = node.replicas().find(|info| info.replica == target) else { return };
        let missing = (0..info.size.div_ceil(REGION) as u32).find(|region| {
            let Some(sent) = self.checks.last_writes.get(&(volume, *region)) else { return false };
            sent.stamp.epoch < epoch
                && sent.stamp > info.last_closed
                && self.intent((target, node.id), *region) < sent.stamp
                && !members.is_empty()
                && members.iter().all(|member| self.has_received(*member, sent))
        });
        if let Some(region) = missing {
            self.violation(format!(
                "intents: {target} is resynced, but has no record of the last write to region {region}"
            ));
        }
    }

    /// A write may have reached no member. The record alone does not tell, because hot zones get theirs in advance.
    fn has_received(&self, (replica, node): (ReplicaId, NodeId), write: &SentWrite) -> bool {
        let stored = self.peek(replica, node, write.offset).flatten();
        stored.is_some_and(|block| block.as_slice() == write.first_block)
            && self.intent((replica, node), (write.offset / REGION) as u32) >= write.stamp
    }

    /// The stamp of a region's write-intent record, or the lowest one if that is unknown.
    fn intent(&self, (replica, node): (ReplicaId, NodeId), region: u32) -> EraStamp {
        let mut stores = self.nodes[index(node)].stores();
        stores.find_map(|store| store.intent(replica, region)).unwrap_or_default()
    }

    /// The first block that differs but that a resync would not compare.
    fn first_missed(
        &self,
        volume: usize,
        source: (ReplicaId, NodeId),
        target: (ReplicaId, NodeId),
    ) -> Option<u32> {
        let closed = self.nodes[index(target.1)]
            .replicas()
            .find(|info| info.replica == target.0)?
            .last_closed;
        // The era with which a clone starts does not count.
        let above = if closed.epoch == Epoch(0) { EraStamp::default() } else { closed };
        // Returns `None` for a block with bit rot, or one that cannot be inspected.
        let held = |(replica, node): (ReplicaId, NodeId), block: u32| {
            let buf = self.peek(replica, node, u64::from(block) * BLOCK)?;
            let is_damaged = buf.as_ref().is_some_and(|buf| self.is_damaged(buf));
            (!is_damaged).then_some(buf.filter(|buf| !types::is_zeros(buf.as_slice())))
        };
        self.checks.blocks[volume].written().find(|block| {
            let region = (u64::from(*block) * BLOCK / REGION) as u32;
            let compared = self.intent(source, region).max(self.intent(target, region)) > above;
            let differs = || match (held(source, *block), held(target, *block)) {
                (Some(here), Some(there)) => here != there,
                _ => false,
            };
            !compared && differs()
        })
    }
}
