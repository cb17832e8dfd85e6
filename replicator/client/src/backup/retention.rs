//! Decides which snapshots or backups expire. Their order is given, and does not come from their dates,
//! which are only as good as the clock that gave them.

use core::num::NonZeroUsize;
use core::time::Duration;
use std::collections::BTreeSet;
use std::time::{SystemTime, UNIX_EPOCH};

/// Two clocks that differ by less than this are both taken to be right.
const CLOCK_TOLERANCE_MS: u64 = 10 * 60_000;

/// The time on this machine.
#[must_use]
pub fn now_unix_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

/// Whether `unix_ms` is later than `limit_unix_ms` by more than right clocks differ.
#[must_use]
pub fn is_after(unix_ms: u64, limit_unix_ms: u64) -> bool {
    unix_ms > limit_unix_ms.saturating_add(CLOCK_TOLERANCE_MS)
}

/// A snapshot or a backup of one volume.
#[derive(Clone, Debug)]
pub struct Dated<G> {
    /// What it was taken with, and expires with.
    pub group: G,
    pub unix_ms: u64,
    /// Whether another clock has shown that it existed before its date.
    pub is_in_future: bool,
}

/// For each of a volume's `items`, oldest first, whether its date is in the future or contradicts their
/// order. As few dates as possible are taken to be wrong, and the later of two in case of doubt.
#[must_use]
pub fn find_misdated<G>(items: &[Dated<G>]) -> Vec<bool> {
    // The longest subsequence of rising dates. `ends[n]` ends the best one that has n + 1 items.
    let mut ends: Vec<usize> = Vec::new();
    let mut predecessors = vec![None; items.len()];
    for (index, item) in items.iter().enumerate() {
        if item.is_in_future {
            continue;
        }
        let length = ends.partition_point(|end| !is_after(items[*end].unix_ms, item.unix_ms));
        predecessors[index] = ends[..length].last().copied();
        if length == ends.len() {
            ends.push(index);
        } else {
            ends[length] = index;
        }
    }
    let mut misdated = vec![true; items.len()];
    let mut next = ends.last().copied();
    while let Some(index) = next {
        misdated[index] = false;
        next = predecessors[index];
    }
    misdated
}

/// Which snapshots or backups of a volume are kept. The default keeps all.
#[derive(Clone, Copy, Debug, Default)]
pub struct Retention {
    /// The newest so many.
    pub count: Option<NonZeroUsize>,
    /// Also those that are at most this much older than the newest, so that nothing expires while
    /// backups fail. A misdated one does not count as the newest, and is as old as its successor. It
    /// also stays if its own date is recent, because the dates that contradict it may be the wrong ones.
    pub within: Option<Duration>,
}

impl Retention {
    /// For each of a volume's `items`, oldest first, whether it is kept. The newest always is.
    fn keeps<G>(self, items: &[Dated<G>]) -> Vec<bool> {
        let mut kept = vec![true; items.len()];
        if self.count.is_none() && self.within.is_none() {
            return kept;
        }
        let first_counted = items.len().saturating_sub(self.count.map_or(1, NonZeroUsize::get));
        let misdated = find_misdated(items);
        let mut newest_unix_ms = None;
        let mut age = Duration::ZERO;
        for (index, item) in items.iter().enumerate().rev() {
            if !misdated[index] {
                let newest = *newest_unix_ms.get_or_insert(item.unix_ms);
                age = Duration::from_millis(newest.saturating_sub(item.unix_ms));
            }
            let mut least_age = age;
            if let Some(newest) = newest_unix_ms
                && !item.is_in_future
            {
                least_age = age.min(Duration::from_millis(newest.saturating_sub(item.unix_ms)));
            }
            let is_recent = self.within.is_some_and(|within| least_age <= within);
            kept[index] = index >= first_counted || is_recent;
        }
        kept
    }

    /// The groups that have expired for all their volumes. Each volume's items are given oldest first.
    pub fn expired_groups<G: Ord>(
        self,
        volumes: impl Iterator<Item = Vec<Dated<G>>>,
    ) -> BTreeSet<G> {
        let mut expired = BTreeSet::new();
        let mut kept = BTreeSet::new();
        for items in volumes {
            let decisions = self.keeps(&items);
            for (item, is_kept) in items.into_iter().zip(decisions) {
                if is_kept {
                    kept.insert(item.group);
                } else {
                    expired.insert(item.group);
                }
            }
        }
        expired.retain(|group| !kept.contains(group));
        expired
    }
}

/// Parses an age such as `36h`.
///
/// # Errors
/// What is accepted.
pub fn parse_age(text: &str) -> Result<Duration, &'static str> {
    let units = [('m', 60), ('h', 3600), ('d', 86_400), ('w', 7 * 86_400)];
    let seconds = |(unit, seconds): (char, u64)| {
        text.strip_suffix(unit)?.parse::<u64>().ok()?.checked_mul(seconds)
    };
    units
        .into_iter()
        .find_map(seconds)
        .map(Duration::from_secs)
        .ok_or("accepted: a number with m, h, d or w, such as 30d")
}

#[cfg(test)]
mod tests {
    use super::*;

    const TODAY: u64 = 50;

    /// Each is its own group, which is named by its day.
    fn taken_on(days: &[u64]) -> Vec<Dated<u64>> {
        let dated = |day: &u64| Dated {
            group: *day,
            unix_ms: day * 86_400_000,
            is_in_future: *day > TODAY,
        };
        days.iter().map(dated).collect()
    }

    #[test]
    fn a_group_stays_for_a_volume_that_has_left_it() {
        let volumes = [taken_on(&[1, 2, 3, 4]), taken_on(&[1, 2])];
        let retention = Retention { count: NonZeroUsize::new(1), within: None };
        assert_eq!(retention.expired_groups(volumes.into_iter()), [1, 3].into());
    }

    #[test]
    fn an_item_stays_if_either_rule_keeps_it_and_a_wrong_date_expires_nothing() {
        for (days, count, within, expired) in [
            (&[1, 2, 8, 9][..], 0, "", &[][..]),
            (&[1, 2, 8, 9], 2, "", &[1, 2]),
            (&[1, 2, 8, 9], 9, "", &[]),
            (&[1, 2, 8, 9], 0, "7d", &[1]),
            (&[1, 2, 8, 9], 0, "0m", &[1, 2, 8]),
            (&[1, 2, 8, 9], 3, "1d", &[1]),
            (&[1, 2, 8, 9], 1, "2w", &[]),
            // A clock was ahead, and its date is still to come.
            (&[46, 47, 57, 48, 49, 50], 0, "7d", &[]),
            (&[46, 47, 59], 0, "7d", &[]),
            (&[46, 47, 59, 60], 0, "7d", &[]),
            (&[57, 48, 49], 2, "", &[57]),
            // Its date has passed.
            (&[30, 31, 41, 32], 0, "7d", &[]),
            (&[30, 40, 31, 32, 39], 0, "7d", &[30, 31]),
            (&[30, 40, 31, 32, 48], 0, "7d", &[30, 31, 32, 40]),
            // A clock was behind.
            (&[30, 31, 1, 32], 0, "7d", &[]),
            (&[30, 1, 32], 0, "7d", &[1]),
            (&[28, 29, 30, 1, 2, 3, 31], 0, "7d", &[1, 2, 3]),
            (&[30, 31, 1], 1, "", &[30, 31]),
        ] {
            let retention =
                Retention { count: NonZeroUsize::new(count), within: parse_age(within).ok() };
            let found = retention.expired_groups([taken_on(days)].into_iter());
            assert_eq!(Vec::from_iter(found), expired, "{days:?} with {retention:?}");
        }
    }

    #[test]
    fn the_fewest_dates_are_blamed() {
        for (days, expected) in [
            (&[1, 2, 2, 3][..], &[][..]),
            (&[1, 2, 59], &[59]),
            (&[11, 2], &[11]),
            (&[1, 11, 12, 3, 4, 5], &[11, 12]),
            (&[20, 21, 1, 22], &[1]),
        ] {
            let mut blamed = Vec::new();
            for (day, is_misdated) in days.iter().zip(find_misdated(&taken_on(days))) {
                if is_misdated {
                    blamed.push(*day);
                }
            }
            assert_eq!(blamed, expected, "{days:?}");
        }
    }
}
