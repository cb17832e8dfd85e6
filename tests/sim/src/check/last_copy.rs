//! Checks that only a fault or an informed administrator destroys the last intact copy of a block (R37).
//!
//! A flushed block is watched from the moment at which a disk damages it, in every volume and snapshot,
//! until it is overwritten, deleted, or intact on all replicas. The checker reads it from the disks.
//!
//! Checked:
//! - At every commit and every round of the operator: a block that had an intact copy still has one. A
//!   replica whose pool is closed is taken to have what it had last.
//! - After the final scrub: if an in-sync replica has the block, all of them do.
//!
//! Not checked: replicas that have never been in sync or that have failed, clusters that have not finalized
//! their upgrade, and runs in which Raft logs are lost or rolled back.

mod state;

pub use state::LastCopies;

use crate::counters::Counter;
use crate::drive::DiskId;
use crate::node::index;
use crate::world::World;
use metadata::{ClusterVersion, Replica, ReplicaState, SnapshotState, State, Volume};
use state::{Place, Watched};
use std::collections::BTreeSet;
use types::{BLOCK, Buf, ReplicaId, SECTOR, VolumeId};

impl World {
    /// Watches `block` in all volumes and snapshots, because any of them may share the one that is about to
    /// be damaged.
    pub(crate) fn watch_block(&mut self, block: u32) {
        // After a power cut, the only running node may list a stale replica as in sync.
        let Some(state) = &self.committed_state() else { return };
        if !self.checks.last_copy.is_enabled || state.version < ClusterVersion::LAST_COPY {
            return;
        }
        self.check_last_copies(state);
        for record in state.volumes.values() {
            let volume = record.volume;
            let snapshots = state.snapshots_of(volume).map(|record| Some(record.snapshot));
            for snapshot in snapshots.chain([None]) {
                let place = Place { volume, snapshot, block };
                if self.exists(state, place)
                    && let Some(watched) = self.flushed_content(record, place)
                {
                    self.checks.last_copy.watched.entry(place).or_insert(watched);
                }
            }
        }
    }

    fn exists(&self, state: &State, Place { volume, snapshot, .. }: Place) -> bool {
        let Some(record) = state.volumes.get(&volume).filter(|record| record.is_replicated())
        else {
            return false;
        };
        let is_there = match snapshot {
            Some(id) => state.snapshots.get(&id).is_some_and(|s| s.state == SnapshotState::Ready),
            None => !record.is_deleted() && record.reverting_to().is_none(),
        };
        is_there && !self.checks.last_copy.given_up.contains(&volume)
    }

    /// Returns `None` if the block is being written, or if no in-sync replica can be seen to have it.
    fn flushed_content(&self, record: &Volume, place: Place) -> Option<Watched> {
        let history = self.checks.volume(record.volume).map(|volume| &self.checks.blocks[volume]);
        if place.snapshot.is_none() && history.is_some_and(|blocks| !blocks.is_settled(place.block))
        {
            return None;
        }
        let mut in_sync = record.isr.iter().filter_map(|id| record.replicas.get(id));
        let content =
            in_sync.find_map(|replica| self.readable_copy(replica, place).flatten())?.clone();
        let mut watched = Watched { content, intact: BTreeSet::new() };
        self.look_at_copies(record, place, &mut watched);
        Some(watched)
    }

    /// Returns `None` if the replica's pool is closed, and `Some(None)` if the block is bad or unallocated.
    fn readable_copy(&self, replica: &Replica, place: Place) -> Option<Option<&Buf>> {
        let (store, disk) = self.nodes[index(replica.node)].store_of(replica.replica)?;
        let stored = store.locate(replica.replica, place.snapshot, u64::from(place.block) * BLOCK);
        let readable = stored.flatten().filter(|at| !disk.is_unreadable(at.offset));
        let found = readable.and_then(|at| disk.block(at.offset));
        Some(found.filter(|buf| !self.is_damaged(buf) && !types::is_zeros(buf.as_slice())))
    }

    /// Whether a fault has destroyed the whole replica.
    fn is_destroyed_replica(&self, replica: &Replica) -> bool {
        let node = &self.nodes[index(replica.node)];
        replica.state == ReplicaState::Failed
            || !node.member
            || node.pool_dead
            || !self.checks.isr.is_undamaged(replica.replica)
    }

    /// Updates the replicas that have the block. Returns false if Holdfast has destroyed the last one.
    fn look_at_copies(&self, record: &Volume, place: Place, watched: &mut Watched) -> bool {
        for replica in record.replicas.values() {
            if self.is_destroyed_replica(replica) {
                watched.intact.remove(&replica.replica);
            }
        }
        let before = std::mem::take(&mut watched.intact);
        for replica in record.replicas.values() {
            let has_been_in_sync = !replica.is_new() || record.isr.contains(&replica.replica);
            if replica.state != ReplicaState::Ready
                || !has_been_in_sync
                || self.is_destroyed_replica(replica)
            {
                continue;
            }
            let is_intact = match self.readable_copy(replica, place) {
                Some(found) => found == Some(&watched.content),
                None => before.contains(&replica.replica),
            };
            if is_intact {
                watched.intact.insert(replica.replica);
            }
        }
        before.is_empty() || !watched.intact.is_empty()
    }

    /// Looks at all watched blocks, and returns one whose last copy is gone.
    fn look_at_watched(&mut self, state: &State) -> Option<Place> {
        let mut all = std::mem::take(&mut self.checks.last_copy.watched);
        let mut destroyed = None;
        let mut last_copies = 0;
        all.retain(|place, watched| {
            let Some(record) =
                state.volumes.get(&place.volume).filter(|_| self.exists(state, *place))
            else {
                return false;
            };
            let was_outside_isr =
                !watched.intact.is_empty() && watched.intact.is_disjoint(&record.isr);
            if !self.look_at_copies(record, *place, watched) {
                destroyed = Some(*place);
            }
            last_copies += u64::from(was_outside_isr && !watched.intact.is_disjoint(&record.isr));
            watched.intact.len() < record.replicas.len()
        });
        self.checks.last_copy.watched = all;
        self.counters.count(Counter::SuppliedBlocks, last_copies);
        destroyed
    }

    pub(crate) fn check_last_copies(&mut self, state: &State) {
        if let Some(Place { volume, snapshot, block }) = self.look_at_watched(state) {
            let name = &state.volumes[&volume].name;
            self.violation(format!(
                "last copy: no replica has block {block} of volume {name} (snapshot {snapshot:?}) any more, but no fault has destroyed it (R37)"
            ));
        }
    }

    /// Called when a fault has damaged a disk, or a pool has been opened with what a crash has left of it.
    pub(crate) fn disk_has_changed(&mut self, at: DiskId) {
        let Some(store) = self.store(at) else { return };
        let here: BTreeSet<ReplicaId> = store.replicas().iter().map(|info| info.replica).collect();
        for watched in self.checks.last_copy.watched.values_mut() {
            watched.intact.retain(|replica| !here.contains(replica));
        }
        if let Some(state) = self.committed_state() {
            self.check_last_copies(&state);
        }
    }

    /// Called after a scrub of all volumes, when no fault is left.
    pub(crate) fn check_repairs(&mut self, state: &State) {
        self.check_last_copies(state);
        for (place, watched) in &self.checks.last_copy.watched {
            let record = &state.volumes[&place.volume];
            let is_scrubbed = self.checks.volume(place.volume).is_some();
            if is_scrubbed
                && !watched.intact.is_disjoint(&record.isr)
                && !self.is_on_all_in_sync(record, *place, watched)
            {
                return self.violation(format!(
                    "last copy: {place:?} was not repaired from {:?}",
                    watched.intact
                ));
            }
        }
    }

    /// A replica whose disk was once swapped is never listed as intact, but it must be repaired too.
    fn is_on_all_in_sync(&self, record: &Volume, place: Place, watched: &Watched) -> bool {
        let unlisted = record.isr.difference(&watched.intact);
        unlisted
            .filter_map(|id| record.replicas.get(id))
            .all(|replica| self.readable_copy(replica, place).flatten() == Some(&watched.content))
    }

    /// Called when the engine on node `n` is to accept the loss of the block at `offset`. It writes zeros
    /// there if the block is still lost.
    pub(crate) fn may_be_zeroed(&mut self, n: usize, id: VolumeId, offset: u64) {
        let block = (offset / BLOCK) as u32;
        self.checks.last_copy.zeroed.insert(Place { volume: id, snapshot: None, block });
        let Some(volume) = self.checks.volume(id) else { return };
        let Some(epoch) = self.engine_epoch(n, id) else { return };
        let io = self.new_io_id();
        let sectors = (offset / SECTOR) as u32..((offset + BLOCK) / SECTOR) as u32;
        self.checks.blocks[volume].write_begins(io.0, sectors, true, epoch);
        self.counters.count(Counter::AcceptedBlocks, 1);
    }
}
