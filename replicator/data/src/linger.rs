//! Decides when the thread spins for an NBD client's next request instead of sleeping
//! (docs/internals/decisions/tuning.md).

use std::time::Duration;

/// The longest time that the thread spins.
pub(super) const SPIN_TIME: Duration = Duration::from_micros(50);
/// Each miss doubles the number of replies after which the thread does not spin, up to 2 to the
/// power of this.
const MAX_MISSES: u32 = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Awaited {
    /// A client has just received its last outstanding reply.
    Request,
    /// The client came back in time with the header of a write. libnbd sends the payload in a
    /// separate call.
    Payload,
}

#[derive(Debug, Default)]
pub(super) struct Linger {
    /// What to spin for instead of the next sleep.
    next: Option<Awaited>,
    /// What the thread spun for instead of the previous sleep.
    last: Option<Awaited>,
    /// Recent spins in which no request came, minus those in which one did.
    misses: u32,
    /// Replies to skip before the next attempt.
    skips: u32,
}

impl Linger {
    /// Records that a client's socket was served. `before` and `after` are its numbers of requests
    /// in flight, and `payload` is whether the payload of a write is still missing.
    pub(super) fn served(&mut self, before: usize, after: usize, payload: bool) {
        self.next = match (before, after) {
            (1.., 0) => Some(Awaited::Request),
            (0, 1) if payload && self.last == Some(Awaited::Request) => Some(Awaited::Payload),
            _ => None,
        };
    }

    /// Whether to spin instead of the next sleep. Never if `disk_is_busy`, because a kernel worker
    /// performs syncs and may need this CPU.
    pub(super) fn begins(&mut self, disk_is_busy: bool) -> bool {
        self.last = self.next.take().filter(|_| !disk_is_busy);
        if self.last.is_some() && self.skips > 0 {
            self.skips -= 1;
            self.last = None;
        }
        self.last.is_some()
    }

    /// Records whether anything `came` during the spin.
    pub(super) fn ended(&mut self, came: bool) {
        // A payload that follows its header says nothing about how quickly the client comes back.
        if self.last == Some(Awaited::Payload) {
            return;
        }
        if came {
            self.misses = self.misses.saturating_sub(1);
        } else {
            self.skips = 1 << self.misses;
            self.misses = (self.misses + 1).min(MAX_MISSES);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How often the thread spins after 10,000 replies, if every `nth` spin succeeds.
    fn attempts(linger: &mut Linger, nth: u32) -> u32 {
        let mut attempts = 0;
        for _ in 0..10_000 {
            linger.served(1, 0, false);
            if linger.begins(false) {
                attempts += 1;
                linger.ended(attempts % nth == 0);
            }
            assert!(!linger.begins(false), "spun twice for one reply");
        }
        attempts
    }

    #[test]
    fn spins_for_fast_client_and_rarely_for_slow_one() {
        let mut linger = Linger::default();
        assert_eq!(attempts(&mut linger, 1), 10_000);
        assert!(attempts(&mut linger, u32::MAX) < 50);
        assert!(attempts(&mut linger, 3) < 100);
        assert!(attempts(&mut linger, 1) > 9_700);
    }

    #[test]
    fn spins_only_after_last_outstanding_reply() {
        for (before, after) in [(0, 0), (0, 1), (2, 1)] {
            let mut linger = Linger::default();
            linger.served(1, 0, false);
            linger.served(before, after, false);
            assert!(!linger.begins(false), "{before}, {after}");
        }
    }

    #[test]
    fn spins_once_for_payload_only_after_spinning_for_its_header() {
        let mut linger = Linger { misses: 3, ..Linger::default() };
        let mut waits = |before, after, payload| {
            linger.served(before, after, payload);
            let begins = linger.begins(false);
            begins.then(|| linger.ended(true));
            begins
        };
        assert!(!waits(0, 1, true), "the thread had slept");
        assert!(waits(1, 0, false) && !waits(0, 1, false), "the request arrived complete");
        assert!(waits(1, 0, false) && waits(0, 1, true) && !waits(1, 1, true));
        assert_eq!(linger.misses, 1);
    }

    #[test]
    fn busy_disk_cancels_spin() {
        let mut linger = Linger::default();
        linger.served(1, 0, false);
        assert!(!linger.begins(true) && !linger.begins(false));
    }
}
