//! Schedules what one node sends to one peer, over all their connections.
//!
//! TCP fills every queue on its way, and does so once per connection. A path instead keeps only a
//! window of payload bytes in sockets and switches, and cuts large payloads into fragments, so that
//! a small frame never waits behind much. Some fragments are *markers*, which the peer acknowledges
//! on arrival. A marker stands for all bytes since the previous one, so that most small frames need
//! no acknowledgement. Its round trip steers the window.

use crate::congestion::Congestion;
use crate::queue::{Class, FairQueue, Lane};
use core::ops::Range;
use core::time::Duration;
use std::collections::VecDeque;
use types::Instant;
use types::plant::{Bug, planted};

/// The small lane may always have this many bytes in flight.
const MIN_SMALL_WINDOW: u64 = 64 << 10;
/// An urgent frame is a marker at most this often. Pings thus measure the base round trip while the
/// path is idle, before its first payload meets the queue of another sender.
const IDLE_MARKER_INTERVAL: Duration = Duration::from_secs(2);
/// A marker is overdue after four round trips, but not before this time.
const MIN_MARKER_TIMEOUT: Duration = Duration::from_millis(50);

/// A frame, or part of one, that may be sent now.
#[derive(Debug)]
pub struct Fragment<T> {
    pub link: u64,
    pub frame: T,
    /// The bytes of the frame's payload to send.
    pub range: Range<usize>,
    /// The peer must acknowledge it; see [`Path::acknowledged`].
    pub marker: bool,
}

struct Marker {
    link: u64,
    small: bool,
    bytes: u64,
    /// The bytes in flight when it was sent, including its own.
    in_flight: u64,
    sent: Instant,
}

/// The bytes in flight in the small lane, or in the other two.
#[derive(Default)]
struct Load {
    marked: u64,
    unmarked: u64,
}

/// The sending side of the path to one peer. `T` is a frame.
pub struct Path<T> {
    /// Frames with the unsent part of their payload, and their class.
    queue: FairQueue<(T, Range<usize>, Class)>,
    congestion: Congestion,
    /// Indexed by [`Marker::small`].
    loads: [Load; 2],
    /// Oldest first.
    markers: VecDeque<Marker>,
    /// Markers that no longer count against the window, oldest first. Their links send no payload,
    /// so a connection that is stuck holds up only itself.
    overdue: VecDeque<Marker>,
    /// The mean round trip.
    smoothed: Option<Duration>,
    /// When the newest of the acknowledged markers was sent.
    newest: Instant,
    /// Bulk work waits until none is in flight, so that the next marker sees no queue of ours.
    draining: bool,
    next_idle_marker: Instant,
}

impl<T> Default for Path<T> {
    fn default() -> Self {
        Self {
            queue: FairQueue::default(),
            congestion: Congestion::default(),
            loads: Default::default(),
            markers: VecDeque::new(),
            overdue: VecDeque::new(),
            smoothed: None,
            newest: Instant(0),
            draining: false,
            next_idle_marker: Instant(0),
        }
    }
}

impl<T: Clone> Path<T> {
    /// Queues a frame with `payload` bytes.
    pub fn push(&mut self, link: u64, class: Class, frame: T, payload: usize) {
        let free = payload == 0 && matches!(class, Class::Queued(_));
        self.queue.push(
            link,
            if free { Class::Immediate } else { class },
            (frame, 0..payload, class),
        );
    }

    /// Takes the next fragment that may be sent. Each link has at most one unfinished frame in the
    /// bulk lane and one in the background lane; no other frames are cut.
    pub fn pop(&mut self, now: Instant) -> Option<Fragment<T>> {
        if let Some((link, (frame, range, class))) = self.queue.pop_ready() {
            let marker =
                class == Class::Urgent && now >= self.next_idle_marker && self.overdue.is_empty();
            if marker {
                self.next_idle_marker = now.after(IDLE_MARKER_INTERVAL);
                self.markers.push_back(Marker {
                    link,
                    small: true,
                    bytes: 0,
                    in_flight: 0,
                    sent: now,
                });
            }
            return Some(Fragment { link, frame, range, marker });
        }
        while self.deadline().is_some_and(|at| at <= now) {
            let marker = self.markers.pop_front()?;
            self.loads[usize::from(marker.small)].marked -= marker.bytes;
            // A marker that was not overtaken may only have met a busy peer.
            if marker.sent < self.newest {
                self.congestion.lost(now);
            }
            self.overdue.push_back(marker);
        }
        let [large, small] = &self.loads;
        let window = self.congestion.window();
        if large.marked == 0 {
            self.draining = false;
        }
        let open = |lane| match lane {
            Lane::Small => small.marked < window.max(MIN_SMALL_WINDOW),
            Lane::Bulk | Lane::Background => large.marked < window && !self.draining,
        };
        let responsive = |_, link| self.overdue.iter().all(|marker| marker.link != link);
        let (lane, link, (frame, rest, _)) = self.queue.turn(open, responsive)?;
        let small = lane == Lane::Small;
        let end = if small {
            rest.end
        } else {
            rest.end.min(rest.start + self.congestion.fragment() as usize)
        };
        let range = rest.start..end;
        rest.start = end;
        let unfinished = (end < rest.end).then(|| frame.clone());
        let bytes = range.len() as u64;
        let finished = self.queue.served(lane, link, bytes, unfinished.is_none());
        let frame = unfinished.or(finished.map(|(frame, ..)| frame))?;
        Some(Fragment { link, frame, range, marker: self.sent(now, link, small, bytes) })
    }

    /// Counts a fragment, and returns whether it is a marker.
    fn sent(&mut self, now: Instant, link: u64, small: bool, bytes: u64) -> bool {
        let load = &mut self.loads[usize::from(small)];
        load.unmarked += bytes;
        if load.unmarked < self.congestion.fragment() {
            return false;
        }
        let bytes = core::mem::take(&mut load.unmarked);
        load.marked += bytes;
        self.markers.push_back(Marker { link, small, bytes, in_flight: load.marked, sent: now });
        true
    }

    /// The peer has received the oldest marker of `link`. `interactive` tells whether an application
    /// on either node waits for small I/O. Returns false if the link has no marker.
    pub fn acknowledged(&mut self, now: Instant, link: u64, interactive: bool) -> bool {
        let take = |from: &mut VecDeque<Marker>| {
            let position = from.iter().position(|marker| marker.link == link)?;
            from.remove(position)
        };
        let marker = if let Some(overdue) = take(&mut self.overdue) {
            overdue
        } else {
            let Some(marker) = take(&mut self.markers) else { return false };
            self.loads[usize::from(marker.small)].marked -= marker.bytes;
            marker
        };
        let Marker { bytes, in_flight, sent, .. } = marker;
        let round_trip = now.since(sent);
        self.smoothed = Some(self.smoothed.map_or(round_trip, |old| (old * 7 + round_trip) / 8));
        self.newest = self.newest.max(sent);
        self.congestion.delivered(now, bytes, in_flight, round_trip, interactive);
        self.draining |= self.congestion.drain_if_due(now);
        true
    }

    /// When the oldest marker is overdue, at which time [`Self::pop`] must be called.
    #[must_use]
    pub fn deadline(&self) -> Option<Instant> {
        let sent = self.markers.front()?.sent;
        let timeout = self.smoothed.map_or(Duration::MAX, |round_trip| round_trip * 4);
        Some(sent.after(timeout.clamp(MIN_MARKER_TIMEOUT, Duration::from_secs(1))))
    }

    /// Drops the frames and markers of a link that has closed.
    pub fn remove(&mut self, link: u64) {
        self.queue.remove(link);
        for marker in self.markers.iter().filter(|marker| marker.link == link) {
            if !planted(Bug::KeepClosedMarkers) {
                self.loads[usize::from(marker.small)].marked -= marker.bytes;
            }
        }
        self.markers.retain(|marker| marker.link != link);
        self.overdue.retain(|marker| marker.link != link);
    }
}
