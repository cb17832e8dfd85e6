//! Applies the reports about backups and restores.

use super::change::{Change, OK, find_at};
use super::refusals::{invalid, wrong_state};
use crate::backup::Restore;
use crate::outcome::Outcome;
use crate::state::{Lifecycle, State};
use types::{Epoch, VolumeId};

impl Change {
    pub(super) fn record_backup(
        &mut self,
        state: &mut State,
        volume: VolumeId,
        last_unix_ms: u64,
        due_unix_ms: Option<u64>,
    ) -> Outcome {
        let times = self.volume(state, volume)?.backups.get_or_insert_default();
        times.last_unix_ms = times.last_unix_ms.max(last_unix_ms);
        times.due_unix_ms = due_unix_ms.unwrap_or(times.due_unix_ms);
        OK
    }

    pub(super) fn record_restore(
        &mut self,
        state: &mut State,
        volume: VolumeId,
        epoch: Epoch,
        restore: Restore,
    ) -> Outcome {
        let found = find_at(state, volume, epoch)?;
        if found.lifecycle != Lifecycle::Populating {
            return Err(wrong_state(found, "being restored"));
        }
        let before = found.restore.unwrap_or(restore);
        if before.backup != restore.backup {
            let accepted = format!("{:016x}, with which the restore began", before.backup);
            return Err(invalid("backup", format!("{:016x}", restore.backup), accepted));
        }
        self.volume(state, volume)?.restore =
            Some(Restore { offset: before.offset.max(restore.offset), ..restore });
        OK
    }
}
