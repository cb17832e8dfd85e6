//! Reverts volumes at the leader's request (R26). Mirrors the daemon's `control::attach::internal`.

use super::operation::{Purpose, Stage};
use super::requests::After;
use crate::world::World;
use core::time::Duration;
use engine::Input;
use metadata::{Command, SnapshotState, State, Volume};
use policy::snapshot::revert_target;
use types::{Epoch, VolumeId};

const COMMAND_TIMEOUT: Duration = Duration::from_secs(15);

impl World {
    /// The operator reverts a volume that has no pod. Snapshots of detached volumes are not simulated, so
    /// an existing one stands in for that of the present data.
    pub(crate) fn request_revert(&mut self, state: &State, record: &Volume) {
        let Volume { volume, last_written, .. } = *record;
        let ready = state
            .snapshots_of(volume)
            .filter(|record| record.state == SnapshotState::Ready && !record.hidden);
        let ready: Vec<_> = ready.map(|record| record.snapshot).collect();
        let (Some(leader), Some(to), Some(undo)) =
            (self.leader(), self.rng.pick(&ready), self.rng.pick(&ready))
        else {
            return;
        };
        let begin = Command::BeginRevert {
            volume,
            last_written,
            to,
            undo,
            undo_name: format!("undo-{}", self.now),
        };
        self.note(|| format!("operator at node {}: {begin:?}", leader + 1));
        self.propose(leader, begin, COMMAND_TIMEOUT, After::Nothing);
    }

    pub(super) fn revert(&mut self, n: usize, volume: VolumeId) {
        self.begin_internally(n, volume, Purpose::Revert);
    }

    /// Called once the engine is active.
    pub(super) fn begin_revert(&mut self, n: usize, volume: VolumeId, epoch: Epoch) {
        match self.state(n).and_then(|state| revert_target(&state, volume, epoch)) {
            Some(snapshot) => self.engine_command(n, volume, Input::Revert { ticket: 1, snapshot }),
            None => self.end_revert(n, volume),
        }
    }

    /// Called with the engine's result.
    pub(crate) fn reverted(&mut self, n: usize, volume: VolumeId, epoch: Epoch, succeeded: bool) {
        match self.state(n).and_then(|state| revert_target(&state, volume, epoch)) {
            Some(to) if succeeded => {
                self.propose(
                    n,
                    Command::Reverted { volume, epoch, to },
                    COMMAND_TIMEOUT,
                    After::Reverted { volume },
                );
            }
            _ => self.end_revert(n, volume),
        }
    }

    /// Stops the engine and releases the volume.
    pub(super) fn end_revert(&mut self, n: usize, volume: VolumeId) {
        let Some(control) = self.control(n) else { return };
        let Some(operation) = control.operations.get_mut(&volume) else { return };
        if matches!(operation.stage, Stage::Reverting) {
            operation.attach = false;
            self.tear_down(n, volume);
        }
    }
}
