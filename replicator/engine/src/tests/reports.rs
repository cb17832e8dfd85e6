//! The numbers that the engine reports in its outputs and its status.

use super::attach::ms;
use super::script::{Script, TICK, config, config_without, kind};
use super::snapshots::id;
use super::world::{IO_TIMEOUT, SIZE, replica_id};
use crate::{
    Barrier, CompareResult, EngineConfig, Input, Output, Pause, Progress, SnapshotTaken, Waiting,
};
use types::{BLOCK, DIRTY_CHUNK, Epoch, IsrVersion, NodeId, REGION};
use wire::{Block, Reply, WireError};

#[test]
fn status_follows_the_size_and_the_io_timeout() {
    let mut script = Script::active(config(1));
    for (input, size, io_timeout) in [
        (Input::Resize(2 * SIZE), 2 * SIZE, IO_TIMEOUT),
        (Input::Resize(SIZE), 2 * SIZE, IO_TIMEOUT),
        (Input::IoTimeout(Some(ms(20_000))), 2 * SIZE, ms(20_000)),
        (Input::IoTimeout(None), 2 * SIZE, IO_TIMEOUT),
    ] {
        script.step(input);
        let status = script.engine.status();
        assert_eq!((status.size, status.io_timeout), (size, io_timeout));
    }
}

#[test]
fn timer_is_faster_while_the_engine_waits_for_something() {
    type Activity = fn(&mut Script);
    let idle: Activity = |_| {};
    let proposal: Activity = |script| script.cut(1);
    let snapshot: Activity =
        |script| script.step(Input::Snapshot { ticket: 1, snapshot: id(1), grouped: true });
    let stop: Activity = |script| {
        script.replicas[1].ignore(kind!(Flush));
        script.step(Input::Stop);
    };
    for (activity, period) in [(idle, 250), (proposal, 50), (snapshot, 20), (stop, 20)] {
        let mut script = Script::active(config(2));
        script.run(TICK);
        activity(&mut script);
        assert_eq!(script.engine.next_timer(), Some(script.now.after(ms(period))));
    }
}

#[test]
fn pause_is_reported_once_after_five_seconds_and_ends_at_the_io_timeout() {
    let mut script = Script::active(config(2));
    script.cut(1);
    script.write(0);
    assert_eq!(script.time_until(|script| script.outputs.contains(&Output::Paused)), ms(5000));
    script.write(1);
    let expected =
        Pause { waited: ms(5000), unreachable: vec![NodeId(1)], older: vec![], stalled: vec![] };
    assert_eq!(script.engine.status().pause, Some(expected));
    assert_eq!(script.time_until(|script| !script.engine.is_active()), IO_TIMEOUT - ms(5000));
    assert_eq!(script.count(|output| *output == Output::Paused), 1);
}

#[test]
fn wait_for_space_is_reported_after_three_seconds_and_ends_at_the_io_timeout() {
    let mut script = Script::active(config_without(0));
    script.replicas[0].is_unreachable = true;
    script.replicas[1].answer(kind!(Write), Reply::Failed(WireError::NoSpace));
    let since = script.now;
    script.write(0);
    script.run(ms(1000));
    assert_eq!(script.replicas[1].intervals(kind!(Write)), [ms(500); 2]);
    script.write(1);
    let waiting = Waiting { writes: 2, since, replicas: vec![(NodeId(1), replica_id(1))] };
    let report = Output::SpaceWait { waiting: Some(waiting) };
    assert_eq!(script.time_until(|script| script.outputs.contains(&report)), ms(2000));
    assert_eq!(script.time_until(|script| !script.engine.is_active()), IO_TIMEOUT - ms(3000));
}

#[test]
fn resync_reports_the_bytes_that_it_has_looked_at_and_copied() {
    let mut script = Script::active(config_without(1));
    // The last region is incomplete, and region 3 is beyond the end.
    script.replicas[0].written = vec![(0, 0), (1, 0b101), (2, u64::MAX), (3, 1)];
    script.run(TICK);
    let copied = 2 * DIRTY_CHUNK + SIZE % REGION;
    let progress = Progress { total: SIZE, compared: SIZE, copied };
    assert!(script.outputs.contains(&Output::Resynced { replica: replica_id(1), progress }));
    assert_eq!(script.member(1).progress, progress);
}

#[test]
fn resync_reports_the_region_in_which_its_source_is_damaged() {
    for (damaged, expected) in [(0, vec![2]), (1, vec![])] {
        let mut script = Script::active(config_without(1));
        script.replicas[1].written = vec![(2, 1)];
        script.replicas[damaged].answer(kind!(Hash), Reply::Failed(WireError::Disk { errno: 5 }));
        script.run(TICK);
        let regions = script.outputs.iter().filter_map(|output| match output {
            Output::SourceDamaged { region } => Some(*region),
            _ => None,
        });
        assert_eq!(Vec::from_iter(regions), expected);
    }
}

#[test]
fn snapshot_reports_only_the_time_for_which_writes_were_held() {
    let mut script = Script::active(config(2));
    script.step(Input::Snapshot { ticket: 1, snapshot: id(1), grouped: true });
    for (delay, barrier) in
        [(100, Barrier::Started), (200, Barrier::Prepared), (400, Barrier::Held)]
    {
        script.run(ms(delay));
        script.step(Input::PassBarrier { snapshot: id(1), barrier });
    }
    let taken = SnapshotTaken {
        epoch: Epoch(3),
        isr_version: IsrVersion(2),
        replicas: vec![replica_id(0), replica_id(1)],
        pause: ms(400),
    };
    assert_eq!(script.outputs.last(), Some(&Output::Snapshot { ticket: 1, result: Ok(taken) }));
}

/// The disk does not keep what is written to it.
#[test]
fn block_that_three_repairs_do_not_cure_counts_as_different() {
    let mut script = Script::active(config(2));
    let mut blocks = vec![Block::Shared; (REGION / BLOCK) as usize];
    // The first two are in the same 64 KiB.
    for block in [16, 31, 32] {
        blocks[block] = Block::Damaged { expected: None };
    }
    script.replicas[1].answer(kind!(Check), Reply::Blocks(blocks));
    script.step(Input::Compare { ticket: 1, bytes: REGION..2 * REGION });
    let result = CompareResult {
        bytes: REGION,
        different: 2,
        doubted: [replica_id(1)].into(),
        replicas: 2,
        repaired: 9,
        ..Default::default()
    };
    let expected = [
        Output::Repaired { replica: replica_id(1), blocks: 9 },
        Output::Compared { ticket: 1, result: Some(result) },
    ];
    assert!(script.outputs.ends_with(&expected), "{:?}", script.outputs);
    let status = script.engine.status().scrub;
    assert_eq!((status.checked, status.different, status.finished), (REGION, 2, None));
}

#[test]
fn all_replicas_are_doubted_if_no_checksum_says_which_is_right() {
    let mut script = Script::active(config(2));
    let mut blocks = vec![Block::Shared; (REGION / BLOCK) as usize];
    blocks[16] = Block::Verified(wire::Digest { crc: 1, hash: 1 });
    script.replicas[1].answer(kind!(Check), Reply::Blocks(blocks));
    script.step(Input::Compare { ticket: 1, bytes: REGION..2 * REGION });
    let Some(Output::Compared { result: Some(result), .. }) = script.outputs.last() else {
        panic!("{:?}", script.outputs)
    };
    assert_eq!(result.doubted, [replica_id(0), replica_id(1)].into());
}

/// Batches are at least 500 ms apart, unless they would then have more than 64 regions.
#[test]
fn scrub_spreads_its_batches_over_the_period() {
    for (regions, period, batch, interval) in
        [(4, 8000, 1, 2000), (8, 2000, 2, 500), (256, 1000, 64, 250)]
    {
        // In this epoch, the scrub starts at the first region.
        let epoch = Epoch(256);
        let mut script = Script::new(EngineConfig { size: regions * REGION, epoch, ..config(1) });
        script.engine = script.engine.scrubbing(ms(period));
        script.step(Input::Start);
        let start = script.now;
        let waited = script.time_until(|script| script.engine.status().scrub.checked > 0);
        assert_eq!((waited, script.engine.status().scrub.checked), (ms(interval), batch * REGION));
        script.run(ms(period - interval));
        let status = script.engine.status().scrub;
        assert_eq!(status.checked, regions * REGION);
        assert_eq!(status.finished, Some(start.after(ms(period))));
    }
}
