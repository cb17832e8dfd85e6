//! What the checkers know of each engine.

use crate::check::eras::Eras;
use crate::check::order::Order;
use crate::clock::Time;
use core::ops::Range;
use engine::LinkId;
use std::collections::BTreeMap;
use types::{EngineInstance, Epoch, NodeId, ReplicaId, SnapshotId};

/// An open link of an engine.
#[derive(Clone, Copy, Debug)]
pub(super) struct Link {
    pub(super) replica: ReplicaId,
    pub(super) node: NodeId,
    /// When the replica last replied on it.
    pub(super) heard: Time,
}

/// One engine, from its start until it stops or its daemon dies.
#[derive(Debug, Default)]
pub(crate) struct Watched {
    pub(super) epoch: Epoch,
    pub(super) instance: EngineInstance,
    pub(super) links: BTreeMap<LinkId, Link>,
    pub(in crate::check) eras: Eras,
    pub(in crate::check) order: Order,
    /// When it last asked Raft to drop a replica.
    pub(super) shrunk: Time,
    /// The snapshots that it is taking, by ticket.
    pub(super) snapshots: BTreeMap<u64, SnapshotId>,
    /// The bytes that it is comparing, by ticket.
    pub(super) comparisons: BTreeMap<u64, Range<u64>>,
}

impl Watched {
    /// When `replica` last replied on its current link.
    pub(in crate::check) fn heard(&self, replica: ReplicaId) -> Option<Time> {
        self.links.values().filter(|link| link.replica == replica).map(|link| link.heard).max()
    }
}
