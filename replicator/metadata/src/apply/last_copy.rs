//! Keeps the replicas that may have the last intact copy of a block (R37,
//! docs/internals/decisions/lost-blocks.md).
//!
//! A replica that was copied in full has been read in full, so it can replace another at once. In three
//! cases, nothing shows that the remaining replicas have every block:
//!
//! - The desired number of replicas was lowered.
//! - A replica has joined the ISR from a seed, whose blocks its resync did not read.
//! - A replica has joined while blocks were bad, so it may have copies that the others have yet to get.
//!
//! Each sets [`Volume::needs_scrub`]. The scrub repairs what any ISR member has, and records the rest as
//! lost. A replica outside the ISR is kept until it has joined again, or until no block is lost.

use super::change::{Change, OK, find, find_at};
use super::refusals::isr_changed;
use crate::outcome::{Outcome, Refused};
use crate::state::{Replica, ReplicaState, State, Volume};
use crate::version::ClusterVersion;
use std::collections::BTreeSet;
use types::plant::{Bug, planted};
use types::{Epoch, IsrVersion, SnapshotId, VolumeId};

impl Volume {
    /// The replicas outside the ISR that have been in it, and whose data still exist.
    pub fn former_members(&self) -> impl Iterator<Item = &Replica> {
        self.replicas.values().filter(|replica| self.is_former_member(replica))
    }

    fn is_former_member(&self, replica: &Replica) -> bool {
        replica.state == ReplicaState::Ready
            && !replica.is_new()
            && !self.isr.contains(&replica.replica)
    }
}

impl State {
    /// Whether `replica` must not be deleted, because the other replicas may lack one of its blocks.
    #[must_use]
    pub fn may_have_last_copy(&self, volume: &Volume, replica: &Replica) -> bool {
        if !volume.is_replicated() || replica.state != ReplicaState::Ready {
            return false;
        }
        if volume.isr.contains(&replica.replica) {
            return volume.needs_scrub;
        }
        let is_in_doubt = volume.needs_scrub || !volume.losses.suspected.is_empty();
        volume.is_former_member(replica)
            && (is_in_doubt || self.has_lost_blocks(volume))
            && !planted(Bug::DeleteDespiteLoss)
    }

    /// Like [`Self::may_have_last_copy`], if the cluster version lets such a replica join a full ISR, and
    /// refuses its deletion.
    #[must_use]
    pub fn protects(&self, volume: &Volume, replica: &Replica) -> bool {
        self.version >= ClusterVersion::LAST_COPY && self.may_have_last_copy(volume, replica)
    }

    /// The replicas outside an ISR that may have a lost block of `volume`, each with its own volume. That can
    /// be a relative which shares the block, and whose repair then serves both.
    pub fn absent_copies<'s>(&'s self, volume: &'s Volume) -> Vec<(&'s Volume, &'s Replica)> {
        let mut absent = Vec::from_iter(volume.former_members().map(|replica| (volume, replica)));
        for relative in self.relatives(volume) {
            let kept = relative.former_members().filter(|r| self.may_have_last_copy(relative, r));
            absent.extend(kept.map(|replica| (relative, replica)));
        }
        absent
    }

    /// The former members of `volume` that lack one of `snapshots`. If those have lost blocks, a resync may
    /// withhold them forever.
    pub fn former_members_lacking<'s>(
        &'s self,
        volume: &'s Volume,
        snapshots: &'s BTreeSet<SnapshotId>,
    ) -> impl Iterator<Item = &'s Replica> {
        volume.former_members().filter(|member| {
            let mut records = snapshots.iter().filter_map(|snapshot| self.snapshots.get(snapshot));
            records.any(|record| !record.replicas.contains(&member.replica))
        })
    }

    /// Refuses the deletion of a replica that may have the last copy of a block.
    pub(super) fn check_deletion(&self, volume: &Volume, replica: &Replica) -> Result<(), Refused> {
        if self.protects(volume, replica) {
            return Err(Refused::NotEligible {
                volume: volume.volume,
                replica: replica.replica,
                reason: "it may have the last intact copy of a block".to_owned(),
            });
        }
        Ok(())
    }

    /// Whether the ISR has to be scrubbed once `replica` has joined it.
    pub(super) fn needs_scrub_with(&self, volume: &Volume, replica: &Replica) -> bool {
        let is_seeded = replica.seed.is_some() && !planted(Bug::TrustSeed);
        is_seeded || self.has_lost_blocks(volume)
    }
}

impl Change {
    /// Sets [`Volume::needs_scrub`], if the cluster version has it.
    pub(super) fn require_scrub(&mut self, state: &mut State, volume: VolumeId) -> Outcome {
        if state.version >= ClusterVersion::LAST_COPY {
            let record = Volume { needs_scrub: true, ..find(state, volume)?.clone() };
            self.put_volume(state, record);
        }
        OK
    }

    /// Deletes the former members that lack one of `snapshots`, whose losses an administrator has accepted.
    pub(super) fn give_up_copies(
        &mut self,
        state: &mut State,
        volume: VolumeId,
        snapshots: &BTreeSet<SnapshotId>,
    ) -> Outcome {
        if state.version < ClusterVersion::LAST_COPY {
            return OK;
        }
        let lacking = state.former_members_lacking(find(state, volume)?, snapshots);
        let given_up = Vec::from_iter(lacking.map(|member| member.replica));
        for replica in given_up {
            self.begin_deletion(state, volume, replica)?;
        }
        OK
    }

    pub(super) fn scrubbed(
        &mut self,
        state: &mut State,
        volume: VolumeId,
        epoch: Epoch,
        isr_version: IsrVersion,
    ) -> Outcome {
        let found = find_at(state, volume, epoch)?;
        if found.isr_version != isr_version {
            return Err(isr_changed(found));
        }
        self.put_volume(state, Volume { needs_scrub: false, ..found.clone() });
        OK
    }
}
