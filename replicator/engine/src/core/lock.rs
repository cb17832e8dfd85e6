//! The range lock. It serialises overlapping writes (R16), and resync copies against writes (R21),
//! so that all replicas apply them in the same order.

use std::collections::{BTreeMap, VecDeque};

/// A lock on byte ranges. Held ranges never overlap. Overlapping waiters are served in order of
/// arrival, so none of them starves.
pub(super) struct IntervalLock<LockOwner> {
    /// By the start of the range.
    held: BTreeMap<u64, Held<LockOwner>>,
    waiting: VecDeque<Waiter<LockOwner>>,
}

struct Held<LockOwner> {
    end: u64,
    owner: LockOwner,
}

struct Waiter<LockOwner> {
    start: u64,
    end: u64,
    owner: LockOwner,
}

impl<LockOwner> Default for IntervalLock<LockOwner> {
    fn default() -> Self {
        Self { held: BTreeMap::new(), waiting: VecDeque::new() }
    }
}

impl<LockOwner: Copy + Eq> IntervalLock<LockOwner> {
    /// Whether `start..end` overlaps a held range, or one of the waiters that are `ahead` in the queue.
    fn must_wait(&self, start: u64, end: u64, ahead: &VecDeque<Waiter<LockOwner>>) -> bool {
        ahead.iter().any(|waiter| waiter.start < end && start < waiter.end)
            || self.is_held(start, end)
    }

    fn is_held(&self, start: u64, end: u64) -> bool {
        // Held ranges are disjoint, so the last one that starts before `end` also ends last.
        self.held.range(..end).next_back().is_some_and(|(_, held)| held.end > start)
    }

    /// The owners of all held ranges that overlap `start..end`.
    pub fn owners(&self, start: u64, end: u64) -> impl Iterator<Item = LockOwner> {
        let candidates = self.held.range(..end).rev().map(|(_, held)| held);
        candidates.take_while(move |held| held.end > start).map(|held| held.owner)
    }

    /// Locks `start..end` for `owner`, or queues the request and returns false.
    pub fn lock(&mut self, start: u64, end: u64, owner: LockOwner) -> bool {
        if self.must_wait(start, end, &self.waiting) {
            self.waiting.push_back(Waiter { start, end, owner });
            return false;
        }
        self.held.insert(start, Held { end, owner });
        true
    }

    /// Releases the range that begins at `start`, and appends to `ready` the waiters that now hold
    /// their lock.
    pub fn unlock(&mut self, start: u64, owner: LockOwner, ready: &mut Vec<LockOwner>) {
        if self.held.get(&start).is_some_and(|held| held.owner == owner) {
            self.held.remove(&start);
        }
        if !self.waiting.is_empty() {
            self.serve(ready);
        }
    }

    /// Like [`Self::unlock`], but also removes `owner` from the queue if it is still waiting.
    pub fn withdraw(&mut self, start: u64, owner: LockOwner, ready: &mut Vec<LockOwner>) {
        self.waiting.retain(|waiter| waiter.owner != owner);
        self.unlock(start, owner, ready);
    }

    /// Grants the lock to each waiter that is no longer blocked, in order of arrival.
    fn serve(&mut self, ready: &mut Vec<LockOwner>) {
        let mut still_waiting = VecDeque::new();
        while let Some(waiter) = self.waiting.pop_front() {
            let Waiter { start, end, owner } = waiter;
            if self.must_wait(start, end, &still_waiting) {
                still_waiting.push_back(waiter);
            } else {
                self.held.insert(start, Held { end, owner });
                ready.push(owner);
            }
        }
        self.waiting = still_waiting;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlaps_wait_in_order_and_others_pass() {
        let mut lock = IntervalLock::default();
        assert!(lock.lock(0, 8, 1));
        assert!(lock.lock(8, 16, 2), "touching ranges do not overlap");
        assert!(!lock.lock(4, 12, 3));
        assert!(!lock.lock(4, 8, 4), "behind 3");
        assert!(lock.lock(16, 20, 5));
        let mut ready = vec![];
        lock.unlock(0, 1, &mut ready);
        assert_eq!(ready, [], "3 still waits for 2, and 4 for 3");
        lock.unlock(8, 2, &mut ready);
        assert_eq!(ready, [3]);
        lock.unlock(4, 3, &mut ready);
        assert_eq!(ready, [3, 4]);
    }

    #[test]
    fn a_waiter_passes_those_that_it_only_touches() {
        let mut lock = IntervalLock::default();
        assert!(lock.lock(0, 8, 1));
        assert!(lock.lock(20, 28, 2));
        assert!(!lock.lock(4, 24, 3));
        assert!(lock.lock(30, 34, 5));
        assert!(!lock.lock(24, 30, 4));
        let mut ready = vec![];
        lock.unlock(20, 2, &mut ready);
        assert_eq!(ready, [4], "3 still waits for 1");

        let mut lock = IntervalLock::default();
        assert!(lock.lock(0, 8, 1));
        assert!(lock.lock(20, 28, 2));
        assert!(!lock.lock(20, 40, 3));
        assert!(!lock.lock(4, 20, 4));
        assert!(lock.lock(40, 44, 5), "it overlaps nothing");
        ready.clear();
        lock.unlock(0, 1, &mut ready);
        assert_eq!(ready, [4], "3 still waits for 2");
    }

    #[test]
    fn a_withdrawn_waiter_lets_the_next_one_through() {
        let mut lock = IntervalLock::default();
        assert!(lock.lock(0, 8, 1));
        assert!(!lock.lock(4, 12, 2));
        assert!(!lock.lock(8, 12, 3), "behind 2");
        let mut ready = vec![];
        lock.withdraw(4, 2, &mut ready);
        assert_eq!(ready, [3]);
        assert!(!lock.lock(8, 12, 4));
        lock.withdraw(8, 3, &mut ready);
        assert_eq!(ready, [3, 4], "an owner can be withdrawn too");
    }
}
