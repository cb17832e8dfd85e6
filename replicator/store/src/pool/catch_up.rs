//! Slows down the writes of a replica until its checksum write-out has caught up, so that a snapshot
//! finds little left to write (docs/internals/decisions/snapshots.md).
//!
//! A random write to a large volume takes one disk operation, and modifies a checksum page that takes
//! three. A writer that keeps the disk busy therefore outruns the write-out. While a replica catches up,
//! each page that it modifies has to be paid for with several that were written.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use types::Instant;

use crate::format::layout::ReplicaIndex;
use crate::slab::Key;

/// A replica with no more pages to write has caught up. A hard disk needs about a second for them.
const CAUGHT_UP: usize = 32;
/// The page writes that pay for one modified page. Each page is written twice, so this is eight pages.
const PRICE: i64 = 16;
/// The most page writes that can be saved up.
const MAX_CREDIT: i64 = PRICE * CAUGHT_UP as i64;
/// How long a replica is kept caught up after the last request. An engine repeats it more often.
const DURATION: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
struct CatchUp {
    until: Instant,
    /// When the first request arrived, unless the replica has caught up since.
    began: Option<Instant>,
    /// In page writes. A write is admitted while this is positive, and may leave a debt.
    credit: i64,
    /// The requests that are answered when the replica has caught up.
    requests: Vec<Key>,
    writes: Vec<Key>,
}

/// The replicas that are catching up. A *backlog* is the number of pages that a snapshot would wait for.
#[derive(Debug, Default)]
pub(super) struct CatchUps {
    replicas: BTreeMap<ReplicaIndex, CatchUp>,
    woken: VecDeque<Key>,
}

impl CatchUps {
    /// Wakes `request` when the replica has caught up.
    pub(super) fn begin(&mut self, index: ReplicaIndex, request: Key, now: Instant) {
        let new = || CatchUp { began: Some(now), ..CatchUp::default() };
        let replica = self.replicas.entry(index).or_insert_with(new);
        replica.until = replica.until.max(now.after(DURATION));
        replica.requests.push(request);
    }

    /// The replica has taken its snapshot, or is gone.
    pub(super) fn end(&mut self, index: ReplicaIndex) {
        if let Some(replica) = self.replicas.remove(&index) {
            self.woken.extend(replica.requests.into_iter().chain(replica.writes));
        }
    }

    pub(super) fn contains(&self, index: ReplicaIndex) -> bool {
        self.replicas.contains_key(&index)
    }

    /// Returns whether a write may add `pages` to the `backlog`. If not, wakes `write` later.
    pub(super) fn poll(
        &mut self,
        index: ReplicaIndex,
        write: Key,
        pages: usize,
        backlog: usize,
    ) -> bool {
        // All replicas get credit for the same page writes.
        let price = PRICE * self.replicas.len() as i64;
        let Some(replica) = self.replicas.get_mut(&index) else { return true };
        if pages == 0 || backlog <= CAUGHT_UP {
            return true;
        }
        if replica.credit <= 0 {
            replica.writes.push(write);
            return false;
        }
        replica.credit -= price * pages as i64;
        true
    }

    pub(super) fn page_written(&mut self) {
        for replica in self.replicas.values_mut() {
            replica.credit = (replica.credit + 1).min(MAX_CREDIT);
        }
    }

    /// Wakes the requests that can continue. A snapshot that has timed out is likely to be retried, so a
    /// replica always catches up, and then stays caught up for as long as that took.
    #[inline]
    pub(super) fn update(&mut self, now: Instant, backlog: impl Fn(ReplicaIndex) -> usize) {
        self.replicas.retain(|index, replica| {
            let is_caught_up = backlog(*index) <= CAUGHT_UP;
            if is_caught_up {
                self.woken.extend(replica.requests.drain(..));
                if let Some(began) = replica.began.take() {
                    replica.until = replica.until.max(now.after(now.since(began)));
                }
            }
            if is_caught_up || replica.credit > 0 {
                self.woken.extend(replica.writes.drain(..));
            }
            !is_caught_up || now < replica.until
        });
    }

    #[inline]
    pub(super) fn next_woken(&mut self) -> Option<Key> {
        self.woken.pop_front()
    }

    /// The replicas whose pages have to be written now.
    pub(super) fn behind(
        &self,
        backlog: impl Fn(ReplicaIndex) -> usize,
    ) -> impl Iterator<Item = ReplicaIndex> {
        self.replicas.keys().copied().filter(move |index| backlog(*index) > CAUGHT_UP)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::slab::Slab;

    const REPLICA: ReplicaIndex = ReplicaIndex(0);

    #[test]
    fn a_replica_stays_caught_up_for_as_long_as_catching_up_took() {
        let at = |seconds| Instant(0).after(Duration::from_secs(seconds));
        for (caught_up, ends) in [(1, 5), (70, 140)] {
            let mut catch_ups = CatchUps::default();
            let request = Slab::default().insert(());
            catch_ups.begin(REPLICA, request, at(0));
            catch_ups.update(at(caught_up), |_| CAUGHT_UP + 1);
            assert_eq!(catch_ups.next_woken(), None);
            catch_ups.update(at(caught_up), |_| CAUGHT_UP);
            assert_eq!(catch_ups.next_woken(), Some(request));
            for (now, remains) in [(ends - 1, true), (ends, false)] {
                catch_ups.update(at(now), |_| 0);
                assert_eq!(catch_ups.contains(REPLICA), remains);
            }
        }
    }
}
