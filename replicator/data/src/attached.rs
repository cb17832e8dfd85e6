//! What the data thread keeps of each volume that it serves or seals.

use super::command::Answer;
use super::crypt::Crypt;
use super::meter::Meter;
use super::throttle::Throttle;
use engine::{CompareResult, Engine, LinkId, SnapshotTaken};
use std::collections::BTreeMap;
use store::SessionId;
use types::{Epoch, InSync, Instant};
use wire::{Hello, SealInfo};

/// The other end of an engine's link.
#[derive(Clone, Copy, Debug)]
pub(super) enum LinkEnd {
    Local(SessionId),
    Remote(u32),
}

/// An attached volume.
pub(super) struct Volume {
    pub(super) engine: Engine,
    pub(super) epoch: Epoch,
    pub(super) size: u64,
    pub(super) crypt: Option<Crypt>,
    pub(super) links: BTreeMap<LinkId, LinkEnd>,
    pub(super) tick: Option<Instant>,
    pub(super) started: Option<Answer<Vec<InSync>>>,
    pub(super) stopped: Option<Answer<bool>>,
    pub(super) compares: BTreeMap<u64, Answer<CompareResult>>,
    pub(super) snapshots: BTreeMap<u64, Answer<SnapshotTaken>>,
    pub(super) fills: BTreeMap<u64, Answer<()>>,
    /// Owners of front-ends and of their listeners.
    pub(super) fronts: Vec<u32>,
    pub(super) detached: Vec<Answer<()>>,
    pub(super) throttle: Throttle,
    pub(super) meter: Meter,
}

/// A seal on behalf of the fencing of a lost engine (R7).
pub(super) struct Sealer {
    pub(super) hello: Hello,
    pub(super) answer: Option<Answer<SealInfo>>,
    pub(super) until: Instant,
    pub(super) session: Option<SessionId>,
    pub(super) owner: Option<u32>,
}
