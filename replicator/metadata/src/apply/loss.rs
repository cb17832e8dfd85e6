//! Applies the reports about lost blocks.

use super::change::{Change, OK, find};
use crate::loss::Losses;
use crate::outcome::Outcome;
use crate::state::{Revert, Source, State, Volume};
use core::ops::Range;
use std::collections::BTreeSet;
use types::{LostBlocks, SnapshotId, VolumeId};

impl State {
    /// The lost blocks of `volume` that still exist, and whose loss has not been accepted.
    pub fn lost_blocks<'s>(&'s self, volume: &'s Volume) -> impl Iterator<Item = &'s LostBlocks> {
        volume
            .losses
            .blocks
            .iter()
            .filter(|run| self.still_exists(volume, run) && !volume.losses.is_accepted(run))
    }

    /// The losses of `volume` after a [`crate::Command::RecordLoss`].
    #[must_use]
    pub fn losses_after(
        &self,
        volume: &Volume,
        checked: &Range<u64>,
        lost: &[LostBlocks],
    ) -> Losses {
        let known = &volume.losses;
        let unchecked = known.blocks.iter().filter(|run| !checked.contains(&run.offset));
        let existing = unchecked.chain(lost).filter(|run| self.still_exists(volume, run));
        // Accepted losses sort last, so that they are the first to be cut from a full list.
        let ranked: BTreeSet<(bool, LostBlocks)> =
            existing.map(|run| (known.is_accepted(run), *run)).collect();
        let blocks = ranked.into_iter().map(|(_, run)| run).take(Losses::MAX_LISTED).collect();
        let mut accepted = known.accepted.clone();
        accepted.retain(|snapshot| self.snapshots.contains_key(snapshot));
        Losses { blocks, accepted, replicas_differ: known.replicas_differ }
    }

    /// The losses that a new volume gets from its source.
    pub(super) fn inherited_losses(&self, source: Option<Source>) -> Losses {
        let (volume, version) = match source {
            Some(Source::Snapshot(snapshot)) => {
                (self.snapshots.get(&snapshot).map(|record| record.volume), Some(snapshot))
            }
            Some(Source::Clone { volume, .. }) => (Some(volume), None),
            Some(Source::Image) | None => (None, None),
        };
        let Some(volume) = volume.and_then(|volume| self.volumes.get(&volume)) else {
            return Losses::default();
        };
        Losses { blocks: volume.losses.passed_on(version, None).collect(), ..Losses::default() }
    }

    pub(super) fn losses_after_revert(&self, volume: &Volume, revert: &Revert) -> Losses {
        let known = &volume.losses;
        let mut lost: Vec<LostBlocks> =
            known.blocks.iter().filter(|run| run.snapshot.is_some()).copied().collect();
        lost.extend(known.passed_on(None, Some(revert.undo)));
        lost.extend(known.passed_on(Some(revert.to), None));
        self.losses_after(volume, &(0..u64::MAX), &lost)
    }

    fn still_exists(&self, volume: &Volume, run: &LostBlocks) -> bool {
        match run.snapshot {
            None => !volume.is_deleted(),
            Some(snapshot) => self.snapshots.contains_key(&snapshot),
        }
    }
}

impl Change {
    pub(super) fn record_loss(
        &mut self,
        state: &mut State,
        volume: VolumeId,
        checked: &Range<u64>,
        lost: &[LostBlocks],
    ) -> Outcome {
        let found = find(state, volume)?;
        let losses = state.losses_after(found, checked, lost);
        self.put_volume(state, Volume { losses, ..found.clone() });
        OK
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
        let accepted = &found.losses.accepted | snapshots;
        let accepting =
            Volume { losses: Losses { accepted, ..found.losses.clone() }, ..found.clone() };
        let losses = state.losses_after(&accepting, &(0..0), &[]);
        self.put_volume(state, Volume { losses, ..accepting });
        OK
    }
}
