//! Group snapshots (R26). Mirrors the daemon's `snapshots::take_group` and `barriers`, except that a
//! failed member is not reported, so the others always have to time out.

use super::call::Call;
use super::requests::After;
use super::state::{PendingGroup, PendingSnapshot};
use crate::clock::MS;
use crate::event::Event;
use crate::plan::Trigger;
use crate::world::World;
use core::time::Duration;
use engine::{Barrier, Input};
use metadata::{Attachment, Command, SnapshotState, State};
use policy::group::Barriers;
use std::collections::BTreeMap;
use types::{GroupSnapshotId, NodeId, SnapshotId};
use uuid::Uuid;

const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);
/// A volume with this many snapshots joins no group, so that they do not fill the pools.
const MAX_SNAPSHOTS: usize = 3;

impl World {
    /// The operator requests a group snapshot of the attached volumes.
    pub(super) fn request_group(&mut self, state: &State) {
        let Some(leader) = self.leader() else { return };
        let mut volumes = self.checks.volumes.clone();
        volumes.retain(|id| {
            let attachment = state.volumes.get(id).map(|record| record.attachment);
            matches!(attachment, Some(Attachment::Attached { .. }))
                && state.snapshots_of(*id).count() < MAX_SNAPSHOTS
        });
        let members: Vec<_> =
            volumes.iter().map(|_| SnapshotId(Uuid::from_u128(self.rng.id()))).collect();
        let until = self.local(leader).after(Duration::from_secs(self.rng.between(1, 20)));
        let Some(leading) = self.leading(leader) else { return };
        let barriers = Barriers::new(members.iter().copied());
        leading.groups.push(PendingGroup {
            members: members.clone(),
            barriers,
            nodes: BTreeMap::new(),
            until,
        });
        for (volume, snapshot) in volumes.into_iter().zip(members) {
            self.create_snapshot(leader, volume, PendingSnapshot { snapshot, until }, true);
        }
    }

    /// Called when an engine on node `n` has reached a barrier.
    pub(crate) fn at_barrier(&mut self, n: usize, ticket: u64, barrier: Barrier) {
        let Some(&job) = self.data_mut(n).and_then(|data| data.snapshots.get(&ticket)) else {
            return;
        };
        let Some(at) = job.coordinator else { return };
        self.group_step();
        let call = Call::AwaitBarrier { from: self.nodes[n].id, snapshot: job.snapshot, barrier };
        self.call_node(n, at, call);
    }

    pub(super) fn await_barrier(
        &mut self,
        n: usize,
        from: NodeId,
        snapshot: SnapshotId,
        barrier: Barrier,
    ) {
        let mut groups = self.leading(n).into_iter().flat_map(|leading| &mut leading.groups);
        let Some(group) = groups.find(|group| group.members.contains(&snapshot)) else {
            return self.call_node(n, from, Call::LeaveBarrier { snapshot, passed: None });
        };
        group.nodes.insert(snapshot, from);
        if group.barriers.arrive(snapshot, barrier) {
            let passed = group.barriers.open();
            for (snapshot, at) in group.nodes.clone() {
                let call = Call::LeaveBarrier { snapshot, passed };
                // The barriers matter only if some members are much slower than others.
                if self.rng.one_in(2) {
                    let delay = self.rng.below(900) * MS;
                    let to = at.0 as usize - 1;
                    self.after(delay, Event::LateCall { from: n, to, call: Box::new(call) });
                } else {
                    self.call_node(n, at, call);
                }
            }
        }
    }

    pub(super) fn leave_barrier(
        &mut self,
        n: usize,
        snapshot: SnapshotId,
        passed: Option<Barrier>,
    ) {
        let Some(data) = self.data_mut(n) else { return };
        let Some(&job) = data.snapshots.values().find(|job| job.snapshot == snapshot) else {
            return;
        };
        let input = match passed {
            Some(barrier) => Input::PassBarrier { snapshot, barrier },
            None => Input::AbortSnapshot { snapshot, reason: "the group has ended".into() },
        };
        self.engine_command(n, job.volume, input);
    }

    /// Commits the groups whose members are all ready. The command may race with their clean-up.
    pub(crate) fn commit_groups(&mut self) {
        let Some(n) = self.leader() else { return };
        let now = self.local(n);
        let state = self.state(n);
        let (Some(state), Some(leading)) = (state, self.leading(n)) else { return };
        let ready = |id: &SnapshotId| {
            state.snapshots.get(id).is_some_and(|snapshot| snapshot.state == SnapshotState::Ready)
        };
        let complete: Vec<_> =
            leading.groups.extract_if(.., |group| group.members.iter().all(ready)).collect();
        leading.groups.retain(|group| group.until > now);
        for PendingGroup { members, .. } in complete {
            let group = GroupSnapshotId(Uuid::from_u128(self.rng.id()));
            self.group_step();
            let commit = Command::CommitGroup { group, name: group.to_string(), members };
            self.propose(n, commit, COMMIT_TIMEOUT, After::Nothing);
        }
    }

    /// Spreads the faults that wait for a snapshot over the steps of a group.
    fn group_step(&mut self) {
        if self.rng.one_in(5) {
            self.trigger(Trigger::Snapshotting);
        }
    }
}
