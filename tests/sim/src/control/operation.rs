//! The state of an attach or detach in progress.

use metadata::State;
use std::collections::BTreeSet;
use std::sync::Arc;
use types::{EngineInstance, Epoch, Instant, IsrVersion};

/// The result of a client's attach or detach.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The device serves I/O in this epoch.
    Attached(Epoch),
    /// The operation failed.
    Failed,
    /// Refused because the volume is attached to a live node.
    Held,
    /// The volume is no longer attached on this node.
    Detached,
}

/// The purpose of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Client(usize),
    /// An offline rebuild, which needs no device (docs/decisions/0019-detached-volumes.md).
    OfflineRebuild,
    /// A revert, which needs no device either.
    Revert,
}

#[derive(Debug)]
pub(super) enum Stage {
    /// The local engine is stopping; the operation continues afterwards.
    Stopping { until: Instant },
    /// `BeginAttach` is in flight.
    Begin,
    /// The attach was refused and waits for the state to change.
    Waiting { before: Arc<State>, until: Instant },
    /// The engine seals and reconciles.
    Starting { until: Instant, isr_version: IsrVersion },
    /// `Activate` is in flight.
    Activating,
    /// `Detach` is in flight.
    Releasing,
    /// An offline rebuild is running. `since` is when it ran out of work.
    Rebuilding { size: u64, since: Option<Instant> },
    /// An engine without a device reverts the volume, or `Reverted` is in flight.
    Reverting,
}

/// An attach or detach. Each volume has at most one per node.
#[derive(Debug)]
pub(crate) struct Operation {
    pub(super) purpose: Purpose,
    /// True for an attach; false for a detach, or once the attach has failed.
    pub(super) attach: bool,
    /// Another attach is waiting for the volume.
    pub(super) yield_requested: bool,
    pub(super) failed: bool,
    pub(super) held: bool,
    pub(super) deadline: Instant,
    pub(super) epoch: Epoch,
    pub(super) instance: EngineInstance,
    /// For a resumed device, its previous engines. The volume must still be attached to one of them
    /// (R14).
    pub(super) former: Option<BTreeSet<EngineInstance>>,
    /// The state on which the last `BeginAttach` was based.
    pub(super) based_on: Option<Arc<State>>,
    /// The engine that was stopped, and whether it stopped cleanly.
    pub(super) here: Option<(Epoch, EngineInstance, bool)>,
    pub(super) stage: Stage,
}

impl Operation {
    pub(super) fn new(purpose: Purpose, attach: bool) -> Self {
        Self {
            purpose,
            attach,
            yield_requested: false,
            failed: false,
            held: false,
            deadline: Instant(0),
            epoch: Epoch(0),
            instance: EngineInstance::default(),
            former: None,
            based_on: None,
            here: None,
            stage: Stage::Begin,
        }
    }
}
