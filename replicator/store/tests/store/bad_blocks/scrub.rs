//! Blocks that go bad while the pool is open.

use super::*;
use crate::node::DiskOp;

const SCRUB: u64 = 1;

fn begin_scrub(node: &mut Node) {
    node.step(Input::Admin { op: SCRUB, admin: Admin::ScrubMetadata });
}

fn finish_scrub(node: &mut Node) {
    for _ in 0..100 {
        node.complete_all();
        if let Some(result) = node.take_result(SCRUB) {
            return result.unwrap();
        }
        node.pass(50);
    }
    panic!("the scrub does not end");
}

fn scrub(node: &mut Node) -> Vec<MetadataPart> {
    node.take_events();
    begin_scrub(node);
    finish_scrub(node);
    reported(node)
}

#[test]
fn the_scrub_repairs_whatever_opening_would_miss() {
    for features in [&[][..], &[ENABLE]] {
        let mut node = used(features);
        let replicas = Restarted::on(node.disk.copy()).unwrap().replicas;
        assert_eq!(scrub(&mut node), []);
        let mut repairs = BTreeMap::<_, u32>::new();
        for block in metadata(&node).into_iter().filter(|block| !is_blank(&node, *block)) {
            for fault in Fault::ALL {
                let case = format!("{fault:?} at {block}");
                let mut node = used(features);
                fault.inject(&mut node.disk, block);
                let parts = scrub(&mut node);
                assert!(parts.len() <= 1, "{case}: {parts:?}");
                if let Some(part) = parts.first() {
                    *repairs.entry((*part, fault)).or_default() += 1;
                    assert_eq!(scrub(&mut node), [], "{case}");
                }
                // Only unused log blocks, which are written before they are needed, may still be bad.
                let mut restarted = Restarted::on(node.disk).unwrap();
                let left = reported(&restarted.node);
                assert!(left.iter().all(|part| *part == MetadataPart::Log), "{case}: {left:?}");
                restarted.node.take_events();
                restarted.assert_intact(&replicas, &case);
            }
        }
        assert_eq!(repairs.len(), 12, "six parts, two faults: {repairs:?}");
    }
}

/// The next checkpoint only appends to the body in the inactive area.
#[test]
fn the_scrub_finds_damage_in_both_checkpoints() {
    let mut node = used(&[]);
    for header in node.disk.find(b"HFCHECKP") {
        Fault::FlippedBit.inject(&mut node.disk, header + BLOCK);
        assert_eq!(scrub(&mut node), [MetadataPart::Checkpoint]);
    }
}

#[test]
fn the_damaged_copy_of_a_checksum_page_is_rewritten_first() {
    for fault in Fault::ALL {
        for copy in [0, 1] {
            let mut node = used(&[ENABLE]);
            let damaged = node.disk.find(b"HFC2")[copy];
            fault.inject(&mut node.disk, damaged);
            begin_scrub(&mut node);
            node.complete_all_but(|io| matches!(io.op, DiskOp::Write { .. }));
            while node.in_flight.is_empty() {
                node.pass(50);
                node.complete_all_but(|io| matches!(io.op, DiskOp::Write { .. }));
            }
            assert!(matches!(node.hold().op, DiskOp::Write { offset, .. } if offset == damaged));
        }
    }
}

#[test]
fn a_checksum_page_whose_second_write_was_lost_gets_it_again() {
    let mut node = used(&[ENABLE]);
    let pages = node.disk.find(b"HFC2");
    let old = node.disk.bytes(pages[0], BLOCK as usize);
    node.admin(Admin::WriteChecksums).unwrap();
    assert_ne!(node.disk.bytes(pages[0], BLOCK as usize), old);
    node.disk.edit(pages[0], BLOCK as usize).copy_from_slice(&old);
    assert_eq!(scrub(&mut node), [], "a power cut does that, so it is not reported");
    assert_eq!(node.disk.bytes(pages[0], 4096), node.disk.bytes(pages[1], 4096));
}

#[test]
fn the_scrub_leaves_another_program_s_partition_table_alone() {
    let mut node = used(&[ENABLE]);
    node.disk.edit(450, 1)[0] = 0x83;
    assert_eq!(scrub(&mut node), []);
    assert_eq!(node.disk.bytes(450, 1), [0x83]);
}

#[test]
fn the_scrub_reports_nothing_beside_checkpoints_catalog_updates_and_growth() {
    for seed in 1..=20 {
        let mut rng = kit::Rng::from_seed(seed);
        let mut node = used(&[]);
        begin_scrub(&mut node);
        let mut size = POOL_SIZE;
        for step in 0..3000 {
            if node.take_result(SCRUB).is_some() {
                begin_scrub(&mut node);
            }
            let admin = match rng.below(100) {
                0 => Admin::SetCatalog { bytes: vec![1; rng.index(9000)] },
                1 => Admin::AppendCatalog { bytes: vec![2; 100] },
                2 if step > 1000 => ENABLE,
                3 if rng.one_in(5) => {
                    size += MIB;
                    node.disk.extend(size);
                    Admin::Grow { size, preallocated: true }
                }
                4..15 => Admin::ResizeReplica { replica: replica(2), size: MIB + step * BLOCK },
                _ if node.in_flight.is_empty() => {
                    node.pass(50);
                    continue;
                }
                _ => {
                    node.complete(rng.index(node.in_flight.len()));
                    continue;
                }
            };
            let op = node.unique();
            node.step(Input::Admin { op, admin });
        }
        finish_scrub(&mut node);
        assert_eq!(node.events, [], "seed {seed}");
        assert_eq!(node.store.stats().size, size);
        assert_repaired(&mut node.disk, &format!("seed {seed}"));
    }
}
