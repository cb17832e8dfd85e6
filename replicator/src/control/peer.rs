//! The Peer service: Raft messages, heartbeats and commands from the other nodes.

use super::attach;
use super::node::Node;
use super::rights::Caller;
use super::status::{invalid, not_leader, propose_status};
use client::CLUSTER;
use client::api::peer_server::Peer;
use client::api::{
    FillVolumeRequest, FillVolumeResponse, HeartbeatRequest, HeartbeatResponse, Notice,
    ProposeRequest, ProposeResponse, RaftMessage, RaftResponse, ReplicaUse, TakeSnapshotRequest,
    TakeSnapshotResponse, TendVolumeRequest, TendVolumeResponse, VolumeRoom, YieldVolumeRequest,
    YieldVolumeResponse,
};
use core::net::SocketAddr;
use core::str::FromStr;
use core::time::Duration;
use credentials::Holder;
use metadata::{Command, NodeInfo, PoolClass, PoolInfo, ProposeError, Refused, State};
use policy::agency::{Objection, objection};
use policy::room::Pool;
use std::collections::BTreeMap;
use std::sync::Arc;
use tonic::{Request, Response, Status, Streaming};
use types::{ClusterId, NodeId, VolumeId};

/// Longest absence that a restarting node is granted.
const MAX_ABSENCE: Duration = Duration::from_secs(60);

/// Serves [`Peer`].
pub(super) struct PeerService(pub(super) Arc<Node>);

impl PeerService {
    fn lead(&self) -> Result<(), Status> {
        let node = &self.0;
        if node.proposer.leads() {
            return Ok(());
        }
        Err(not_leader(&node.meta.state(), node.config.node, node.meta.raft_status().leader))
    }

    /// No node reports, votes or proposes for another one.
    fn speaks_for(&self, caller: Caller, node: NodeId) -> Result<(), Status> {
        match caller {
            Caller::Known(holder) if !caller.speaks_for(node) => {
                Err(self.overstepped(holder, "speak for another node", &format!("node {node}")))
            }
            _ => Ok(()),
        }
    }

    /// Tells people and the caller. Only he gets the `detail`: he chooses it, and could make any number of events with it.
    fn overstepped(&self, holder: Holder, what: &str, detail: &str) -> Status {
        let message = format!("{holder} may not {what}");
        let refused = Status::permission_denied(format!("{message}, here {detail}"));
        let reason = "Impersonation".into();
        self.0.events.report(Notice { reason, message, warning: true, ..Notice::default() });
        refused
    }

    /// An error if `caller` may not propose `command`; its outcome, and as of which index, if it comes too late for the log.
    async fn vet(
        &self,
        caller: Caller,
        command: &Command,
    ) -> Result<Option<(u64, Refused)>, Status> {
        let Caller::Known(holder @ Holder::Node(proposer)) = caller else { return Ok(None) };
        if objection(&self.0.meta.state(), proposer, command).is_none() {
            return Ok(None);
        }
        // A new leader may not have applied what the proposer knows (R6).
        let state = self.0.proposer.leader_state().await.map_err(|error| self.failed(&error))?;
        let (what, detail) = match objection(&state, proposer, command) {
            None => return Ok(None),
            Some(Objection::Late { volume, current }) => {
                return Ok(Some((state.applied, Refused::Superseded { volume, current })));
            }
            Some(Objection::LeaderOnly) => {
                ("decide for the leader", format!("node {}", self.0.config.node))
            }
            Some(Objection::BelongsTo(node)) => ("speak for another node", format!("node {node}")),
            Some(Objection::NotGranted(epoch)) => {
                ("use an epoch that was not granted", epoch.to_string())
            }
        };
        Err(self.overstepped(holder, what, &detail))
    }

    fn failed(&self, error: &ProposeError) -> Status {
        propose_status(error, &self.0.meta.state(), self.0.config.node)
    }

    fn same_cluster(&self, cluster: &str) -> Result<(), Status> {
        let here = self.0.config.cluster.to_string();
        if cluster == here {
            return Ok(());
        }
        Err(Status::permission_denied(format!("this is cluster {here}, not {cluster:?}")))
    }
}

/// Refuses calls from other clusters: what this one decides would be taken for a decision of theirs. An earlier version
/// names none. The client looks for its own leader elsewhere.
pub(super) fn of_this_cluster(
    here: ClusterId,
) -> impl Fn(Request<()>) -> Result<Request<()>, Status> + Clone {
    let here = here.to_string();
    move |request| match request.metadata().get(CLUSTER) {
        Some(cluster) if cluster.as_bytes() != here.as_bytes() => {
            Err(Status::unavailable(format!("this is cluster {here}, not {cluster:?}")))
        }
        _ => Ok(request),
    }
}

#[tonic::async_trait]
impl Peer for PeerService {
    async fn raft(
        &self,
        request: Request<Streaming<RaftMessage>>,
    ) -> Result<Response<RaftResponse>, Status> {
        let cluster = request.metadata().get(CLUSTER).and_then(|value| value.to_str().ok());
        self.same_cluster(cluster.unwrap_or_default())?;
        let caller = caller(&request);
        let mut messages = request.into_inner();
        while let Some(RaftMessage { from, message, from_address }) = messages.message().await? {
            let from = NodeId(from);
            if from.0 == 0 || from == self.0.config.node {
                return Err(invalid("from", from, "the number of another node"));
            }
            self.speaks_for(caller, from)?;
            // The stream may be older than the removal.
            not_retired(&self.0.meta.state(), from)?;
            if let Ok(address) = from_address.parse::<SocketAddr>() {
                // It knows best: the record follows only once there is a leader.
                self.0.transport.set_peer(from, address);
            }
            // Raft believes the sender that is named inside.
            if let Some(inside) = metadata::sender_of(&message) {
                self.speaks_for(caller, inside)?;
            }
            self.0.meta.receive(from, message);
        }
        Ok(Response::new(RaftResponse {}))
    }

    async fn heartbeat(
        &self,
        request: Request<HeartbeatRequest>,
    ) -> Result<Response<HeartbeatResponse>, Status> {
        let caller = caller(&request);
        let request = request.into_inner();
        self.speaks_for(caller, NodeId(request.node))?;
        self.same_cluster(&request.cluster_id)?;
        self.lead()?;
        let absence = Duration::from_secs(request.returns_within_seconds.into()).min(MAX_ABSENCE);
        let failed = request.failed_volumes.iter().map(|volume| id("failed_volumes", volume));
        let failed = failed.collect::<Result<_, Status>>()?;
        let (info, pool) = introduction(request)?;
        let node = info.node;
        not_retired(&self.0.meta.state(), node)?;
        if let Ok(address) = info.control_address.parse::<SocketAddr>() {
            // A learner sends no Raft message by itself, so nothing else tells where it is now.
            self.0.transport.set_peer(node, address);
        }
        let lost = self.0.meta.state().is_lost(node);
        self.0.roll.introduce(info, pool);
        self.0.roll.note_failed(node, failed);
        if !absence.is_zero() {
            tracing::info!(%node, ?absence, "a node restarts");
            self.0.roll.excuse(node, absence);
        }
        let rooms = self.0.roll.rooms(&self.0.meta.state(), node).into_iter();
        let room =
            |(volume, bytes): (VolumeId, _)| VolumeRoom { volume_id: volume.to_string(), bytes };
        let rooms = rooms.map(room).collect();
        Ok(Response::new(HeartbeatResponse { lost, rooms }))
    }

    async fn propose(
        &self,
        request: Request<ProposeRequest>,
    ) -> Result<Response<ProposeResponse>, Status> {
        self.lead()?;
        let caller = caller(&request);
        let command = metadata::decode::<Command>(&request.into_inner().command)
            .map_err(|error| invalid("command", error, "a command of this version"))?;
        let (index, outcome) = match self.vet(caller, &command).await? {
            Some((index, refused)) => (index, Err(refused)),
            None => self.0.meta.propose(command).await.map_err(|error| self.failed(&error))?,
        };
        let outcome =
            metadata::encode(&outcome).map_err(|error| Status::internal(error.to_string()))?;
        Ok(Response::new(ProposeResponse { outcome, index }))
    }

    async fn take_snapshot(
        &self,
        request: Request<TakeSnapshotRequest>,
    ) -> Result<Response<TakeSnapshotResponse>, Status> {
        let TakeSnapshotRequest { volume_id, snapshot_id } = request.into_inner();
        let volume = id("volume_id", &volume_id)?;
        let snapshot = id("snapshot_id", &snapshot_id)?;
        attach::take_snapshot(&self.0, volume, snapshot).await?;
        Ok(Response::new(TakeSnapshotResponse {}))
    }

    async fn fill_volume(
        &self,
        request: Request<FillVolumeRequest>,
    ) -> Result<Response<FillVolumeResponse>, Status> {
        attach::fill(&self.0, id("volume_id", &request.into_inner().volume_id)?).await?;
        Ok(Response::new(FillVolumeResponse {}))
    }

    async fn tend_volume(
        &self,
        request: Request<TendVolumeRequest>,
    ) -> Result<Response<TendVolumeResponse>, Status> {
        attach::tend(&self.0, id("volume_id", &request.into_inner().volume_id)?).await?;
        Ok(Response::new(TendVolumeResponse {}))
    }

    async fn yield_volume(
        &self,
        request: Request<YieldVolumeRequest>,
    ) -> Result<Response<YieldVolumeResponse>, Status> {
        let volume = id("volume_id", &request.into_inner().volume_id)?;
        self.0.attachments.want(volume);
        Ok(Response::new(attach::outlook(&self.0, volume).await))
    }
}

fn caller<T>(request: &Request<T>) -> Caller {
    request.extensions().get().copied().unwrap_or(Caller::Anybody)
}

/// A removed node that comes back with its old data would take the leader's answer for a place in the cluster.
fn not_retired(state: &State, node: NodeId) -> Result<(), Status> {
    if !state.retired.contains(&node) {
        return Ok(());
    }
    Err(Status::failed_precondition(format!(
        "node {node} was removed and its number is retired: wipe its data directory and pool, then it can join under a new number"
    )))
}

fn introduction(request: HeartbeatRequest) -> Result<(NodeInfo, Pool), Status> {
    fn id<T: FromStr>(field: &str, text: &str) -> Result<T, Status> {
        text.parse().map_err(|_| invalid(field, text, "a UUID in lower case"))
    }
    fn address(field: &str, text: String) -> Result<String, Status> {
        match text.parse::<SocketAddr>() {
            Ok(_) => Ok(text),
            Err(_) => Err(invalid(field, text, "IP:PORT")),
        }
    }
    if request.node == 0 {
        return Err(invalid("node", 0, "a number from 1 on"));
    }
    let pool = if request.pool_id.is_empty() {
        None
    } else {
        Some(PoolInfo { id: id("pool_id", &request.pool_id)?, bytes: request.pool_bytes })
    };
    let class = PoolClass::parse_optional(&request.priority_io)
        .map_err(|error| Status::invalid_argument(error.to_string()))?;
    let info = NodeInfo {
        node: NodeId(request.node),
        name: request.name,
        control_address: address("control_address", request.control_address)?,
        data_address: address("data_address", request.data_address)?,
        pool,
        class,
        zone: Some(request.zone).filter(|zone| !zone.is_empty()),
        boot: id("boot_id", &request.boot_id)?,
        process: id("process_instance", &request.process_instance)?,
    };
    let (mut allocated, mut rooms) = (BTreeMap::new(), BTreeMap::new());
    for ReplicaUse { replica_id, allocated_bytes, room_bytes } in request.replicas {
        let replica = id("replica_id", &replica_id)?;
        allocated.insert(replica, allocated_bytes);
        rooms.extend(room_bytes.map(|room| (replica, room)));
    }
    let (free, reserve) = (request.pool_free_bytes, request.pool_reserve_bytes);
    Ok((info, Pool { free, reserve, allocated, rooms }))
}

fn id<T: FromStr>(field: &str, text: &str) -> Result<T, Status> {
    text.parse().map_err(|_| invalid(field, text, "a UUID"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use tonic::Code;

    #[test]
    fn a_removed_node_is_not_heard_and_told_why() {
        let state = State { retired: [NodeId(4)].into(), ..State::default() };
        not_retired(&state, NodeId(3)).unwrap();
        let refused = not_retired(&state, NodeId(4)).unwrap_err();
        assert_eq!(refused.code(), Code::FailedPrecondition);
        assert!(refused.message().contains("node 4 was removed"), "{refused}");
    }
}
