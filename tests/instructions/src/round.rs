//! The rounds that the load prints on the machine's console, and the count that they yield.

use crate::case::{Case, Workload};
use crate::error::Error;
use clap::ValueEnum as _;
use std::fmt;
use std::str::FromStr;

/// How often each workload is measured. Some rounds include a heartbeat or a checkpoint.
pub const ROUNDS: usize = 11;
/// The start of a round's line.
pub const PREFIX: &str = "round ";
/// A round with more idle time than this is not used.
const MAX_IDLE_PERCENT: u64 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Round {
    pub workload: Workload,
    pub requests: u64,
    /// Nanoseconds of the machine's clock, which are instructions unless the machine was idle.
    pub elapsed: u64,
    /// Nanoseconds in which any task ran.
    pub busy: u64,
}

impl Round {
    fn was_idle(&self) -> bool {
        100 * self.elapsed.saturating_sub(self.busy) > MAX_IDLE_PERCENT * self.elapsed
    }

    fn parse(line: &str) -> Option<Self> {
        let words: Vec<&str> = line.strip_prefix(PREFIX)?.split(' ').collect();
        let [workload, requests, elapsed, busy] = words[..] else { return None };
        Some(Self {
            workload: Workload::from_str(workload, false).ok()?,
            requests: requests.parse().ok().filter(|&requests| requests > 0)?,
            elapsed: elapsed.parse().ok()?,
            busy: busy.parse().ok()?,
        })
    }
}

impl fmt::Display for Round {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        let Self { workload, requests, elapsed, busy } = self;
        write!(formatter, "{PREFIX}{workload} {requests} {elapsed} {busy}")
    }
}

impl FromStr for Round {
    type Err = Error;

    fn from_str(line: &str) -> Result<Self, Error> {
        let expected = "round WORKLOAD REQUESTS ELAPSED BUSY";
        Self::parse(line).ok_or_else(|| Error::Malformed { line: line.to_owned(), expected })
    }
}

/// Instructions per request, in the median of the rounds of `case` that had no idle time.
///
/// # Errors
/// [`Error::Idle`] unless most rounds had none.
pub fn median(case: Case, rounds: &[Round]) -> Result<u64, Error> {
    let mut counts: Vec<u64> = rounds
        .iter()
        .filter(|round| round.workload == case.workload && !round.was_idle())
        .map(|round| round.elapsed / round.requests)
        .collect();
    if counts.len() <= ROUNDS / 2 {
        return Err(Error::Idle { case, usable: counts.len() });
    }
    counts.sort_unstable();
    Ok(counts[counts.len() / 2])
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::case::{Disk, System};

    const CASE: Case = Case { disk: Disk::Ram, system: System::This, workload: Workload::Commit };

    fn round(elapsed: u64, busy: u64) -> Round {
        Round { workload: Workload::Commit, requests: 10, elapsed, busy }
    }

    #[test]
    fn printed_round_is_read_back_and_a_damaged_one_is_refused() {
        assert_eq!(round(7, 8).to_string().parse::<Round>().unwrap(), round(7, 8));
        for line in ["round commit 1 2", "round commit 0 2 2", "round trim 1 2 2"] {
            assert!(matches!(line.parse::<Round>(), Err(Error::Malformed { .. })), "{line}");
        }
    }

    #[test]
    fn median_ignores_outliers_idle_rounds_and_other_workloads() {
        let mut rounds = vec![round(1000, 1000); 4];
        rounds.extend([round(5000, 5000); 2]);
        rounds.extend([round(9000, 1000); 5]);
        rounds.extend([Round { workload: Workload::Read1, ..round(10, 10) }; ROUNDS]);
        assert_eq!(median(CASE, &rounds).unwrap(), 100);
    }

    #[test]
    fn workload_that_is_mostly_idle_has_no_count() {
        let mut rounds = vec![round(1000, 990); 5];
        rounds.extend([round(1000, 989); 6]);
        assert!(matches!(median(CASE, &rounds), Err(Error::Idle { usable: 5, .. })));
    }
}
