use super::*;

fn read(blocks: &mut Blocks, value: u64) -> Result<(), String> {
    blocks.read_begins(1000);
    let result = blocks.read_finds(1000, 0, Content::Whole(value));
    blocks.read_ends(1000);
    result
}

fn write(blocks: &mut Blocks, number: u64, epoch: u64) {
    blocks.write_begins(number, 0..8, false, Epoch(epoch));
}

#[test]
fn partial_write_changes_only_its_own_sectors() {
    let mut blocks = Blocks::default();
    write(&mut blocks, 1, 1);
    blocks.write_ends(1, true, false);
    for (number, sectors) in [(2, 3..4), (3, 4..9)] {
        blocks.write_begins(number, sectors, false, Epoch(1));
        blocks.write_ends(number, true, false);
    }
    let holds = |blocks: &mut Blocks, index, found| blocks.held(index, Content::Torn(found));
    assert!(holds(&mut blocks, 0, [1, 1, 1, 2, 3, 3, 3, 3]).is_ok());
    assert!(holds(&mut blocks, 1, [3, 0, 0, 0, 0, 0, 0, 0]).is_ok());
    assert!(
        holds(&mut blocks, 0, [1, 1, 1, 1, 3, 3, 3, 3]).is_err(),
        "2 was overwritten by old data"
    );
    assert!(
        holds(&mut blocks, 0, [1, 1, 2, 2, 3, 3, 3, 3]).is_err(),
        "write 2 is in the wrong sector"
    );
    assert!(blocks.held(0, Content::Whole(1)).is_err());
    write(&mut blocks, 4, 1);
    blocks.write_ends(4, true, true);
    assert!(blocks.held(0, Content::Whole(4)).is_ok());
    assert!(holds(&mut blocks, 0, [4, 4, 4, 2, 4, 4, 4, 4]).is_err());
}

#[test]
fn an_acknowledged_write_hides_earlier_ones() {
    let mut blocks = Blocks::default();
    assert!(read(&mut blocks, 0).is_ok());
    write(&mut blocks, 1, 1);
    assert!(read(&mut blocks, 0).is_ok() && read(&mut blocks, 1).is_ok());
    assert!(read(&mut blocks, 0).is_ok(), "either value is allowed while the write is in flight");
    blocks.write_ends(1, true, false);
    assert!(read(&mut blocks, 0).is_err() && read(&mut blocks, 1).is_ok());
    assert!(read(&mut blocks, 7).is_err(), "never written");
}

#[test]
fn an_unfinished_write_is_decided_by_the_next_epoch() {
    let mut blocks = Blocks::default();
    blocks.activated(Epoch(1));
    write(&mut blocks, 1, 1);
    blocks.write_ends(1, true, false);
    write(&mut blocks, 2, 1);
    blocks.activated(Epoch(2));
    assert!(read(&mut blocks, 1).is_ok());
    assert!(read(&mut blocks, 2).is_err(), "a read found that it did not happen");
    assert!(read(&mut blocks, 1).is_ok());
}

#[test]
fn flushed_writes_survive_cache_loss_on_all_replicas() {
    let mut blocks = Blocks::default();
    blocks.activated(Epoch(1));
    for number in 1..=2 {
        write(&mut blocks, number, 1);
        blocks.write_ends(number, true, false);
    }
    let began = blocks.tick();
    blocks.flushed(began);
    for number in 3..=4 {
        write(&mut blocks, number, 1);
        blocks.write_ends(number, true, false);
    }
    blocks.lose();
    assert!(read(&mut blocks, 3).is_err(), "not under the same epoch");
    blocks.activated(Epoch(2));
    assert!(read(&mut blocks, 1).is_err() && read(&mut blocks, 0).is_err());
    assert!(blocks.held(0, Content::Torn([2, 3, 4, 2, 2, 2, 2, 2])).is_ok());
    assert!(read(&mut blocks, 3).is_ok());
    assert!(
        read(&mut blocks, 2).is_err() && read(&mut blocks, 4).is_err(),
        "the value must not change"
    );
    write(&mut blocks, 5, 2);
    blocks.write_ends(5, true, false);
    assert!(blocks.held(0, Content::Torn([2, 3, 4, 2, 2, 2, 2, 2])).is_err());
}

const TORN: Content = Content::Torn([1, 2, 1, 1, 1, 1, 1, 2]);

#[test]
fn write_in_flight_at_cache_loss_may_be_torn_until_it_completes() {
    let mut blocks = Blocks::default();
    blocks.activated(Epoch(1));
    write(&mut blocks, 1, 1);
    blocks.write_ends(1, true, true);
    write(&mut blocks, 2, 1);
    assert!(blocks.held(0, TORN).is_err(), "nothing was lost");
    blocks.lose();
    assert!(blocks.held(0, TORN).is_ok());
    blocks.write_ends(2, true, false);
    assert!(blocks.held(0, TORN).is_err());
}

#[test]
fn rewritten_block_is_not_torn_for_later_reads() {
    let mut blocks = Blocks::default();
    blocks.activated(Epoch(1));
    write(&mut blocks, 1, 1);
    blocks.write_ends(1, true, true);
    write(&mut blocks, 2, 1);
    blocks.lose();
    blocks.activated(Epoch(2));
    blocks.read_begins(7);
    write(&mut blocks, 3, 2);
    blocks.write_ends(3, true, false);
    blocks.read_begins(8);
    assert!(blocks.read_finds(7, 0, TORN).is_ok());
    assert!(blocks.read_finds(8, 0, TORN).is_err());
}

#[test]
fn announced_loss_allows_old_values_only_until_the_next_write() {
    let mut blocks = Blocks::default();
    for number in 1..=2 {
        write(&mut blocks, number, 1);
        blocks.write_ends(number, true, true);
    }
    blocks.rewind();
    assert!(read(&mut blocks, 1).is_err(), "not under the same epoch");
    blocks.activated(Epoch(2));
    assert!(read(&mut blocks, 1).is_ok() && read(&mut blocks, 3).is_err());
    write(&mut blocks, 3, 2);
    blocks.write_ends(3, true, false);
    assert!(read(&mut blocks, 1).is_err());
}
