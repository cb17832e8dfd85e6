//! The dirty bitmap and sync points (R19, docs/internals/decisions/resync.md).

use store::{Admin, SessionId};
use types::{BLOCK, DIRTY_CHUNK, Epoch, Era};
use wire::{Reply, Request, Role, SyncPoint};

use crate::node::{MIB, Node, filled, replica};

struct Replica {
    node: Node,
    session: SessionId,
}

impl Replica {
    fn on(mut node: Node, n: u8, epoch: u64) -> Self {
        node.create(n, 4 * MIB);
        let (session, _) = node.attach(n, epoch, Role::Engine);
        Self { node, session }
    }

    fn new() -> Self {
        Self::on(Node::new(32 * MIB), 1, 1)
    }

    fn ask(&mut self, request: Request) {
        assert_eq!(self.node.ask(self.session, request), Reply::Done);
    }

    fn write(&mut self, offset: u64, len: u64) {
        assert_eq!(self.node.write(self.session, offset, filled(len, 7), 1), Reply::Done);
    }

    fn points(&mut self, numbers: &[u32]) {
        numbers.iter().for_each(|&number| self.ask(Request::SyncPoint { number }));
    }

    fn dirty(&mut self, first: u32) -> (Option<SyncPoint>, Vec<(u32, u64)>) {
        match self.node.ask(self.session, Request::Dirty { first }) {
            Reply::Dirty { since, regions, next: None } => (since, regions),
            other => panic!("{other:?}"),
        }
    }
}

fn point(number: u32) -> Option<SyncPoint> {
    Some(SyncPoint { epoch: Epoch(1), number })
}

#[test]
fn write_is_rounded_to_chunks_and_cleared_by_the_second_sync_point() {
    let mut replica = Replica::new();
    replica.write(DIRTY_CHUNK - BLOCK, 2 * BLOCK);
    replica.points(&[1]);
    replica.write(2 * MIB - BLOCK, 2 * BLOCK);
    assert_eq!(replica.dirty(0), (None, vec![(0, 0b11), (1, 1 << 63), (2, 1)]));
    replica.points(&[2]);
    assert_eq!(replica.dirty(0), (point(2), vec![(1, 1 << 63), (2, 1)]));
    assert_eq!(replica.dirty(2), (point(2), vec![(2, 1)]));
    replica.points(&[3]);
    assert_eq!(replica.dirty(0), (point(3), vec![]));
}

#[test]
fn bitmap_is_complete_after_two_consecutive_points_without_a_restart() {
    let mut replica = Replica::new();
    replica.points(&[1, 2, 4]);
    assert_eq!(replica.dirty(0).0, None);
    replica.points(&[5]);
    let mut replica = Replica::on(replica.node, 1, 1);
    assert_eq!(replica.dirty(0).0, point(5), "a new session");
    let mut replica = Replica::on(replica.node.restart(1), 1, 1);
    replica.points(&[6]);
    assert_eq!(replica.dirty(0).0, None, "a new process");
}

#[test]
fn a_discard_changes_what_was_allocated_and_a_mark_lists_its_regions() {
    let mut replica = Replica::new();
    replica.write(MIB, MIB);
    replica.points(&[1, 2]);
    replica.ask(Request::Discard { offset: 0, len: MIB + DIRTY_CHUNK + BLOCK, era: Era(1) });
    replica.ask(Request::WriteZeroes { offset: 2 * MIB - BLOCK, len: MIB, era: Era(1) });
    replica.ask(Request::MarkIntent { offset: 3 * MIB, len: MIB, era: Era(1) });
    assert_eq!(replica.dirty(0).1, [(1, 0b11 | 1 << 63), (3, 1)]);
}

#[test]
fn a_new_replica_inherits_nothing_of_a_deleted_one() {
    let mut old = Replica::new();
    old.points(&[1, 2]);
    old.write(0, BLOCK);
    old.node.admin(Admin::DeleteReplica { replica: replica(1) }).unwrap();
    assert_eq!(Replica::on(old.node, 2, 1).dirty(0), (None, vec![]));
}
