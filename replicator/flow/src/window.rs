//! A window that is steered towards a target latency, in the manner of FAST TCP.

use core::ops::RangeInclusive;
use core::time::Duration;

/// The window also grows by this many bytes per round trip, whatever the delay. That evens out the
/// windows of several nodes that share a bottleneck.
const ADDITIVE_INCREASE: f64 = 1024.0;

/// What a window is steered towards.
pub(crate) struct Target {
    /// The acceptable latency.
    pub(crate) delay: Duration,
    /// The largest change per round trip, as a fraction of the window.
    pub(crate) gain: f64,
    /// In bytes.
    pub(crate) range: RangeInclusive<u64>,
}

/// The bytes that may be in flight.
pub(crate) struct Window(pub(crate) u64);

impl Window {
    /// Records that `bytes` were delivered after `delay`. They were sent when
    /// `in_flight` bytes were in flight, including themselves.
    pub(crate) fn delivered(&mut self, bytes: u64, in_flight: u64, delay: Duration, to: &Target) {
        let load = delay.div_duration_f64(to.delay);
        let change = if load > 1.0 {
            // Only a burst that could have caused the delay is blamed for it.
            if in_flight <= bytes.max(*to.range.start()) && 2 * in_flight < self.0 {
                return;
            }
            (1.0 / load - 1.0).max(-to.gain / 2.0)
        } else if 2 * in_flight >= self.0 {
            (1.0 / load - 1.0).min(to.gain)
        } else {
            return;
        };
        let window = self.0 as f64;
        let window = window + bytes as f64 * (change + ADDITIVE_INCREASE / window);
        self.0 = (window as u64).clamp(*to.range.start(), *to.range.end());
    }
}
