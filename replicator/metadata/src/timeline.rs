//! Tells two histories of one generation apart (R32).
//!
//! A quorum that was restored from images uses indexes and terms a second time, so neither shows
//! whether its log continues what a catalog has recorded. But it must elect a leader first, and no
//! two leaders begin the same term at the same index and in the same millisecond.

use crate::generation;
use crate::table::Shared;
use serde::{Deserialize, Serialize};
use types::plant::{Bug, planted};

/// How many terms a timeline keeps. A history that ended before them is taken for an ancestor.
const TERMS_KEPT: usize = 256;

/// The entries of one leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Leadership {
    first_index: u64,
    term: u64,
    /// When its first command was proposed, by the leader's clock. It is compared only for equality.
    unix_ms: Option<u64>,
}

impl Leadership {
    /// Whether this is `earlier`, possibly with further entries.
    fn continues(self, earlier: Self) -> bool {
        self == Self { unix_ms: earlier.unix_ms.or(self.unix_ms), ..earlier }
    }
}

/// The latest terms in which entries were applied, oldest first. Empty before cluster version 4.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timeline(Shared<Vec<Leadership>>);

impl Timeline {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Records the next entry. `unix_ms` is `None` for an entry without a command.
    pub(crate) fn record(&mut self, index: u64, term: u64, unix_ms: Option<u64>) {
        match self.0.last().copied().filter(|last| last.term == term) {
            Some(last) if last.unix_ms.is_some() => {}
            Some(last) => {
                self.0.pop();
                self.0.push(Leadership { unix_ms, ..last });
            }
            None => {
                if self.0.len() == TERMS_KEPT {
                    self.0.remove(0);
                }
                self.0.push(Leadership { first_index: index, term, unix_ms });
            }
        }
    }

    fn at(&self, index: u64) -> Option<Leadership> {
        self.0.iter().rfind(|leadership| leadership.first_index <= index).copied()
    }
}

/// How far a state or a catalog has come, and in which history.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// The Raft index of the last applied entry.
    pub applied: u64,
    pub timeline: Timeline,
}

impl Position {
    /// Whether this history has applied or superseded all that `other` has applied.
    #[must_use]
    pub fn includes(&self, other: &Self) -> bool {
        self.applied >= other.applied && !self.diverges_from(other)
    }

    /// Whether the two are of one generation, and have applied different entries at some index.
    #[must_use]
    pub fn diverges_from(&self, other: &Self) -> bool {
        if generation::of(self.applied) != generation::of(other.applied)
            || planted(Bug::CompareLogByIndex)
        {
            return false;
        }
        let (shorter, longer) =
            if other.applied <= self.applied { (other, self) } else { (self, other) };
        let Some(last) = shorter.timeline.at(shorter.applied) else {
            // It was before cluster version 4 at an index at which the other was not.
            return longer.timeline.at(shorter.applied).is_some();
        };
        match longer.timeline.at(shorter.applied) {
            Some(leadership) => !leadership.continues(last),
            None => longer.timeline.0.len() < TERMS_KEPT,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The term of an entry, and the time of its command.
    type Entry = (u64, Option<u64>);

    /// The position after `entries`, which follow `unrecorded` entries of an earlier cluster version.
    fn after(unrecorded: u64, entries: &[Entry]) -> Position {
        let mut position = Position { applied: unrecorded, ..Position::default() };
        for (term, unix_ms) in entries {
            position.applied += 1;
            position.timeline.record(position.applied, *term, *unix_ms);
        }
        position
    }

    const LOG: [Entry; 6] =
        [(2, Some(10)), (2, Some(11)), (3, None), (3, Some(20)), (3, Some(21)), (5, None)];

    #[test]
    fn history_includes_exactly_its_prefixes() {
        for first in 0..=LOG.len() {
            for second in 0..=LOG.len() {
                let [a, b] = [first, second].map(|len| after(4, &LOG[..len]));
                assert_eq!(a.includes(&b), first >= second, "{first} {second}");
                assert!(!a.diverges_from(&b), "{first} {second}");
            }
        }
    }

    #[test]
    fn restored_log_diverges_however_long_it_becomes() {
        let lost = after(4, &LOG[..5]);
        // The restored quorum may use a term again, at the same index or at another.
        for (kept, term) in [(2, 3), (1, 3), (2, 4), (4, 4), (0, 2)] {
            for commands in [1, 2, 100] {
                let mut entries = LOG[..kept].to_vec();
                entries.push((term, None));
                entries.extend(vec![(term, Some(30)); commands]);
                let restored = after(4, &entries);
                assert!(restored.diverges_from(&lost), "{kept} {term} {commands}");
                assert!(lost.diverges_from(&restored) && !restored.includes(&lost));
            }
        }
    }

    #[test]
    fn log_from_before_the_upgrade_diverges() {
        let lost = after(4, &LOG);
        assert!(after(100, &[]).diverges_from(&lost));
        assert!(after(100, &LOG).diverges_from(&lost));
    }

    #[test]
    fn timeline_is_bounded_and_then_trusts_what_it_has_forgotten() {
        let entries: Vec<Entry> = (2..1000).map(|term| (term, Some(term))).collect();
        let newest = after(4, &entries);
        assert_eq!(newest.timeline.0.len(), TERMS_KEPT);
        for len in [1, 500, 900] {
            assert!(newest.includes(&after(4, &entries[..len])), "{len}");
        }
    }

    #[test]
    fn recovery_supersedes_any_history() {
        let recovered = after(generation::next(10, types::NodeId(1)), &[]);
        assert!(recovered.includes(&after(4, &LOG)));
    }
}
