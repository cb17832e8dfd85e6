//! Applies the commands with which a volume continues from one replica whatever its ISR says: an
//! operator's salvage (R2), and the report of a replica that is ahead of the metadata (R31).

use super::change::{Change, OK, find};
use super::refusals::{check_text, isr_changed, not_live};
use super::snapshot::named;
use super::volume::check_size;
use crate::command::FoundReplica;
use crate::event::EventKind;
use crate::key::WrappedKey;
use crate::outcome::{Outcome, Refused};
use crate::state::{
    Attachment, Left, Lifecycle, Replica, ReplicaState, Snapshot, SnapshotState, State, Volume,
};
use types::{Epoch, IsrVersion, ReplicaId, VolumeId};

impl FoundReplica {
    /// Whether the replica has been sealed or expanded by a command that `volume` does not reflect,
    /// or is a member that returns to an [unconfirmed](Volume::unconfirmed) record.
    #[must_use]
    pub fn is_ahead_of(&self, volume: &Volume) -> bool {
        let returns = volume.unconfirmed
            && volume.isr.contains(&self.replica)
            && volume.replicas.get(&self.replica).is_some_and(|entry| self.sealed >= entry.sealed);
        volume.lifecycle == Lifecycle::Live
            && (returns || self.sealed > volume.epoch || self.size > volume.reserved())
    }

    /// Until when the replica received all writes. `None` if that is unknown, which includes a
    /// failed replica because it may be an older image (R11).
    #[must_use]
    pub fn in_sync_until(&self, volume: &Volume) -> Option<Left> {
        let entry = volume.replicas.get(&self.replica)?;
        if entry.state == ReplicaState::Failed || self.sealed < entry.sealed {
            return None;
        }
        entry.left
    }
}

impl Volume {
    /// This record with `members`, as they were found, as its whole ISR. The caller raises the epoch
    /// and the ISR version, and drops the replicas that may be newer.
    #[must_use]
    pub fn continued_from(self, members: &[FoundReplica]) -> Self {
        let mut replicas = self.replicas;
        for &FoundReplica { replica, size, sealed, .. } in members {
            // Of the two ends of a move within a node, only one counts.
            let node = replicas.get(&replica).map(|entry| entry.node);
            for entry in replicas.values_mut().filter(|entry| Some(entry.node) == node) {
                *entry = Replica { leaving: true, ..*entry };
            }
            let state = ReplicaState::Ready;
            if let Some(entry) = replicas.get_mut(&replica) {
                *entry = Replica {
                    state,
                    size,
                    sealed,
                    leaving: false,
                    paused: false,
                    left: None,
                    seed: None,
                    ..*entry
                };
            }
        }
        let isr = members.iter().map(|member| member.replica).collect();
        // The record may be older than the members, and a second revert would undo what was written since.
        Self { revert: None, isr, replicas, clean: false, unconfirmed: false, ..self }
    }
}

/// The replicas that lose their records if `volume` continues from `from`.
///
/// A resync compares only what was written after the target's last closed era (R19). That is
/// correct only for a target that left the ISR no later than `from` did. Any other replica may have
/// newer writes, of which a resync would destroy some and overlook the rest.
#[must_use]
pub fn orphaned_by_salvage(volume: &Volume, from: &FoundReplica) -> Vec<Replica> {
    let until = from.in_sync_until(volume).map(|left| left.index);
    let node = volume.replicas.get(&from.replica).map(|entry| entry.node);
    let older = |other: &Replica| {
        // A record that may be out of date proves nothing about the order.
        if volume.unconfirmed {
            return false;
        }
        match other.left {
            Some(left) => until.is_some_and(|until| left.index <= until),
            // Without a time of departure, only a replica that was never in sync is known to be older.
            None => other.sealed == Epoch(0) && !volume.isr.contains(&other.replica),
        }
    };
    let others = volume.replicas.values().filter(|other| other.replica != from.replica);
    others.filter(|other| !older(other) || Some(other.node) == node).copied().collect()
}

impl Change {
    pub(super) fn salvage_volume(
        &mut self,
        state: &mut State,
        volume: VolumeId,
        isr_version: IsrVersion,
        from: &FoundReplica,
        user: &str,
    ) -> Outcome {
        check_text("user", user, 256)?;
        check_size(from.size, from.size)?;
        let found = find(state, volume)?;
        let replica = from.replica;
        if found.lifecycle != Lifecycle::Live {
            return Err(not_live(found));
        }
        let entry = *found.replicas.get(&replica).ok_or(Refused::NoReplica { replica })?;
        if found.isr_version == isr_version.next() && found.isr.iter().eq([&replica]) {
            return OK;
        }
        if state.has_live_replica(found) {
            return Err(Refused::NeedsNoSalvage { volume });
        }
        if found.isr_version != isr_version {
            return Err(isr_changed(found));
        }
        if state.is_down(entry.node) {
            return Err(Refused::NodeIsDown { node: entry.node });
        }
        let message = format!("{user} salvaged the volume from node {}", entry.node);
        self.override_isr(state, found.clone(), entry, from, EventKind::Action, message);
        OK
    }

    pub(super) fn replica_ahead(
        &mut self,
        state: &mut State,
        found: &FoundReplica,
        key: Option<&WrappedKey>,
    ) -> Outcome {
        check_size(found.size, found.size)?;
        let ahead = state.replica(found.replica).filter(|(record, _)| found.is_ahead_of(record));
        let Some((record, &entry)) = ahead else { return OK };
        let record = record.clone();
        let replica = entry.replica;
        let volume = record.volume;
        // A member has everything that the metadata know of, and more. A replica that has left the
        // ISR has missed writes since the two histories parted, so neither may replace the other.
        if record.isr.contains(&replica) && (!found.partly_resynced || record.isr.len() == 1) {
            if let Some(key) = key
                && let Some(known) = state.keys.get(&volume)
                && known.generation < key.generation
            {
                self.put_key(state, volume, key.clone());
            }
            let why =
                if record.unconfirmed { "has returned" } else { "is newer than the metadata" };
            let message = format!("replica {replica} {why}; the volume continues from it");
            self.override_isr(state, record, entry, found, EventKind::IsrShrunk, message);
            return OK;
        }
        let isr = record.isr.iter().copied().filter(|id| *id != replica).collect();
        let replicas =
            record.replicas.clone().into_iter().filter(|(id, _)| *id != replica).collect();
        let isr_version = record.isr_version.next();
        let epoch = record.epoch;
        self.put_volume(state, Volume { isr, isr_version, replicas, ..record });
        self.orphaned(state, (volume, epoch), &[entry]);
        OK
    }

    /// Makes `from` the only ISR member of `record`, and ends any attachment.
    fn override_isr(
        &mut self,
        state: &mut State,
        record: Volume,
        entry: Replica,
        from: &FoundReplica,
        kind: EventKind,
        message: String,
    ) {
        let volume = record.volume;
        let epoch = record.epoch.max(from.sealed).next();
        let orphans = orphaned_by_salvage(&record, from);
        let mut replicas = record.replicas.clone();
        replicas.retain(|_, replica| !orphans.contains(replica));
        let size = from.size;
        // The pod on a node that is down is moved only after a fence and its seal (R7).
        let attachment = match (record.attachment, record.attachment.attached_node()) {
            (Attachment::Fenced { from, .. }, _) => Attachment::Fenced { from, sealed: None },
            (_, Some(from)) if state.is_down(from) => Attachment::Fenced { from, sealed: None },
            _ => Attachment::Detached,
        };
        let larger = size > record.reserved();
        let continued = Volume {
            epoch,
            isr_version: record.isr_version.next(),
            replicas,
            attachment,
            internal: false,
            share: record.share.revoked(attachment.awaits_seal()),
            migratable: false,
            migration: None,
            needs_scrub: false,
            expanding: if larger { Some(size) } else { record.expanding },
            requested_size: if larger { size } else { record.requested_size },
            ..record
        };
        self.put_volume(state, continued.continued_from(core::slice::from_ref(from)));
        self.event(state, kind, Some((volume, epoch)), Some(entry.node), message);
        let lacks = |s: &&Snapshot| {
            s.state == SnapshotState::Ready && !from.snapshots.contains(&s.snapshot)
        };
        for lost in state.snapshots_of(volume).filter(lacks).cloned().collect::<Vec<_>>() {
            self.forget_snapshot(state, lost.snapshot);
            self.add_tombstone(state, volume, lost.snapshot);
            let message = format!("{} is not on the remaining replica", named(&lost));
            self.event(state, EventKind::SnapshotLost, Some((volume, epoch)), None, message);
        }
        self.add_snapshot_replica(state, volume, entry.replica);
        self.orphaned(state, (volume, epoch), &orphans);
    }

    /// Completes the removal of the records of `orphans`.
    fn orphaned(&mut self, state: &mut State, about: (VolumeId, Epoch), orphans: &[Replica]) {
        for Replica { replica, node, .. } in orphans {
            let message = format!("replica {replica} may have newer data and is kept as an orphan");
            self.event(state, EventKind::ReplicaRemoved, Some(about), Some(*node), message);
        }
        let ids: Vec<ReplicaId> = orphans.iter().map(|orphan| orphan.replica).collect();
        self.remove_snapshot_replicas(state, about.0, &ids);
        self.commit_expansion_if_done(state, about.0);
    }
}
