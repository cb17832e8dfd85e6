//! Populates new volumes from snapshots at the leader's request (R26). Mirrors the daemon's
//! `control::attach::internal`.

use super::data_address;
use super::operation::{Operation, Purpose, Stage};
use super::requests::After;
use crate::node::index;
use crate::world::World;
use core::time::Duration;
use engine::{Input, PopulateSource, SnapshotReplica};
use metadata::{Command, Lifecycle};
use policy::snapshot::{readable_replicas, source};
use types::VolumeId;

const COMMAND_TIMEOUT: Duration = Duration::from_secs(15);

impl World {
    pub(super) fn populate(&mut self, n: usize, volume: VolumeId) {
        self.begin_internally(n, volume, Purpose::Populate);
    }

    /// The source from which node `n` populates `volume`, with a local replica first.
    pub(super) fn populate_source(&mut self, n: usize, volume: VolumeId) -> Option<PopulateSource> {
        let state = self.state(n)?;
        let here = self.nodes[n].id;
        let record = state.volumes.get(&volume).filter(|v| v.lifecycle == Lifecycle::Populating)?;
        let from = source(&state, record)?;
        let snapshot_replica = |replica: &metadata::Replica| {
            let address = match replica.node == here {
                true => None,
                false => Some(data_address(index(replica.node)).parse().ok()?),
            };
            let (node, incarnation) = (replica.node, replica.incarnation);
            Some(SnapshotReplica {
                replica: replica.replica,
                incarnation,
                node,
                pool: replica.pool,
                address,
            })
        };
        let mut found: Vec<SnapshotReplica> =
            readable_replicas(&state, from).filter_map(snapshot_replica).collect();
        found.sort_by_key(|snapshot_replica| snapshot_replica.address.is_some());
        let (volume, snapshot, size) = (from.volume, from.snapshot, from.size);
        (!found.is_empty()).then_some(PopulateSource { volume, snapshot, size, replicas: found })
    }

    /// Starts the copy once the engine is active.
    pub(super) fn begin_populate(&mut self, n: usize, volume: VolumeId) {
        match self.populate_source(n, volume) {
            Some(source) => self.engine_command(n, volume, Input::Populate { ticket: 1, source }),
            None => self.end_populate(n, volume, false),
        }
    }

    /// Called when the copy has finished or failed.
    pub(crate) fn end_populate(&mut self, n: usize, volume: VolumeId, populated: bool) {
        let Some(control) = self.control(n) else { return };
        let Some(operation) = control.operations.get_mut(&volume) else { return };
        if matches!(operation.stage, Stage::Populating { .. }) {
            (operation.attach, operation.populated) = (false, populated);
            self.tear_down(n, volume);
        }
    }

    /// Called when the engine has stopped. The volume counts as populated only after a clean stop,
    /// which flushes every in-sync replica.
    pub(super) fn record_populated(&mut self, n: usize, volume: VolumeId) {
        let Some(control) = self.control(n) else { return };
        let Some(operation) = control.operations.get_mut(&volume) else { return };
        operation.populated = false;
        let Some((epoch, _, true)) = operation.here else { return self.release(n, volume) };
        operation.stage = Stage::Recording;
        let command = Command::Populated { volume, epoch };
        self.propose(n, command, COMMAND_TIMEOUT, After::Populated { volume });
    }

    pub(super) fn populate_timers(&mut self, n: usize) {
        let now = self.local(n);
        let Some(control) = self.control(n) else { return };
        let late = |operation: &Operation| matches!(operation.stage, Stage::Populating { until } if until <= now);
        let late: Vec<VolumeId> =
            control.operations.iter().filter(|(_, o)| late(o)).map(|(volume, _)| *volume).collect();
        for volume in late {
            self.end_populate(n, volume, false);
        }
    }
}
