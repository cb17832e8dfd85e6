//! Read errors that come late, and fail whole merged requests (docs/internals/decisions/repair.md).

use kit::read_errors::DELAYS;

use super::*;

const READ_ERROR: Reply = Reply::Failed(WireError::Disk { errno: 5 });

/// Like [`written`], on a desktop disk that cannot read these blocks.
fn with_bad_blocks(blocks: &[u64]) -> (Node, SessionId) {
    let (mut node, session) = written();
    node.delay_read_errors(DELAYS[2]);
    for block in blocks {
        node.fail_reads_of(stored(&node, None, *block));
    }
    (node, session)
}

fn read(block: u64) -> Request {
    Request::Read { offset: block * BLOCK, len: BLOCK as u32 }
}

fn damaged_in(reply: Reply) -> Vec<usize> {
    let Reply::Blocks(blocks) = reply else { panic!("{reply:?}") };
    (0..blocks.len()).filter(|block| !matches!(blocks[*block], Block::Verified(_))).collect()
}

fn suspect(node: &mut Node, session: SessionId) -> Option<u32> {
    let Reply::Pong { suspect, .. } = node.ask(session, Request::Ping { lease: types::LEASE })
    else {
        panic!("no pong")
    };
    suspect
}

#[test]
fn a_bad_sector_is_read_twice_from_its_discovery_to_its_repair() {
    for delay in DELAYS {
        let (mut node, session) = with_bad_blocks(&[100]);
        node.delay_read_errors(delay);
        snapshot(&mut node, session, 1);
        assert_eq!(node.ask(session, Request::Hash { offset: 0, len: MIB }), READ_ERROR);
        for version in [Some(id(1)), None] {
            assert_eq!(damaged_in(node.ask(session, request(version, None, false))), [100]);
        }
        assert_eq!(node.ask(session, read(100)), READ_ERROR);
        assert_eq!(node.ask(session, repair(Some(id(1)), 100, 1)), Reply::Done);
        assert_eq!(node.read(session, 0, MIB as u32), filled(MIB, 1));
        assert_eq!(node.failed_requests, 2);
    }
}

#[test]
fn each_further_bad_sector_of_a_check_is_read_once() {
    let (mut node, session) = with_bad_blocks(&[0, 7, 8, 255]);
    assert_eq!(damaged_in(node.ask(session, request(None, None, false))), [0, 7, 8, 255]);
    assert_eq!(node.failed_requests, 5);
}

/// New reads keep arriving on both sides of whichever block is being read again.
#[test]
fn only_the_bad_block_fails_in_whatever_order_its_neighbours_are_read() {
    for seed in 0..100 {
        let (mut node, session) = with_bad_blocks(&[3]);
        node.delay_read_errors(DELAYS[2] * (seed as u32 % 2));
        let mut rng = Rng::from_seed(seed);
        let len = 8 * BLOCK as u32;
        let check = Request::Check { snapshot: None, base: None, offset: 0, len, trust: false };
        let check = node.send(session, check);
        let mut reads = Vec::new();
        while !node.in_flight.is_empty() {
            if reads.len() < 40 && rng.one_in(2) {
                let block = rng.below(8);
                reads.push((block, node.send(session, read(block))));
            } else {
                node.complete(rng.below(node.in_flight.len() as u64) as usize);
            }
        }
        assert_eq!(damaged_in(node.take(session, check).unwrap()), [3], "{seed}");
        for (block, seq) in reads {
            assert_eq!(
                node.take(session, seq).unwrap() == READ_ERROR,
                block == 3,
                "{seed} {block}"
            );
        }
    }
}

#[test]
fn a_sector_that_recovers_is_read_again() {
    let (mut node, session) = with_bad_blocks(&[3]);
    assert_eq!(node.ask(session, read(3)), READ_ERROR);
    node.pass(300_000);
    assert_eq!(node.ask(session, Request::Read { offset: 0, len: MIB as u32 }), READ_ERROR);
    assert_eq!(node.failed_requests, 3);

    node.disk.recover_sectors();
    node.pass(300_000);
    assert_eq!(node.read(session, 0, MIB as u32), filled(MIB, 1));
}

/// A check repairs a block three times before it reports a difference (simulator seeds 556, 1511 and 2036).
#[test]
fn a_sector_that_only_the_third_repair_cures_is_readable_at_once() {
    let (mut node, session) = with_bad_blocks(&[3]);
    let offset = stored(&node, None, 3);
    for _ in 0..3 {
        node.fail_reads_of(offset);
        assert_eq!(damaged_in(node.ask(session, request(None, None, false))), [3]);
        assert_eq!(node.ask(session, repair(None, 3, 1)), Reply::Done);
    }
    assert_eq!(damaged_in(node.ask(session, request(None, None, false))), []);
}

/// A check reads a block back after its repair, and a resync after its copy. Each slow failure costs the
/// replica its place in the ISR, after which both would begin again.
#[test]
fn a_sector_that_three_writes_do_not_cure_is_not_read_after_each_further_write() {
    let (mut node, session) = with_bad_blocks(&[3]);
    let offset = stored(&node, None, 3);
    assert_eq!(node.ask(session, read(3)), READ_ERROR);
    for _ in 0..3 {
        assert_eq!(node.ask(session, repair(None, 3, 1)), Reply::Done);
        node.fail_reads_of(offset);
        assert_eq!(damaged_in(node.ask(session, request(None, None, false))), [3]);
        assert_eq!(node.write(session, 3 * BLOCK, filled(BLOCK, 1), 1), Reply::Done);
        node.fail_reads_of(offset);
        assert_eq!(node.ask(session, read(3)), READ_ERROR);
    }
    // Two reads find the sector, and one follows each of the first three writes.
    assert_eq!(node.failed_requests, 5);

    // The sector still gets each write, and is read again once its failures have expired.
    assert_eq!(node.ask(session, repair(None, 3, 1)), Reply::Done);
    node.pass(1_200_000);
    assert_eq!(node.read(session, 0, MIB as u32), filled(MIB, 1));
}

#[test]
fn a_late_error_says_nothing_about_a_block_that_was_written_meanwhile() {
    let (mut node, session) = with_bad_blocks(&[3]);
    let offset = stored(&node, None, 3);
    node.send(session, read(3));
    node.complete(0);
    node.complete_all_but(|io| matches!(io.op, DiskOp::Read { offset: at, .. } if at == offset));
    let isolated = node.hold();
    assert_eq!(node.write(session, 3 * BLOCK, filled(BLOCK, 2), 1), Reply::Done);

    node.fail_reads_of(offset);
    node.resume([isolated]);
    node.complete_all();
    node.disk.recover_sectors();
    assert_eq!(node.failed_requests, 2);
    assert_eq!(node.read(session, 3 * BLOCK, BLOCK as u32), filled(BLOCK, 2));
}

#[test]
fn damage_is_reported_to_the_engine_although_its_reader_has_left() {
    let of_backup = Request::ReadSnapshot { snapshot: id(1), offset: 0, len: MIB as u32 };
    let of_scrub = request(None, None, false);
    for (role, sent) in
        [(Role::Reader, of_backup), (Role::Engine, read(3)), (Role::Engine, of_scrub)]
    {
        let (mut node, mut session) = with_bad_blocks(&[3]);
        snapshot(&mut node, session, 1);
        if role == Role::Reader {
            session = node.session(Node::hello(1, 0, role)).unwrap();
        }
        node.send(session, sent);
        node.step(Input::Disconnected { session });

        let (session, _) = node.attach(1, 1, Role::Engine);
        assert_eq!(suspect(&mut node, session), Some(0));
        assert_eq!(node.store.suspects(), [(replica(1), 0)]);
        assert_eq!(damaged_in(node.ask(session, request(None, None, false))), [3]);
        assert_eq!((suspect(&mut node, session), node.failed_requests), (None, 2));
    }
}

#[test]
fn a_merge_loses_one_block_and_has_it_repaired() {
    let (mut node, session) = with_bad_blocks(&[19]);
    snapshot(&mut node, session, 1);
    // Three adjacent extents of 16 blocks become dense, so their bases are read together.
    for extent in 0..3 {
        assert_eq!(
            node.write(session, (extent * 16 + 4) * BLOCK, filled(11 * BLOCK, 2), 1),
            Reply::Done
        );
    }
    node.merge();
    assert_eq!((node.store.stats().merged_extents, node.failed_requests), (3, 2));
    assert_eq!(suspect(&mut node, session), Some(0));

    for version in [Some(id(1)), None] {
        assert_eq!(damaged_in(node.ask(session, request(version, None, false))), [19]);
        assert_eq!(node.ask(session, repair(version, 19, 1)), Reply::Done);
        assert_eq!(damaged_in(node.ask(session, request(version, None, false))), []);
    }
    assert_eq!(node.failed_requests, 2);
}
