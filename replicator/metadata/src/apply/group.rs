//! Applies the commands that commit and delete a group snapshot (R26).

use super::change::{Change, OK, find};
use super::refusals::{check_name, invalid};
use super::snapshot::{check_unused, named};
use crate::event::EventKind;
use crate::group::{GroupSnapshot, MAX_GROUP_MEMBERS};
use crate::outcome::{Outcome, Refused};
use crate::state::{Snapshot, SnapshotState, State};
use std::collections::BTreeMap;
use types::{GroupSnapshotId, SnapshotId};

impl Change {
    pub(super) fn commit_group(
        &mut self,
        state: &mut State,
        id: GroupSnapshotId,
        name: &str,
        members: &[SnapshotId],
    ) -> Outcome {
        check_name(name)?;
        if state.group_members(id).next().is_some() {
            return OK;
        }
        if let Some(other) = state.group_by_name(name) {
            let existing = other.to_string();
            let requested = id.to_string();
            return Err(Refused::Conflict {
                name: name.into(),
                field: "id".into(),
                existing,
                requested,
            });
        }
        let mut records = BTreeMap::new();
        for &snapshot in members {
            let record = state
                .snapshots
                .get(&snapshot)
                .filter(|record| record.hidden && record.state == SnapshotState::Ready);
            let record = record.ok_or_else(|| Refused::SnapshotState {
                snapshot,
                found: "not ready for its group".into(),
            })?;
            let volume = find(state, record.volume)?;
            records.insert(
                (volume.volume, volume.epoch),
                (format!("{name}.{}", volume.name), record.clone()),
            );
        }
        if records.len() != members.len() || !(1..=MAX_GROUP_MEMBERS).contains(&members.len()) {
            let accepted = format!("snapshots of 1 to {MAX_GROUP_MEMBERS} different volumes");
            return Err(invalid("members", members.len(), accepted));
        }
        let created_unix_ms =
            records.values().map(|(_, record)| record.created_unix_ms).max().unwrap_or(0);
        let group = GroupSnapshot { id, name: name.into(), members: members.len() };
        for (about, (name, record)) in records {
            let usable = check_name(&name).is_ok() && state.snapshot_by_name(&name).is_none();
            let name = if usable { name } else { record.snapshot.to_string() };
            let record = Snapshot {
                name,
                created_unix_ms,
                hidden: false,
                group: Some(group.clone()),
                ..record
            };
            let message = format!("{} is ready in group {:?}", named(&record), group.name);
            self.put_snapshot(state, record);
            self.event(state, EventKind::SnapshotTaken, Some(about), None, message);
        }
        OK
    }

    pub(super) fn delete_group(&mut self, state: &mut State, group: GroupSnapshotId) -> Outcome {
        let members: Vec<Snapshot> = state.group_members(group).cloned().collect();
        for member in &members {
            check_unused(state, member.snapshot)?;
        }
        for member in members {
            let snapshot = member.snapshot;
            self.put_snapshot(state, Snapshot { group: None, ..member });
            self.delete_snapshot(state, snapshot)?;
        }
        OK
    }
}
