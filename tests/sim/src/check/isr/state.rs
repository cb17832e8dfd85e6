//! Tracks each volume's committed ISR, and which of its members are intact.

use crate::clock::{SEC, Time};
use crate::drive::DiskId;
use std::collections::{BTreeMap, BTreeSet};
use types::{BootId, Epoch, IsrVersion, NodeId, ReplicaId, VolumeId};

/// How long an engine may keep reading from a former member, because it has not learned of the
/// change.
pub(super) const ISR_CHANGE_DELAY: Time = 12 * SEC;

/// The members of an ISR with their nodes: first the intact ones, then the others.
pub(in crate::check) type Members = (Vec<(ReplicaId, NodeId)>, Vec<(ReplicaId, NodeId)>);

#[derive(Debug)]
pub(super) struct Known {
    pub(super) epoch: Epoch,
    pub(super) isr: BTreeSet<ReplicaId>,
    pub(super) version: IsrVersion,
    pub(super) active: bool,
    pub(super) intact: BTreeSet<ReplicaId>,
    pub(super) nodes: BTreeMap<ReplicaId, NodeId>,
    /// The boot id under which each replica was last admitted.
    pub(super) boots: BTreeMap<ReplicaId, BootId>,
    pub(super) left: BTreeMap<ReplicaId, Time>,
    /// When the current epoch was granted.
    pub(super) granted: Time,
    /// When the engine of an epoch requested activation. Its replicas were identical then.
    pub(super) reconciled: Option<(Epoch, Time)>,
    /// Nothing was written since all replicas were flushed, so a cache loss is harmless (R20).
    pub(super) clean: bool,
    /// When every replica lost its cache in the current epoch. Until the next epoch is active, the
    /// engine may acknowledge writes that are already lost, because it cannot know.
    pub(super) lost: Option<Time>,
    /// The epoch whose engine resumed a device and may not have learned of the loss yet.
    pub(super) poisoned: Option<Epoch>,
}

/// The state of the ISR checker.
#[derive(Debug, Default)]
pub struct Isr {
    pub(super) applied: u64,
    pub(super) volumes: BTreeMap<VolumeId, Known>,
    pub(super) disks: BTreeMap<ReplicaId, DiskId>,
    /// When an engine first asked to drop a member, by the version that the ISR would then get.
    pub(in crate::check) shrinks: BTreeMap<(VolumeId, IsrVersion), Time>,
    power_lost: BTreeMap<DiskId, Time>,
    pub(super) resynced: BTreeMap<ReplicaId, Time>,
    /// Replicas whose disk failed, and when. They never count as in sync again (R13).
    pub(super) failed: BTreeMap<ReplicaId, Time>,
    /// Replicas that may be reported missing: their pool was temporarily swapped for another, or a
    /// recovery has brought back a record from before their deletion.
    pub(super) swapped: BTreeSet<ReplicaId>,
    /// Replicas that are older images, although neither their pool nor Raft shows that. The next
    /// attach or resync settles them.
    pub(super) without_trace: BTreeSet<ReplicaId>,
}

impl Isr {
    /// Records a power loss of a disk. Returns the volumes that have no intact member left.
    pub(in crate::check) fn lost_power(&mut self, at: DiskId, now: Time) -> Vec<VolumeId> {
        self.power_lost.insert(at, now);
        let mut lost = Vec::new();
        // After all members lost their cache, nothing more can be lost until a source is chosen
        // (R22).
        let dirty = |known: &Known| known.lost.is_none() && !known.clean;
        for (id, known) in self.volumes.iter_mut().filter(|(_, known)| dirty(known)) {
            let had = !known.intact.is_empty();
            known.intact.retain(|replica| self.disks.get(replica).is_some_and(|disk| *disk != at));
            if had && known.intact.is_empty() {
                // From here on any member is as good as another (R22).
                known.intact = known.isr.clone();
                known.lost = Some(now);
                lost.push(*id);
            }
        }
        lost
    }

    /// Records that the disk of `replica` failed. Returns its volume if that has no intact member
    /// left.
    pub(in crate::check) fn disk_failed(
        &mut self,
        replica: ReplicaId,
        now: Time,
    ) -> Option<VolumeId> {
        self.failed.insert(replica, now);
        let (id, known) =
            self.volumes.iter_mut().find(|(_, known)| known.intact.contains(&replica))?;
        known.intact.remove(&replica);
        if !known.intact.is_empty() {
            return None;
        }
        known.intact = known.isr.iter().copied().filter(|member| *member != replica).collect();
        known.lost = Some(now);
        Some(*id)
    }

    /// Records that an administrator has replaced the ISR with that of `record`. As after a power
    /// loss, any member may become the source. Returns the former epoch and ISR.
    pub(in crate::check) fn overridden(
        &mut self,
        record: &metadata::Volume,
        now: Time,
    ) -> Option<(Epoch, BTreeSet<ReplicaId>)> {
        let known = self.volumes.get_mut(&record.volume)?;
        self.swapped.extend(record.isr.difference(&known.isr));
        (known.intact, known.lost) = (record.isr.clone(), Some(now));
        Some((known.epoch, std::mem::replace(&mut known.isr, record.isr.clone())))
    }

    /// Records that a resync of `replica` finished. Its disk was synced just before.
    pub fn resynced(&mut self, replica: ReplicaId, now: Time) {
        // A replica whose failure was never recorded, because its host lost power just then, is
        // usable again.
        self.failed.remove(&replica);
        self.without_trace.remove(&replica);
        self.resynced.insert(replica, now);
    }

    /// Records that the engine of `epoch` has made its replicas identical.
    pub fn reconciled(&mut self, volume: VolumeId, epoch: Epoch, now: Time) {
        if let Some(known) = self.volumes.get_mut(&volume) {
            known.reconciled = Some((epoch, now));
        }
    }

    /// Records that the pool of `replica` is swapped, so the replica may be reported missing.
    pub fn pool_swapped(&mut self, replica: ReplicaId) {
        self.swapped.insert(replica);
    }

    /// Records that `replica` was rolled back in a way that an attach cannot detect.
    pub fn rolled_back_without_trace(&mut self, replica: ReplicaId) {
        self.without_trace.insert(replica);
    }

    /// Whether the disk of `replica` failed.
    #[must_use]
    pub(in crate::check) fn has_failed(&self, replica: ReplicaId) -> bool {
        self.failed.contains_key(&replica)
    }

    /// Whether the disk of `replica` has neither failed nor been swapped.
    pub(in crate::check) fn is_undamaged(&self, replica: ReplicaId) -> bool {
        !self.has_failed(replica) && !self.swapped.contains(&replica)
    }

    /// Whether the engine of `epoch` must not serve anything: see `Known::poisoned`.
    #[must_use]
    pub fn is_poisoned(&self, volume: VolumeId, epoch: Epoch) -> bool {
        self.volumes.get(&volume).is_some_and(|known| known.poisoned == Some(epoch))
    }

    pub(super) fn lost_power_since(&self, replica: ReplicaId, since: Time) -> bool {
        self.disks
            .get(&replica)
            .and_then(|disk| self.power_lost.get(disk))
            .is_some_and(|at| *at >= since)
    }

    /// The intact members of the committed ISR, if `epoch` is still the newest.
    #[must_use]
    pub fn members(&self, volume: VolumeId, epoch: Epoch) -> Vec<(ReplicaId, NodeId)> {
        self.intact(volume, epoch).unwrap_or_default().0
    }

    /// The intact and the other members of the committed ISR, if `epoch` is still the newest.
    pub(in crate::check) fn intact(&self, volume: VolumeId, epoch: Epoch) -> Option<Members> {
        let counts = |known: &&Known| known.epoch == epoch && known.lost.is_none();
        let known = self.volumes.get(&volume).filter(counts)?;
        let member = |replica: &ReplicaId| Some((*replica, *known.nodes.get(replica)?));
        Some(known.isr.iter().filter_map(member).partition(|(id, _)| known.intact.contains(id)))
    }

    /// The version of the committed ISR.
    pub(crate) fn version(&self, volume: VolumeId) -> Option<IsrVersion> {
        self.volumes.get(&volume).map(|known| known.version)
    }

    /// Whether `epoch` is the newest and active.
    pub(in crate::check) fn is_active(&self, volume: VolumeId, epoch: Epoch) -> bool {
        self.volumes.get(&volume).is_some_and(|known| known.epoch == epoch && known.active)
    }

    /// All members of the committed ISR whose disks have not failed, if `epoch` is still the
    /// newest.
    pub(in crate::check) fn committed(&self, volume: VolumeId, epoch: Epoch) -> Vec<ReplicaId> {
        let known = self.volumes.get(&volume).filter(|known| known.epoch == epoch);
        let isr = known.into_iter().flat_map(|known| &known.isr);
        isr.filter(|replica| !self.failed.contains_key(replica)).copied().collect()
    }

    /// Whether an engine of `epoch` may read from `replica`.
    #[must_use]
    pub fn may_read(&self, volume: VolumeId, epoch: Epoch, replica: ReplicaId, now: Time) -> bool {
        self.volumes.get(&volume).is_none_or(|known| {
            known.epoch != epoch
                || known.isr.contains(&replica)
                || known.left.get(&replica).is_some_and(|at| at + ISR_CHANGE_DELAY >= now)
        })
    }
}
