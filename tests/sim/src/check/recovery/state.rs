//! The plans that forced recoveries have announced.

use crate::drive::DiskId;
use client::api::RecoveredVolume;
use metadata::{State, generation};
use std::collections::{BTreeMap, BTreeSet};
use types::ReplicaId;

/// The first state of a generation, and what the administrator was told about its volumes.
#[derive(Debug)]
pub(super) struct Plan {
    pub(super) state: State,
    pub(super) volumes: Vec<RecoveredVolume>,
}

/// The state of the recovery checker.
#[derive(Debug, Default)]
pub struct Recovery {
    /// The latest plan, until a node has applied it.
    plan: Option<Plan>,
    generation: u64,
    /// The latest generation of which all logs were rolled back. Nothing that it commits afterwards counts.
    rolled_back: Option<u64>,
    /// The highest index in any catalog at that time, until an old log has passed it.
    to_outgrow: Option<u64>,
    catalogs: BTreeMap<DiskId, u64>,
    pub(in crate::check) orphaned_by_salvage: BTreeSet<ReplicaId>,
}

impl Recovery {
    pub(crate) fn announce(&mut self, state: State, volumes: Vec<RecoveredVolume>) {
        self.plan = Some(Plan { state, volumes });
    }

    /// Returns the plan if `index` is the first applied index of its generation.
    pub(super) fn begins_with(&mut self, index: u64) -> Option<Plan> {
        self.generation = generation::of(index);
        self.plan.take_if(|plan| generation::of(plan.state.applied) == generation::of(index))
    }

    /// The latest generation that any node has applied.
    pub(crate) fn generation(&self) -> u64 {
        self.generation
    }

    pub(in crate::check) fn roll_back(&mut self) {
        self.rolled_back = Some(self.generation);
        self.to_outgrow = self.catalogs.values().copied().max();
    }

    /// Whether all logs were rolled back, and the cluster has not been recovered since.
    pub(crate) fn is_rolled_back(&self) -> bool {
        self.rolled_back == Some(self.generation)
    }

    /// Whether `generation` has been superseded, or has to be.
    pub(crate) fn is_obsolete(&self, generation: u64) -> bool {
        generation < self.generation || self.rolled_back == Some(generation)
    }

    pub(crate) fn index_to_outgrow(&self) -> Option<u64> {
        self.to_outgrow
    }

    pub(crate) fn outgrown(&mut self) {
        self.to_outgrow = None;
    }

    /// The latest generation that has been announced.
    pub(crate) fn planned(&self) -> u64 {
        self.plan.as_ref().map_or(self.generation, |plan| generation::of(plan.state.applied))
    }

    /// Records that the durable catalog of a pool has this Raft index.
    pub(crate) fn found_catalog(&mut self, at: DiskId, index: u64) {
        self.catalogs.insert(at, index);
    }

    /// A lower bound of the Raft index in each catalog of node `n`.
    pub(crate) fn catalog_index(&self, n: usize) -> u64 {
        let own = self.catalogs.iter().filter(|(at, _)| at.node == n);
        own.map(|(_, index)| *index).min().unwrap_or(0)
    }
}
