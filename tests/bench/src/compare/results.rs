//! The measurements, and the medians, ratios and goals derived from them.

use super::contender::Contender;
use super::row::{Measurement, Row};
use anyhow::{Result, ensure};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// The goal for p99 / p50 latency of writes at depth 32.
const TAIL_GOAL: f64 = 3.0;

/// A column of the report: a contender with one of its front-ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Column {
    /// `None` is the contender's default kernel device.
    pub frontend: Option<&'static str>,
    pub contender: Contender,
}

impl Column {
    pub const fn of(contender: Contender) -> Self {
        Self { frontend: None, contender }
    }

    pub fn name(self) -> String {
        let name = self.contender.name();
        self.frontend.map_or_else(|| name.clone(), |frontend| format!("{name} ({frontend})"))
    }
}

/// One row of one column, over all rounds.
#[derive(Debug, Serialize)]
pub struct Stats {
    /// Median operations per second.
    pub rate: f64,
    pub min: f64,
    pub max: f64,
    /// CPU microseconds per operation, over all rounds, because one round is too short for the
    /// kernel's tick. NaN if it was not measured.
    pub cpu_us: f64,
    pub seconds: f64,
    pub p99_over_p50: Option<f64>,
    pub rounds: Vec<Measurement>,
}

impl Stats {
    /// Half the range of the rounds, relative to their median.
    pub fn noise(&self) -> f64 {
        (self.max - self.min) / self.rate / 2.0
    }

    /// The median of the per-round ratios, because a machine's speed drifts between rounds.
    fn over(&self, other: &Self) -> Option<f64> {
        median(self.rounds.iter().zip(&other.rounds).map(|(own, other)| own.rate() / other.rate()))
    }
}

#[derive(Clone, Debug, Serialize)]
pub struct Goal {
    pub name: String,
    pub goal: f64,
    pub value: f64,
    pub met: bool,
}

impl Goal {
    pub fn at_most(name: &str, value: f64, goal: f64) -> Self {
        Self { name: format!("{name}, at most"), goal, value, met: value <= goal }
    }

    fn at_least((name, value): (String, f64), goal: f64) -> Self {
        Self { name, goal, value, met: value >= goal }
    }
}

/// Byte counts of the last resync that had to compare the replicas.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct Resynced {
    pub compared: u64,
    pub copied: u64,
}

#[derive(Default)]
pub struct Results {
    /// Each measurement, with its CPU seconds.
    samples: BTreeMap<(Row, Column), Vec<(Measurement, f64)>>,
    /// The contenders that failed, with their errors.
    failures: BTreeMap<String, String>,
    pub resynced: Resynced,
    /// Round trips, flushes and bytes per operation.
    counts: Vec<Goal>,
}

impl Results {
    pub fn add(
        &mut self,
        row: Row,
        column: Column,
        (done, used): (Measurement, f64),
    ) -> Result<()> {
        ensure!(
            done.operations > 0.0 && done.seconds > 0.0,
            "{}: no operation completed",
            row.title()
        );
        eprintln!("{:>10.0}/s  {}: {}", done.rate(), row.title(), column.name());
        self.samples.entry((row, column)).or_default().push((done, used));
        Ok(())
    }

    pub fn add_counts(&mut self, counts: impl IntoIterator<Item = Goal>) {
        self.counts.extend(counts);
    }

    /// Records a failure, and drops all of the contender's measurements.
    pub fn fail(&mut self, contender: Contender, error: &anyhow::Error) {
        eprintln!("bench: {}: {error:#}", contender.name());
        self.samples.retain(|(_, column), _| column.contender != contender);
        self.failures.entry(contender.name()).or_insert(format!("{error:#}"));
    }

    /// An error [fails](Self::fail) the contender.
    pub fn unless_failed<T>(&mut self, contender: Contender, result: Result<T>) -> Option<T> {
        result.map_err(|error| self.fail(contender, &error)).ok()
    }

    pub fn has_failed(&self, contender: Contender) -> bool {
        self.failures.contains_key(&contender.name())
    }

    pub fn failures(&self) -> &BTreeMap<String, String> {
        &self.failures
    }

    pub fn rows(&self) -> BTreeSet<Row> {
        self.samples.keys().map(|(row, _)| *row).collect()
    }

    pub fn columns(&self) -> BTreeSet<Column> {
        self.samples.keys().map(|(_, column)| *column).collect()
    }

    /// The statistics of each column that has this row.
    pub fn of_row(&self, row: Row) -> impl Iterator<Item = (Column, Stats)> {
        self.columns()
            .into_iter()
            .filter_map(move |column| Some((column, self.stats(row, column)?)))
    }

    pub fn stats(&self, row: Row, column: Column) -> Option<Stats> {
        let samples = self.samples.get(&(row, column))?.iter();
        let rates = samples.clone().map(|(done, _)| done.rate());
        let used: f64 = samples.clone().map(|(_, used)| used).sum();
        let operations: f64 = samples.clone().map(|(done, _)| done.operations).sum();
        Some(Stats {
            rate: median(rates.clone())?,
            min: rates.clone().reduce(f64::min)?,
            max: rates.reduce(f64::max)?,
            cpu_us: used * 1e6 / operations,
            seconds: median(samples.clone().map(|(done, _)| done.seconds))?,
            p99_over_p50: median(samples.clone().filter_map(|(done, _)| done.tail)),
            rounds: samples.map(|(done, _)| *done).collect(),
        })
    }

    /// The name and value of the ratio to the bare disk, or to [`Row::undisturbed`].
    pub fn ratio(&self, row: Row, column: Column) -> Option<(String, f64)> {
        let (against, base) = match row.undisturbed() {
            Some(usual) => ("undisturbed", self.stats(usual, column)?),
            None => ("bare", self.stats(row, Column::of(Contender::Bare))?),
        };
        let name = format!("{}: {} / {against}", row.title(), column.name());
        Some((name, self.stats(row, column)?.over(&base)?))
    }

    /// The ratios of Holdfast to each peer, with the same number of replicas and the same kind of
    /// front-end.
    fn peer_ratios(&self) -> impl Iterator<Item = (String, f64)> {
        self.samples.keys().filter_map(|&(row, peer)| {
            let ours = Column { contender: peer.contender.counterpart()?, ..peer };
            let name = format!("{}: {} / {}", row.title(), ours.name(), peer.name());
            Some((name, self.stats(row, ours)?.over(&self.stats(row, peer)?)?))
        })
    }

    pub fn ratios(&self) -> BTreeMap<String, f64> {
        let others = self.samples.keys().filter(|(_, column)| column.contender != Contender::Bare);
        others
            .filter_map(|&(row, column)| self.ratio(row, column))
            .chain(self.peer_ratios())
            .collect()
    }

    /// The ratio to the last release, which may be below 1 by the row's noise.
    fn against_baseline(&self, row: Row) -> Option<Goal> {
        let ours = self.stats(row, Column::of(Contender::Repl2))?;
        let baseline = self.stats(row, Column::of(Contender::Baseline))?;
        let goal = 1.0 - baseline.noise();
        Some(Goal::at_least(
            (format!("{}: repl2 / baseline", row.title()), ours.over(&baseline)?),
            goal,
        ))
    }

    pub fn goals(&self) -> Vec<Goal> {
        let ours = Column::of(Contender::Repl2);
        let mut goals = self.counts.clone();
        for row in self.rows() {
            goals.extend(self.against_baseline(row));
            goals.extend(
                self.ratio(row, ours)
                    .zip(row.goal())
                    .map(|(ratio, goal)| Goal::at_least(ratio, goal)),
            );
        }
        let tail = self.stats(Row::Write32, ours).and_then(|stats| stats.p99_over_p50);
        let name = format!("{}: p99 / p50", Row::Write32.title());
        goals.extend(tail.map(|tail| Goal::at_most(&name, tail, TAIL_GOAL)));
        goals.extend(self.peer_ratios().map(|lead| Goal::at_least(lead, 1.0)));
        goals
    }
}

fn median(values: impl Iterator<Item = f64>) -> Option<f64> {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    Some(values.get(values.len() / 2)?.midpoint(values[(values.len() - 1) / 2]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn goals_use_medians_and_omit_failed_contenders() {
        let mut results = Results::default();
        for (contender, rates) in [
            (Contender::Bare, [100.0, 9000.0, 200.0]),
            (Contender::Repl2, [40.0, 50.0, 90.0]),
            (Contender::Baseline, [100.0, 125.0, 75.0]),
            (Contender::Glusterfs, [20.0; 3]),
            (Contender::Ceph, [80.0; 3]),
            // It has one replica, so it is not compared with repl2.
            (Contender::QemuNbd, [80.0, 80.0, 180.0]),
        ] {
            for operations in rates {
                let done = Measurement { operations, seconds: 1.0, tail: Some(4.0) };
                assert!(results.add(Row::Write32, Column::of(contender), (done, 1.0)).is_ok());
            }
        }
        results.fail(Contender::Ceph, &anyhow::anyhow!("wrong data"));
        let goals: Vec<_> =
            results.goals().iter().map(|goal| (goal.goal, goal.value, goal.met)).collect();
        assert_eq!(goals, [(0.75, 0.4, false), (3.0, 4.0, false), (1.0, 2.5, true)]);
        assert_eq!(results.ratios()["4 KiB write, depth 32: qemu-nbd / bare"], 0.8);
    }
}
