//! Estimates how much written data the pools have not counted yet. A filesystem counts data in the
//! page cache as used, but the pools' free space does not reflect it until it is synced and
//! reported.

use core::time::Duration;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;
use types::VolumeId;

/// Time until other nodes know a pool's free space: two heartbeats of 0.3 s, plus one that may be
/// late.
const PROPAGATION_DELAY: Duration = Duration::from_secs(1);
/// Maximum length of each history. A device that waits for free space can block one sync for
/// minutes.
const MAX_HISTORY: usize = 1024;

/// When the syncs of each volume's filesystem began and ended.
#[derive(Clone, Debug, Default)]
pub(crate) struct SyncHistory(Arc<Mutex<BTreeMap<VolumeId, VecDeque<[Instant; 2]>>>>);

impl SyncHistory {
    /// Starts the history of a newly staged filesystem. The pools have counted all its existing
    /// data.
    pub(crate) fn begin(&self, volume: VolumeId) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        all.insert(volume, [[now, now.checked_sub(2 * PROPAGATION_DELAY).unwrap_or(now)]].into());
    }

    /// Records a successful sync that started at `begun` and has just ended.
    pub(crate) fn ended(&self, volume: VolumeId, begun: Instant) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let syncs = all.entry(volume).or_default();
        syncs.push_back([begun, Instant::now()]);
        // Drop syncs older than the newest one that all nodes know about.
        while syncs.get(1).is_some_and(|[_, ended]| ended.elapsed() > PROPAGATION_DELAY)
            || syncs.len() > MAX_HISTORY
        {
            syncs.pop_front();
        }
    }

    /// Returns a time such that the pools' reported free space includes everything written before
    /// it, or `None` if no such time is known.
    pub(crate) fn accounted(&self, volume: VolumeId) -> Option<Instant> {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let mut newest_first = all.get(&volume)?.iter().rev();
        newest_first.find(|[_, ended]| ended.elapsed() > PROPAGATION_DELAY).map(|[begun, _]| *begun)
    }

    /// Drops the history of every volume for which `staged` is false.
    pub(crate) fn keep(&self, staged: impl Fn(VolumeId) -> bool) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|volume, _| staged(*volume));
    }
}

/// Samples of a filesystem's used bytes, oldest first.
#[derive(Clone, Debug, Default)]
pub(crate) struct UsageHistory(VecDeque<(Instant, u64)>);

impl UsageHistory {
    /// Records the current usage, and returns how much it has increased since `accounted`.
    pub(crate) fn since(&mut self, accounted: Option<Instant>, used: u64) -> u64 {
        self.0.push_back((Instant::now(), used));
        if self.0.len() > MAX_HISTORY {
            self.0.remove(1);
        }
        let Some(accounted) = accounted else { return 0 };
        // The baseline is the newest sample taken before that time.
        while self.0.get(1).is_some_and(|(at, _)| *at <= accounted) {
            self.0.pop_front();
        }
        self.0.front().map_or(0, |(_, before)| used.saturating_sub(*before))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn history_is_bounded_without_syncs() {
        let mut uses = UsageHistory::default();
        for _ in 0..2 * MAX_HISTORY {
            uses.since(None, 10);
        }
        assert_eq!(uses.0.len(), MAX_HISTORY);
    }

    #[test]
    fn writes_before_first_sync_are_counted() {
        let mut uses = UsageHistory::default();
        let syncs = SyncHistory::default();
        let volume = "00000000-0000-4000-8000-000000000001".parse().unwrap();
        syncs.begin(volume);
        assert_eq!(uses.since(syncs.accounted(volume), 10), 0);
        syncs.ended(volume, Instant::now() - PROPAGATION_DELAY);
        assert_eq!(uses.since(syncs.accounted(volume), 30), 20);
    }

    #[test]
    fn writes_since_last_propagated_sync_are_counted() {
        let mut uses = UsageHistory::default();
        let syncs = SyncHistory::default();
        let volume = "00000000-0000-4000-8000-000000000001".parse().unwrap();
        assert_eq!(uses.since(syncs.accounted(volume), 10), 0);
        let begun = Instant::now();
        assert_eq!(uses.since(syncs.accounted(volume), 30), 0, "nothing is known yet");
        syncs.ended(volume, begun);
        assert_eq!(syncs.accounted(volume), None, "other nodes may not know of the sync yet");
        let long_ago = Instant::now() - 2 * PROPAGATION_DELAY;
        syncs.0.lock().unwrap().get_mut(&volume).unwrap()[0][1] = long_ago;
        assert_eq!(syncs.accounted(volume), Some(begun));
        assert_eq!(uses.since(syncs.accounted(volume), 35), 25);
        assert_eq!(uses.since(syncs.accounted(volume), 5), 0, "deleted");
        syncs.keep(|_| false);
        assert_eq!(syncs.accounted(volume), None);
    }
}
