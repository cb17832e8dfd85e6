//! The range lock. It serialises overlapping writes (R16), and resync copies against writes (R21),
//! so that all replicas apply them in the same order.

use std::collections::{BTreeMap, VecDeque};

/// A lock on byte ranges. Held ranges never overlap. Overlapping waiters are served in order of
/// arrival, so none of them starves.
pub(super) struct IntervalLock<LockOwner> {
    /// Maps each range's start to its end and owner.
    held: BTreeMap<u64, (u64, LockOwner)>,
    waiting: VecDeque<(u64, u64, LockOwner)>,
}

impl<LockOwner> Default for IntervalLock<LockOwner> {
    fn default() -> Self {
        Self { held: BTreeMap::new(), waiting: VecDeque::new() }
    }
}

impl<LockOwner: Copy + Eq> IntervalLock<LockOwner> {
    fn is_held(&self, start: u64, end: u64) -> bool {
        self.held.range(..end).next_back().is_some_and(|(_, (held_end, _))| *held_end > start)
    }

    /// The owners of all held ranges that overlap `start..end`.
    pub fn owners(&self, start: u64, end: u64) -> impl Iterator<Item = LockOwner> {
        let overlaps = move |(_, (held_end, _)): &(&u64, &(u64, LockOwner))| *held_end > start;
        self.held.range(..end).rev().take_while(overlaps).map(|(_, (_, owner))| *owner)
    }

    /// Locks `start..end` for `owner`, or queues the request and returns false.
    pub fn lock(&mut self, start: u64, end: u64, owner: LockOwner) -> bool {
        let behind = self.waiting.iter().any(|(s, e, _)| *s < end && start < *e);
        if behind || self.is_held(start, end) {
            self.waiting.push_back((start, end, owner));
            return false;
        }
        self.held.insert(start, (end, owner));
        true
    }

    /// Releases the range that begins at `start`, and appends to `ready` the waiters that now hold
    /// their lock.
    pub fn unlock(&mut self, start: u64, owner: LockOwner, ready: &mut Vec<LockOwner>) {
        if self.held.get(&start).is_some_and(|(_, by)| *by == owner) {
            self.held.remove(&start);
        }
        if !self.waiting.is_empty() {
            self.serve(ready);
        }
    }

    /// Like [`Self::unlock`], but also removes `owner` from the queue if it is still waiting.
    pub fn withdraw(&mut self, start: u64, owner: LockOwner, ready: &mut Vec<LockOwner>) {
        self.waiting.retain(|(_, _, by)| *by != owner);
        self.unlock(start, owner, ready);
    }

    fn serve(&mut self, ready: &mut Vec<LockOwner>) {
        let mut still = VecDeque::new();
        while let Some((start, end, owner)) = self.waiting.pop_front() {
            let behind =
                still.iter().any(|(s, e, _): &(u64, u64, LockOwner)| *s < end && start < *e);
            if behind || self.is_held(start, end) {
                still.push_back((start, end, owner));
            } else {
                self.held.insert(start, (end, owner));
                ready.push(owner);
            }
        }
        self.waiting = still;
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
