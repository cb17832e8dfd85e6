//! Checks the contents of snapshots (R26).
//!
//! Checked from the moment an engine reports a snapshot as taken:
//! - On every replica, the snapshot contains all writes that were acknowledged by then.
//! - A clone of it has the same data on every replica that joins the ISR, and at the end of the run.
//! - A revert to it is in every intact replica when Raft records it. It starts a new block history, to
//!   which the other checkers then hold the volume.
//! - At the end of the run, every extent of a pool is free or belongs to a replica.
//! - It never changes, whatever is written, lost or torn later. It is compared on each replica that
//!   Raft adds to its record, and on all of them at the end of the run.
//!
//! Not checked: replicas whose daemon is not running or whose disk failed, and blocks with injected
//! bit rot or the marker of a lost block.

mod state;

pub use state::Snapshots;

use crate::counters::Counter;
use crate::node::index;
use crate::world::World;
use metadata::{Lifecycle, Replica, ReplicaState, SnapshotState, State, Volume};
use state::Taken;
use std::collections::{BTreeMap, BTreeSet};
use types::{Buf, Epoch, ReplicaId, SnapshotId, VolumeId};

impl World {
    /// Checks and records a snapshot that was just taken. Writes that arrived meanwhile have not
    /// reached a disk yet.
    pub(crate) fn remember_snapshot(
        &mut self,
        id: VolumeId,
        (snapshot, epoch): (SnapshotId, Epoch),
        replicas: &[ReplicaId],
    ) {
        let Some(volume) = self.checks.volume(id) else {
            self.checks.snapshots.unreported.insert(snapshot);
            return;
        };
        let Some(state) = self.newest_state() else { return };
        // An engine that was frozen may report a snapshot of a superseded epoch. Raft rejects that.
        let Some(record) = state.volumes.get(&id).filter(|record| record.epoch == epoch) else {
            return;
        };
        let written: Vec<u32> = self.checks.blocks[volume].written().collect();
        let mut blocks = BTreeMap::new();
        let mut newest = 0;
        for replica in replicas.iter().filter_map(|id| record.replicas.get(id)) {
            for block in &written {
                let Some(held) = self.peek_snapshot(replica, snapshot, *block) else { continue };
                if held.as_ref().is_some_and(|buf| self.is_damaged(buf)) {
                    continue;
                }
                if let Some(other) = blocks.insert(*block, held.clone())
                    && other != held
                {
                    return self.violation(format!(
                        "snapshots: block {block} of {snapshot} of volume {volume} differs between {replicas:?}"
                    ));
                }
                let found = match &held {
                    None => Ok(crate::content::Content::Whole(0)),
                    Some(buf) => {
                        self.checks.encryption.parse(buf, self.checks.families[volume], *block)
                    }
                };
                newest = found.iter().flat_map(|content| content.sectors()).fold(newest, u64::max);
                let result = found.and_then(|found| self.checks.blocks[volume].held(*block, found));
                if let Err(text) = result {
                    return self.violation(format!(
                        "snapshots: block {block} of {snapshot} of volume {volume} on node {} contains {text}",
                        replica.node
                    ));
                }
            }
        }
        self.counters.count(Counter::DetachedSnapshots, record.internal.into());
        self.checks.groups.taken(volume, snapshot, newest);
        let taken = Taken {
            volume,
            complete: blocks.len() == written.len(),
            blocks,
            replicas: BTreeSet::new(),
        };
        self.checks.snapshots.taken.insert(snapshot, taken);
    }

    /// Checks snapshots on their new replicas, or on all replicas if `all` is set.
    pub(crate) fn check_snapshots(&mut self, state: &State, all: bool) {
        match self.checks.groups.check(state) {
            Ok(groups) => self.counters.count(Counter::Groups, groups),
            Err(text) => return self.violation(text),
        }

        for record in state.snapshots.values().filter(|s| s.state == SnapshotState::Ready) {
            let snapshot = record.snapshot;
            let Some(volume) = state.volumes.get(&record.volume) else { continue };
            let Some(taken) = self.checks.snapshots.taken.get_mut(&snapshot) else {
                if self.checks.snapshots.unreported.contains(&snapshot) {
                    continue;
                }
                return self
                    .violation(format!("snapshots: {snapshot} is ready, but was never taken"));
            };
            if !all && taken.replicas == record.replicas {
                continue;
            }
            let new: Vec<ReplicaId> = match all {
                true => record.replicas.iter().copied().collect(),
                false => record.replicas.difference(&taken.replicas).copied().collect(),
            };
            taken.replicas = record.replicas.clone();
            for replica_id in new {
                self.check_snapshot_replica(volume, snapshot, replica_id);
            }
        }
    }

    /// Compares each restored volume with its snapshot. A clone that pods write to has a block
    /// history instead.
    pub(crate) fn check_restores(&mut self, state: &State, all: bool) {
        for record in state.volumes.values() {
            let Some(source) = record.source.filter(|_| record.lifecycle == Lifecycle::Live) else {
                continue;
            };
            if self.checks.volume(record.volume).is_some() {
                continue;
            }
            let Some(snapshot) = source.snapshot() else { continue };
            let is_new = |id: &&ReplicaId| all || !self.checks.snapshots.restored.contains(id);
            let in_sync: Vec<_> =
                record.isr.iter().filter(is_new).filter_map(|id| record.replicas.get(id)).collect();
            if in_sync.is_empty() {
                continue;
            }
            let Some(taken) = self.checks.snapshots.taken.get(&snapshot) else { continue };
            let blocks: Vec<(u32, Option<Buf>)> =
                taken.blocks.iter().map(|(block, held)| (*block, held.clone())).collect();
            for replica in
                in_sync.into_iter().filter(|replica| replica.state == ReplicaState::Ready)
            {
                for (block, expected) in &blocks {
                    let offset = u64::from(*block) * types::BLOCK;
                    let Some(held) = self.peek(replica.replica, replica.node, offset) else {
                        break;
                    };
                    if self.checks.snapshots.restored.insert(replica.replica) {
                        self.counters.count(Counter::Restores, 1);
                    }
                    let held = held.filter(|buf| !types::is_zeros(buf.as_slice()));
                    let corrupted = held.as_ref().is_some_and(|buf| self.is_damaged(buf));
                    let is_zeroed =
                        held.is_none() && self.checks.last_copy.was_zeroed(record.volume, *block);
                    if held != *expected && !corrupted && !is_zeroed {
                        let volume = record.volume;
                        let node = replica.node;
                        return self.violation(format!(
                            "snapshots: volume {volume} was restored from {snapshot}, but its block {block} on node {node} differs"
                        ));
                    }
                }
            }
        }
    }

    /// Follows the reverts in a newly committed record. During one, a block may have any of its values.
    pub(super) fn follow_revert(&mut self, volume: usize, record: &Volume) {
        let known = &mut self.checks.snapshots;
        let blocks = &mut self.checks.blocks[volume];
        let Some(revert) = record
            .revert
            .filter(|revert| known.reverts.insert(record.volume, *revert) != Some(*revert))
        else {
            return;
        };
        let Some(taken) =
            known.taken.get(&revert.to).filter(|_| revert.done.is_some() && !record.unconfirmed)
        else {
            return blocks.rewind();
        };
        let content = |block: u32| match taken.blocks.get(&block) {
            Some(Some(buf)) => Some((
                block,
                self.checks.encryption.parse(buf, self.checks.families[volume], block).ok()?,
            )),
            None if !taken.complete => None,
            _ => Some((block, crate::content::Content::Whole(0))),
        };
        if let Some(contents) = blocks.written().map(content).collect::<Option<Vec<_>>>() {
            *blocks = blocks.starting_from(contents);
            self.counters.count(Counter::Reverts, 1);
            for (replica, node) in self.checks.isr.members(record.volume, record.epoch) {
                if record.isr.contains(&replica) {
                    self.check_all_blocks(volume, replica, node);
                }
            }
        }
    }

    /// Checks that no pool has lost an extent. Shared extents count for each of their replicas.
    pub(crate) fn check_leaks(&mut self) {
        let leaks = |store: &store::Store| {
            let stats = store.stats();
            let owned = store.replicas().iter().map(|replica| replica.allocated).sum::<u64>();
            let others = (stats.redirect_extents + stats.bad_extents) * stats.extent_size;
            (stats.free + owned + others < stats.capacity).then_some(stats)
        };
        let leaking = self.nodes.iter().flat_map(|node| node.stores()).find_map(leaks);
        if let Some(stats) = leaking {
            self.violation(format!("snapshots: extents have leaked: {stats:?}"));
        }
    }

    fn check_snapshot_replica(
        &mut self,
        volume: &Volume,
        snapshot: SnapshotId,
        replica_id: ReplicaId,
    ) {
        let ready = |r: &&Replica| r.state == ReplicaState::Ready;
        let Some(replica) = volume.replicas.get(&replica_id).filter(ready) else { return };
        if self.nodes[index(replica.node)].store_of(replica_id).is_none() {
            return;
        }
        let Some(taken) = self.checks.snapshots.taken.get(&snapshot) else { return };
        let wrong = taken.blocks.iter().find_map(|(block, expected)| {
            let held = self.peek_snapshot(replica, snapshot, *block);
            let corrupted = matches!(&held, Some(Some(buf)) if self.is_damaged(buf));
            (!corrupted && held.as_ref() != Some(expected)).then_some((*block, held.is_none()))
        });
        if let Some((block, absent)) = wrong {
            let what = if absent { "is missing" } else { "differs" };
            let volume = taken.volume;
            self.violation(format!(
                "snapshots: block {block} of {snapshot} of volume {volume} on node {} {what}",
                replica.node
            ));
        }
    }
}
