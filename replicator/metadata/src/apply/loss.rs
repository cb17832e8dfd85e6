//! Applies the reports about lost blocks, and passes losses on to all that may share them.

use super::change::{Change, OK, find};
use crate::byte_ranges::ByteRanges;
use crate::index::VolumeKey;
use crate::loss::{LossReport, Losses};
use crate::outcome::Outcome;
use crate::state::{Lifecycle, Revert, SnapshotState, Source, State, Volume};
use crate::version::ClusterVersion;
use core::ops::Range;
use std::collections::BTreeSet;
use types::{LostBlocks, SnapshotId, VolumeId};

impl LossReport {
    /// Says that `lost` is all that the volume and its snapshots have lost within the bytes `checked`.
    #[must_use]
    pub fn new(checked: Range<u64>, lost: &[LostBlocks]) -> Self {
        Self { checked: checked.into(), lost: lost.to_vec(), ..Self::default() }
    }
}

impl State {
    /// The listed lost blocks of `volume` that still exist, and whose loss has not been accepted.
    pub fn lost_blocks<'s>(&'s self, volume: &'s Volume) -> impl Iterator<Item = &'s LostBlocks> {
        volume
            .losses
            .blocks
            .iter()
            .filter(|run| self.still_exists(volume, run) && !volume.losses.is_accepted(run))
    }

    /// Whether `volume` or a snapshot of it has a loss that has not been accepted, listed or not.
    #[must_use]
    pub fn has_lost_blocks(&self, volume: &Volume) -> bool {
        let is_unlisted = !volume.losses.unlisted.is_empty();
        self.lost_blocks(volume).next().is_some()
            || is_unlisted && volume.lifecycle != Lifecycle::Deleting
    }

    /// The bytes of `volume` whose check would complete the list of its losses. Unlisted losses wait
    /// until the list has space.
    #[must_use]
    pub fn bytes_to_check(&self, volume: &Volume) -> ByteRanges {
        if self.lost_blocks(volume).count() < Losses::MAX_LISTED {
            volume.losses.suspected.with(&volume.losses.unlisted)
        } else {
            volume.losses.suspected.clone()
        }
    }

    /// The losses of `volume` after a [`crate::Command::ReportLoss`].
    #[must_use]
    pub fn losses_after(&self, volume: &Volume, report: &LossReport) -> Losses {
        self.updated(volume, &volume.losses, report)
    }

    /// The losses of `volume` after `report`, if they were `known` before.
    fn updated(&self, volume: &Volume, known: &Losses, report: &LossReport) -> Losses {
        let unchecked = known.blocks.iter().filter(|run| !report.checked.contains(run.offset));
        let existing = unchecked.chain(&report.lost).filter(|run| self.still_exists(volume, run));
        let existing: BTreeSet<LostBlocks> = existing.copied().collect();
        let mut losses = known.clone();
        losses.accepted.retain(|snapshot| self.snapshots.contains_key(snapshot));
        if self.version < ClusterVersion::LAST_COPY {
            let mut ranked = Vec::from_iter(existing);
            ranked.sort_by_key(|run| known.is_accepted(run));
            losses.blocks = ranked.into_iter().take(Losses::MAX_LISTED).collect();
            return losses;
        }

        losses.accepted_bytes.retain(|snapshot, _| self.snapshots.contains_key(snapshot));
        let mut listed = by_importance(known, existing);
        let left_out = listed.split_off(listed.len().min(Losses::MAX_LISTED));
        losses.blocks = listed.into_iter().collect();
        // The snapshot that was read may be deleted before the other versions have been checked.
        let of_one_snapshot = report.lost.iter().filter(|run| {
            run.snapshot.is_some()
                && !report.checked.contains(run.offset)
                && !known.accounts_for(run)
        });
        let reported = left_out.iter().filter(|run| !known.is_accepted(run));
        let found = ByteRanges::of(reported.chain(of_one_snapshot)).with(&report.unlisted);
        losses.unlisted = bounded(volume, &known.unlisted.without(&report.checked).with(&found));
        losses.suspected =
            bounded(volume, &known.suspected.without(&report.checked).with(&report.suspected));
        losses
    }

    /// The losses that a new volume gets from its source.
    pub(super) fn inherited_losses(&self, source: Option<Source>) -> Losses {
        let Some(known) = self.parent(source).map(|volume| &volume.losses) else {
            return Losses::default();
        };
        let snapshot = source.and_then(|source| source.snapshot());
        if self.version < ClusterVersion::LAST_COPY {
            let version = snapshot.filter(|_| matches!(source, Some(Source::Snapshot(_))));
            return Losses {
                blocks: known.passed_on(version, None).collect(),
                ..Losses::default()
            };
        }
        Losses {
            blocks: known.passed_on(snapshot, None).collect(),
            suspected: known.uncertain_in(snapshot).coarsened(Losses::MAX_LISTED),
            ..Losses::default()
        }
    }

    /// The [`Volume::origin`] of a new volume.
    pub(super) fn inherited_origin(&self, source: Option<Source>) -> Option<VolumeId> {
        let parent = self.parent(source).filter(|_| self.version >= ClusterVersion::LAST_COPY)?;
        Some(parent.family())
    }

    /// The other volumes that may share blocks with `volume`.
    pub(super) fn relatives<'s>(&'s self, volume: &'s Volume) -> impl Iterator<Item = &'s Volume> {
        let family = volume.family();
        let clones = self.volumes.find(VolumeKey::Origin(family));
        self.volumes.get(&family).into_iter().chain(clones).filter(|relative| {
            relative.volume != volume.volume && relative.lifecycle != Lifecycle::Deleting
        })
    }

    /// The volume whose data `source` names, if its record still exists.
    fn parent(&self, source: Option<Source>) -> Option<&Volume> {
        match source? {
            Source::Snapshot(snapshot) => self.volumes.get(&self.snapshots.get(&snapshot)?.volume),
            Source::Clone { volume, .. } => self.volumes.get(&volume),
            Source::Image => None,
        }
    }

    /// The [`Volume::origin`] of a volume from before cluster version 4, as far as its sources tell.
    fn traced_origin(&self, volume: &Volume) -> Option<VolumeId> {
        let line = core::iter::successors(Some(volume), |child| self.parent(child.source));
        let oldest = line.take(self.volumes.len()).last()?;
        let origin = match oldest.source {
            Some(Source::Clone { volume, .. }) => volume,
            // The id of a deleted snapshot still unites the volumes that were restored from it.
            Some(Source::Snapshot(snapshot)) => VolumeId(snapshot.0),
            Some(Source::Image) | None => oldest.volume,
        };
        (origin != volume.volume).then_some(origin)
    }

    pub(super) fn losses_after_revert(&self, volume: &Volume, revert: &Revert) -> Losses {
        let known = &volume.losses;
        let mut losses = known.clone();
        losses.blocks.retain(|run| run.snapshot.is_some());
        losses.blocks.extend(known.passed_on(None, Some(revert.undo)));
        losses.blocks.extend(known.passed_on(Some(revert.to), None));
        let suspected = known.uncertain_in(Some(revert.to)).without(&known.unlisted);
        self.updated(volume, &losses, &LossReport { suspected, ..LossReport::default() })
    }

    /// The losses of `adopted`, given the record `former` that its replica was last listed in.
    pub(super) fn adopted_losses(&self, adopted: &Volume, former: &Volume) -> Losses {
        let is_own = |snapshot| {
            self.snapshots.get(&snapshot).is_some_and(|record| record.volume == adopted.volume)
        };
        let mut losses = Losses { replicas_differ: false, ..former.losses.clone() };
        losses.blocks.retain(|run| run.snapshot.is_none_or(is_own));
        self.updated(adopted, &losses, &LossReport::default())
    }

    fn still_exists(&self, volume: &Volume, run: &LostBlocks) -> bool {
        let Some(snapshot) = run.snapshot else { return !volume.is_deleted() };
        self.snapshots.get(&snapshot).is_some_and(|record| {
            record.state != SnapshotState::Deleting || self.version < ClusterVersion::LAST_COPY
        })
    }
}

/// Orders `runs` for a list that may be cut. The first of each version comes first, so that each
/// damaged snapshot is named. The others of the head follow, and accepted ones come last.
fn by_importance(known: &Losses, runs: BTreeSet<LostBlocks>) -> Vec<LostBlocks> {
    let mut versions = BTreeSet::new();
    let mut first = Vec::new();
    let mut further = Vec::new();
    let mut accepted = Vec::new();
    for run in runs {
        if known.is_accepted(&run) {
            accepted.push(run);
        } else if versions.insert(run.snapshot) {
            first.push(run);
        } else {
            further.push(run);
        }
    }
    [first, further, accepted].concat()
}

/// `bytes` in the form in which the record of `volume` keeps them.
fn bounded(volume: &Volume, bytes: &ByteRanges) -> ByteRanges {
    bytes.below(volume.size).coarsened(Losses::MAX_LISTED)
}

impl Change {
    pub(super) fn record_loss(
        &mut self,
        state: &mut State,
        volume: VolumeId,
        report: &LossReport,
    ) -> Outcome {
        let found = find(state, volume)?.clone();
        let losses = state.losses_after(&found, report);
        if state.version >= ClusterVersion::LAST_COPY {
            let new = report.lost.iter().filter(|run| !found.losses.accounts_for(run));
            let new = ByteRanges::of(new).with(&report.unlisted.without(&found.losses.unlisted));
            self.suspect_relatives(state, &found, &new);
        }
        self.put_volume(state, Volume { losses, ..found });
        OK
    }

    /// Only the pools know which blocks relatives still share, so each of them has to check `bytes`.
    fn suspect_relatives(&mut self, state: &mut State, volume: &Volume, bytes: &ByteRanges) {
        let mut changed = Vec::new();
        for relative in state.relatives(volume) {
            // The regions of reported entries are checked again in any case.
            let new = bytes.without(&ByteRanges::of(state.lost_blocks(relative)));
            let suspected = bounded(relative, &relative.losses.suspected.with(&new));
            if suspected != relative.losses.suspected {
                let losses = Losses { suspected, ..relative.losses.clone() };
                changed.push(Volume { losses, ..relative.clone() });
            }
        }
        for relative in changed {
            self.put_volume(state, relative);
        }
    }

    /// Gives a snapshot that has just been taken the losses of its volume.
    pub(super) fn pass_losses_to_snapshot(
        &mut self,
        state: &mut State,
        volume: VolumeId,
        snapshot: SnapshotId,
    ) {
        let Some(found) = state.volumes.get(&volume) else { return };
        if state.version < ClusterVersion::LAST_COPY || found.losses.blocks.is_empty() {
            return;
        }
        let mut losses = found.losses.clone();
        losses.blocks.extend(found.losses.passed_on(None, Some(snapshot)));
        let losses = state.updated(found, &losses, &LossReport::default());
        self.put_volume(state, Volume { losses, ..found.clone() });
    }

    /// Adds what cluster version 4 records to the volumes of an older cluster.
    pub(super) fn upgrade_losses(&mut self, state: &mut State) {
        let mut changed = Vec::new();
        for volume in state.volumes.values() {
            let mut losses = volume.losses.clone();
            for &snapshot in &volume.losses.accepted {
                let listed = volume.losses.listed_in(Some(snapshot));
                losses.accepted_bytes.insert(snapshot, listed);
            }
            // A full list may have left out losses anywhere.
            if state.lost_blocks(volume).count() == Losses::MAX_LISTED {
                losses.unlisted = ByteRanges::from(0..volume.size);
            }
            let record = Volume { losses, origin: state.traced_origin(volume), ..volume.clone() };
            if record != *volume {
                changed.push(record);
            }
        }
        for record in changed {
            self.put_volume(state, record);
        }
    }

    pub(super) fn record_comparison(
        &mut self,
        state: &mut State,
        volume: VolumeId,
        replicas_differ: bool,
    ) -> Outcome {
        self.volume(state, volume)?.losses.replicas_differ = replicas_differ;
        OK
    }

    pub(super) fn accept_loss(
        &mut self,
        state: &mut State,
        volume: VolumeId,
        snapshots: &BTreeSet<SnapshotId>,
    ) -> Outcome {
        let found = find(state, volume)?;
        let mut losses = found.losses.clone();
        losses.accepted.extend(snapshots);
        if state.version >= ClusterVersion::LAST_COPY {
            for &snapshot in snapshots {
                let known = losses.listed_in(Some(snapshot)).with(&losses.unlisted);
                let accepted = losses.accepted_bytes.entry(snapshot).or_default();
                *accepted = accepted.with(&known);
            }
            let share = Losses::MAX_ACCEPTED_RANGES / losses.accepted.len().max(1);
            for accepted in losses.accepted_bytes.values_mut() {
                *accepted = accepted.coarsened(share);
            }
        }
        let losses = state.updated(found, &losses, &LossReport::default());
        self.put_volume(state, Volume { losses, ..found.clone() });
        self.give_up_copies(state, volume, snapshots)
    }
}
