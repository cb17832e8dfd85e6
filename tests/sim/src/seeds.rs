//! Runs many seeds on several threads and summarises the results.

use crate::counters::{Counter, Counters};
use crate::run::{Options, Outcome, run};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use types::plant::Bug;

/// The combined results of many runs.
#[derive(Debug, Default)]
pub struct Summary {
    /// Seeds that were run.
    pub seeds: u64,
    /// The counters of all runs, added up.
    pub counters: Counters,
    /// Runs that had a violation or were not deterministic.
    pub violations: u64,
    /// The first few runs with a violation.
    pub failed: Vec<Outcome>,
    /// One line per violation.
    pub lines: Vec<String>,
    /// The trace of the last seed, if [`Options::keep_trace`] was set.
    pub trace: Vec<String>,
    /// The trace hash and number of events of each seed.
    pub hashes: BTreeMap<u64, (u64, u64)>,
}

impl Summary {
    /// The summary line that ends the output.
    #[must_use]
    pub fn last_line(&self) -> String {
        let faults = self.counters[Counter::Faults];
        let operations = self.counters[Counter::Operations];
        format!(
            "{} seeds, {faults} faults, {operations} operations checked, {} violations",
            self.seeds, self.violations
        )
    }

    fn add(&mut self, mut outcome: Outcome) {
        self.trace = std::mem::take(&mut outcome.lines);
        self.hashes.insert(outcome.seed, (outcome.hash, outcome.events));
        self.seeds += 1;
        self.counters += outcome.counters;
        if let Some(text) = &outcome.violation {
            self.violations += 1;
            self.lines.push(format!("seed {} fails: {text}", outcome.seed));
            if self.failed.len() < 3 {
                self.failed.push(outcome);
            }
        }
    }
}

/// Runs `seeds` on `threads` threads. Every hundredth seed runs twice, to check determinism.
#[must_use]
pub fn run_all(
    seeds: impl Iterator<Item = u64> + Send,
    options: &Options,
    threads: u64,
) -> Summary {
    let seeds = Mutex::new(seeds);
    let sum = Mutex::new(Summary::default());
    std::thread::scope(|scope| {
        for _ in 0..threads.max(1) {
            scope.spawn(|| {
                loop {
                    let Some(seed) = seeds.lock().ok().and_then(|mut seeds| seeds.next()) else {
                        return;
                    };
                    let outcome = run(seed, options);
                    let again = seed.is_multiple_of(100).then(|| run(seed, options).hash);
                    let Ok(mut sum) = sum.lock() else { return };
                    if let Some(again) = again.filter(|again| *again != outcome.hash) {
                        sum.violations += 1;
                        let text = format!(
                            "determinism: seed {seed} gave {:016x}, then {again:016x}",
                            outcome.hash
                        );
                        sum.lines.push(text);
                    }
                    sum.add(outcome);
                }
            });
        }
    });
    sum.into_inner().unwrap_or_default()
}

/// The first of `seeds` that fails with `bug` planted and passes without it. Seeds that are already
/// running are finished.
#[must_use]
pub fn first_failure(seeds: Range<u64>, bug: Bug, threads: u64) -> Option<Outcome> {
    let options = Options { plant: Some(bug), ..Options::default() };
    let without_bug = Options::default();
    let next = AtomicU64::new(seeds.start);
    let first: Mutex<Option<Outcome>> = Mutex::new(None);
    std::thread::scope(|scope| {
        for _ in 0..threads.max(1) {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    let over = first.lock().is_ok_and(|first| first.is_some());
                    if seed >= seeds.end || over {
                        return;
                    }
                    let outcome = run(seed, &options);
                    // A seed that also fails without the bug proves nothing.
                    if outcome.violation.is_none() || run(seed, &without_bug).violation.is_some() {
                        continue;
                    }
                    let Ok(mut first) = first.lock() else { return };
                    let sooner = first.as_ref().is_none_or(|other| other.seed > seed);
                    if sooner {
                        *first = Some(outcome);
                    }
                }
            });
        }
    });
    first.into_inner().ok().flatten()
}
