//! Leader calls about the cluster and its members.

use super::{ControlService, validate};
use crate::access::Caller;
use crate::convert;
use crate::leader::{change_membership, transfer_leadership};
use crate::status::{CommandError, denied, invalid, refused_status};
use client::api;
use core::time::Duration;
use metadata::{Change, ClusterVersion, Command, NodeStatus, ReplicaState, State};
use policy::authorization::is_member;
use runtime::timeout;
use tonic::Status;
use types::{EngineInstance, Epoch, ErrorCode, FailureTimeout, NodeId};

/// How long one command may take.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a removal waits for an offline rebuild or a deletion to leave the node.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(15);

impl ControlService {
    pub(super) async fn cluster(
        &self,
        caller: &Caller,
        request: api::GetClusterRequest,
    ) -> Result<api::GetClusterResponse, Status> {
        let node = &self.0.node;
        let state = match request.view() {
            api::ClusterView::Members => node.meta.state(),
            _ => self.leader_state().await?,
        };
        let raft = node.meta.raft_status();
        let lineage = crate::recovery::lineage(&self.0.recovery).await;
        let mut nodes = state.nodes.clone();
        if request.view() != api::ClusterView::Members {
            for voter in &state.membership.voters {
                if !nodes.contains_key(voter) {
                    nodes.insert(*voter, self.unregistered(*voter));
                }
            }
        }
        if raft.suspended.is_some() {
            // The state may be empty, and `status` must find a node that can say why.
            nodes.insert(
                raft.node,
                metadata::Node::new(self.0.pools.node_info(), NodeStatus::Unknown),
            );
        }
        let listing = match caller.node() {
            Some(other) if !is_member(&state, other) => api::GetClusterResponse::default(),
            _ => self.listing(&state, raft.term, &request),
        };
        Ok(api::GetClusterResponse {
            cluster_id: node.config.cluster.to_string(),
            leader: raft.leader.unwrap_or_default().0,
            term: raft.term,
            lineage: lineage.0.into_iter().collect(),
            applied: state.applied,
            version: state.version.0,
            failure_timeout_seconds: state
                .failure_timeout
                .map_or(node.config.timeouts.node.as_secs() as u32, |timeout| timeout.0),
            nodes: nodes.values().map(|record| self.member(&state, record)).collect(),
            volume_count: state.volume_count() as u64,
            removed_nodes: state.removed_nodes.iter().map(|node| node.0).collect(),
            ..listing
        })
    }

    /// Converts a node, adding the load of its pools and what only the leader knows.
    fn member(&self, state: &State, record: &metadata::Node) -> api::Node {
        let diverged = self.0.heartbeats.has_diverged(record.node);
        let restarting = self.0.heartbeats.is_restarting(record.node);
        let mut pools = Vec::new();
        for pool in &record.pools {
            let at = record.location(pool);
            let load = metadata::placement::Load::of(state, at);
            let space = self.0.heartbeats.space(at).unwrap_or_default();
            pools.push(api::Pool {
                free_bytes: space.free,
                reserve_bytes: space.reserve,
                provisioned_bytes: load.provisioned,
                replica_count: load.replicas,
                ..convert::pool(Some(record), pool)
            });
        }
        api::Node { diverged, restarting, ..convert::node(state, record, pools) }
    }

    /// Stands for an initial voter that has never run. It has no record, but counts for the quorum and
    /// holds the cluster version back.
    fn unregistered(&self, id: NodeId) -> metadata::Node {
        let address = self.0.node.addresses.all().get(&id).map(ToString::to_string);
        let info = metadata::NodeInfo {
            node: id,
            name: format!("unregistered-{id}"),
            control_address: address.unwrap_or_default(),
            data_address: String::new(),
            pools: Vec::new(),
            zone: None,
            process: EngineInstance::default(),
            build: metadata::Build::default(),
        };
        metadata::Node::new(info, NodeStatus::Unknown)
    }

    /// Records the node first, so that the others can reach it, then adds it as a learner. The
    /// leader promotes it to voter once it is up and has caught up (see `leader`).
    pub(super) async fn add(
        &self,
        caller: &Caller,
        request: api::AddNodeRequest,
    ) -> Result<(), Status> {
        let id = validate::node_id("node", request.node)?;
        let address = validate::address("control_address", &request.control_address)?;
        let state = self.leader_state().await?;
        let name = match request.name.as_str() {
            "" => format!("node-{id}"),
            name => name.to_owned(),
        };
        match caller.node() {
            Some(own) if own == id => caller.check_node_name(&name)?,
            Some(_) => return Err(denied(format!("{caller} may not add another node"))),
            None => {}
        }
        let control_address = address.to_string();
        let add = Command::AddNode { node: id, name, control_address };
        self.0.node.proposer.propose(add, COMMAND_TIMEOUT).await?;
        self.0.node.addresses.set(id, address);
        if !state.membership.contains(id) {
            change_membership(&self.0.node, Change::AddLearner(id)).await?;
        }
        if caller.is_administrative() {
            self.0.recovery.approve(id);
        }
        Ok(())
    }

    /// Removes the node from the Raft group first, then from the state, which refuses while the
    /// node has replicas.
    pub(super) async fn remove(&self, request: api::RemoveNodeRequest) -> Result<(), Status> {
        let id = validate::node_id("node", request.node)?;
        let state = self.leader_state().await?;
        if state.removed_nodes.contains(&id) {
            return Ok(());
        }
        if !state.nodes.contains_key(&id) && !state.membership.contains(id) {
            return Err(Status::not_found(
                ErrorCode::NotFound.tag(format!("there is no node {id}")),
            ));
        }
        let mut applied = self.0.node.meta.watch();
        let idle = applied.wait_for(|_| !is_cleaning_up(&self.0.node.meta.state(), id));
        drop(timeout(CLEANUP_TIMEOUT, idle).await);

        // The preparations are tried on a copy, so that all checks pass before anything changes.
        let mut state = (*self.0.node.meta.state()).clone();
        let preparations = self.preparations_for_removal(&state, id, request.abandon_replicas);
        for command in &preparations {
            state.apply(0, 0, 0, command).outcome.map_err(CommandError::Refused)?;
        }
        let in_raft_group = state.membership.contains(id);
        if let Err(in_use) = check_unused(&state, id) {
            if !in_raft_group && !request.dry_run {
                // An earlier removal was interrupted after its first half. The node must rejoin to
                // learn what it was assigned since.
                change_membership(&self.0.node, Change::AddLearner(id)).await?;
            }
            return Err(in_use.refusal(state, id));
        }
        let successor = successor_as_voter(&state, id)?;
        if request.dry_run {
            return Ok(());
        }

        for command in preparations {
            self.0.node.proposer.propose(command, COMMAND_TIMEOUT).await?;
        }
        if let Some(successor) = successor {
            change_membership(&self.0.node, Change::PromoteVoter(successor)).await?;
        }
        self.remove_unused(id, in_raft_group).await
    }

    /// The commands that must be applied before node `id` can be removed.
    fn preparations_for_removal(
        &self,
        state: &State,
        id: NodeId,
        abandon_replicas: bool,
    ) -> Vec<Command> {
        let mut preparations = policy::fence::for_removal(state, id);
        if !state.nodes.contains_key(&id) {
            // Only a recorded id can be retired.
            let metadata::Node { name, control_address, .. } = self.unregistered(id);
            preparations.push(Command::AddNode { node: id, name, control_address });
        } else if abandon_replicas {
            preparations.push(Command::AbandonReplicas { node: id });
        }
        preparations
    }

    /// Removes node `id` from the Raft group, if it is still a member, and then from the state.
    async fn remove_unused(&self, id: NodeId, in_raft_group: bool) -> Result<(), Status> {
        if in_raft_group {
            if id == self.0.node.config.node {
                // A leader cannot remove itself. Hand over, and redirect the caller to the new
                // leader.
                transfer_leadership(&self.0.node).await;
                self.leader_state().await?;
            }
            change_membership(&self.0.node, Change::Remove(id)).await?;
        }
        let removed =
            self.0.node.proposer.propose(Command::RemoveNode { node: id }, COMMAND_TIMEOUT).await;
        if in_raft_group && matches!(removed, Err(CommandError::Refused(_))) {
            // The node was assigned a replica or volume meanwhile, and must rejoin to learn of it.
            change_membership(&self.0.node, Change::AddLearner(id)).await?;
        }
        removed?;
        Ok(())
    }

    pub(super) async fn finalize(
        &self,
        request: api::FinalizeUpgradeRequest,
    ) -> Result<(), Status> {
        let mut state = (*self.leader_state().await?).clone();
        if let Some(node) = state.nodes.keys().find(|node| self.0.heartbeats.has_diverged(**node)) {
            return Err(Status::failed_precondition(format!(
                "the metadata of node {node} differ from the leader's; see `holdfast status`"
            )));
        }
        let command = Command::FinalizeUpgrade { version: ClusterVersion(request.version) };
        state.apply(0, 0, 0, &command).outcome.map_err(CommandError::Refused)?;
        if !request.dry_run {
            self.0.node.proposer.decide(command, COMMAND_TIMEOUT).await?;
        }
        Ok(())
    }

    /// With 0 `seconds`, the nodes' own setting applies again.
    pub(super) async fn change_failure_timeout(&self, seconds: u32) -> Result<(), Status> {
        self.leader_state().await?;
        let longest = self.0.node.config.timeouts.longest_node_timeout().as_secs();
        if u64::from(seconds) > longest {
            let accepted = format!("1 to {longest}, or I/O would time out before a node is down");
            return Err(invalid("seconds", seconds, &accepted));
        }
        let timeout = (seconds > 0).then_some(FailureTimeout(seconds));
        self.0
            .node
            .proposer
            .propose(Command::SetFailureTimeout { timeout }, COMMAND_TIMEOUT)
            .await?;
        Ok(())
    }

    pub(super) async fn fence(&self, request: api::FenceVolumeRequest) -> Result<(), Status> {
        let volume = validate::volume_id(&request.volume_id)?;
        self.leader_state().await?;
        let fence = Command::Fence { volume, expected_epoch: Epoch(request.epoch) };
        self.0.node.proposer.propose(fence, COMMAND_TIMEOUT).await?;
        Ok(())
    }

    pub(super) async fn note(&self, request: api::RecordFailoverRequest) -> Result<(), Status> {
        let volume = validate::volume_id(&request.volume_id)?;
        let node = validate::node_id("node", request.node)?;
        let step = validate::failover_step(request.step())?;
        let epoch = Epoch(request.epoch);
        let unix_ms = request.unix_ms;
        self.leader_state().await?;
        let note = Command::RecordFailover { volume, epoch, node, step, unix_ms };
        self.0.node.proposer.propose(note, COMMAND_TIMEOUT).await?;
        Ok(())
    }

    pub(super) async fn record_action(
        &self,
        caller: &Caller,
        request: api::RecordActionRequest,
    ) -> Result<(), Status> {
        let volume = Some(request.volume_id.as_str()).filter(|id| !id.is_empty());
        let volume = volume.map(validate::volume_id).transpose()?;
        let mut message = validate::line("message", request.message)?;
        if caller.is_administrative() {
            message = format!("{caller} reports: {message}");
        }
        self.leader_state().await?;
        self.0
            .node
            .proposer
            .propose(Command::RecordAction { volume, message }, COMMAND_TIMEOUT)
            .await?;
        Ok(())
    }
}

/// What keeps a node from being removed.
struct InUse {
    replicas: usize,
    /// The volumes that are attached to the node, or shared with it.
    attached: usize,
}

impl InUse {
    /// The error for the removal of node `id`, with the operator's next step.
    fn refusal(self, mut state: State, id: NodeId) -> Status {
        let Self { replicas, attached } = self;
        let next = if replicas == 0 {
            "move its pods (`kubectl drain`), or detach the volumes".to_owned()
        } else if state.is_down(id) {
            // If --force would be refused too, its reason is the one to give.
            let abandon = Command::AbandonReplicas { node: id };
            if let Err(refused) = state.apply(0, 0, 0, &abandon).outcome {
                return refused_status(&refused);
            }
            format!(
                "run `holdfast node remove {id} --force`; they are rebuilt as soon as other nodes can take them"
            )
        } else {
            format!("run `holdfast node drain {id}` first")
        };
        Status::failed_precondition(ErrorCode::NodeInUse.tag(format!(
            "node {id} still has {replicas} replicas and {attached} attached volumes: {next}"
        )))
    }
}

fn check_unused(state: &State, id: NodeId) -> Result<(), InUse> {
    let replicas = state.replicas_blocking_removal(id);
    let mut attached = state.attached_to(id).count();
    // The sessions of a node that is down are fenced by its removal.
    if !state.is_down(id) {
        attached += state.shared_with(id).filter(|volume| volume.user() != Some(id)).count();
    }
    if replicas > 0 || attached > 0 {
        return Err(InUse { replicas, attached });
    }
    Ok(())
}

/// The learner that must become a voter before node `id` leaves; `None` unless `id` is the only voter.
fn successor_as_voter(state: &State, id: NodeId) -> Result<Option<NodeId>, Status> {
    let is_only_voter = state.membership.voters.iter().eq([&id]);
    if !is_only_voter {
        return Ok(None);
    }
    for learner in &state.membership.learners {
        let is_up = state.nodes.get(learner).is_some_and(|record| record.status == NodeStatus::Up);
        if *learner != id && is_up {
            return Ok(Some(*learner));
        }
    }
    Err(Status::failed_precondition(format!(
        "node {id} is the only node that is up; add or start another first"
    )))
}

/// Whether all that still uses `node` will end by itself, as it does right after a drain.
fn is_cleaning_up(state: &State, node: NodeId) -> bool {
    let is_used =
        state.attached_to(node).next().is_some() || state.replicas_on(node).next().is_some();
    let all_internal = state.attached_to(node).all(|volume| volume.internal);
    let all_deleting =
        state.replicas_on(node).all(|(_, replica)| replica.state == ReplicaState::Deleting);
    !state.is_down(node) && is_used && all_internal && all_deleting
}
