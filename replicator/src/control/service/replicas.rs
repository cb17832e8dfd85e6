//! Leader calls that change a volume's desired replicas or move one. The leader's control loop does
//! the work ([`policy::replace`]).

use super::volumes::COMMAND_TIMEOUT;
use super::{ControlService, validate};
use crate::control::node::new_replica;
use crate::control::status::find_place;
use client::api;
use metadata::placement::Request;
use metadata::{
    BANDWIDTH_LIMITS, Command, IOPS_LIMITS, NodeStatus, Refused, Replica, ReplicaState, State,
    Volume,
};
use policy::capacity::{Pools, RebuildSpace};
use tonic::Status;
use types::{ErrorCode, NodeId, VolumeId};

impl ControlService {
    pub(super) async fn modify(
        &self,
        request: api::ModifyVolumeRequest,
    ) -> Result<api::Volume, Status> {
        let volume = validate::volume_id(&request.volume_id)?;
        let repl = request.repl.map(validate::repl).transpose()?;
        let class = request.priority_io.as_deref().map(validate::pool_class).transpose()?;
        let limit = |field, limit: Option<u64>, accepted| {
            limit.map(|limit| validate::limit(field, limit, accepted)).transpose()
        };
        let iops = limit("iops_limit", request.iops_limit, IOPS_LIMITS)?;
        let bandwidth = limit("bandwidth_limit", request.bandwidth_limit, BANDWIDTH_LIMITS)?;
        let io_timeout =
            limit("io_timeout_seconds", request.io_timeout_seconds, types::IO_TIMEOUT_SECONDS)?;
        let state = self.leader_state().await?;
        let record = find(&state, volume)?;
        let (count, desired_class) = (repl.unwrap_or(record.repl), class.unwrap_or(record.class));
        // Find the replicas that can stay. The others must have a placement before anything is
        // changed.
        let kept = |r: &&Replica| {
            let class = state.nodes.get(&r.node).and_then(|node| node.class);
            usable(r) && !r.leaving && (desired_class.is_none() || desired_class == class)
        };
        let kept: Vec<NodeId> = record.replicas.values().filter(kept).map(|r| r.node).collect();
        let missing = (count as usize).saturating_sub(kept.len());
        if missing > 0 && (count, desired_class) != (record.repl, record.class) {
            let request = Request {
                size: record.reserved(),
                repl: u32::try_from(missing).unwrap_or(u32::MAX),
                class: desired_class,
                exclude: record.replicas.values().map(|r| r.node).collect(),
                free: self.0.heartbeats.free(),
                ..Request::default()
            };
            find_place(&state, &request).map_err(|error| {
                let kept = kept.len();
                let error = error.message();
                Status::resource_exhausted(format!("{kept} of {count} replicas can stay; {error}"))
            })?;
        }
        let mut modified = record.modified;
        if (repl, class) != (None, None) {
            let modify = Command::ModifyVolume { volume, modified, repl, class };
            self.0.proposer.propose(modify, COMMAND_TIMEOUT).await?;
            modified = find(&self.0.meta.state(), volume)?.modified;
        }
        if (iops, bandwidth, io_timeout) != (None, None, None) {
            let limit = Command::LimitVolume { volume, modified, iops, bandwidth, io_timeout };
            self.0.proposer.propose(limit, COMMAND_TIMEOUT).await?;
        }
        self.shown(volume)
    }

    pub(super) async fn move_replica_of(
        &self,
        request: api::MoveReplicaRequest,
    ) -> Result<api::Volume, Status> {
        let volume = validate::volume_id(&request.volume_id)?;
        let from = validate::node_id("from", request.from)?;
        let to = Some(NodeId(request.to)).filter(|node| node.0 != 0);
        let state = self.leader_state().await?;
        let record = find(&state, volume)?;
        let on = |node| record.replicas.values().find(|r| r.node == node && usable(r));
        // The call is idempotent: the move may already be done or in progress.
        let met = to.is_some_and(|to| on(to).is_some_and(|new| !new.leaving));
        let old = match on(from) {
            Some(old) if old.leaving && (to.is_none() || met) => return self.shown(volume),
            None if met => return self.shown(volume),
            Some(old) => old,
            None => {
                return Err(Status::not_found(format!(
                    "volume {volume} has no replica on node {from}"
                )));
            }
        };
        let to = match to {
            Some(to) => to,
            None => {
                let others = record.replicas.values().filter(|r| r.node != from && usable(r));
                let request = Request {
                    size: record.reserved(),
                    repl: 1,
                    class: record.class,
                    exclude: record.replicas.values().map(|r| r.node).collect(),
                    apart_from: others.map(|r| r.node).collect(),
                    free: self.0.heartbeats.free(),
                    ..Request::default()
                };
                // Called only for its error, which explains why each node is unsuitable.
                find_place(&state, &request)?;
                self.place_data(&state, record, request.apart_from)?
            }
        };
        let (added, from) = (record.added, old.replica);
        let command = Command::MoveReplica { volume, added, from, to: new_replica(to) };
        self.0.proposer.propose(command, COMMAND_TIMEOUT).await?;
        self.shown(volume)
    }

    /// Unlike a new replica, a moved one needs space for its data at once. It is placed like a
    /// rebuilt replica, so that draining a node cannot fill a pool.
    fn place_data(
        &self,
        state: &State,
        record: &Volume,
        apart_from: Vec<NodeId>,
    ) -> Result<NodeId, Status> {
        let up = state.nodes.values().filter(|node| node.status == NodeStatus::Up);
        let pools: Pools = up
            .clone()
            .filter_map(|node| Some((node.node, self.0.heartbeats.pool(node.node)?)))
            .collect();
        let (space, volume) = (RebuildSpace::new(state, &pools), record.volume);
        space.place(record, apart_from).ok_or_else(|| match space.need(record) {
        Some(need) if pools.len() == up.count() => Status::resource_exhausted(ErrorCode::InsufficientCapacity.tag(format!(
            "no other node has free space for the data of volume {volume} ({} MiB) plus a tenth of its pool", need >> 20))),
        _ => Status::unavailable(format!("the nodes have not yet reported their free space and the usage of volume {volume}")),
    })
    }

    /// The volume in the local state, which includes the last proposed command.
    fn shown(&self, volume: VolumeId) -> Result<api::Volume, Status> {
        let state = self.0.meta.state();
        find(&state, volume).map(|record| self.volume(&state, record))
    }
}

fn usable(replica: &Replica) -> bool {
    matches!(replica.state, ReplicaState::Creating | ReplicaState::Ready)
}

fn find(state: &State, volume: VolumeId) -> Result<&Volume, Status> {
    let record = state.volumes.get(&volume).filter(|v| !v.is_deleted());
    record.ok_or_else(|| crate::control::status::refused_status(&Refused::NoVolume { volume }))
}
