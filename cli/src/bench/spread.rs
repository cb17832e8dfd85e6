//! Summarises the rounds of a measurement, and decides whether two measurements differ.

use serde::Serialize;

/// With four rounds each, the ranges of two equal classes are apart by chance once in 35 comparisons, and
/// with five once in 126. With three, it would be once in 10.
pub const MIN_ROUNDS: usize = 4;
/// Medians that are closer than this factor count as equal, however steady the rounds were. Two volumes
/// of one class differ that much by where their data lie.
const MIN_FACTOR: f64 = 1.05;

#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Spread {
    pub median: f64,
    pub min: f64,
    pub max: f64,
    #[serde(skip)]
    rounds: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    Higher,
    Lower,
    NoDifference,
    TooFewRounds,
}

impl Spread {
    /// `None` if there are no values.
    pub fn of(values: impl IntoIterator<Item = f64>) -> Option<Self> {
        let mut sorted = Vec::from_iter(values);
        sorted.sort_by(f64::total_cmp);
        let rounds = sorted.len();
        let min = *sorted.first()?;
        let median = sorted[rounds / 2].midpoint(sorted[(rounds - 1) / 2]);
        Some(Self { median, min, max: sorted[rounds - 1], rounds })
    }

    /// Finds a difference only if every round of one is above every round of the other.
    pub fn compare(&self, other: &Self) -> Verdict {
        if self.rounds.min(other.rounds) < MIN_ROUNDS {
            Verdict::TooFewRounds
        } else if self.is_above(other) {
            Verdict::Higher
        } else if other.is_above(self) {
            Verdict::Lower
        } else {
            Verdict::NoDifference
        }
    }

    fn is_above(&self, other: &Self) -> bool {
        self.min > other.max && self.median > other.median * MIN_FACTOR
    }
}

/// The position of the measurement that is higher than each of the others.
pub fn winner(all: &[Spread]) -> Option<usize> {
    let wins =
        all.iter().map(|own| all.iter().filter(|other| own.compare(other) == Verdict::Higher));
    wins.map(Iterator::count).position(|count| count > 0 && count == all.len() - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spread(values: &[u32]) -> Spread {
        Spread::of(values.iter().copied().map(f64::from)).expect("a value")
    }

    #[test]
    fn there_is_no_difference_inside_the_spread() {
        let base = spread(&[100, 90, 110, 102]);
        assert_eq!((base.min, base.median, base.max), (90.0, 101.0, 110.0));
        for (other, expected) in [
            (&[111, 120, 130, 140][..], Verdict::Higher),
            (&[50, 51, 49, 89], Verdict::Lower),
            (&[200, 210, 220, 110], Verdict::NoDifference),
            (&[50, 51, 49, 95], Verdict::NoDifference),
            (&[200, 210, 220], Verdict::TooFewRounds),
        ] {
            assert_eq!(spread(other).compare(&base), expected, "{other:?}");
        }
    }

    #[test]
    fn steady_rounds_do_not_make_a_small_difference_count() {
        assert_eq!(spread(&[104; 5]).compare(&spread(&[100; 5])), Verdict::NoDifference);
        assert_eq!(spread(&[106; 5]).compare(&spread(&[100; 5])), Verdict::Higher);
    }

    #[test]
    fn winner_is_above_all_others() {
        let slow = spread(&[50; 4]);
        let fast = spread(&[100, 100, 110, 120]);
        let also_fast = spread(&[115, 130, 130, 130]);
        assert_eq!(winner(&[slow, fast]), Some(1));
        assert_eq!(winner(&[slow, fast, also_fast]), None);
        assert_eq!(winner(&[fast]), None);
    }
}
