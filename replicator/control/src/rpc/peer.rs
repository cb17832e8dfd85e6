//! The Peer service: Raft messages, heartbeats and commands from the other nodes.

use super::handles::Handles;
use crate::access::Caller;
use crate::access::audit;
use crate::access::members;
use crate::attach;
use crate::raft::MetaHandle;
use crate::recovery;
use crate::reports::job_reports;
use crate::status::{denied, invalid, not_leader, propose_status};
use client::api::peer_server::Peer;
use client::api::{
    AwaitBarrierRequest, AwaitBarrierResponse, ClaimIdentityRequest, ClaimIdentityResponse,
    FinishRevertRequest, FinishRevertResponse, ForwardReadRequest, ForwardReadResponse,
    GetInventoryRequest, GetInventoryResponse, HandOverVolumeRequest, HandOverVolumeResponse,
    HeartbeatRequest, HeartbeatResponse, Notice, ProposeRequest, ProposeResponse, RaftMessage,
    RaftResponse, RebuildOfflineRequest, RebuildOfflineResponse, RejoinRequest, RejoinResponse,
    SyncShareRequest, SyncShareResponse, TakeSnapshotRequest, TakeSnapshotResponse,
    YieldVolumeRequest, YieldVolumeResponse,
};
use client::{CLUSTER, GENERATION, SENDER, mandate};
use core::net::SocketAddr;
use core::str::FromStr;
use core::time::Duration;
use engine::Barrier;
use metadata::{Command, NodeInfo, ProposeError, Refused, State};
use policy::authorization::{Denial, denial};
use policy::jobs::Reporter;
use policy::upgrade::Digest;
use policy::usage::Report;
use runtime::Instant;
use tonic::{Request, Response, Status, Streaming};
use types::{ClusterId, ErrorCode, NodeId, SnapshotId};

/// Longest grace period for a restarting node.
const MAX_RESTART_GRACE: Duration = Duration::from_secs(60);
/// How often the sender of a Raft stream is checked again. It may have been accepted for lack of a leader.
const MEMBER_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The answer to a command that is already superseded, and so need not enter the log.
struct Superseded {
    /// The applied index of the state that shows it.
    index: u64,
    refused: Refused,
}

/// Serves [`Peer`].
pub(crate) struct PeerService(pub(super) Handles);

impl PeerService {
    fn lead(&self) -> Result<(), Status> {
        let node = &self.0.node;
        if node.proposer.leads() {
            return Ok(());
        }
        Err(not_leader(&node.meta.state(), node.config.node, node.meta.leader()))
    }

    /// A node must not report, vote or propose on behalf of another node.
    fn speaks_for(&self, caller: &Caller, node: NodeId) -> Result<(), Status> {
        if caller.speaks_for(node) {
            return Ok(());
        }
        Err(self.deny(caller, "speak for another node", &format!("node {node}")))
    }

    /// Fails unless `caller` is the leader, which alone assigns work to other nodes.
    async fn check_leader(&self, caller: Caller) -> Result<(), Status> {
        match caller.node() {
            Some(node) => members::check_leader(&self.0.node, node).await,
            None => Ok(()),
        }
    }

    /// Whether `signed` is an administrator's mandate for `command`.
    fn is_mandated(&self, command: &Command, signed: &str) -> bool {
        let statement = match command {
            Command::SalvageVolume { from, isr_version, .. } => {
                mandate::salvage(from.replica, isr_version.0)
            }
            Command::AdoptReplica(adoption) => mandate::adoption(adoption.found.replica),
            Command::AdoptSnapshot(record) => mandate::adoption(record.snapshot),
            Command::DeleteOrphanSnapshot { snapshot, .. } => mandate::deletion(snapshot),
            _ => return false,
        };
        self.0.node.is_mandated(&statement, signed)
    }

    /// Publishes a notice and returns the error. `detail` goes only to the caller, which controls
    /// it and could otherwise create any number of distinct notices.
    fn deny(&self, caller: &Caller, what: &str, detail: &str) -> Status {
        let message = format!("{caller} may not {what}");
        let refused = denied(format!("{message}, here {detail}"));
        let reason = "Impersonation".into();
        self.0.node.events.report(Notice { reason, message, warning: true, ..Notice::default() });
        refused
    }

    /// Fails if `caller` may not propose `command`. Returns `None` if the command is to be proposed.
    async fn authorize(
        &self,
        caller: &Caller,
        command: &Command,
        mandate: &str,
    ) -> Result<Option<Superseded>, Status> {
        let Some(proposer) = caller.node() else { return Ok(None) };
        if denial(&self.0.node.meta.state(), proposer, command).is_none() {
            return Ok(None);
        }
        // A new leader may not have applied what the proposer knows (R6).
        let state =
            self.0.node.proposer.leader_state().await.map_err(|error| self.failed(&error))?;
        let (what, detail) = match denial(&state, proposer, command) {
            None => return Ok(None),
            Some(Denial::Late { volume, current }) => {
                let refused = Refused::Superseded { volume, current };
                return Ok(Some(Superseded { index: state.applied, refused }));
            }
            Some(Denial::LeaderOnly) => {
                ("decide for the leader", format!("node {}", self.0.node.config.node))
            }
            Some(Denial::NeedsMandate) if self.is_mandated(command, mandate) => return Ok(None),
            Some(Denial::NeedsMandate) => {
                ("act for an administrator", "without a valid mandate".to_owned())
            }
            Some(Denial::Administrative) => {
                ("act for an administrator", "by a proposal".to_owned())
            }
            Some(Denial::BelongsTo(node)) => ("speak for another node", format!("node {node}")),
            Some(Denial::NotGranted(epoch)) => {
                ("use an epoch that was not granted", epoch.to_string())
            }
        };
        Err(self.deny(caller, what, &detail))
    }

    /// Sends this node's Raft messages for `node` to `address` from now on, unless the caller is a
    /// duplicate of that node (R34).
    async fn locate(&self, node: NodeId, address: &str) -> Result<(), Status> {
        let Ok(address) = address.parse() else { return Ok(()) };
        self.0.identities.admit(node, address).await?;
        self.0.node.addresses.set(node, address);
        Ok(())
    }

    fn failed(&self, error: &ProposeError) -> Status {
        propose_status(error, &self.0.node.meta.state(), self.0.node.config.node)
    }

    fn same_cluster(&self, cluster: &str) -> Result<(), Status> {
        let here = self.0.node.config.cluster.to_string();
        if cluster == here {
            return Ok(());
        }
        Err(Status::permission_denied(
            ErrorCode::ClusterMismatch.tag(format!("this is cluster {here}, not {cluster:?}")),
        ))
    }
}

/// Rejects calls that name another cluster or generation, whose nodes would take this one's
/// decisions for their own. The code is UNAVAILABLE, so that the client tries its other endpoints.
/// Calls that name neither pass.
pub(crate) fn of_this_cluster(
    here: ClusterId,
    meta: MetaHandle,
) -> impl Fn(Request<()>) -> Result<Request<()>, Status> + Clone {
    let here = here.to_string();
    move |request| {
        if let Some(cluster) = request.metadata().get(CLUSTER)
            && cluster.as_bytes() != here.as_bytes()
        {
            let message = format!("this is cluster {here}, not {cluster:?}");
            return Err(Status::unavailable(ErrorCode::ClusterMismatch.tag(message)));
        }
        if let Some(theirs) = request.metadata().get(GENERATION)
            && *theirs != meta.state().lineage.generation().to_string()
        {
            let message = "a forced recovery has separated this node from the caller";
            return Err(Status::unavailable(message));
        }
        Ok(request)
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
        let caller = Caller::of(&request)?;
        let mut messages = request.into_inner();
        let mut checked = Instant::now();
        while let Some(RaftMessage { from, message, from_address }) = messages.message().await? {
            let from = NodeId(from);
            if from.0 == 0 || from == self.0.node.config.node {
                return Err(invalid("from", from, "the id of another node"));
            }
            self.speaks_for(&caller, from)?;
            // The stream may be older than the removal.
            check_not_removed(&self.0.node.meta.state(), from)?;
            if caller.node().is_some() && checked.elapsed() >= MEMBER_CHECK_INTERVAL {
                members::check_member(&self.0.node, from).await?;
                checked = Instant::now();
            }
            // The sender's record can only be updated once there is a leader.
            self.locate(from, &from_address).await?;
            // Raft trusts the sender that is named inside the message.
            if let Some(inside) = metadata::sender_of(&message) {
                self.speaks_for(&caller, inside)?;
            }
            self.0.node.meta.receive(from, message);
        }
        Ok(Response::new(RaftResponse {}))
    }

    async fn heartbeat(
        &self,
        request: Request<HeartbeatRequest>,
    ) -> Result<Response<HeartbeatResponse>, Status> {
        let caller = Caller::of(&request)?;
        let request = request.into_inner();
        self.speaks_for(&caller, NodeId(request.node))?;
        self.same_cluster(&request.cluster_id)?;
        // A leader whose disk has stalled may or may not have a successor. It records the heartbeat,
        // and then sends the caller on.
        if self.0.node.meta.raft_status().leader != Some(self.0.node.config.node) {
            self.lead()?;
        }
        let absence =
            Duration::from_secs(request.returns_within_seconds.into()).min(MAX_RESTART_GRACE);
        let failed = request.failed_volumes.iter().map(|volume| id("failed_volumes", volume));
        let failed = failed.collect::<Result<_, Status>>()?;
        let broken_paths = request.broken_paths.clone();
        let digest = Digest { applied: request.digest_index, hash: request.digest };
        let known_space = request.space_version;
        let jobs = job_reports::parse(&request.jobs);
        let (info, usage) = parse_heartbeat(request)?;
        caller.check_node_name(&info.name)?;
        let node = info.node;
        check_not_removed(&self.0.node.meta.state(), node)?;
        // A learner initiates no Raft messages, so this is the only source of its current address.
        self.locate(node, &info.control_address).await?;
        let was_down = self.0.node.meta.state().is_down(node);
        let usage_accepted = self.0.heartbeats.record(info, usage, &broken_paths);
        self.0.heartbeats.note_failed(node, failed);
        self.0.heartbeats.record_jobs(Reporter::Node(node), jobs);
        crate::heartbeat::compare_digest(&self.0.heartbeat, node, digest);
        if !absence.is_zero() {
            tracing::info!(%node, ?absence, "a node is restarting");
            self.0.heartbeats.grant_grace_period(node, absence);
        }
        self.lead()?;
        let space = self.0.heartbeats.volume_space(&self.0.node.meta.state(), node, known_space);
        Ok(Response::new(HeartbeatResponse { was_down, usage_accepted, ..space }))
    }

    async fn propose(
        &self,
        request: Request<ProposeRequest>,
    ) -> Result<Response<ProposeResponse>, Status> {
        self.lead()?;
        let caller = Caller::of(&request)?;
        if let Some((node, address)) = sender(&request) {
            self.speaks_for(&caller, node)?;
            self.0.identities.admit(node, address).await?;
        }
        let (headers, _, ProposeRequest { command: bytes }) = request.into_parts();
        let mandate = headers.get(mandate::KEY).and_then(|value| value.to_str().ok());
        let mut command = decode_command(&bytes)?;
        if let Some(node) = caller.node()
            && let Command::RecordAction { message, .. } = &mut command
        {
            // The leader has not seen the user that the message names.
            *message = format!("node {node} reports: {}", audit::one_line(message));
        }
        let superseded = self.authorize(&caller, &command, mandate.unwrap_or_default()).await?;
        let (index, outcome) = match superseded {
            Some(Superseded { index, refused }) => (index, Err(refused)),
            None => self.0.node.meta.propose(command).await.map_err(|error| self.failed(&error))?,
        };
        Ok(Response::new(ProposeResponse { outcome: encoded(&outcome)?, index }))
    }

    async fn rejoin(
        &self,
        request: Request<RejoinRequest>,
    ) -> Result<Response<RejoinResponse>, Status> {
        let caller = Caller::of(&request)?;
        let request = request.into_inner();
        let info: NodeInfo = metadata::decode(&request.info)
            .map_err(|error| invalid("info", error, "a node's description of this version"))?;
        check_addresses(&info)?;
        self.speaks_for(&caller, info.node)?;
        caller.check_node_name(&info.name)?;
        check_not_removed(&self.0.node.meta.state(), info.node)?;
        // If no node has a log, this is how a forced recovery finds the caller.
        self.locate(info.node, &info.control_address).await?;
        self.lead()?;
        let state = recovery::admit(&self.0.recovery, &caller, info, &request).await?;
        Ok(Response::new(RejoinResponse { state: encoded(&*state)? }))
    }

    async fn claim_identity(
        &self,
        request: Request<ClaimIdentityRequest>,
    ) -> Result<Response<ClaimIdentityResponse>, Status> {
        let ClaimIdentityRequest { node, control_address } = request.into_inner();
        let address = control_address
            .parse()
            .map_err(|_| invalid("control_address", &control_address, "IP:PORT"))?;
        self.0.identities.defend(NodeId(node), address)?;
        Ok(Response::new(ClaimIdentityResponse {}))
    }

    async fn get_inventory(
        &self,
        _: Request<GetInventoryRequest>,
    ) -> Result<Response<GetInventoryResponse>, Status> {
        let inventory = encoded(&recovery::inventory(&self.0.recovery).await)?;
        Ok(Response::new(GetInventoryResponse { inventory }))
    }

    async fn take_snapshot(
        &self,
        request: Request<TakeSnapshotRequest>,
    ) -> Result<Response<TakeSnapshotResponse>, Status> {
        self.check_leader(Caller::of(&request)?).await?;
        let TakeSnapshotRequest { volume_id, snapshot_id, coordinator } = request.into_inner();
        let volume = id("volume_id", &volume_id)?;
        let snapshot = id("snapshot_id", &snapshot_id)?;
        attach::take_snapshot(&self.0.attacher, volume, snapshot, coordinator.map(NodeId)).await?;
        Ok(Response::new(TakeSnapshotResponse {}))
    }

    async fn await_barrier(
        &self,
        request: Request<AwaitBarrierRequest>,
    ) -> Result<Response<AwaitBarrierResponse>, Status> {
        let caller = Caller::of(&request)?;
        let AwaitBarrierRequest { snapshot_id, barrier } = request.into_inner();
        let known = [Barrier::Started, Barrier::Prepared, Barrier::Held]
            .into_iter()
            .find(|known| *known as u32 == barrier);
        let barrier = known.ok_or_else(|| invalid("barrier", barrier, "0, 1 or 2"))?;
        let snapshot = id("snapshot_id", &snapshot_id)?;
        if let Some(engine) = engine_node(&self.0.node.meta.state(), snapshot)
            && !caller.speaks_for(engine)
        {
            return Err(denied(format!("{caller} does not take snapshot {snapshot}")));
        }
        self.0.snapshots.arrive(snapshot, barrier).await?;
        Ok(Response::new(AwaitBarrierResponse {}))
    }

    async fn finish_revert(
        &self,
        request: Request<FinishRevertRequest>,
    ) -> Result<Response<FinishRevertResponse>, Status> {
        self.check_leader(Caller::of(&request)?).await?;
        attach::revert(&self.0.attacher, id("volume_id", &request.into_inner().volume_id)?).await?;
        Ok(Response::new(FinishRevertResponse {}))
    }

    async fn rebuild_offline(
        &self,
        request: Request<RebuildOfflineRequest>,
    ) -> Result<Response<RebuildOfflineResponse>, Status> {
        self.check_leader(Caller::of(&request)?).await?;
        attach::rebuild_offline(
            &self.0.attacher,
            id("volume_id", &request.into_inner().volume_id)?,
        )
        .await?;
        Ok(Response::new(RebuildOfflineResponse {}))
    }

    async fn sync_share(
        &self,
        request: Request<SyncShareRequest>,
    ) -> Result<Response<SyncShareResponse>, Status> {
        self.check_leader(Caller::of(&request)?).await?;
        let volume = id("volume_id", &request.into_inner().volume_id)?;
        self.0.attacher.sync_share_mount(volume).await.map_err(Status::aborted)?;
        Ok(Response::new(SyncShareResponse {}))
    }

    async fn hand_over_volume(
        &self,
        request: Request<HandOverVolumeRequest>,
    ) -> Result<Response<HandOverVolumeResponse>, Status> {
        let caller = Caller::of(&request)?;
        let request = request.into_inner();
        let volume = id("volume_id", &request.volume_id)?;
        let migration = id("migration_id", &request.migration_id)?;
        attach::hand_over(&self.0.attacher, caller, volume, migration).await?;
        Ok(Response::new(HandOverVolumeResponse {}))
    }

    async fn forward_read(
        &self,
        request: Request<ForwardReadRequest>,
    ) -> Result<Response<ForwardReadResponse>, Status> {
        let caller = Caller::of(&request)?;
        let ForwardReadRequest { volume_id, migration_id, offset, length } = request.into_inner();
        let volume = id("volume_id", &volume_id)?;
        let migration = id("migration_id", &migration_id)?;
        let data =
            attach::read_for_peer(&self.0.attacher, &caller, volume, migration, offset, length)
                .await?;
        Ok(Response::new(ForwardReadResponse { data }))
    }

    async fn yield_volume(
        &self,
        request: Request<YieldVolumeRequest>,
    ) -> Result<Response<YieldVolumeResponse>, Status> {
        let volume = id("volume_id", &request.into_inner().volume_id)?;
        self.0.attacher.want(volume);
        Ok(Response::new(attach::yield_response(&self.0.attacher, volume).await))
    }
}

/// Decodes a proposed command, provided that it encodes to the same bytes again. Decoding skips the fields of
/// a later release, without which the command would do something else (R33).
fn decode_command(bytes: &[u8]) -> Result<Command, Status> {
    if let Ok(command) = metadata::decode::<Command>(bytes)
        && metadata::encode(&command).is_ok_and(|again| again == bytes)
    {
        return Ok(command);
    }
    Err(Status::invalid_argument(ErrorCode::VersionMismatch.tag(format!(
        "the leader runs Holdfast {}, which cannot read this command",
        metadata::RELEASE
    ))))
}

fn encoded(value: &impl serde::Serialize) -> Result<Vec<u8>, Status> {
    metadata::encode(value).map_err(|error| Status::internal(error.to_string()))
}

/// The node to which the volume of `snapshot` is attached.
fn engine_node(state: &State, snapshot: SnapshotId) -> Option<NodeId> {
    let volume = state.snapshots.get(&snapshot)?.volume;
    state.volumes.get(&volume)?.attachment.attached_node()
}

/// The node that makes a call, and its control address.
fn sender<T>(request: &Request<T>) -> Option<(NodeId, SocketAddr)> {
    let (node, address) = request.metadata().get(SENDER)?.to_str().ok()?.split_once('@')?;
    Some((NodeId(node.parse().ok()?), address.parse().ok()?))
}

/// Rejects a removed node. If it returned with its old data, it would take the leader's response as
/// proof that it is still a member.
fn check_not_removed(state: &State, node: NodeId) -> Result<(), Status> {
    if !state.removed_nodes.contains(&node) {
        return Ok(());
    }
    Err(Status::failed_precondition(ErrorCode::NodeRemoved.tag(format!(
        "node {node} was removed and its id cannot be reused: start it with a new id and an empty data directory, and keep its pool"
    ))))
}

fn parse_heartbeat(request: HeartbeatRequest) -> Result<(NodeInfo, Report), Status> {
    let info: NodeInfo = metadata::decode(&request.info)
        .map_err(|error| invalid("info", error, "the description of a node"))?;
    if request.node == 0 || request.node != info.node.0 {
        return Err(invalid("node", request.node, "the id in `info`, 1 or greater"));
    }
    check_addresses(&info)?;
    let usage = metadata::decode(&request.usage)
        .map_err(|error| invalid("usage", error, "the usage of pools"))?;
    Ok((info, usage))
}

fn check_addresses(info: &NodeInfo) -> Result<(), Status> {
    let of_pools = info.pools.iter().map(|pool| &pool.data_address);
    for address in of_pools.chain([&info.control_address, &info.data_address]) {
        address.parse::<SocketAddr>().map_err(|_| invalid("address", address, "IP:PORT"))?;
    }
    Ok(())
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
    fn removed_node_is_rejected_with_the_reason() {
        let state = State { removed_nodes: [NodeId(4)].into(), ..State::default() };
        check_not_removed(&state, NodeId(3)).unwrap();
        let refused = check_not_removed(&state, NodeId(4)).unwrap_err();
        assert_eq!(refused.code(), Code::FailedPrecondition);
        assert!(refused.message().contains("node 4 was removed"), "{refused}");
    }
}
