//! Applies the commands that put a volume back to one of its snapshots
//! (docs/internals/decisions/snapshots.md).

use super::change::{Change, OK, find, find_at};
use super::refusals::{check_name, invalid, not_live, wrong_state};
use super::snapshot::named;
use crate::event::EventKind;
use crate::outcome::{Outcome, Refused};
use crate::state::{Attachment, Lifecycle, Revert, Snapshot, SnapshotState, State, Volume};
use types::{Epoch, SnapshotId, VolumeId};

/// A ready snapshot of `volume`.
fn own_snapshot<'s>(
    state: &'s State,
    volume: &Volume,
    snapshot: SnapshotId,
) -> Result<&'s Snapshot, Refused> {
    let found =
        state.snapshots.get(&snapshot).filter(|record| record.state == SnapshotState::Ready);
    let found = found.ok_or(Refused::NoSnapshot { snapshot })?;
    if found.volume != volume.volume {
        let accepted = format!(
            "a snapshot of volume {:?}; this one is of another volume, and can be restored into a new one",
            volume.name
        );
        return Err(invalid("snapshot", &found.name, accepted));
    }
    Ok(found)
}

impl State {
    /// Checks that `volume` can be reverted `to` a snapshot now, and that its present contents can be kept
    /// as the snapshot `undo_name`.
    ///
    /// # Errors
    /// The refusal that [`crate::Command::BeginRevert`] would get.
    pub fn check_revert(
        &self,
        volume: VolumeId,
        to: SnapshotId,
        undo_name: &str,
    ) -> Result<&Volume, Refused> {
        check_name(undo_name)?;
        let found = find(self, volume)?;
        if found.lifecycle != Lifecycle::Live || found.reverting_to().is_some() {
            return Err(not_live(found));
        }
        if own_snapshot(self, found, to)?.hidden {
            return Err(Refused::NoSnapshot { snapshot: to });
        }
        if self.snapshot_by_name(undo_name).is_some() {
            return Err(invalid("undo_name", undo_name, "a name that no snapshot has"));
        }
        self.check_no_target(found)?;
        if let Some(client) = found.share.clients.values().next() {
            return Err(Refused::HasClients { volume, node: client.node });
        }
        match found.attachment.attached_node() {
            Some(node) if !found.internal => Err(Refused::AttachedTo { volume, node }),
            _ => Ok(found),
        }
    }
}

impl Change {
    pub(super) fn begin_revert(
        &mut self,
        state: &mut State,
        volume: VolumeId,
        last_written: Epoch,
        to: SnapshotId,
        undo: SnapshotId,
        undo_name: &str,
    ) -> Outcome {
        if find(state, volume)?.revert.is_some_and(|revert| (revert.to, revert.undo) == (to, undo))
        {
            return OK;
        }
        let found = state.check_revert(volume, to, undo_name)?;
        if found.last_written != last_written {
            return Err(Refused::Superseded { volume, current: found.epoch });
        }
        // It could capture replicas of which only some have been reverted.
        if let Some(taking) =
            state.snapshots_of(volume).find(|snapshot| snapshot.state == SnapshotState::Creating)
        {
            return Err(Refused::SnapshotInProgress { snapshot: taking.snapshot, volume });
        }
        let kept = Snapshot {
            name: undo_name.into(),
            hidden: false,
            ..own_snapshot(state, found, undo)?.clone()
        };
        let message = format!(
            "reverting to {}; {} has the present data",
            named(own_snapshot(state, found, to)?),
            named(&kept)
        );
        let about = Some((volume, found.epoch));
        self.put_volume(
            state,
            Volume { revert: Some(Revert { to, undo, done: None }), ..found.clone() },
        );
        self.put_snapshot(state, kept);
        self.event(state, EventKind::RevertBegun, about, None, message);
        OK
    }

    pub(super) fn reverted(
        &mut self,
        state: &mut State,
        volume: VolumeId,
        epoch: Epoch,
        to: SnapshotId,
    ) -> Outcome {
        let found = find_at(state, volume, epoch)?;
        if found.reverting_to() != Some(to) {
            return OK;
        }
        let Some(revert) = found.revert else { return OK };
        let Attachment::Attached { node, .. } = found.attachment else {
            return Err(wrong_state(found, "attached"));
        };
        let losses = state.losses_after_revert(found, &revert);
        let revert = Some(Revert { done: Some(epoch), ..revert });
        self.put_volume(
            state,
            Volume { revert, losses, last_written: epoch, migration: None, ..found.clone() },
        );
        let message = format!("reverted to snapshot {to}");
        self.event(state, EventKind::VolumeReverted, Some((volume, epoch)), Some(node), message);
        OK
    }
}
