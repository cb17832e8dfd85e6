//! The [`Core`] struct, with its clock, phase, outputs and flush accounting.

use super::era::Eras;
use super::flush_predictor::FlushPredictor;
use super::in_flight::InFlightTable;
use super::leases::LeaseLength;
use super::lock::IntervalLock;
use super::marks::Marks;
use super::mask::MAX_MEMBERS;
use super::member::Member;
use super::purpose::{LockOwner, Purpose, StopStep};
use super::unreplicated::Unreplicated;
use crate::api::{EngineConfig, IsrChange, LinkId, Output};
use core::time::Duration;
use types::plant::{Bug, planted};
use types::{Instant, IoError, IsrVersion, ReplicaId};

/// A longer gap between two steps means that this process was not running. Late replies are then
/// not the replicas' fault.
const STALL_THRESHOLD: Duration = Duration::from_millis(1000);

/// The engine's lifecycle. The crate documentation has the diagram.
#[derive(Debug)]
pub enum Phase {
    New,
    /// The members are being sealed (R2, R3) and reconciled (R20).
    Attaching,
    /// Waiting for Raft to commit `Activate`.
    Activating,
    Active,
    Stopping(StopStep),
    Failed {
        reason: String,
        error: IoError,
    },
    Stopped,
}

/// A proposed change of the ISR whose outcome is not known yet.
#[derive(Debug)]
pub struct Proposal {
    pub ticket: u64,
    pub change: IsrChange,
    /// The replica whose `Grow` may still be committed, either by this proposal or by an earlier
    /// undecided one.
    pub grows: Option<ReplicaId>,
}

/// The state shared by all parts of the engine.
pub struct Core {
    config: EngineConfig,
    phase: Phase,
    now: Instant,
    /// When the last stall of this process ended.
    resumed: Instant,
    /// The volume's own I/O timeout, if it has one.
    io_timeout: Option<Duration>,
    last_link: u64,
    /// Starts at one, which stands for the unflushed writes of an earlier engine. The block device
    /// may have outlived that engine (R14), and its next flush must cover them.
    completed_writes: u64,
    flushed_writes: u64,
    /// The writes that the flush of the era being closed covers.
    era_flush_covers: u64,
    holds_writes: bool,
    /// Whether the writes are held for a revert.
    reverting: bool,
    /// Whether the volume's settings allow write-back (R28).
    write_back: bool,
    /// Whether the user has flushed a write, and so knows that the device has a volatile cache.
    user_flushes: bool,
    pub(super) flush_predictor: FlushPredictor,
    pub(super) lease_length: LeaseLength,
    pub(super) unreplicated: Unreplicated,
    pub(super) out: Outputs,
    pub(super) members: Vec<Member>,
    pub(super) isr_version: IsrVersion,
    pub(super) proposal: Option<Proposal>,
    pub(super) last_ticket: u64,
    pub(super) in_flight: InFlightTable,
    pub(super) ranges: IntervalLock<LockOwner>,
    pub(super) eras: Eras,
    pub(super) marks: Marks,
}

/// The caller's output list, borrowed for one step. It can only be appended to.
pub(super) struct Outputs(Vec<Output>);

impl Outputs {
    #[inline]
    pub fn emit(&mut self, output: Output) {
        self.0.push(output);
    }
}

impl Core {
    pub fn new(mut config: EngineConfig) -> Self {
        config.members.truncate(MAX_MEMBERS);
        Self {
            phase: Phase::New,
            now: Instant(0),
            resumed: Instant(0),
            io_timeout: None,
            lease_length: LeaseLength::default(),
            last_link: 0,
            completed_writes: 1,
            flushed_writes: 0,
            era_flush_covers: 0,
            holds_writes: false,
            reverting: false,
            write_back: false,
            user_flushes: false,
            flush_predictor: FlushPredictor::default(),
            unreplicated: Unreplicated::default(),
            out: Outputs(Vec::new()),
            members: config.members.iter().cloned().map(Member::new).collect(),
            isr_version: config.isr_version,
            proposal: None,
            // Tickets include the epoch, so that an answer meant for an earlier engine never
            // matches.
            last_ticket: config.epoch.0 << 32,
            in_flight: InFlightTable::default(),
            ranges: IntervalLock::default(),
            eras: Eras::default(),
            marks: Marks::default(),
            config,
        }
    }

    pub fn config(&self) -> &EngineConfig {
        &self.config
    }

    /// Raises the volume's size to at least `size` bytes (R25).
    pub fn expand(&mut self, size: u64) {
        self.config.size = self.config.size.max(size);
    }

    /// Borrows the caller's output list at the start of a step, and returns it at the end.
    pub fn swap_outputs(&mut self, out: &mut Vec<Output>) {
        core::mem::swap(&mut self.out.0, out);
    }

    #[inline]
    pub fn emit(&mut self, output: Output) {
        self.out.emit(output);
    }

    /// Allocates an unused link id.
    pub fn new_link(&mut self) -> LinkId {
        self.last_link += 1;
        LinkId(self.last_link)
    }

    // ---- time --------------------------------------------------------------------------------

    pub fn now(&self) -> Instant {
        self.now
    }

    /// Advances the clock. Returns whether the process was stalled, for example by SIGSTOP or an
    /// overloaded machine.
    pub fn advance_to(&mut self, now: Instant) -> bool {
        let stalled = self.now != Instant(0) && now.since(self.now) > STALL_THRESHOLD;
        self.now = self.now.max(now);
        if stalled {
            self.resumed = now;
        }
        stalled
    }

    /// How long a request may wait before the engine fails (R4).
    pub fn io_timeout(&self) -> Duration {
        self.io_timeout.unwrap_or(self.config.timeouts.io)
    }

    pub fn set_io_timeout(&mut self, timeout: Option<Duration>) {
        self.io_timeout = timeout;
    }

    /// The time since `since` that counts towards a timeout. Time before the end of the last stall
    /// is excluded.
    pub fn waited(&self, since: Instant) -> Duration {
        self.now.since(since.max(self.resumed))
    }

    // ---- phase -------------------------------------------------------------------------------

    pub fn phase(&self) -> &Phase {
        &self.phase
    }

    pub fn is_active(&self) -> bool {
        matches!(self.phase, Phase::Active)
    }

    pub fn is_attaching(&self) -> bool {
        matches!(self.phase, Phase::Attaching)
    }

    /// Whether the engine has started, and has neither failed nor stopped.
    pub fn is_running(&self) -> bool {
        !matches!(self.phase, Phase::New | Phase::Failed { .. } | Phase::Stopped)
    }

    /// Changes the phase during an attach or a stop. To end a running engine, use [`super::Bus`],
    /// which also completes all requests.
    pub fn enter(&mut self, phase: Phase) {
        if matches!(phase, Phase::Active) {
            // The first era of the epoch must be closed even without writes, to cover what the
            // attach reconciled.
            self.eras.restart(self.now);
            self.eras.mark_dirty();
        }
        self.phase = phase;
    }

    /// Whether new writes have to wait for a snapshot (R26).
    pub fn holds_writes(&self) -> bool {
        self.holds_writes
    }

    /// Whether the members' heads may be about to be replaced, without any range lock.
    pub fn is_reverting(&self) -> bool {
        self.reverting
    }

    pub fn hold_writes(&mut self, reverting: bool) {
        self.reverting = reverting;
        self.holds_writes = !planted(Bug::SnapshotWithoutHold);
    }

    pub fn release_writes(&mut self) {
        self.holds_writes = false;
        self.reverting = false;
    }

    // ---- flushes (R29) -----------------------------------------------------------------------

    pub fn set_write_back(&mut self, allowed: bool) {
        self.write_back = allowed;
    }

    /// Records a flush of the user. One before any write does not count, because the kernel sends it
    /// when it sets up a loop device.
    pub fn count_flush(&mut self) {
        self.flush_predictor.flushed();
        self.user_flushes |= self.completed_writes > 1;
    }

    pub(super) fn is_write_back_allowed(&self) -> bool {
        self.write_back && self.user_flushes
    }

    /// Records a completed write, which the next flush must cover.
    pub fn count_write(&mut self) {
        self.completed_writes += 1;
    }

    /// The number of writes that a flush sent now would cover.
    pub fn completed_writes(&self) -> u64 {
        self.completed_writes
    }

    /// Records that the first `covers` writes are durable on all required members.
    pub fn flushed(&mut self, covers: u64) {
        self.flushed_writes = self.flushed_writes.max(covers);
    }

    /// Counts the flush that closes an era, so that an idle volume has nothing to lose (R10).
    /// `purpose` is that of the request about to be sent.
    pub(super) fn count_era_step(&mut self, purpose: Purpose) {
        match purpose {
            // That flush is not ordered, so it may overtake unreplicated writes of the next era.
            Purpose::EraFlush => {
                let replicated = self.unreplicated.oldest().map(|position| position - 1);
                self.era_flush_covers = replicated.unwrap_or(self.completed_writes);
            }
            _ => self.flushed(self.era_flush_covers),
        }
    }

    /// Whether nothing has been written since the last successful flush.
    pub fn is_flushed(&self) -> bool {
        self.flushed_writes >= self.completed_writes
    }
}
