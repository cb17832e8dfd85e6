//! Who goes first, and what may overtake what.

use crate::{Gate, Submission};
use types::{Era, Instant};
use wire::Request;

const MIB: u64 = 1 << 20;
const LARGE: Request = Request::Read { offset: 0, len: 1 << 20 };
const SMALL: Request = Request::Read { offset: 0, len: 4096 };

fn push(gate: &mut Gate, link: u64, requests: impl IntoIterator<Item = Request>) {
    for (seq, request) in (1..).zip(requests) {
        gate.push(Submission { link, seq, request, background: link >= 100 });
    }
}

/// The link and sequence number of each request that passes at `second`, with a limit of 1 MiB.
fn passing(gate: &mut Gate, second: u64) -> Vec<(u64, u64)> {
    let passed = core::iter::from_fn(|| gate.pop(Instant(second * 1_000_000_000), MIB));
    passed.map(|(request, _)| (request.link, request.seq)).collect()
}

/// The links of the next `count` requests, each of which is answered at once.
fn serve(gate: &mut Gate, count: usize) -> Vec<u64> {
    let next = |_| {
        let (Submission { link, seq, .. }, _) = gate.pop(Instant(0), MIB).unwrap();
        gate.answered(Instant(0), link, seq);
        link
    };
    (0..count).map(next).collect()
}

#[test]
fn flushes_and_small_requests_pass_a_full_window() {
    let gate = &mut Gate::default();
    push(gate, 1, [LARGE, LARGE, SMALL, Request::Flush]);
    push(gate, 2, [Request::Seal]);
    assert_eq!(passing(gate, 0), [(1, 4), (2, 1), (1, 3), (1, 1)]);
}

#[test]
fn an_ordered_flush_stays_behind_queued_requests() {
    let gate = &mut Gate::default();
    push(gate, 1, [LARGE, LARGE, Request::OrderedFlush]);
    assert_eq!(passing(gate, 0), [(1, 1)]);
    gate.answered(Instant(0), 1, 1);
    assert_eq!(passing(gate, 0), [(1, 2), (1, 3)]);
}

#[test]
fn frequent_requests_do_not_wait_for_background_work() {
    let close_era = Request::CloseEra { era: Era(1) };
    // A scrub lists the snapshots for each region, and commits would queue behind that.
    let table = [(Request::OrderedFlush, true), (Request::Snapshots, true), (close_era, false)];
    for (request, overtakes) in table {
        let gate = &mut Gate::default();
        for seq in [10, 11] {
            gate.push(Submission { link: 1, seq, request: LARGE, background: true });
        }
        assert_eq!(passing(gate, 0), [(1, 10)]);
        push(gate, 1, [SMALL, request]);
        assert_eq!(passing(gate, 0).contains(&(1, 2)), overtakes);
    }
}

#[test]
fn only_a_ping_overtakes_a_barrier() {
    let gate = &mut Gate::default();
    let barrier = Request::CloseEra { era: Era(1) };
    push(
        gate,
        1,
        [LARGE, LARGE, barrier, Request::Flush, SMALL, Request::Ping { lease: types::LEASE }],
    );
    assert_eq!(passing(gate, 0), [(1, 6), (1, 1)]);
    gate.answered(Instant(0), 1, 1);
    assert_eq!(passing(gate, 0), [(1, 2), (1, 3), (1, 4), (1, 5)]);
}

#[test]
fn links_get_equal_bytes_and_all_resyncs_together_a_third() {
    let gate = &mut Gate::default();
    push(gate, 1, vec![LARGE; 500]);
    push(gate, 2, vec![Request::Read { offset: 0, len: 256 << 10 }; 500]);
    (100..110).for_each(|link| push(gate, link, vec![LARGE; 500]));
    let served = serve(gate, 600);
    let count = |link| served.iter().filter(|other| **other == link).count();
    assert_eq!([1, 2, 100, 109].map(count), [100, 400, 10, 10]);
}

#[test]
fn a_deep_queue_of_small_requests_is_bulk_work() {
    let gate = &mut Gate::default();
    push(gate, 1, vec![SMALL; 500]);
    push(gate, 2, [LARGE]);
    assert!(serve(gate, 10).contains(&2));
}

#[test]
fn a_read_overtakes_the_writeback_of_its_own_volume() {
    let gate = &mut Gate::default();
    let data = types::Buf::copy_of(&[0; 8192]);
    let write = Request::write(0, data, 0, Era(1));
    push(gate, 1, vec![write; 200].into_iter().chain([SMALL]));
    assert!(passing(gate, 0).contains(&(1, 201)));
    assert!(!gate.answered(Instant(0), 1, 9).unwrap().is_interactive());
    assert!(gate.answered(Instant(0), 1, 201).unwrap().is_interactive());
}

#[test]
fn commits_without_a_flush_stay_interactive() {
    let gate = &mut Gate::default();
    let write = Request::write(0, types::Buf::zeroed(8192), 0, Era(1));
    push(gate, 1, [SMALL]);
    assert_eq!(serve(gate, 1), [1]);
    for seq in 2..200 {
        let request = write.clone().with_durability(wire::Durability::Commit);
        gate.push(crate::Submission { link: 1, seq, request, background: false });
        assert_eq!(passing(gate, 0), [(1, seq)]);
        assert!(gate.answered(Instant(0), 1, seq).unwrap().is_interactive(), "{seq}");
    }
}

#[test]
fn a_stuck_link_does_not_block_the_others() {
    let gate = &mut Gate::default();
    (1..=2).for_each(|link| push(gate, link, [LARGE, LARGE]));
    assert_eq!([0, 1, 2].map(|second| passing(gate, second)), [vec![(1, 1)], vec![(2, 1)], vec![]]);
    gate.answered(Instant(2_000_000_000), 2, 1);
    assert_eq!(passing(gate, 2), [(2, 2)]);
}

#[test]
fn a_closed_link_returns_its_window_and_loses_its_queue() {
    let gate = &mut Gate::default();
    (1..=2).for_each(|link| push(gate, link, [LARGE, LARGE]));
    assert_eq!(passing(gate, 0), [(1, 1)]);
    gate.remove(1);
    assert_eq!(serve(gate, 2), [2, 2]);
    assert_eq!(passing(gate, 9), []);
}
