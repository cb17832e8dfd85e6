//! Bad sectors and bit rot in the data of volumes and snapshots. Both stay until the block is written, on
//! whichever replicas they hit, so a block can be lost for real.

use super::{Rotten, WeakBlock};
use crate::clock::MS;
use crate::drive::DiskId;
use crate::node::Node;
use crate::plan::Theme;
use crate::rng::Rng;
use crate::world::World;
use metadata::{Replica, SnapshotState, State, Volume};
use types::{BLOCK, Buf, ReplicaId, SECTOR, SnapshotId};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Damage {
    Unreadable,
    /// One bit is flipped.
    Rot,
}

impl World {
    /// Damages blocks of the in-sync replicas on a disk. Returns false if it has none to damage.
    pub(super) fn damage(&mut self, at: DiskId, pick: u64, damage: Damage) -> bool {
        let Some(state) = self.newest_state() else { return false };
        let pool = self.pool_id(at);
        let mut rng = Rng::new(pick, 2);
        let mut done = false;
        for record in state.volumes.values() {
            let Some(volume) = self.checks.volume(record.volume) else { continue };
            let mut in_sync = record.isr.iter().filter_map(|id| record.replicas.get(id));
            let Some(replica) = in_sync.find(|replica| replica.pool == pool) else { continue };
            let written: Vec<u32> = self.checks.blocks[volume].written().collect();
            let is_widespread = self.plan.theme != Theme::BadSectors && rng.one_in(3);
            for _ in 0..rng.between(1, if is_widespread { 60 } else { 6 }) {
                let Some(block) = rng.pick(&written) else { continue };
                let snapshot = pick_version(&state, record, &mut rng);
                if !self.damage_block(&state, at, (replica.replica, snapshot), block, damage) {
                    continue;
                }
                done = true;
                // Otherwise most of these blocks would be overwritten before a client reads them.
                if damage == Damage::Rot
                    && let Some(client) = self.operator.volumes[volume].owner
                    && self.nodes[self.clients[client].node].is_running(self.now)
                {
                    self.submit_extra(client, Some((block, 1)));
                }
            }
        }
        done
    }

    /// Damages one block of a replica on the disk `at`, or of a snapshot of it. Returns false if it is not
    /// stored there, or if no rule would hold for it.
    pub(crate) fn damage_block(
        &mut self,
        state: &State,
        at: DiskId,
        (replica, snapshot): (ReplicaId, Option<SnapshotId>),
        block: u32,
        damage: Damage,
    ) -> bool {
        // Nothing can notice damage between the last read of a block and the deletion of its other copy.
        // A seeded replica has yet to be read.
        let counts = |other: &&Replica| other.replica != replica || other.seed.is_none();
        let has_surplus = |record: &Volume| {
            record.replicas.values().filter(counts).count() > record.repl as usize
        };
        let pool = self.pool_id(at);
        let is_here = |record: &&Volume| record.replicas.values().any(|r| r.pool == pool);
        if state.volumes.values().filter(is_here).any(has_surplus) {
            return false;
        }
        let Some(store) = self.store(at) else { return false };
        let Some(Some(place)) = store.locate(replica, snapshot, u64::from(block) * BLOCK) else {
            return false;
        };
        // Without a checksum, bit rot cannot be detected (docs/internals/tests/damage.md).
        let is_detectable = place.trusted && self.drive(at).disk.is_verified(store, place.offset);
        let good = self.drive(at).disk.block(place.offset).cloned();
        if damage == Damage::Rot
            && (!is_detectable || good.as_ref().is_some_and(|buf| self.is_damaged(buf)))
        {
            return false;
        }

        self.watch_block(block);
        if damage == Damage::Unreadable {
            self.drive_mut(at).disk.make_unreadable(place.offset);
        } else {
            let bit = self.rng.bits();
            if !self.drive_mut(at).disk.rot(place.offset, bit) {
                return false;
            }
            let bad = self.drive(at).disk.block(place.offset).cloned();
            if let Some(bad) = bad {
                self.remember_rot(Rotten { disk: at, good, bad });
            }
        }
        self.disk_has_changed(at);
        true
    }

    /// Sometimes lets a read fail, which a local engine has just sent to `replica`. The engine then
    /// turns to a replica that may lack an acknowledged write (R28).
    pub(crate) fn weaken_block(&mut self, n: usize, replica: ReplicaId, offset: u64) {
        if self.healing || !self.rng.one_in(4) {
            return;
        }
        self.weak_block = self.disks(n).find_map(|at| {
            let place = self.store(at)?.locate(replica, None, offset)??;
            // The store repeats a failed read once, block by block.
            Some(WeakBlock {
                disk: at,
                offset: place.offset,
                failures: 2,
                until: self.now + 50 * MS,
            })
        });
    }

    /// Whether the read that starts at `offset` of a disk meets the weak block, and so must fail.
    pub(crate) fn meets_weak_block(&mut self, at: DiskId, offset: u64) -> bool {
        let weak = self.weak_block.take_if(|weak| weak.disk == at && weak.offset == offset);
        // The read that it was meant for may never have reached the disk.
        let Some(weak) = weak.filter(|weak| self.now < weak.until && !self.healing) else {
            return false;
        };
        self.weak_block =
            (weak.failures > 1).then(|| WeakBlock { failures: weak.failures - 1, ..weak });
        true
    }

    /// Undoes bit rot in blocks whose checksum is unknown after a restart, because the store cannot
    /// detect it (docs/internals/tests/damage.md).
    pub(crate) fn repair_unverified(&mut self, at: DiskId) {
        let Node { process: Some(process), drives, .. } = &mut self.nodes[at.node] else { return };
        let Some(store) = process.threads.store(at.number) else { return };
        for Rotten { good, bad, .. } in self.corrupted.iter().filter(|rotten| rotten.disk == at) {
            drives[at.number]
                .disk
                .replace(bad, good, |disk, offset| !disk.is_verified(store, offset));
        }
    }

    /// Whether `found` is a block with injected bit rot, or is marked as lost.
    pub(crate) fn is_damaged(&self, found: &Buf) -> bool {
        let mut sectors = found.as_slice().chunks_exact(SECTOR as usize);
        sectors.any(|sector| store::lost_block_offset(sector).is_some())
            || self.corrupted.iter().any(|corrupted| corrupted.bad == *found)
    }
}

/// Usually the head, and otherwise a snapshot.
fn pick_version(state: &State, record: &Volume, rng: &mut Rng) -> Option<SnapshotId> {
    let ready = state.snapshots_of(record.volume).filter(|s| s.state == SnapshotState::Ready);
    let snapshots: Vec<SnapshotId> = ready.map(|snapshot| snapshot.snapshot).collect();
    rng.pick(&snapshots).filter(|_| rng.one_in(4))
}
