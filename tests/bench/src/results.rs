//! All measurements, and what follows from them: medians, ratios, goals.

use crate::contender::Contender;
use crate::row::{Done, Row};
use anyhow::{Result, ensure};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// The greatest p99 over p50 that is wanted of writes at depth 32.
const TAIL: f64 = 3.0;
/// Half of what commit ea4dcb5 took beside the same floor. Microseconds would be the host's: they double within an hour.
const PROCESSOR_TIME: f64 = 0.85;

/// A contender by one of its front-ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Column {
    /// `None`: the kernel device that it has unless told otherwise.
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
pub struct Figures {
    /// Operations a second, the median.
    pub rate: f64,
    pub least: f64,
    pub most: f64,
    /// Microseconds of the contender's processes for each operation, over all rounds: one is too short for the kernel's ticks.
    pub own_us: f64,
    pub seconds: f64,
    pub p99_over_p50: Option<f64>,
    pub rounds: Vec<Done>,
}

impl Figures {
    /// The median of the rounds' own ratios: a machine's speed drifts from one round to the next.
    fn over(&self, other: &Self) -> Option<f64> {
        median(self.rounds.iter().zip(&other.rounds).map(|(own, other)| own.rate() / other.rate()))
    }
}

#[derive(Debug, Serialize)]
pub struct Goal {
    pub name: String,
    pub goal: f64,
    pub value: f64,
    pub met: bool,
}

/// Bytes of the last resync that had to compare.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct Resynced {
    pub compared: u64,
    pub copied: u64,
}

#[derive(Default)]
pub struct Results {
    /// With the seconds of processor time that each took.
    samples: BTreeMap<(Row, Column), Vec<(Done, f64)>>,
    /// Who is not quoted, and why.
    failures: BTreeMap<String, String>,
    pub resynced: Resynced,
}

impl Results {
    pub fn add(&mut self, row: Row, column: Column, (done, used): (Done, f64)) -> Result<()> {
        ensure!(done.operations > 0.0 && done.seconds > 0.0, "{}: nothing was done", row.title());
        eprintln!("{:>10.0}/s  {}: {}", done.rate(), row.title(), column.name());
        self.samples.entry((row, column)).or_default().push((done, used));
        Ok(())
    }

    /// Whoever has failed once is not quoted at all.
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

    /// Of each column that has the row.
    pub fn of_row(&self, row: Row) -> impl Iterator<Item = (Column, Figures)> {
        self.columns()
            .into_iter()
            .filter_map(move |column| Some((column, self.figures(row, column)?)))
    }

    pub fn figures(&self, row: Row, column: Column) -> Option<Figures> {
        let samples = self.samples.get(&(row, column))?.iter();
        let rates = samples.clone().map(|(done, _)| done.rate());
        let used: f64 = samples.clone().map(|(_, used)| used).sum();
        let operations: f64 = samples.clone().map(|(done, _)| done.operations).sum();
        Some(Figures {
            rate: median(rates.clone())?,
            least: rates.clone().reduce(f64::min)?,
            most: rates.reduce(f64::max)?,
            own_us: used * 1e6 / operations,
            seconds: median(samples.clone().map(|(done, _)| done.seconds))?,
            p99_over_p50: median(samples.clone().filter_map(|(done, _)| done.tail)),
            rounds: samples.map(|(done, _)| *done).collect(),
        })
    }

    /// The name and the figure of a comparison with the bare disk, or with [`Row::undisturbed`].
    pub fn ratio(&self, row: Row, column: Column) -> Option<(String, f64)> {
        let (against, base) = match row.undisturbed() {
            Some(usual) => ("undisturbed", self.figures(usual, column)?),
            None => ("bare", self.figures(row, Column::of(Contender::Bare))?),
        };
        let name = format!("{}: {} / {against}", row.title(), column.name());
        Some((name, self.figures(row, column)?.over(&base)?))
    }

    /// Holdfast against each peer: with as many copies, and by the same kind of front-end.
    fn leads(&self) -> impl Iterator<Item = (String, f64)> {
        self.samples.keys().filter_map(|&(row, peer)| {
            let ours = Column { contender: peer.contender.rival()?, ..peer };
            let name = format!("{}: {} / {}", row.title(), ours.name(), peer.name());
            Some((name, self.figures(row, ours)?.over(&self.figures(row, peer)?)?))
        })
    }

    pub fn ratios(&self) -> BTreeMap<String, f64> {
        let others = self.samples.keys().filter(|(_, column)| column.contender != Contender::Bare);
        others.filter_map(|&(row, column)| self.ratio(row, column)).chain(self.leads()).collect()
    }

    pub fn goals(&self) -> Vec<Goal> {
        let ours = Column::of(Contender::Repl2);
        let at_least = |(name, value), goal| Goal { name, goal, value, met: value >= goal };
        let rates = self
            .rows()
            .into_iter()
            .filter_map(|row| Some(at_least(self.ratio(row, ours)?, row.goal()?)));
        let at_most = |row: Row, what, value: Option<f64>, goal| {
            let (name, value) = (format!("{}: {what}, at most", row.title()), value?);
            Some(Goal { name, goal, value, met: value <= goal })
        };
        let tail = self.figures(Row::Write32, ours).and_then(|figures| figures.p99_over_p50);
        let time = |contender| Some(self.figures(Row::Write1, Column::of(contender))?.own_us);
        let time =
            time(Contender::Repl2).zip(time(Contender::FloorTcp)).map(|(ours, floor)| ours / floor);
        let limits = [
            at_most(Row::Write32, "p99 / p50", tail, TAIL),
            at_most(Row::Write1, "processor time / that of floor-tcp", time, PROCESSOR_TIME),
        ];
        rates
            .chain(limits.into_iter().flatten())
            .chain(self.leads().map(|lead| at_least(lead, 1.0)))
            .collect()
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
    fn goals_are_judged_by_medians_and_whoever_failed_is_not_quoted() {
        let mut results = Results::default();
        for (contender, rates) in [
            (Contender::Bare, [100.0, 9000.0, 200.0]),
            (Contender::Repl2, [40.0, 50.0, 90.0]),
            (Contender::Glusterfs, [20.0; 3]),
            (Contender::Ceph, [80.0; 3]),
            // Has one copy: no rival of two.
            (Contender::QemuNbd, [80.0, 80.0, 180.0]),
        ] {
            for operations in rates {
                let done = Done { operations, seconds: 1.0, tail: Some(4.0) };
                assert!(results.add(Row::Write32, Column::of(contender), (done, 1.0)).is_ok());
            }
        }
        results.fail(Contender::Ceph, &anyhow::anyhow!("wrong data"));
        let goals: Vec<_> =
            results.goals().iter().map(|goal| (goal.goal, goal.value, goal.met)).collect();
        assert_eq!(goals, [(0.5, 0.4, false), (3.0, 4.0, false), (1.0, 2.5, true)]);
        assert_eq!(results.ratios()["4 KiB write, depth 32: qemu-nbd / bare"], 0.8);
        for (contender, used) in [(Contender::Repl2, 3.0), (Contender::FloorTcp, 2.0)] {
            let done = Done { operations: 100.0, seconds: 1.0, tail: None };
            assert!(results.add(Row::Write1, Column::of(contender), (done, used)).is_ok());
        }
        let time = results.goals().into_iter().find(|goal| goal.name.contains("processor time"));
        assert_eq!(time.map(|goal| (goal.value, goal.met)), Some((1.5, false)));
    }
}
