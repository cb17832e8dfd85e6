//! Checks that a range of seeds has exercised everything, so that the simulator cannot get weaker
//! unnoticed.
//!
//! Any change reshuffles the seeds, and a few dozen of them may then lack a rare event by chance. No
//! floor is therefore zero, and none fails on thin evidence: further seeds are run until the event has
//! occurred often enough, or was due so often that chance is no explanation.

use crate::clock::SEC;
use crate::counters::{Counter, Counters};
use crate::run::{Options, has_accidents};
use crate::seeds::{Summary, run_all};
use std::ops::Range;

/// The number of seeds that the totals of [`FLOORS`] refer to.
const SEEDS: f64 = 2100.0;
/// A count is judged once this many events were expected.
const CONCLUSIVE: f64 = 12.0;

const FLOORS: &[Floor] = &[
    floor(Counter::Time, "simulated nanoseconds", 100 * 3600 * SEC),
    floor(Counter::Faults, "faults", 70_000),
    floor(Counter::Reopens, "reopened pools", 1500),
    floor(Counter::NoSpace, "writes without space", 2000),
    floor(Counter::Operations, "operations", 5_000_000),
    floor(Counter::LoneDiskErrors, "disks that failed alone", 1000),
    floor(Counter::Growths, "enlarged disks", 1000),
    floor(Counter::MovesWithinNodes, "moves within a node", 2000),
    floor(Counter::MovesBetweenNodes, "moves between nodes", 400),
    floor(Counter::WriteBacks, "unreplicated writes", 100_000),
    floor(Counter::TimeoutChanges, "changes of the failure timeout", 1000),
    floor(Counter::Pauses, "pauses", 1000),
    floor(Counter::Restores, "replicas of clones", 1000),
    floor(Counter::Seeds, "seeded replicas", 100),
    floor(Counter::CopyBacks, "copy-backs", 2000),
    floor(Counter::Finalizations, "finalized upgrades", 200),
    floor(Counter::Reverts, "reverts", 300),
    floor(Counter::CloneWrites, "writes to clones", 80_000),
    floor(Counter::DetachedSnapshots, "snapshots of detached volumes", 3000),
    floor(Counter::Scrubs, "scrubs on request", 2000),
    floor(Counter::PatrolScrubs, "scrubs by the patrol", 120),
    floor(Counter::Groups, "group snapshots", 1500),
    floor(Counter::Shutdowns, "graceful shutdowns", 700),
    floor(Counter::Resumes, "resumed devices", 1500),
    floor(Counter::Migrations, "migrations", 100),
    floor(Counter::LostMarkers, "blocks that a resync marked as lost", 120),
    floor(Counter::SuppliedBlocks, "blocks that a returning replica supplied", 40),
    floor(Counter::AcceptedBlocks, "accepted losses", 70),
    accident(Counter::LostLogs, "lost logs", 250),
    accident(Counter::LogRollbacks, "rolled-back logs", 100),
    accident(Counter::MachineRollbacks, "rolled-back machines", 150),
    accident(Counter::AllLogsLost, "losses of all logs", 200),
    accident(Counter::AllLogsRolledBack, "rollbacks of all logs", 80),
    accident(Counter::OutgrownCatalogs, "old logs that outgrew the catalogs", 30),
    accident(Counter::Recoveries, "forced recoveries", 700),
    accident(Counter::FormerLeaders, "leaders among former members", 80),
    accident(Counter::Intact, "intact volumes", 500),
    floor(Counter::AnnouncedLosses, "announced losses", 30),
];

/// The least that the simulator must do of one thing.
#[derive(Clone, Copy, Debug)]
struct Floor {
    counter: Counter,
    what: &'static str,
    /// In [`SEEDS`] seeds.
    total: u64,
    needs_accidents: bool,
}

const fn floor(counter: Counter, what: &'static str, total: u64) -> Floor {
    Floor { counter, what, total, needs_accidents: false }
}

/// A floor to which only the seeds with accidents contribute.
const fn accident(counter: Counter, what: &'static str, total: u64) -> Floor {
    Floor { counter, what, total, needs_accidents: true }
}

impl Floor {
    fn expected(&self, seeds: u64) -> f64 {
        self.total as f64 * seeds as f64 / SEEDS
    }

    /// The lowest count that passes; never 0. A range may fall 10 % short of its share, and by two
    /// standard deviations.
    fn least(&self, seeds: u64) -> u64 {
        let share = 0.9 * self.expected(seeds);
        (share - 2.0 * share.sqrt()).ceil().max(1.0) as u64
    }

    fn can_occur_in(&self, seed: u64) -> bool {
        !self.needs_accidents || has_accidents(seed)
    }
}

/// Compares `counters`, which are the sum over `seeds`, with the floors. Returns a line for each floor
/// that is missed, and for each violation in the further seeds that it has run on `threads` threads.
#[must_use]
pub fn check(seeds: Range<u64>, counters: &Counters, threads: u64) -> Vec<String> {
    check_with(seeds, *counters, threads.max(1), |further| {
        println!("coverage: also running seeds {further:?}");
        run_all(further.into_iter(), &Options::default(), threads)
    })
}

/// Like [`check`]. `run` gets `batch` further seeds at a time.
fn check_with(
    mut seeds: Range<u64>,
    mut counters: Counters,
    batch: u64,
    mut run: impl FnMut(Vec<u64>) -> Summary,
) -> Vec<String> {
    let mut lines = Vec::new();
    let mut open = FLOORS.to_vec();
    loop {
        let count = seeds.end - seeds.start;
        open.retain(|floor| counters[floor.counter] < floor.least(count));
        for floor in open.extract_if(.., |floor| floor.expected(count) >= CONCLUSIVE) {
            let Floor { counter, what, .. } = floor;
            let found = counters[counter];
            let least = floor.least(count);
            lines.push(format!("coverage: only {found} {what} in seeds {seeds:?}, not {least}"));
        }
        if open.is_empty() || !lines.is_empty() {
            return lines;
        }
        // A seed that is skipped counts as run, because it would have added nothing to these floors.
        let useful =
            (seeds.end..).filter(|seed| open.iter().any(|floor| floor.can_occur_in(*seed)));
        let further: Vec<u64> = useful.take(batch as usize).collect();
        seeds.end = further.last().map_or(seeds.end, |last| last + 1);
        let summary = run(further);
        counters += summary.counters;
        lines.extend(summary.lines);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counters that meet every floor for any range, except that `absent` is 0.
    fn all_but(absent: &Floor) -> Counters {
        let mut counters = Counters::default();
        for floor in FLOORS.iter().filter(|floor| floor.what != absent.what) {
            counters.count(floor.counter, floor.total);
        }
        counters
    }

    #[test]
    fn every_floor_fails_if_its_event_no_longer_occurs() {
        for floor in FLOORS {
            for seeds in [0..50, 300..600, 0..2100] {
                let mut further = 0;
                let lines = check_with(seeds, all_but(floor), 2, |seeds| {
                    further += seeds.len();
                    assert!(further < 1000, "{} are too rare to be checked", floor.what);
                    Summary::default()
                });
                assert!(matches!(&lines[..], [line] if line.contains(floor.what)), "{lines:?}");
            }
        }
    }

    #[test]
    fn rare_event_may_occur_in_a_further_seed() {
        let rare = accident(Counter::FormerLeaders, "leaders among former members", 0);
        let mut ran = Vec::new();
        let lines = check_with(0..50, all_but(&rare), 2, |seeds| {
            let mut summary = Summary::default();
            summary.counters.count(rare.counter, seeds.contains(&59).into());
            ran.extend(seeds);
            summary
        });
        assert_eq!((lines, ran), (Vec::new(), vec![50, 53, 56, 59]));
    }

    #[test]
    fn violation_in_a_further_seed_is_reported() {
        let rare = floor(Counter::Migrations, "migrations", 0);
        let failure = vec!["seed 50 fails".to_owned()];
        let run = |_| Summary { lines: failure.clone(), ..Summary::default() };
        assert_eq!(check_with(0..50, all_but(&rare), 2, run), failure);
    }
}
