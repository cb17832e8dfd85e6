//! Several nodes send through one bottleneck with a first-in, first-out queue.

use crate::{Class, Lane, Path};
use std::collections::BTreeMap;
use types::Instant;

const MS: u64 = 1_000_000;
const FRAME: usize = 512 << 10;
const BULK: Class = Class::Queued(Lane::Bulk);

#[derive(Default)]
struct Network {
    mbit: u64,
    round_trip: u64,
    interactive: bool,
    /// The markers of this link are never acknowledged.
    stuck: Option<u64>,
    senders: Vec<Path<()>>,
    now: u64,
    busy_until: u64,
    /// Sender and link, by the time of arrival.
    acks: BTreeMap<u64, (usize, u64)>,
}

#[derive(Debug)]
struct Outcome {
    /// Each sender's percentage of the bottleneck.
    shares: Vec<u64>,
    longest_queue_ms: u64,
}

impl Network {
    fn new(mbit: u64, round_trip: u64, interactive: bool) -> Self {
        Self { mbit, round_trip, interactive, ..Self::default() }
    }

    fn add_sender(&mut self, links: u64) {
        let mut path = Path::default();
        // A ping has passed while the network was idle.
        path.push(0, Class::Urgent, (), 0);
        assert!(path.pop(Instant(0)).unwrap().marker);
        path.acknowledged(Instant(self.round_trip), 0, false);
        (0..links).for_each(|link| path.push(link, BULK, (), FRAME));
        self.senders.push(path);
    }

    fn run(&mut self, seconds: u64) -> Outcome {
        let end = self.now + seconds * 1000 * MS;
        let mut longest = 0;
        let mut used = vec![0; self.senders.len()];
        while self.now < end {
            for (sender, path) in self.senders.iter_mut().enumerate() {
                while let Some(fragment) = path.pop(Instant(self.now)) {
                    let time = fragment.range.len() as u64 * 8000 / self.mbit;
                    self.busy_until = self.busy_until.max(self.now) + time;
                    used[sender] += time;
                    longest = longest.max(self.busy_until - self.now);
                    if fragment.marker && self.stuck != Some(fragment.link) {
                        self.acks
                            .insert(self.busy_until + self.round_trip, (sender, fragment.link));
                    }
                    if fragment.range.end == FRAME {
                        path.push(fragment.link, BULK, (), FRAME);
                    }
                }
            }
            let timers = self.senders.iter().filter_map(Path::deadline).map(|at| at.0);
            self.now = timers.chain(self.acks.keys().next().copied()).min().unwrap();
            if let Some((sender, link)) = self.acks.remove(&self.now) {
                self.senders[sender].acknowledged(Instant(self.now), link, self.interactive);
            }
        }
        let shares = used.iter().map(|time| time / (seconds * 10 * MS)).collect();
        Outcome { shares, longest_queue_ms: longest / MS }
    }
}

#[test]
fn any_link_is_filled_with_a_short_queue() {
    for mbit in [100, 1000, 2500] {
        for round_trip in [MS / 5, 2 * MS, 50 * MS] {
            for (interactive, queue_ms) in [(false, if mbit == 100 { 8 } else { 30 }), (true, 5)] {
                let mut network = Network::new(mbit, round_trip, interactive);
                network.add_sender(50);
                network.run(4);
                let outcome = network.run(10);
                let short = outcome.longest_queue_ms <= queue_ms + 2 * round_trip / MS;
                assert!(outcome.shares[0] >= 95 && short, "{mbit} {round_trip} {outcome:?}");
            }
        }
    }
}

#[test]
fn nodes_that_send_to_one_share_its_link_and_the_queue_does_not_creep() {
    for (interactive, queue_ms) in [(false, 20), (true, 20)] {
        let mut network = Network::new(100, MS / 5, interactive);
        for _ in 0..5 {
            network.add_sender(10);
            network.run(2);
        }
        let outcome = network.run(300);
        let fair = outcome.shares.iter().all(|share| *share >= 8);
        assert!(fair && outcome.longest_queue_ms <= queue_ms, "{outcome:?}");
    }
}

#[test]
fn the_window_follows_a_route_that_changes() {
    let mut network = Network::new(1000, MS / 5, false);
    network.add_sender(4);
    for (mbit, round_trip) in [(1000, MS / 5), (1000, 50 * MS), (100, MS / 5), (1000, 7 * MS)] {
        (network.mbit, network.round_trip) = (mbit, round_trip);
        network.run(5);
        let outcome = network.run(10);
        assert!(outcome.shares[0] >= 95 && outcome.longest_queue_ms < 150, "{mbit} {outcome:?}");
    }
}

#[test]
fn a_stuck_connection_holds_up_only_itself() {
    let mut network = Network { stuck: Some(0), ..Network::new(100, MS / 5, false) };
    network.add_sender(2);
    assert!(network.run(2).shares[0] >= 95);
}

#[test]
fn small_frames_pass_a_full_window_whole() {
    let mut path = Path::default();
    path.push(1, BULK, "bulk", FRAME);
    while path.pop(Instant(0)).is_some() {}
    path.push(1, Class::Queued(Lane::Small), "small", 64 << 10);
    path.push(1, Class::Barrier, "barrier", 0);
    path.push(1, Class::Urgent, "ping", 0);
    let sent = core::iter::from_fn(|| path.pop(Instant(0)))
        .map(|fragment| (fragment.frame, fragment.range.len()));
    assert_eq!(sent.collect::<Vec<_>>(), [("ping", 0), ("small", 64 << 10)]);
}

#[test]
fn a_loss_shortens_the_queue_of_a_fast_path() {
    let mut network = Network::new(1000, MS / 5, false);
    network.add_sender(4);
    assert!(network.run(2).longest_queue_ms > 15);
    network.stuck = Some(0);
    network.run(1);
    assert!(network.run(5).longest_queue_ms <= 8);
}
