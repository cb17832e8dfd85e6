//! Applies the reports about backups and restores.

use super::change::{Change, OK, find, find_at};
use super::refusals::{invalid, wrong_state};
use crate::backup::{BackupTimes, Restore};
use crate::outcome::Outcome;
use crate::state::{Lifecycle, State, Volume};
use types::{Epoch, VolumeId};

impl Change {
    pub(super) fn record_backup(
        &mut self,
        state: &mut State,
        volume: VolumeId,
        last_unix_ms: u64,
        due_unix_ms: Option<u64>,
        sequence: Option<u64>,
    ) -> Outcome {
        let found = find(state, volume)?;
        let mut backups = found.backups.unwrap_or_default();
        // The times decide only among snapshots that have no sequence number.
        if (sequence, last_unix_ms) > (backups.sequence, backups.last_unix_ms) {
            backups = BackupTimes { sequence, last_unix_ms, ..backups };
        }
        if let Some(due_unix_ms) = due_unix_ms {
            backups.due_unix_ms = due_unix_ms;
        }
        self.put_volume(state, Volume { backups: Some(backups), ..found.clone() });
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
        let restore = Some(Restore { offset: before.offset.max(restore.offset), ..restore });
        self.put_volume(state, Volume { restore, ..found.clone() });
        OK
    }
}
