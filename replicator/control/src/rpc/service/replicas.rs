//! Leader calls that change a volume's desired replicas or move one. The leader's control loop does
//! the work ([`policy::replace`]).

use super::volumes::COMMAND_TIMEOUT;
use super::{ControlService, validate};
use crate::snapshots::additional_replica;
use crate::status::{invalid, refused_status};
use client::api;
use core::ops::RangeInclusive;
use metadata::placement::{Request, has_class};
use metadata::{
    BANDWIDTH_LIMITS, Command, Constraints, IOPS_LIMITS, Lifecycle, Location, PoolClass, Refused,
    Replica, ReplicaState, Segment, State, Volume,
};
use policy::targets::{Data, another_replica};
use std::collections::BTreeSet;
use tonic::Status;
use types::{ErrorCode, NodeId, VolumeId};

/// A checked ModifyVolume. A field that is `None` stays as it is; `Some(None)` clears the setting.
struct Modification {
    volume: VolumeId,
    repl: Option<u32>,
    class: Option<Option<PoolClass>>,
    allowed: Option<BTreeSet<Segment>>,
    iops: Option<Option<u64>>,
    bandwidth: Option<Option<u64>>,
    io_timeout: Option<Option<u64>>,
    write_through: Option<bool>,
}

impl Modification {
    fn validate(request: api::ModifyVolumeRequest) -> Result<Self, Status> {
        Ok(Self {
            volume: validate::volume_id(&request.volume_id)?,
            repl: request.repl.map(validate::repl).transpose()?,
            class: request.priority_io.as_deref().map(validate::pool_class).transpose()?,
            allowed: request.allowed.map(|given| validate::segments(given.segments)).transpose()?,
            iops: new_limit("iops_limit", request.iops_limit, IOPS_LIMITS)?,
            bandwidth: new_limit("bandwidth_limit", request.bandwidth_limit, BANDWIDTH_LIMITS)?,
            io_timeout: new_limit(
                "io_timeout_seconds",
                request.io_timeout_seconds,
                types::IO_TIMEOUT_SECONDS,
            )?,
            write_through: request.write_through,
        })
    }

    const fn changes_placement(&self) -> bool {
        self.repl.is_some() || self.class.is_some()
    }

    const fn changes_limits(&self) -> bool {
        self.iops.is_some()
            || self.bandwidth.is_some()
            || self.io_timeout.is_some()
            || self.write_through.is_some()
    }
}

fn new_limit(
    field: &str,
    limit: Option<u64>,
    accepted: RangeInclusive<u64>,
) -> Result<Option<Option<u64>>, Status> {
    limit.map(|limit| validate::limit(field, limit, accepted)).transpose()
}

impl ControlService {
    /// Makes up to three changes, each with its own command. If one fails, the earlier ones remain.
    pub(super) async fn modify(
        &self,
        request: api::ModifyVolumeRequest,
    ) -> Result<api::Volume, Status> {
        let change = Modification::validate(request)?;
        let volume = change.volume;
        if change.changes_placement() {
            self.await_reports().await?;
        }
        let _admission = self.begin_admission().await;
        let state = self.leader_state().await?;
        let record = find(&state, volume)?;
        if record.is_deleted() {
            return Err(refused_status(&Refused::NoVolume { volume }));
        }
        let placed = self.place_missing(&state, record, &change)?;

        // Each command names the revision that it expects, so the next needs the one that it has left.
        let mut modified = record.modified;
        if let Some(allowed) = change.allowed.clone() {
            let restrict = Command::RestrictVolume { volume, modified, allowed };
            self.0.node.proposer.propose(restrict, COMMAND_TIMEOUT).await?;
            modified = find(&self.0.node.meta.state(), volume)?.modified;
        }
        if change.changes_placement() {
            let Modification { repl, class, .. } = change;
            let modify = Command::ModifyVolume { volume, modified, repl, class };
            self.0.node.proposer.propose(modify, COMMAND_TIMEOUT).await?;
            modified = find(&self.0.node.meta.state(), volume)?.modified;
        }
        let additional = change.repl.map_or(0, |repl| repl.saturating_sub(record.repl));
        self.add_replicas(record, placed, additional as usize).await;
        if change.changes_limits() {
            let Modification { iops, bandwidth, io_timeout, write_through, .. } = change;
            let limit = Command::LimitVolume {
                volume,
                modified,
                iops,
                bandwidth,
                io_timeout,
                write_through,
            };
            self.0.node.proposer.propose(limit, COMMAND_TIMEOUT).await?;
        }
        self.shown(volume)
    }

    /// Checks the new topology, and places the replicas that are missing for a new `repl`. This comes before
    /// anything is changed.
    fn place_missing(
        &self,
        state: &State,
        record: &Volume,
        change: &Modification,
    ) -> Result<Vec<Location>, Status> {
        let count = change.repl.unwrap_or(record.repl);
        let mut constraints = record.constraints.clone();
        if let Some(allowed) = change.allowed.clone() {
            constraints = Constraints { allowed, ..constraints };
            check_topology(state, &constraints, count)?;
        }
        let staying = record.replicas.values().filter(|r| usable(r) && !r.leaving);
        let kept: Vec<NodeId> = staying.map(|r| r.node).collect();
        let missing = (count as usize).saturating_sub(kept.len());
        if missing == 0 || count == record.repl {
            return Ok(Vec::new());
        }
        let request = Request {
            repl: u32::try_from(missing).unwrap_or(u32::MAX),
            class: change.class.unwrap_or(record.class),
            constraints,
            ..another_replica(record, kept.clone())
        };
        let data = self.data_of(state, record)?;
        self.place(state, request, Some(data)).map_err(|error| {
            let kept = kept.len();
            let error = error.message();
            Status::resource_exhausted(format!("{kept} of {count} replicas can stay; {error}"))
        })
    }

    /// Adds a replica in each of the first `count` pools of `placed`, which reserves their space. The control
    /// loop adds any that fail, and moves replicas to more suitable nodes.
    async fn add_replicas(&self, record: &Volume, placed: Vec<Location>, count: usize) {
        let volume = record.volume;
        for (added, at) in (record.added..).zip(placed).take(count) {
            let (replica, _protection) = additional_replica(&self.0.snapshots, volume, at).await;
            let add = Command::AddReplica { volume, added, replica };
            if let Err(error) = self.0.node.proposer.propose(add, COMMAND_TIMEOUT).await {
                tracing::warn!(%volume, node = %at.node, %error, "a replica will be added later");
            }
        }
    }

    pub(super) async fn move_replica_of(
        &self,
        request: api::MoveReplicaRequest,
    ) -> Result<api::Volume, Status> {
        let volume = validate::volume_id(&request.volume_id)?;
        let from = validate::node_id("from", request.from)?;
        let to = Some(NodeId(request.to)).filter(|node| node.0 != 0);
        self.await_reports().await?;
        let _admission = self.begin_admission().await;
        let state = self.leader_state().await?;
        let record = find(&state, volume)?;
        // The call is idempotent: the move may already be done or in progress.
        let met = to.is_some_and(|to| usable_on(record, to).is_some_and(|new| !new.leaving));
        let old = match usable_on(record, from) {
            Some(old) if old.leaving && (to.is_none() || met) => return self.shown(volume),
            None if met => return self.shown(volume),
            Some(old) => old,
            None => {
                return Err(Status::not_found(format!(
                    "volume {volume} has no replica on node {from}"
                )));
            }
        };
        if to.is_none() {
            self.check_turn(&state, record, old)?;
        }
        let request = placement_of_move(&state, record, from, to)?;
        let to = self.place(&state, request, Some(self.data_of(&state, record)?))?[0];
        check_class(&state, record, old.location(), to)?;
        let added = record.added;
        let from = old.replica;
        let (to, _protection) = additional_replica(&self.0.snapshots, volume, to).await;
        let command = Command::MoveReplica { volume, added, from, to };
        self.0.node.proposer.propose(command, COMMAND_TIMEOUT).await?;
        self.shown(volume)
    }

    /// Makes a drain move one member of a family first, so that the others can share its data.
    fn check_turn(&self, state: &State, record: &Volume, old: &Replica) -> Result<(), Status> {
        let awaited = self.0.heartbeats.with_targets(state, |targets| {
            targets.awaited_relative(record).filter(|_| targets.is_cordoned(old.location()))
        });
        let Some(relative) = awaited.and_then(|id| state.volumes.get(&id)) else { return Ok(()) };
        Err(Status::failed_precondition(ErrorCode::VolumeNotReady.tag(format!(
            "volume {} shares its data with volume {}, which is being copied; retry when that is \
             complete, or name a node to copy all data now",
            record.name, relative.name
        ))))
    }

    /// What another replica of the volume would receive.
    fn data_of(&self, state: &State, record: &Volume) -> Result<Data, Status> {
        self.0.heartbeats.with_targets(state, |targets| targets.data_of(record)).ok_or_else(|| {
            Status::unavailable(ErrorCode::NoReplicaAvailable.tag(format!(
                "the size of the data of volume {} is unknown; retry when its nodes are up",
                record.volume
            )))
        })
    }

    /// The volume in the local state, which includes the last proposed command.
    fn shown(&self, volume: VolumeId) -> Result<api::Volume, Status> {
        let state = self.0.node.meta.state();
        find(&state, volume).map(|record| self.volume(&state, record))
    }
}

/// The usable replica of the volume on `node`. Of two, it is the one that is not leaving.
fn usable_on(record: &Volume, node: NodeId) -> Option<&Replica> {
    record.replicas.values().filter(|r| r.node == node && usable(r)).min_by_key(|r| r.leaving)
}

/// The request to place the replica that replaces the one on `from`: on `to`, or else on any other node.
fn placement_of_move(
    state: &State,
    record: &Volume,
    from: NodeId,
    to: Option<NodeId>,
) -> Result<Request, Status> {
    let others = record.replicas.values().filter(|r| r.node != from && usable(r));
    let mut request = another_replica(record, others.map(|r| r.node).collect());
    request.exclude.push(from);
    let Some(node) = to else { return Ok(request) };
    if !state.nodes.contains_key(&node) {
        return Err(refused_status(&Refused::NoNode { node }));
    }
    if usable_on(record, node).is_some() {
        let reason = "it already has a replica of the volume".into();
        return Err(refused_status(&Refused::BadPlacement { node, reason }));
    }
    request.exclude = state.nodes.keys().copied().filter(|other| *other != node).collect();
    // A pool may take a new replica while it deletes an old one.
    let kept = record.replicas.values().filter(|r| r.state != ReplicaState::Deleting);
    request.exclude_pools = kept.map(|r| r.pool).collect();
    Ok(request)
}

/// Refuses a topology with fewer pools than replicas, which suggests a misspelt name.
fn check_topology(state: &State, constraints: &Constraints, repl: u32) -> Result<(), Status> {
    let pools = state.nodes.values().filter(|node| !node.pools.is_empty());
    let found = pools.filter(|node| constraints.allows(&node.name, node.zone.as_deref())).count();
    if constraints.allowed.is_empty() || found >= repl as usize {
        return Ok(());
    }
    let accepted = format!("at least {repl} nodes with a pool, but this selects {found}");
    Err(invalid("allowed", constraints.to_string(), &accepted))
}

/// Refuses a move out of the preferred pool class, because the leader would undo it.
fn check_class(state: &State, record: &Volume, from: Location, to: Location) -> Result<(), Status> {
    let leaves_class = has_class(state, from, record.class) && !has_class(state, to, record.class);
    if !leaves_class || record.pinned {
        return Ok(());
    }
    Err(Status::resource_exhausted(ErrorCode::InsufficientNodes.tag(format!(
        "node {} lacks the volume's preferred pool class, so the replica would move back; first \
         run `holdfast volume modify {} --priority-io ''`",
        to.node, record.volume
    ))))
}

fn usable(replica: &Replica) -> bool {
    matches!(replica.state, ReplicaState::Creating | ReplicaState::Ready)
}

fn find(state: &State, volume: VolumeId) -> Result<&Volume, Status> {
    let record = state.volumes.get(&volume).filter(|v| v.lifecycle != Lifecycle::Deleting);
    record.ok_or_else(|| refused_status(&Refused::NoVolume { volume }))
}
