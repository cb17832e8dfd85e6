//! Comparisons, rechecks and marks of lost blocks that the caller requests
//! (docs/internals/decisions/repair.md).

use super::*;

/// Two replicas, on both of which `blocks` are corrupt.
fn corrupt_everywhere(blocks: &[u64]) -> (World, usize) {
    let (mut world, slot) = World::active(2);
    world.may_lose_blocks = true;
    for &block in blocks {
        world.write(slot, block, 1, true);
        world.run(ms(50));
        for replica in &mut world.replicas {
            replica.rot(block);
        }
    }
    (world, slot)
}

#[test]
fn comparison_covers_the_whole_regions_that_its_range_touches() {
    for (bytes, regions, expected) in [
        (0..REGION, 1, vec![lost(None, 5)]),
        (REGION..REGION + 1, 1, vec![lost(None, 300)]),
        (REGION - 1..REGION + 1, 2, vec![lost(None, 5), lost(None, 300)]),
    ] {
        let (mut world, slot) = corrupt_everywhere(&[5, 300]);
        world.step(slot, Input::Compare { ticket: 1, bytes });
        world.run(ms(1000));
        let mut result = world.slots[slot].compared.pop().unwrap().unwrap();
        result.lost.sort_by_key(|run| run.offset);
        assert_eq!((result.bytes, result.lost), (regions * REGION, expected));
    }
}

#[test]
fn adjacent_lost_blocks_are_listed_as_one_run() {
    let (mut world, slot) = corrupt_everywhere(&[300, 301, 302, 304]);
    let mut result = world.compare(slot).unwrap();
    result.lost.sort_by_key(|run| run.offset);
    assert_eq!(result.unrepairable, 4);
    assert_eq!(result.lost, [LostBlocks { blocks: 3, ..lost(None, 300) }, lost(None, 304)]);
}

#[test]
fn recheck_reports_the_lost_blocks_of_its_region_until_they_are_overwritten() {
    let (mut world, slot) = corrupt_everywhere(&[5, 300]);
    world.step(slot, Input::Recheck(1));
    world.run(ms(2000));
    assert_eq!(world.all_lost(), [lost(None, 300)]);

    world.write(slot, 300, 1, true);
    world.run(ms(50));
    world.step(slot, Input::Recheck(1));
    world.run(ms(2000));
    assert_eq!(world.all_lost(), []);
}

#[test]
fn marked_block_is_lost_on_all_replicas_until_it_is_overwritten() {
    let (mut world, slot) = World::active(2);
    let id = IoId(u64::MAX);
    world.step(slot, Input::Lost { id, offset: 5 * BLOCK, action: LostAction::Mark });
    world.run(ms(100));
    assert_eq!(world.compare(slot).unwrap().lost, [lost(None, 5)]);

    world.write(slot, 5, 1, true);
    world.run(ms(50));
    assert_eq!(world.compare(slot).unwrap().lost, []);
}

#[test]
fn status_counts_repaired_blocks_and_the_lost_blocks_of_the_current_contents() {
    let (mut world, slot) = World::active(2);
    let snapshot = world.write_and_snapshot(slot, &[4]);
    world.write(slot, 4, 6, true);
    world.run(ms(50));
    for replica in &mut world.replicas {
        replica.rot_in(Some(snapshot), 4);
        replica.rot(5);
        replica.rot(6);
    }
    for block in 7..10 {
        world.replicas[1].rot(block);
    }
    let result = world.compare(slot).unwrap();
    assert_eq!((result.repaired, result.unrepairable), (3, 3));
    let status = world.slots[slot].engine.status();
    assert_eq!((status.repaired, status.unrepairable), (3, 2));
}

#[test]
fn running_comparison_shows_its_progress_and_excludes_a_second_one() {
    let (mut world, slot) = World::active(2);
    for ticket in [1, 2] {
        world.step(slot, Input::Compare { ticket, bytes: 0..SIZE });
    }
    assert_eq!(world.slots[slot].compared, [None]);
    assert_eq!(world.slots[slot].engine.status().compared, Some(0));
    world.run(ms(1000));
    assert_eq!(world.slots[slot].compared[1].as_ref().unwrap().bytes, SIZE);
    assert_eq!(world.slots[slot].engine.status().compared, None);
}

#[test]
fn recheck_reports_an_intact_region_but_none_beyond_the_volume() {
    let (mut world, slot) = World::active(2);
    world.step(slot, Input::Recheck(2));
    world.step(slot, Input::Recheck(SIZE.div_ceil(REGION) as u32));
    world.run(ms(2000));
    assert_eq!(world.lost, [(2, vec![])].into());
}
