//! The progress of an accident that takes more than one step.

use crate::disk::SimDisk;
use crate::meta::RaftDisk;
use client::api::RecoveryPlan;

/// An image of one node.
pub(crate) struct Backup {
    pub(super) node: usize,
    pub(super) log: RaftDisk,
    pub(super) pools: Option<Vec<SimDisk>>,
    /// The replicas in the pools, some of which may be deleted before these are restored.
    pub(super) replicas: Vec<store::ReplicaInfo>,
}

/// Only one such accident is under way at a time.
#[derive(Default)]
pub(crate) enum Stage {
    #[default]
    Idle,
    /// These images will be restored when the fault ends.
    Imaged(Vec<Backup>),
    /// This image will be restored as soon as all other faults have ended.
    Due(Box<Backup>),
    /// `node` was rolled back when the cluster had committed `index`, and may not know it yet.
    RolledBack { node: usize, index: u64 },
    /// The nodes whose bit is set in `gone` are off. They may return once the fault is `over`.
    Absent { gone: u32, over: bool },
}

impl Stage {
    pub(super) fn enter(&mut self, next: Self) {
        *self = next;
    }

    pub(super) fn leave(&mut self) -> Self {
        std::mem::take(self)
    }

    /// Whether node `n` must stay off.
    pub(crate) fn keeps_off(&self, n: usize) -> bool {
        matches!(self, Self::Absent { gone, .. } if gone >> n & 1 == 1)
    }

    /// Whether no other fault may begin.
    pub(crate) fn is_exclusive(&self) -> bool {
        matches!(self, Self::Due(_) | Self::RolledBack { .. })
    }
}

/// The administrator's `holdfast cluster recover`, of which one runs at a time.
#[derive(Default)]
pub(crate) struct RecoveryCommand {
    /// The node on which it runs, and the run of that node's daemon.
    pub(super) at: Option<(usize, u64)>,
    /// The last plan that was confirmed, and on which node.
    pub(super) confirmed: Option<(usize, RecoveryPlan)>,
}
