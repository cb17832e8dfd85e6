//! Snapshots in the model. A snapshot must keep the content that its volume had when it was
//! requested, through later writes, discards, drops, restarts and power failures.
//!
//! For every third snapshot the engine does not hold back writes until the reply, as if it had
//! aborted the snapshot. The first such write invalidates it.

use super::{Lifecycle, Model, Pending, Snapshot, State};
use crate::node::{Node, replica};
use kit::content::{BLOCK, Block, block_bytes};
use store::{Admin, Input, SessionId};
use types::SnapshotId;
use wire::{Reply, Request, Role, WireError};

impl Model {
    pub(super) fn snapshot(&mut self, at: usize) {
        let volume = &self.volumes[at];
        let requested = volume.snapshots.iter().any(|snapshot| snapshot.state == State::Requested);
        if requested || volume.blocks.iter().any(|block| block.busy) {
            return;
        }
        if volume.snapshots.len() >= 4 {
            return self.drop_snapshot(at);
        }
        let number = self.id();
        let id = SnapshotId::from_bytes(u128::from(number).to_le_bytes());
        let aborted = number.is_multiple_of(3);
        let last = self.acked(at);
        let volume = &mut self.volumes[at];
        let contents = volume.blocks.iter().map(Block::present).collect();
        volume.snapshots.push(Snapshot { id, state: State::Requested, contents });
        volume.snapshotting = !aborted;
        let size = volume.blocks.len() as u64 * BLOCK;
        let request = Request::Snapshot { snapshot: id, size };
        self.send(at, request, Pending::Snapshot { id, last, aborted });
    }

    pub(super) fn snapshot_answered(
        &mut self,
        n: u8,
        (id, aborted): (SnapshotId, bool),
        last: Vec<u64>,
        reply: Reply,
    ) {
        let volume = self.volumes.iter_mut().find(|volume| volume.n == n).unwrap();
        volume.snapshotting = false;
        if aborted && matches!(reply, Reply::Failed(WireError::Invalid { .. })) {
            return volume.snapshots.retain(|snapshot| snapshot.id != id);
        }
        assert_eq!(reply, Reply::Done);
        for (block, last) in volume.blocks.iter_mut().zip(last) {
            block.flush(last);
        }
        let taken = volume.snapshots.iter_mut().find(|snapshot| snapshot.id == id).unwrap();
        taken.state = State::Taken;
    }

    pub(super) fn drop_snapshot(&mut self, at: usize) {
        let n = self.volumes[at].n;
        let droppable = |snapshot: &&mut Snapshot| snapshot.state != State::Requested;
        let count = self.volumes[at].snapshots.iter_mut().filter(droppable).count() as u64;
        if count == 0 {
            return;
        }
        let which = self.rng.below(count) as usize;
        let chosen = self.volumes[at].snapshots.iter_mut().filter(droppable).nth(which).unwrap();
        chosen.state = State::Dropping;
        let snapshot = chosen.id;
        let op = self.node.unique();
        self.drops.insert(op, (n, snapshot));
        let admin = Admin::DropSnapshot { replica: replica(n), snapshot };
        self.node.step(Input::Admin { op, admin });
        self.collect();
    }

    /// Completes `op` if it is a snapshot deletion, and returns whether it was.
    pub(super) fn dropped(&mut self, op: u64) -> bool {
        let Some((n, id)) = self.drops.remove(&op) else { return false };
        if let Some(volume) = self.volumes.iter_mut().find(|volume| volume.n == n) {
            volume.snapshots.retain(|snapshot| snapshot.id != id);
        }
        true
    }

    /// Checks that exactly the expected snapshots of a volume exist, and that their content is
    /// correct.
    pub(super) fn check_snapshots(&mut self, at: usize, forget: bool) {
        let volume = &mut self.volumes[at];
        let n = volume.n;
        let infos = self.node.store.replicas();
        let info = infos.iter().find(|info| info.replica == replica(n)).unwrap();
        for snapshot in &volume.snapshots {
            let there = info.snapshots.contains(&snapshot.id);
            assert!(there || snapshot.state != State::Taken, "volume {n} lost {snapshot:?}");
        }
        for id in &info.snapshots {
            let known = volume.snapshots.iter().any(|snapshot| snapshot.id == *id);
            assert!(known, "volume {n}: snapshot {id} was never requested");
        }
        if forget {
            // After a restart, the snapshots that exist are durable.
            volume.snapshots.retain(|snapshot| info.snapshots.contains(&snapshot.id));
            volume.snapshots.iter_mut().for_each(|snapshot| snapshot.state = State::Taken);
            volume.snapshotting = false;
        }
        let reader = self.node.session(Node::hello(n, 0, Role::Reader)).unwrap();
        let snapshots = &self.volumes[at].snapshots;
        let all: Vec<_> = snapshots.iter().map(|s| (s.id, s.contents.len())).collect();
        for (id, count) in all {
            self.check_snapshot(at, (id, count), reader);
        }
        self.node.step(Input::Disconnected { session: reader });
    }

    fn check_snapshot(&mut self, at: usize, (id, count): (SnapshotId, usize), reader: SessionId) {
        let n = self.volumes[at].n;
        for first in (0..count).step_by(256) {
            let len = 256.min(count - first);
            let offset = first as u64 * BLOCK;
            let bytes = (len as u64 * BLOCK) as u32;
            let request = Request::ReadSnapshot { snapshot: id, offset, len: bytes };
            let seq = self.node.send(reader, request);
            let data = loop {
                self.collect_keeping(reader, seq);
                match self.node.take(reader, seq) {
                    Some(Reply::Data { data, .. }) => break data,
                    // The snapshot does not exist yet, or was already dropped.
                    Some(Reply::Failed(WireError::NoSnapshot)) => return,
                    Some(other) => panic!("volume {n}: {other:?}"),
                    None => self.complete_one(),
                }
            };
            let Some(snapshot) = self.volumes[at].snapshots.iter().find(|found| found.id == id)
            else {
                return;
            };
            for (bytes, index) in data.as_slice().chunks_exact(BLOCK as usize).zip(first..) {
                let right = block_bytes(n, index as u64, &snapshot.contents[index]);
                assert!(
                    bytes == right,
                    "volume {n} block {index} of snapshot {id} is not {:?}",
                    snapshot.contents[index]
                );
            }
        }
    }

    pub(super) fn check_any_snapshots(&mut self, at: usize) {
        if self.volumes[at].lifecycle == Lifecycle::Live {
            self.check_snapshots(at, false);
        }
    }
}
