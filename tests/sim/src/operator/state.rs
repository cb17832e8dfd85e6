//! The operator's desired state and progress.

use crate::clock::Time;
use crate::plan::Theme;
use crate::rng::Rng;
use core::time::Duration;
use std::collections::BTreeSet;
use types::{BLOCK, ReplicaId};

/// A volume that the operator creates and keeps in use.
#[derive(Debug)]
pub struct DesiredVolume {
    pub name: String,
    /// Size in bytes.
    pub size: u64,
    /// Number of replicas.
    pub repl: u32,
    /// The client that has attached the volume or is attaching it.
    pub owner: Option<usize>,
    /// The first blocks of the hot spots to which clients send their I/O.
    hot: Vec<u32>,
    /// The volume stays detached until this time.
    pub(crate) rests: Time,
}

impl DesiredVolume {
    /// Restricts I/O to one hot spot.
    pub(crate) fn keep_one_hot_spot(&mut self) {
        self.hot.truncate(1);
    }
}

/// The behaviour of the clients and pods of a run.
#[derive(Clone, Copy, Debug)]
pub struct Workload {
    /// Multiplies the interval between requests.
    pub slowness: u64,
    /// Weight, roughly in percent, of requests that discard whole extents.
    pub discards: u64,
    /// Percentage of changes that cover partial blocks.
    pub parts: u64,
    /// Multiplies the number of hot spots.
    pub places: u64,
    /// A pod moves once in this many rounds, on average.
    pub moves: u64,
    /// Percentage of pod moves after which the volume stays detached for a while.
    pub rests: u64,
    /// A snapshot is taken or deleted once in this many rounds, on average.
    pub snapshots: u64,
}

impl Default for Workload {
    fn default() -> Self {
        Self { slowness: 1, discards: 1, parts: 5, places: 1, moves: 120, rests: 0, snapshots: 12 }
    }
}

impl Workload {
    /// Draws a workload for `theme`. Most parameters usually keep their defaults.
    #[must_use]
    pub fn random(theme: Theme, rng: &mut Rng) -> Self {
        let mut workload = Self::default();
        let often = if theme == Theme::CrashAfterAck { 35 } else { 10 };
        if theme == Theme::LateEraClose || rng.chance(often / 2) {
            workload.slowness = rng.between(8, 40);
        }
        if theme == Theme::Snapshots {
            workload.snapshots = 3;
            if rng.chance(50) {
                // Nothing is written for seconds.
                workload.slowness = rng.between(20, 80);
            }
        }
        if rng.chance(often) {
            workload.discards = rng.between(5, 40);
        }
        if rng.chance(often) {
            workload.parts = rng.between(30, 90);
        }
        if rng.chance(often) {
            workload.places = 10;
        }
        if theme == Theme::LateEraClose {
            // An era is closed only if the pod stays on one node for long enough.
            workload.moves = 1_000;
        } else if rng.chance(often) {
            workload.moves = rng.between(6, 30);
        }
        if theme != Theme::LateEraClose && rng.chance(20) {
            (workload.rests, workload.moves) = (70, rng.between(20, 60));
        }
        workload
    }
}

/// A node that is to be removed from the cluster.
#[derive(Clone, Copy, Debug)]
pub struct NodeRemoval {
    pub node: usize,
    /// When the removal starts.
    pub at: Time,
    /// If true, the node is drained first. Otherwise it is destroyed at `at`.
    pub alive: bool,
}

/// The state of the simulated operator.
#[derive(Debug, Default)]
pub struct Operator {
    pub workload: Workload,
    /// The volumes that pods use, with the indexes that they have in the checkers.
    pub volumes: Vec<DesiredVolume>,
    /// The volumes that have yet to be created.
    pub(crate) missing: Vec<DesiredVolume>,
    /// The replicas that were added as clones of another volume.
    pub seeded: BTreeSet<ReplicaId>,
    /// Nodes that are to join, and when.
    pub joiners: Vec<(usize, u64)>,
    /// A node that is removed from the cluster.
    pub removal: Option<NodeRemoval>,
    /// The descriptions of the calls in flight.
    pub(crate) calls: BTreeSet<String>,
    /// Whether a pod is yet to be started on a clone.
    pub(crate) wants_clone: bool,
    /// Set in runs with scrubs: the time in which the daemons scrub each volume.
    pub(crate) scrub: Option<Duration>,
    /// Whether a volume without an in-sync replica is salvaged instead of waiting for one.
    pub salvages: bool,
    /// Whether snapshots are taken.
    pub snapshots: bool,
    /// The interval of scheduled snapshots after all faults are healed, while a new replica is
    /// rebuilt on slow disks. 0 disables them.
    pub schedule: Time,
    /// When the next scheduled snapshot is due.
    pub(crate) due: Time,
    /// Whether the failure timeout is changed at random.
    pub changes_timeout: bool,
    /// Whether replicas are added and moved at random.
    pub moves_replicas: bool,
    /// How long a node may be down before its replicas are replaced (R27).
    pub replace_after: Duration,
}

impl Operator {
    /// Returns false if such a call is already in flight.
    pub(crate) fn begin_call(&mut self, what: &str) -> bool {
        self.calls.insert(what.to_owned())
    }

    pub(crate) fn end_call(&mut self, what: &str) {
        self.calls.remove(what);
    }

    /// Adds a clone of the volume with index `source`. It has the same hot spots, so that both write
    /// to the extents that they share.
    pub(super) fn add_clone(&mut self, record: &metadata::Volume, source: usize) {
        let source = &self.volumes[source];
        let clone = DesiredVolume {
            name: record.name.clone(),
            size: source.size,
            repl: record.repl,
            owner: None,
            hot: source.hot.clone(),
            rests: 0,
        };
        self.volumes.push(clone);
        self.wants_clone = false;
    }

    /// Records that the first of the missing volumes exists.
    pub(super) fn created(&mut self) {
        self.volumes.push(self.missing.remove(0));
    }

    pub(crate) fn add_seeded(&mut self, replica: ReplicaId) {
        self.seeded.insert(replica);
    }

    /// Blocks of a volume.
    #[must_use]
    pub fn blocks(&self, volume: usize) -> u32 {
        (self.volumes[volume].size / BLOCK) as u32
    }

    /// A range of blocks for a request.
    pub fn pick(&self, volume: usize, rng: &mut Rng) -> (u32, u32) {
        let blocks = self.blocks(volume);
        let base = rng.pick(&self.volumes[volume].hot).unwrap_or(0);
        let block = (base + rng.below(5) as u32).min(blocks - 1);
        let count = if rng.one_in(12) { rng.between(4, 24) } else { rng.between(1, 4) } as u32;
        (block, count.min(blocks - block))
    }

    /// Adds a volume of `size` bytes with `hot` hot spots.
    pub fn want(&mut self, size: u64, repl: u32, hot: u64, rng: &mut Rng) {
        let blocks = (size / BLOCK) as u32;
        let hot = (0..hot).map(|_| rng.below(u64::from(blocks)) as u32).collect();
        let name = format!("v{}", self.missing.len());
        self.missing.push(DesiredVolume { name, size, repl, owner: None, hot, rests: 0 });
    }

    /// Whether a scheduled snapshot is due. If so, schedules the next one.
    pub(super) fn snapshot_is_due(&mut self, now: Time) -> bool {
        let due = self.schedule > 0 && now >= self.due;
        if due {
            self.due = now + self.schedule;
        }
        due
    }
}
