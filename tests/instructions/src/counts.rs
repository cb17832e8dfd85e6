//! The counts of a run, their file, and their comparison with the recorded ones.
//!
//! The file has the line `kernel RELEASE`, and then one line `DISK SYSTEM WORKLOAD INSTRUCTIONS` for each case.

use crate::case::{Case, Disk, System, Workload};
use crate::error::Error;
use clap::ValueEnum as _;
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

/// A count that has risen by this much fails the check.
const LIMIT_PERCENT: u64 = 5;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// The release of the machine's kernel, whose instructions are part of every count.
    pub kernel: String,
    pub per_request: BTreeMap<Case, u64>,
}

impl Counts {
    /// Compares only the counts of this build, because no change of ours affects the other systems.
    pub fn compare_with(&self, recorded: &Self) -> Result<Comparison, Error> {
        let mut changes = Vec::new();
        for (&case, &measured) in &self.per_request {
            if case.system == System::This {
                let recorded = *recorded.per_request.get(&case).ok_or(Error::NotRecorded(case))?;
                changes.push(Change { case, recorded, measured });
            }
        }
        if changes.is_empty() {
            return Err(Error::NothingToCheck);
        }
        Ok(Comparison { recorded_kernel: recorded.kernel.clone(), changes })
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        writeln!(formatter, "kernel {}", self.kernel)?;
        for (case, count) in &self.per_request {
            writeln!(formatter, "{case} {count}")?;
        }
        Ok(())
    }
}

impl FromStr for Counts {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let mut counts = Self::default();
        for line in text.lines() {
            if let Some(release) = line.strip_prefix("kernel ") {
                release.clone_into(&mut counts.kernel);
            } else if let Some((case, count)) = parse_count(line) {
                counts.per_request.insert(case, count);
            } else {
                let expected = "DISK SYSTEM WORKLOAD INSTRUCTIONS";
                return Err(Error::Malformed { line: line.to_owned(), expected });
            }
        }
        Ok(counts)
    }
}

fn parse_count(line: &str) -> Option<(Case, u64)> {
    let words: Vec<&str> = line.split(' ').collect();
    let [disk, system, workload, count] = words[..] else { return None };
    let case = Case {
        disk: Disk::from_str(disk, false).ok()?,
        system: System::from_str(system, false).ok()?,
        workload: Workload::from_str(workload, false).ok()?,
    };
    Some((case, count.parse().ok()?))
}

#[derive(Debug)]
struct Change {
    case: Case,
    recorded: u64,
    measured: u64,
}

impl Change {
    fn is_too_high(&self) -> bool {
        100 * self.measured >= (100 + LIMIT_PERCENT) * self.recorded
    }
}

#[derive(Debug)]
pub struct Comparison {
    recorded_kernel: String,
    changes: Vec<Change>,
}

impl Comparison {
    fn too_high(&self) -> usize {
        self.changes.iter().filter(|change| change.is_too_high()).count()
    }

    pub fn check(&self) -> Result<(), Error> {
        match self.too_high() {
            0 => Ok(()),
            count => Err(Error::Risen(count)),
        }
    }
}

/// The last line becomes the record of `make prove` (tests/evidence/suites).
impl fmt::Display for Comparison {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        writeln!(
            formatter,
            "Compared with the counts recorded on Linux {}:",
            self.recorded_kernel
        )?;
        for change in &self.changes {
            let Change { case, recorded, measured } = change;
            let percent = 100.0 * (*measured as f64 / *recorded as f64 - 1.0);
            let remark = if change.is_too_high() { ", too high" } else { "" };
            writeln!(formatter, "  {case}: {recorded} -> {measured} ({percent:+.1} %{remark})")?;
        }
        write!(formatter, "{} counts compared, {} too high", self.changes.len(), self.too_high())?;
        for Change { case, measured, .. } in &self.changes {
            if case.workload == Workload::Commit {
                write!(formatter, ", {measured} instructions per commit on `{}` disks", case.disk)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const RECORDED: &str =
        "kernel 7.3\nram drbd commit 500\nram this commit 1000\ncache this read-32 200\n";

    fn compare(measured: &str) -> Result<Comparison, Error> {
        measured.parse::<Counts>()?.compare_with(&RECORDED.parse()?)
    }

    #[test]
    fn file_is_read_back_and_a_damaged_line_is_refused() {
        assert_eq!(RECORDED.parse::<Counts>().unwrap().to_string(), RECORDED);
        for line in ["ram this commit", "ssd this commit 1", "ram this commit 1k"] {
            assert!(matches!(line.parse::<Counts>(), Err(Error::Malformed { .. })), "{line}");
        }
    }

    #[test]
    fn count_of_this_build_fails_when_it_has_risen_by_five_percent() {
        for (measured, passes) in [
            ("ram this commit 1049", true),
            ("ram this commit 1050", false),
            ("ram this commit 10", true),
            ("ram this commit 10\ncache this read-32 210", false),
            ("ram this commit 1000\nram drbd commit 900", true),
        ] {
            assert_eq!(compare(measured).unwrap().check().is_ok(), passes, "{measured}");
        }
    }

    #[test]
    fn check_does_not_pass_without_something_to_compare() {
        assert!(matches!(compare("ram drbd commit 500"), Err(Error::NothingToCheck)));
        assert!(matches!(compare("cache this commit 1"), Err(Error::NotRecorded(_))));
    }

    #[test]
    fn last_line_has_the_counts_for_the_record() {
        let text = compare("ram this commit 1100\ncache this read-32 200").unwrap().to_string();
        let expected = "2 counts compared, 1 too high, 1100 instructions per commit on `ram` disks";
        assert_eq!(text.lines().last(), Some(expected));
    }
}
