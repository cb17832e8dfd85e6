//! Applies the reports about lost blocks.

use super::change::{Change, OK, find};
use crate::loss::Losses;
use crate::outcome::Outcome;
use crate::state::{State, Volume};
use core::ops::Range;
use std::collections::BTreeSet;
use types::{LostBlocks, SnapshotId, VolumeId};

impl State {
    /// The lost blocks of `volume` that still exist, and whose loss has not been accepted.
    pub fn lost_blocks<'s>(&'s self, volume: &'s Volume) -> impl Iterator<Item = &'s LostBlocks> {
        volume.losses.blocks.iter().filter(|run| self.is_reported(volume, run))
    }

    /// The losses of `volume` after a [`crate::Command::RecordLoss`].
    #[must_use]
    pub fn losses_after(
        &self,
        volume: &Volume,
        checked: &Range<u64>,
        lost: &[LostBlocks],
    ) -> Losses {
        let unchecked = self.lost_blocks(volume).filter(|run| !checked.contains(&run.offset));
        let found = lost.iter().filter(|run| self.is_reported(volume, run));
        let all: BTreeSet<LostBlocks> = unchecked.chain(found).copied().collect();
        let mut accepted = volume.losses.accepted.clone();
        accepted.retain(|snapshot| self.snapshots.contains_key(snapshot));
        Losses { blocks: all.into_iter().take(Losses::MAX_LISTED).collect(), accepted }
    }

    fn is_reported(&self, volume: &Volume, run: &LostBlocks) -> bool {
        match run.snapshot {
            None => !volume.is_deleted(),
            Some(snapshot) => {
                self.snapshots.contains_key(&snapshot)
                    && !volume.losses.accepted.contains(&snapshot)
            }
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
