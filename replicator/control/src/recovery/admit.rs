//! The leader's side of a rejoin.

use super::approvals::Approval;
use super::part::Recovery;
use crate::access::Caller;
use crate::leader::change_membership;
use crate::node::Node;
use crate::status::{denied, propose_status};
use client::api::RejoinRequest;
use core::time::Duration;
use metadata::{Change, Command, NodeInfo, Position, State, generation};
use std::sync::Arc;
use tonic::Status;
use types::NodeId;

const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);

/// Makes the suspended node `info` a member, and returns the state that is to replace its log.
/// Every step is idempotent.
pub(crate) async fn admit(
    recovery: &Recovery,
    caller: &Caller,
    info: NodeInfo,
    request: &RejoinRequest,
) -> Result<Arc<State>, Status> {
    let node = &recovery.node;
    let &RejoinRequest { term, rolled_back, generation, .. } = request;
    if generation::of(term) > generation::of(node.meta.raft_status().term) {
        return Err(Status::unavailable("this leader is from before a forced recovery"));
    }
    let state = node.proposer.leader_state().await;
    let state =
        state.map_err(|error| propose_status(&error, &node.meta.state(), node.config.node))?;
    if !state.lineage.includes(generation) {
        return Err(Status::unavailable("this leader was recovered separately from the caller"));
    }
    check_history(&state, &info, request)?;
    let id = info.node;
    let boots = info.pools.iter().map(|pool| pool.boot).collect();
    let owners: Vec<_> = info.pools.iter().filter_map(|pool| state.owner_of(pool.id)).collect();
    // A node that has a pool of its own replaces no other, and refuses their disks once it has a state.
    let has_own_pool = owners.iter().any(|owner| owner.node == id);
    let former_owner = if has_own_pool { None } else { owners.first() };
    match former_owner {
        // The pool is the identity of the data, but a clone of a disk must not displace the original.
        Some(owner) if !state.is_down(owner.node) => {
            let message = format!("node {}, which is up, has the same pool", owner.name);
            return Err(Status::unavailable(message));
        }
        // A node with replicas of its own has the wrong disk, and reports that once it has a state.
        Some(owner) if state.replicas_on(id).next().is_none() => {
            check_replacement(recovery, caller, &info, owner).await?;
            replace_node(node, &state, owner.node, info).await?;
        }
        _ if state.nodes.contains_key(&id) => {}
        _ => drop(node.proposer.decide(Command::RegisterNode(info), COMMAND_TIMEOUT).await?),
    }
    if !state.membership.contains(id) {
        change_membership(node, Change::AddLearner(id)).await?;
    }
    node.proposer.decide(Command::Rejoin { node: id, rolled_back, boots }, COMMAND_TIMEOUT).await?;
    Ok(node.meta.state())
}

/// Fences the volumes of the node `old`, removes it from Raft, and records `new` in its place.
async fn replace_node(
    node: &Node,
    state: &State,
    old: NodeId,
    new: NodeInfo,
) -> Result<(), Status> {
    for fence in policy::fence::for_removal(state, old) {
        node.proposer.decide(fence, COMMAND_TIMEOUT).await?;
    }
    change_membership(node, Change::Remove(old)).await?;
    node.proposer.decide(Command::ReplaceNode { old, new }, COMMAND_TIMEOUT).await?;
    Ok(())
}

/// Fails if `state` lacks entries that the caller's catalogs have, unless each replica in its pools is
/// the only one of its volume. Only a forced recovery can compare the others (R32).
fn check_history(state: &State, info: &NodeInfo, request: &RejoinRequest) -> Result<(), Status> {
    // 0.4.0 sends none.
    if request.catalogs.is_empty() {
        return Ok(());
    }
    let catalogs: Vec<Position> = metadata::decode(&request.catalogs)
        .map_err(|error| Status::invalid_argument(format!("catalogs: {error}")))?;
    let position = state.position();
    let has_peers = state.replicas_on(info.node).any(|(volume, _)| volume.replicas.len() > 1);
    if catalogs.iter().all(|catalog| position.includes(catalog))
        || (request.may_rewind && !has_peers)
    {
        return Ok(());
    }
    Err(Status::failed_precondition(
        "the Raft logs of a quorum were rolled back, and lack changes that this node's pools have \
         recorded; connect the disks of all nodes, and run `holdfast cluster recover`",
    ))
}

/// Fails unless the caller may take the place of `former`. That it has this node's pool is only
/// its own claim, so the CA must have certified that name, or an administrator must approve.
async fn check_replacement(
    recovery: &Recovery,
    caller: &Caller,
    info: &NodeInfo,
    former: &metadata::Node,
) -> Result<(), Status> {
    let Some(id) = caller.node() else { return Ok(()) };
    if caller.name() == Some(&former.name) {
        return Ok(());
    }
    let approval = recovery.approvals.request(id, former.node);
    if approval == Approval::Granted {
        return Ok(());
    }
    // An administrator will copy the command, so it must contain no free text of the caller.
    let name = caller.name().unwrap_or("NAME");
    let control_address = &info.control_address;
    let former = &former.name;
    let message = format!(
        "node {id} claims to have the disk of {former}. If you have moved it, run \
         `holdfast node add {id} --name {name} --control-address {control_address}`"
    );
    if approval == Approval::Requested {
        let request = Command::RecordAction { volume: None, message: message.clone() };
        recovery.node.proposer.decide(request, COMMAND_TIMEOUT).await?;
    }
    Err(denied(message))
}
