//! The state of a client.

use crate::check::blocks::Moment;
use crate::clock::Time;
use std::collections::{BTreeMap, BTreeSet};
use types::{BlockOp, EngineInstance, Epoch, Instant, IoId};

/// The lifecycle of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Its volume is being attached.
    Attaching,
    /// It does I/O in this epoch.
    Active(Epoch),
    /// It waits for its I/O, then detaches.
    Leaving(Epoch),
    /// Its node's daemon is down or is resuming its device (R14). Its requests wait in the kernel.
    Paused,
    /// Its volume is being detached.
    Detaching,
    /// It has exited.
    Over,
}

#[derive(Clone, Debug)]
pub(super) enum Kind {
    Read { block: u32, count: u32 },
    Write { block: u32, count: u32, fua: bool },
    Flush { began: Moment },
}

#[derive(Clone, Debug)]
pub(super) struct Op {
    pub(super) kind: Kind,
    pub(super) request: BlockOp,
    pub(super) since: Instant,
    /// The newest active epoch when the request was submitted.
    pub(super) newest: Epoch,
}

/// A pod that uses one volume.
#[derive(Debug)]
pub struct Client {
    /// Index of its volume.
    pub volume: usize,
    /// Index of its node.
    pub node: usize,
    /// The run of that node's daemon that serves it.
    pub run: u64,
    pub phase: Phase,
    /// It got an error from a failed device.
    pub failed: bool,
    /// Its last attach was refused because the volume is attached to a live node.
    pub held: bool,
    pub(super) in_flight: BTreeMap<IoId, Op>,
    /// Maximum number of in-flight requests.
    pub(super) depth: u64,
    /// Mean interval between requests.
    pub(super) gap: Time,
    /// Requests that succeeded.
    pub served: u64,
    /// Changes that were acknowledged.
    pub changed: u64,
    /// The result of the replica comparison that it requested.
    pub compared: Option<Option<engine::CompareResult>>,
    pub(super) began: Time,
    /// The engines that have served its device, as recorded with the device.
    pub(crate) engines: BTreeSet<EngineInstance>,
    /// When its daemon died.
    pub(super) paused: Time,
}
