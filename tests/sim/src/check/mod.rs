//! The invariant checkers. Each module says what it checks and what it does not.

mod attachments;
pub mod blocks;
pub mod bounds;
pub(crate) mod engines;
pub mod epochs;
pub mod eras;
pub mod extents;
mod failures;
pub mod groups;
pub mod intents;
pub mod isr;
pub mod last_copy;
mod liveness;
pub mod metadata;
pub mod newest;
mod order;
pub mod recovery;
mod restarts;
mod scrubs;
pub mod snapshots;

use crate::clock::Time;
use crate::drive::DiskId;
use crate::encryption::Encryption;
use std::collections::BTreeMap;
use types::{Epoch, NodeId, ReplicaId, VolumeId};

/// The state of all checkers, and the violations that they found.
#[derive(Debug, Default)]
pub struct Checks {
    /// A run ends at the first violation.
    pub violations: Vec<String>,
    /// Block histories, by volume index.
    pub blocks: Vec<blocks::Blocks>,
    pub isr: isr::Isr,
    pub last_copy: last_copy::LastCopies,
    pub newest: newest::History,
    pub metadata: metadata::Metadata,
    pub recovery: recovery::Recovery,
    pub snapshots: snapshots::Snapshots,
    pub groups: groups::Groups,
    pub bounds: bounds::Bounds,
    /// Replicas whose pool was rolled back to an older image, with their node and the epoch that
    /// they had sealed.
    pub(crate) rolled_back: BTreeMap<ReplicaId, (NodeId, Epoch)>,
    /// By volume and region.
    pub(crate) last_writes: BTreeMap<(VolumeId, u32), intents::SentWrite>,
    /// Ids of the volumes, by index.
    pub volumes: Vec<VolumeId>,
    /// For each volume, the index in the stamps of its blocks. A clone shares it with its source, and
    /// their writes are told apart by their numbers.
    pub(crate) families: Vec<u32>,
    pub(crate) encryption: Encryption,
}

impl Checks {
    /// Starts to check a volume that has never been written to. Returns false for a clone whose
    /// snapshot could not be inspected.
    pub(crate) fn add_volume(&mut self, record: &::metadata::Volume) -> bool {
        let mut family = self.volumes.len() as u32;
        let mut blocks = blocks::Blocks::default();
        if let Some(snapshot) = record.source.and_then(|source| source.snapshot()) {
            let Some((source, contents)) =
                self.snapshots.contents(snapshot, &self.families, &self.encryption)
            else {
                return false;
            };
            family = self.families[source];
            blocks = self.blocks[source].of_clone(contents);
        }
        self.volumes.push(record.volume);
        self.families.push(family);
        self.blocks.push(blocks);
        true
    }

    /// Whether the volume with this index is a clone.
    pub(crate) fn is_clone(&self, volume: usize) -> bool {
        self.families[volume] as usize != volume
    }

    /// Called with the first state after a forced recovery.
    fn recovered(&mut self, state: &::metadata::State) {
        self.snapshots.recovered(state);
        self.newest = newest::History::default();
    }

    /// Called when all Raft logs go back in time. Indexes and terms may then be used again.
    pub(crate) fn all_logs_rolled_back(&mut self) {
        self.recovery.roll_back();
        self.metadata.roll_back();
    }

    /// Index of a volume.
    #[must_use]
    pub fn volume(&self, id: VolumeId) -> Option<usize> {
        self.volumes.iter().position(|volume| *volume == id)
    }

    /// An engine survives the loss of all caches if it had flushed at the end of an era, which no
    /// client sees. It is taken at its word: all acknowledged writes must then be durable.
    pub fn engine_is_flushed(&mut self, volume: VolumeId, epoch: Epoch) {
        let blocks = self.volume(volume).map(|index| &mut self.blocks[index]);
        if let Some(blocks) =
            blocks.filter(|blocks| blocks.newest() == epoch && blocks.lost_unflushed_writes())
        {
            blocks.closed();
        }
    }

    /// Records that the disk of `replica` failed.
    pub fn disk_failed(&mut self, replica: ReplicaId, now: Time) {
        if let Some(index) =
            self.isr.disk_failed(replica, now).and_then(|volume| self.volume(volume))
        {
            self.blocks[index].lose();
        }
    }

    /// Records a power loss of a disk.
    pub fn lost_power(&mut self, at: DiskId, now: Time) {
        for volume in self.isr.lost_power(at, now) {
            if let Some(index) = self.volume(volume) {
                self.blocks[index].lose();
            }
        }
    }
}
