//! The clock of all timestamps in the lab: `CLOCK_BOOTTIME`, which all nodes on a host share.

use nix::time::{ClockId, clock_gettime};
use types::Instant;

/// The current time on `CLOCK_BOOTTIME`.
#[must_use]
pub fn now() -> Instant {
    Instant(nanoseconds(ClockId::CLOCK_BOOTTIME))
}

/// `CLOCK_BOOTTIME` minus `CLOCK_REALTIME`, in nanoseconds. Add it to a wall-clock timestamp, such
/// as one from pgbench's log, to convert that to the lab's clock.
#[must_use]
pub fn boottime_minus_realtime() -> i128 {
    i128::from(nanoseconds(ClockId::CLOCK_BOOTTIME))
        - i128::from(nanoseconds(ClockId::CLOCK_REALTIME))
}

fn nanoseconds(clock: ClockId) -> u64 {
    // Both clocks exist on every Linux that this crate builds for and are never negative.
    let time = clock_gettime(clock).unwrap_or_else(|_| nix::sys::time::TimeSpec::new(0, 0));
    let seconds = u64::try_from(time.tv_sec()).unwrap_or(0);
    seconds * 1_000_000_000 + u64::try_from(time.tv_nsec()).unwrap_or(0)
}

/// Seconds from `earlier` to `later`; negative if `later` is in fact earlier.
#[must_use]
pub fn seconds_between(earlier: Instant, later: Instant) -> f64 {
    if later >= earlier {
        later.since(earlier).as_secs_f64()
    } else {
        -earlier.since(later).as_secs_f64()
    }
}
