//! Limits a volume's I/O between its front-ends and its engine: two token buckets (IOPS and
//! bandwidth), followed by a cap on the requests in flight.
//!
//! ```text
//!  offer ──▶ rate limit ──▶ in-flight limit ──▶ engine ──▶ completed
//! ```
//!
//! The caller passes the time in. Requests leave in arrival order, except that a flush bypasses the
//! rate limit: it covers only writes that completed before it arrived. The front-ends bound the
//! number of waiting requests.

use crate::net::MAX_OUTSTANDING;
use metadata::Limits;
use std::collections::VecDeque;
use std::time::Duration;
use types::{BlockOp, Instant, IoId};

/// How far a volume that was idle may run ahead of its rate.
const BURST: Duration = Duration::from_millis(100);
/// The most requests that an engine has in flight, regardless of its clients. Each becomes one
/// request to each replica.
const MAX_IN_FLIGHT: usize = 768;

// These bounds ensure that a remote replica keeps reading, so it sees the engine's own requests at
// once, and that a local replica refuses no request.
const _: () = assert!(MAX_IN_FLIGHT < MAX_OUTSTANDING as usize);
const _: () = assert!(MAX_OUTSTANDING < store::MAX_SESSION_OPS);

/// A token bucket, represented by the time at which all admitted requests will have been paid for
/// (the generic cell rate algorithm of ITU-T I.371).
#[derive(Clone, Copy, Debug)]
struct Bucket {
    per_second: u64,
    paid: Instant,
}

impl Bucket {
    /// The bucket for a new `limit`, if there is one. What the `old` bucket has admitted must still be paid.
    fn with_limit(old: Option<Self>, limit: Option<u64>) -> Option<Self> {
        let paid = old.map_or(Instant::default(), |bucket| bucket.paid);
        limit.map(|per_second| Self { per_second, paid })
    }

    /// When the bucket admits the next request.
    fn opens(&self) -> Instant {
        Instant(self.paid.0.saturating_sub(BURST.as_nanos() as u64))
    }

    fn take(&mut self, now: Instant, amount: u64) {
        let nanos = u128::from(amount) * 1_000_000_000 / u128::from(self.per_second.max(1));
        let nanos = u64::try_from(nanos).unwrap_or(u64::MAX);
        self.paid = self.paid.max(now).after(Duration::from_nanos(nanos));
    }
}

#[derive(Debug, Default)]
pub(super) struct Throttle {
    requests: Option<Bucket>,
    bytes: Option<Bucket>,
    /// Requests that wait for the rate limit.
    waiting: VecDeque<(IoId, BlockOp)>,
    /// Requests that the engine is processing.
    in_flight: usize,
    /// Requests that wait because the engine has [`MAX_IN_FLIGHT`].
    backlog: VecDeque<(IoId, BlockOp)>,
}

impl Throttle {
    /// Changes the limits. They also apply to requests that are already waiting.
    pub(super) fn set(&mut self, limits: Limits) {
        self.requests = Bucket::with_limit(self.requests, limits.iops);
        self.bytes = Bucket::with_limit(self.bytes, limits.bandwidth);
    }

    /// Takes a new request. Returns a request that may go to the engine now, if there is one.
    pub(super) fn offer(&mut self, now: Instant, id: IoId, op: BlockOp) -> Option<(IoId, BlockOp)> {
        let limited = self.requests.is_some() || self.bytes.is_some();
        if !limited && self.waiting.is_empty() || matches!(op, BlockOp::Flush) {
            return self.enter((id, op));
        }
        self.waiting.push_back((id, op));
        self.next(now)
    }

    /// Returns the next request that is due, if the engine can take it.
    pub(super) fn next(&mut self, now: Instant) -> Option<(IoId, BlockOp)> {
        while let Some(request) = self.take(now) {
            if let Some(request) = self.enter(request) {
                return Some(request);
            }
        }
        None
    }

    /// Records a completion. Returns the request that may go to the engine in its place.
    pub(super) fn completed(&mut self) -> Option<(IoId, BlockOp)> {
        self.in_flight = self.in_flight.saturating_sub(1);
        let next = self.backlog.pop_front()?;
        self.enter(next)
    }

    /// Passes a request through the in-flight limit, or keeps it in the backlog.
    fn enter(&mut self, request: (IoId, BlockOp)) -> Option<(IoId, BlockOp)> {
        if self.in_flight >= MAX_IN_FLIGHT {
            self.backlog.push_back(request);
            return None;
        }
        self.in_flight += 1;
        Some(request)
    }

    /// Takes the oldest waiting request if the rate limit admits it, and charges it.
    fn take(&mut self, now: Instant) -> Option<(IoId, BlockOp)> {
        if self.due().is_none_or(|due| due > now) {
            return None;
        }
        let (id, op) = self.waiting.pop_front()?;
        let bytes = match &op {
            BlockOp::Read { len, .. } => u64::from(*len),
            BlockOp::Write { data, .. } => data.len() as u64,
            BlockOp::Allocation { .. }
            | BlockOp::Flush
            | BlockOp::Discard { .. }
            | BlockOp::WriteZeroes { .. } => 0,
        };
        if let Some(bucket) = &mut self.requests {
            bucket.take(now, 1);
        }
        if let Some(bucket) = &mut self.bytes {
            bucket.take(now, bytes);
        }
        Some((id, op))
    }

    /// When [`Self::next`] will have a request; `None` if no request waits for the rate limit.
    pub(super) fn due(&self) -> Option<Instant> {
        self.waiting.front()?;
        let opens = [self.requests, self.bytes].into_iter().flatten().map(|bucket| bucket.opens());
        Some(opens.max().unwrap_or_default())
    }

    /// Removes the rate limits. Returns the waiting requests that the engine can take at once.
    pub(super) fn lift(&mut self) -> Vec<(IoId, BlockOp)> {
        self.set(Limits::default());
        let waiting = std::mem::take(&mut self.waiting);
        waiting.into_iter().filter_map(|request| self.enter(request)).collect()
    }

    /// Returns all waiting requests, for when the engine is gone.
    pub(super) fn into_waiting(self) -> impl Iterator<Item = IoId> {
        self.backlog.into_iter().chain(self.waiting).map(|(id, _)| id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    fn read(len: u32) -> BlockOp {
        BlockOp::Read { offset: 0, len }
    }

    /// Keeps 32 requests of `len` bytes waiting for 10 s. Returns how many passed, and checks their
    /// order.
    fn passed(throttle: &mut Throttle, len: u32) -> u64 {
        let mut now = Instant(SECOND);
        let mut sent = 0;
        let mut got = 0;
        let end = Instant(11 * SECOND);
        while now < end {
            let mut next = throttle.next(now);
            while sent < got + 32 && next.is_none() {
                next = throttle.offer(now, IoId(sent), read(len));
                sent += 1;
            }
            match next {
                Some((id, _)) => {
                    assert_eq!(id, IoId(got), "in order");
                    assert!(throttle.completed().is_none(), "the in-flight limit is never reached");
                    got += 1;
                }
                None => now = throttle.due().unwrap_or(end),
            }
        }
        got
    }

    #[test]
    fn tighter_limit_determines_rate() {
        let mebi = 1 << 20;
        for (iops, bandwidth, len, least, most) in [
            (Some(500), None, 4096, 5_000, 5_051),
            (None, Some(10 * mebi), 1 << 20, 100, 102),
            (Some(500), Some(mebi), 4096, 2_560, 2_587),
            (Some(100), Some(100 * mebi), 4096, 1_000, 1_011),
            // A request may be larger than a burst. It passes, and the following requests wait
            // longer.
            (None, Some(mebi), 1 << 20, 10, 12),
        ] {
            let mut throttle = Throttle::default();
            throttle.set(Limits { iops, bandwidth, ..Limits::default() });
            let got = passed(&mut throttle, len);
            assert!((least..=most).contains(&got), "{iops:?} {bandwidth:?} {len}: {got}");
        }
    }

    #[test]
    fn unlimited_requests_and_flushes_do_not_wait() {
        let mut throttle = Throttle::default();
        for id in 0..1000 {
            assert!(throttle.offer(Instant(1), IoId(id), read(4096)).is_some());
            assert!(throttle.completed().is_none());
        }
        throttle.set(Limits { iops: Some(100), ..Limits::default() });
        while throttle.offer(Instant(1), IoId(0), read(4096)).is_some() {}
        assert!(throttle.offer(Instant(1), IoId(1), BlockOp::Flush).is_some());
        assert!(throttle.due().is_some_and(|due| due > Instant(1)));
    }

    #[test]
    fn in_flight_limit_is_never_exceeded() {
        let mut throttle = Throttle::default();
        throttle.set(Limits { iops: Some(1), ..Limits::default() });
        let all = 10 * MAX_IN_FLIGHT as u64;
        let offered = |id| if id % 7 == 0 { BlockOp::Flush } else { read(4096) };
        let mut in_flight: VecDeque<IoId> = VecDeque::new();
        for id in 0..all {
            in_flight.extend(throttle.offer(Instant(1), IoId(id), offered(id)).map(|(id, _)| id));
        }
        assert_eq!(in_flight.len(), MAX_IN_FLIGHT, "flushes also count against the limit");
        // Release all requests at once, as when a limit is lifted or the front-ends are detached.
        assert!(throttle.lift().is_empty());
        let mut seen = 0;
        while let Some(id) = in_flight.pop_front() {
            seen += 1;
            in_flight.extend(throttle.completed().map(|(id, _)| id));
            assert!(in_flight.len() <= MAX_IN_FLIGHT && in_flight.iter().all(|other| *other != id));
        }
        assert_eq!(seen, all, "everything came through");
    }

    #[test]
    fn new_limits_apply_to_waiting_requests() {
        let mut throttle = Throttle::default();
        throttle.set(Limits { iops: Some(100), ..Limits::default() });
        let now = Instant(SECOND);
        let through = (0..100).filter(|id| throttle.offer(now, IoId(*id), read(4096)).is_some());
        let through = through.count() as u64;
        assert!((10..=12).contains(&through), "the burst: {through}");
        throttle.set(Limits::default());
        assert_eq!(throttle.due(), Some(Instant(0)));
        // A new request does not overtake waiting ones.
        assert_eq!(
            throttle.offer(now, IoId(100), read(4096)).map(|(id, _)| id),
            Some(IoId(through))
        );
        let rest: Vec<u64> = throttle.lift().into_iter().map(|(id, _)| id.0).collect();
        assert_eq!(rest, (through + 1..=100).collect::<Vec<_>>());
        assert_eq!(throttle.due(), None);
    }
}
