//! When the thread stays awake for an NBD client's next request (docs/decisions/0046-sending-first-and-lingering.md).

use std::time::Duration;

/// How long, at most, each time.
pub(super) const TIME: Duration = Duration::from_micros(50);
/// Each miss doubles the answers after which the thread sleeps at once, up to 2 to the power of this.
const MAX_MISSES: u32 = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Awaited {
    /// A client has just got the last answer that it waited for.
    Request,
    /// It came back in time, with the header of a write: libnbd sends that by a call of its own.
    Payload,
}

#[derive(Debug, Default)]
pub(super) struct Linger {
    /// Instead of the next sleep…
    next: Option<Awaited>,
    /// …and of the last one.
    last: Option<Awaited>,
    /// How much more often no request came than one, of late.
    misses: u32,
    /// Answers to let pass before the next attempt.
    skips: u32,
}

impl Linger {
    /// A client's socket was served; it had so many requests open `before` and `after`, and perhaps owes a `payload` now.
    pub(super) fn served(&mut self, before: usize, after: usize, payload: bool) {
        self.next = match (before, after) {
            (1.., 0) => Some(Awaited::Request),
            (0, 1) if payload && self.last == Some(Awaited::Request) => Some(Awaited::Payload),
            _ => None,
        };
    }

    /// Whether to stay awake instead of the next sleep. Not if `disk_is_busy`: a sync is done by a worker of the kernel, which
    /// may need this processor.
    pub(super) fn begins(&mut self, disk_is_busy: bool) -> bool {
        self.last = self.next.take().filter(|_| !disk_is_busy);
        if self.last.is_some() && self.skips > 0 {
            self.skips -= 1;
            self.last = None;
        }
        self.last.is_some()
    }

    /// Whether anything `came` in that [`TIME`].
    pub(super) fn ended(&mut self, came: bool) {
        // That a payload follows its header says nothing of how soon the client comes back.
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

    /// After how many of 10,000 answers the thread stays awake, if a client is quick in each `nth` of these cases.
    fn attempts(linger: &mut Linger, nth: u32) -> u32 {
        let mut attempts = 0;
        for _ in 0..10_000 {
            linger.served(1, 0, false);
            if linger.begins(false) {
                attempts += 1;
                linger.ended(attempts % nth == 0);
            }
            assert!(!linger.begins(false), "twice for one answer");
        }
        attempts
    }

    #[test]
    fn a_quick_client_is_waited_for_and_a_slow_one_hardly_ever() {
        let mut linger = Linger::default();
        assert_eq!(attempts(&mut linger, 1), 10_000);
        assert!(attempts(&mut linger, u32::MAX) < 50);
        assert!(attempts(&mut linger, 3) < 100);
        assert!(attempts(&mut linger, 1) > 9_700);
    }

    #[test]
    fn nobody_is_waited_for_who_has_a_request_open_or_had_none() {
        for (before, after) in [(0, 0), (0, 1), (2, 1)] {
            let mut linger = Linger::default();
            linger.served(1, 0, false);
            linger.served(before, after, false);
            assert!(!linger.begins(false), "{before}, {after}");
        }
    }

    #[test]
    fn a_payload_is_waited_for_once_and_only_behind_a_header_that_was() {
        let mut linger = Linger { misses: 3, ..Linger::default() };
        let mut waits = |before, after, payload| {
            linger.served(before, after, payload);
            let begins = linger.begins(false);
            begins.then(|| linger.ended(true));
            begins
        };
        assert!(!waits(0, 1, true), "the thread had slept");
        assert!(waits(1, 0, false) && !waits(0, 1, false), "it has come whole");
        assert!(waits(1, 0, false) && waits(0, 1, true) && !waits(1, 1, true));
        assert_eq!(linger.misses, 1);
    }

    #[test]
    fn nobody_is_waited_for_beside_the_disk_nor_afterwards() {
        let mut linger = Linger::default();
        linger.served(1, 0, false);
        assert!(!linger.begins(true) && !linger.begins(false));
    }
}
