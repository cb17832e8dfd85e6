//! Schedules the scrub, which finds bit rot while another replica still has the data. It compares
//! the whole volume, with its snapshots, in small batches that are spread evenly over a configured period, and then
//! starts again.
//!
//! The scrub pauses during a resync. Each batch also waits, for a limited time, until there is no
//! foreground I/O. The starting position depends on the epoch, so that a volume that is never
//! attached for a whole pass is still covered eventually.
//!
//! A pass counts as finished only if it has covered every region of every replica. So the scrub waits for a
//! replica that has left the ISR, whose bad sector may be the reason.

use crate::api::{CompareResult, ScrubStatus};
use crate::core::{Core, Member, MemberState};
use core::ops::Range;
use core::time::Duration;
use types::{Instant, REGION};

/// This bit marks the tickets of the scrub's own comparisons.
const BACKGROUND: u64 = 1 << 63;
/// The minimum time between batches. Larger volumes use larger batches instead.
const MIN_INTERVAL: Duration = Duration::from_millis(500);
/// The maximum number of regions in a batch.
const MAX_BATCH: u64 = 64;
/// A batch starts despite foreground I/O once it is this late.
const IDLE_WAIT_TIMEOUT: Duration = Duration::from_secs(30);
/// The scrub continues without a replica that has been out of sync for this long.
const ABSENCE_TIMEOUT: Duration = Duration::from_secs(600);

/// How often an interrupted batch is tried before it is skipped, so that the rest is still scrubbed.
const ATTEMPTS: u32 = 5;

/// The position and schedule of the scrub.
#[derive(Debug, Default)]
pub struct Scrub {
    /// The duration of one pass, or `None` if the scrub is disabled.
    period: Option<Duration>,
    /// The next region, and the number of regions left in this pass.
    next: u64,
    left: u64,
    due: Instant,
    tickets: u64,
    /// The number of regions in the current batch.
    batch: u64,
    /// How many times in a row the batch was interrupted.
    cut_short: u32,
    /// Whether this pass has skipped a batch or a replica.
    has_gaps: bool,
    status: ScrubStatus,
}

pub(super) const fn is_background(ticket: u64) -> bool {
    ticket & BACKGROUND != 0
}

fn regions(core: &Core) -> u64 {
    core.config().size.div_ceil(REGION).max(1)
}

/// Whether a replica that the volume should have is outside the ISR.
fn is_replica_absent(core: &Core) -> bool {
    let is_absent = |member: &Member| {
        !member.removed && !member.may_be_in_sync() && member.state != MemberState::Failed
    };
    !core.which(is_absent).is_empty()
}

/// How the batches are spread over the period.
struct Pace {
    /// The number of regions in a batch.
    batch: u64,
    /// The time between batches.
    interval: Duration,
}

impl Pace {
    fn new(regions: u64, period: Duration) -> Self {
        let batches = (period.as_nanos() / MIN_INTERVAL.as_nanos()).max(1);
        let batch = u128::from(regions).div_ceil(batches).min(u128::from(MAX_BATCH)) as u64;
        let nanos = period.as_nanos() * u128::from(batch) / u128::from(regions);
        Self { batch, interval: Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX)) }
    }
}

impl Scrub {
    pub fn once_in(&mut self, period: Duration) {
        self.period = Some(period);
    }

    pub fn status(&self) -> ScrubStatus {
        self.status
    }

    pub(super) fn count_different(&mut self, blocks: u64) {
        self.status.different += blocks;
    }

    /// Chooses the starting position when the engine becomes active.
    pub fn start(&mut self, core: &Core) {
        let Some(period) = self.period else { return };
        let regions = regions(core);
        // Fibonacci hashing spreads successive epochs far apart.
        self.next = core.config().epoch.0.wrapping_mul(0x9E37_79B9_7F4A_7C15) % regions;
        self.left = regions;
        self.due = core.now().after(Pace::new(regions, period).interval);
    }

    /// The ticket and byte range of the next batch, if one should start now.
    pub(super) fn next_batch(&mut self, core: &Core) -> Option<(u64, Range<u64>)> {
        let period = self.period?;
        if core.now() < self.due {
            return None;
        }
        let sources = core.which(Member::is_source);
        let stable = sources == core.which(|m| m.in_sync() || m.is_target());
        let busy = core.in_flight().any(|(_, req)| req.io().is_some());
        let held_up = busy && core.now().since(self.due) < IDLE_WAIT_TIMEOUT;
        if held_up || !stable || sources.is_empty() {
            return None;
        }
        if is_replica_absent(core) {
            if !self.has_gaps && core.now().since(self.due) < ABSENCE_TIMEOUT {
                return None;
            }
            self.has_gaps = true;
        }
        let regions = regions(core);
        if self.next >= regions {
            self.next = 0;
        }
        self.batch =
            Pace::new(regions, period).batch.min(regions - self.next).min(self.left.max(1));
        self.tickets += 1;
        let end = ((self.next + self.batch) * REGION).min(core.config().size);
        Some((BACKGROUND | self.tickets, self.next * REGION..end))
    }

    /// Records the end of a comparison, whether it was a batch of the scrub or on demand.
    pub(super) fn compared(&mut self, core: &Core, ticket: u64, result: Option<&CompareResult>) {
        let has_covered_volume = if is_background(ticket) {
            let Some(period) = self.period else { return };
            self.due = core.now().after(Pace::new(regions(core), period).interval);
            self.batch_ended(core, result.is_some())
        } else {
            result.is_some_and(|result| result.bytes >= core.config().size)
                && !is_replica_absent(core)
        };
        if let Some(result) = result {
            self.status.checked += result.bytes;
        }
        if has_covered_volume {
            self.status.finished = Some(core.now());
        }
    }

    /// Moves on to the next batch, unless this one was interrupted and is tried again. Returns whether that
    /// ends a pass without gaps.
    fn batch_ended(&mut self, core: &Core, is_complete: bool) -> bool {
        self.cut_short += 1;
        if !is_complete && self.cut_short < ATTEMPTS {
            return false;
        }
        self.cut_short = 0;
        self.has_gaps |= !is_complete;
        self.next += self.batch;
        self.left = self.left.saturating_sub(self.batch);
        if self.left > 0 {
            return false;
        }
        self.left = regions(core);
        !core::mem::take(&mut self.has_gaps)
    }
}
