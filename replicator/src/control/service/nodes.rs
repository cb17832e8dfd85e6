//! Leader calls about the cluster and its members.

use super::{ControlService, validate};
use crate::control::status::{CommandError, propose_status};
use crate::control::{convert, leader_transfer};
use client::api;
use core::time::Duration;
use metadata::{Change, ChangeError, Command};
use tokio::time::{Instant, sleep};
use tonic::Status;
use types::{Epoch, ErrorCode, NodeId};

/// How long one command may take.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a membership change may take, including the wait for earlier changes.
const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(20);
/// Backoff while another membership change is in progress.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

impl ControlService {
    pub(super) async fn cluster(
        &self,
        view: api::ClusterView,
    ) -> Result<api::GetClusterResponse, Status> {
        let node = &self.0;
        let state = match view {
            api::ClusterView::Members => node.meta.state(),
            _ => self.leader_state().await?,
        };
        let shown = state.volumes.values().filter(super::volumes::is_shown);
        let listed = |volume: &&metadata::Volume| match view {
            api::ClusterView::Full => true,
            api::ClusterView::NeedsAttention => {
                let failed = |at| node.heartbeats.has_failed(at, volume.volume);
                !metadata::placement::is_stable(&state, volume)
                    || volume.attachment.attached_node().is_some_and(failed)
            }
            api::ClusterView::Members => false,
        };
        let loads = metadata::placement::loads(&state);
        let member = |record: &metadata::Node| {
            let load = loads.get(&record.node).copied().unwrap_or_default();
            convert::node(&state, record, node.heartbeats.pool(record.node), load)
        };
        let raft = node.meta.raft_status();
        Ok(api::GetClusterResponse {
            cluster_id: node.config.cluster.to_string(),
            leader: raft.leader.unwrap_or_default().0,
            term: raft.term,
            applied: state.applied,
            nodes: state.nodes.values().map(member).collect(),
            volume_count: shown.clone().count() as u64,
            volumes: shown.filter(listed).map(|volume| self.volume(&state, volume)).collect(),
            removed_nodes: state.removed_nodes.iter().map(|node| node.0).collect(),
        })
    }

    /// Records the node first, so that the others can reach it, then adds it as a learner. The
    /// leader promotes it to voter once it is up and has caught up (see `leader`).
    pub(super) async fn add(&self, request: api::AddNodeRequest) -> Result<(), Status> {
        let id = validate::node_id("node", request.node)?;
        let address = validate::address("control_address", &request.control_address)?;
        let state = self.leader_state().await?;
        let name = match request.name.as_str() {
            "" => format!("node-{id}"),
            name => name.to_owned(),
        };
        let control_address = address.to_string();
        let add = Command::AddNode { node: id, name, control_address };
        self.0.proposer.propose(add, COMMAND_TIMEOUT).await?;
        self.0.transport.set_peer(id, address);
        if state.membership.contains(id) {
            return Ok(());
        }
        self.change(Change::AddLearner(id)).await
    }

    /// Removes the node from the Raft group first, then from the state, which refuses while the
    /// node has replicas.
    pub(super) async fn remove(&self, id: NodeId) -> Result<(), Status> {
        let state = self.leader_state().await?;
        if state.removed_nodes.contains(&id) {
            return Ok(());
        }
        if !state.nodes.contains_key(&id) {
            return Err(Status::not_found(
                ErrorCode::NotFound.tag(format!("there is no node {id}")),
            ));
        }
        let replicas = state.replicas_blocking_removal(id);
        let attached = state.attached_to(id).count();
        let member = state.membership.contains(id);
        if replicas > 0 || attached > 0 {
            if !member {
                // An earlier removal was interrupted after its first half. The node must rejoin to
                // learn what it was assigned since.
                self.change(Change::AddLearner(id)).await?;
            }
            return Err(Status::failed_precondition(ErrorCode::NodeInUse.tag(format!(
                "node {id} still has {replicas} replicas and {attached} attached volumes: move the replicas away \
                 (`holdfast replica move VOLUME --from {id}`) and detach the volumes first"
            ))));
        }
        if member {
            if id == self.0.config.node {
                // A leader cannot remove itself. Hand over, and redirect the caller to the new
                // leader.
                leader_transfer::hand_over_leadership(&self.0).await;
                self.leader_state().await?;
            }
            self.change(Change::Remove(id)).await?;
        }
        let removed =
            self.0.proposer.propose(Command::RemoveNode { node: id }, COMMAND_TIMEOUT).await;
        if member && matches!(removed, Err(CommandError::Refused(_))) {
            // The node was assigned a replica or volume meanwhile, and must rejoin to learn of it.
            self.change(Change::AddLearner(id)).await?;
        }
        removed?;
        Ok(())
    }

    pub(super) async fn note(&self, request: api::RecordFailoverRequest) -> Result<(), Status> {
        let volume = validate::volume_id(&request.volume_id)?;
        let node = validate::node_id("node", request.node)?;
        let step = validate::failover_step(request.step())?;
        let (epoch, unix_ms) = (Epoch(request.epoch), request.unix_ms);
        self.leader_state().await?;
        let note = Command::RecordFailover { volume, epoch, node, step, unix_ms };
        self.0.proposer.propose(note, COMMAND_TIMEOUT).await?;
        Ok(())
    }

    pub(super) async fn record_action(
        &self,
        request: api::RecordActionRequest,
    ) -> Result<(), Status> {
        let volume = Some(request.volume_id.as_str()).filter(|id| !id.is_empty());
        let volume = volume.map(validate::volume_id).transpose()?;
        let message = validate::line("message", request.message)?;
        self.leader_state().await?;
        self.0.proposer.propose(Command::RecordAction { volume, message }, COMMAND_TIMEOUT).await?;
        Ok(())
    }

    async fn change(&self, change: Change) -> Result<(), Status> {
        let deadline = Instant::now() + MEMBERSHIP_TIMEOUT;
        loop {
            let error = match self.0.meta.change_membership(change).await {
                Ok(index) => {
                    // The caller's next read of the state must include the change.
                    let _ = self.0.meta.wait_applied(index).await;
                    return Ok(());
                }
                Err(error) => error,
            };
            match error {
                ChangeError::InProgress if Instant::now() < deadline => sleep(RETRY_BACKOFF).await,
                ChangeError::Propose(error) => {
                    let node = &self.0;
                    return Err(propose_status(&error, &node.meta.state(), node.config.node));
                }
                ChangeError::InProgress | ChangeError::NotCaughtUp { .. } => {
                    return Err(Status::unavailable(error.to_string()));
                }
                other => return Err(Status::failed_precondition(other.to_string())),
            }
        }
    }
}
