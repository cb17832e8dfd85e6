//! Serves `holdfast cluster recover`. [`policy::recovery`] computes the new state.
//!
//! Only this node's log is replaced, which is atomic. All other nodes then see a later generation,
//! and rejoin as they would after any other suspension.

use super::part::Recovery;
use crate::access::Caller;
use crate::node::{Node, named};
use crate::pools::catalog;
use crate::status::invalid;
use client::api::{RecoverClusterRequest, RecoveredVolume, RecoveryPlan, VolumeFate};
use core::net::SocketAddr;
use core::time::Duration;
use futures::future::join_all;
use metadata::{NodeInfo, State};
use policy::recovery::{Fate, Inventory, Plan, VolumePlan};
use std::collections::{BTreeMap, BTreeSet};
use tonic::Status;
use types::NodeId;

/// A node that has not answered by then counts as absent.
const INVENTORY_TIMEOUT: Duration = Duration::from_secs(4);
/// The longest user name, in bytes.
const MAX_USER: usize = 256;

/// Plans a forced recovery, and carries it out if the request confirms exactly that plan.
pub(crate) async fn recover_cluster(
    recovery: &Recovery,
    caller: &Caller,
    request: RecoverClusterRequest,
) -> Result<RecoveryPlan, Status> {
    let node = &recovery.node;
    let RecoverClusterRequest { confirmed, prefer, user, keep } = request;
    if user.len() > MAX_USER || user.chars().any(char::is_control) {
        return Err(invalid("user", user, "at most 256 printable bytes"));
    }
    let running = survivors(recovery).await?;
    if !keep.is_empty() {
        check_is_kept(node, &running, &keep)?;
    }
    let request = policy::recovery::Request {
        keep: !keep.is_empty(),
        here: node.config.node,
        prefer: prefer.into_iter().collect(),
        user: caller.attribute(&user),
        unix_ms: crate::clock::unix_ms(),
    };
    let plan = policy::recovery::plan(&running, &request)
        .map_err(|error| Status::failed_precondition(error.to_string()))?;
    let shown = describe(&plan);
    if let Some(confirmed) = confirmed {
        if confirmed != shown {
            return Err(Status::aborted(
                "a node or replica has come or gone since the plan was shown, so nothing was \
                 changed; run the command again",
            ));
        }
        tracing::warn!(user = request.user, plan = ?shown, "forcing a recovery of the cluster");
        node.meta.reset(plan.state).await.map_err(|error| Status::aborted(error.to_string()))?;
    }
    Ok(shown)
}

/// Fails unless `keep` is the name or id of this node. For another running node, the error is a redirect.
fn check_is_kept(node: &Node, running: &[Inventory], keep: &str) -> Result<(), Status> {
    let mut nodes = running.iter().map(|survivor| &survivor.info);
    let kept = nodes.find(|info| info.name == keep || info.node.to_string() == keep);
    let kept = kept.and_then(|info| Some((info.node, info.control_address.parse().ok()?)));
    let (id, address) =
        kept.ok_or_else(|| invalid("keep", keep, "the name or id of a running node"))?;
    if id == node.config.node {
        return Ok(());
    }
    // The administrator must ask that node directly, because this one has no right to.
    let mut redirect = Status::failed_precondition(format!(
        "only {keep} itself can keep its side; add it to the endpoints"
    ));
    redirect.metadata_mut().insert(client::LEADER_ADDRESS, address);
    Err(redirect)
}

/// All that this node knows about the cluster.
pub(crate) async fn inventory(recovery: &Recovery) -> Inventory {
    let raft = recovery.node.meta.raft_status();
    let state = (*recovery.node.meta.state()).clone();
    let mut pools = Vec::new();
    let mut catalogs = BTreeMap::new();
    let mut replicas = BTreeMap::new();
    for (pool, contents) in catalog::read_all(&recovery.pools).await {
        if contents.catalog.applied > 0 {
            catalogs.insert(pool.id, contents.catalog);
        }
        replicas.insert(pool.id, contents.replicas);
        pools.push(pool);
    }
    Inventory {
        info: NodeInfo { pools, ..recovery.pools.node_info() },
        term: raft.term,
        suspended: raft.suspended.is_some(),
        state,
        catalogs,
        replicas,
    }
}

/// The addresses of other nodes: those that are configured, have been heard from, or are in `nodes`.
/// Removed nodes are left out: they must neither take part in a recovery, nor supersede the cluster by one.
pub(super) fn known_addresses(
    node: &Node,
    nodes: &BTreeMap<NodeId, metadata::Node>,
) -> BTreeSet<(NodeId, SocketAddr)> {
    let recorded = nodes
        .values()
        .filter_map(|record| Some((record.node, record.control_address.parse().ok()?)));
    let all = recorded.chain(node.config.peers.clone()).chain(node.addresses.all());
    let state = node.meta.state();
    all.filter(|(id, address)| {
        *address != node.config.control_address && !state.removed_nodes.contains(id)
    })
    .collect()
}

/// The inventories of this node and of all running nodes that any of them knows of, by id.
async fn survivors(recovery: &Recovery) -> Result<Vec<Inventory>, Status> {
    let node = &recovery.node;
    let mut found = vec![inventory(recovery).await];
    let mut asked = BTreeSet::new();
    loop {
        let catalogs = found
            .iter()
            .flat_map(|survivor| survivor.catalogs.values())
            .map(|catalog| &catalog.nodes);
        let lists = found.iter().map(|survivor| &*survivor.state.nodes).chain(catalogs);
        let known = lists.flat_map(|nodes| known_addresses(node, nodes)).map(|(_, at)| at);
        let new: Vec<_> = known.filter(|address| asked.insert(*address)).collect();
        if new.is_empty() {
            found.sort_by_key(|survivor| survivor.info.node);
            return Ok(found);
        }
        for answer in join_all(new.into_iter().map(|address| inventory_at(node, address))).await {
            found.extend(answer?);
        }
    }
}

/// Asks the node at `address` for its inventory; `None` if it is absent. A node that refuses, or whose answer
/// cannot be read, is an error: it is not absent, and may be part of a working quorum.
async fn inventory_at(node: &Node, address: SocketAddr) -> Result<Option<Inventory>, Status> {
    let why = match node.client_at(address, INVENTORY_TIMEOUT).get_inventory().await {
        Ok(answer) => match metadata::decode(&answer.inventory) {
            Ok(inventory) => return Ok(Some(inventory)),
            Err(error) => error.to_string(),
        },
        Err(error) if error.code() == tonic::Code::PermissionDenied => error.message(),
        Err(_) => return Ok(None),
    };
    Err(Status::failed_precondition(format!(
        "the node at {address} is running, so run this command there: {why}"
    )))
}

fn describe(Plan { state, volumes, superseded }: &Plan) -> RecoveryPlan {
    let mut running_nodes = Vec::new();
    let mut absent_nodes = Vec::new();
    for node in state.nodes.values().filter(|node| !superseded.contains(&node.name)) {
        if state.is_down(node.node) {
            absent_nodes.push(node.name.clone());
        } else {
            running_nodes.push(node.name.clone());
        }
    }
    let mut volumes: Vec<_> =
        volumes.iter().filter_map(|plan| describe_volume(state, plan)).collect();
    volumes.sort_by(|a, b| a.name.cmp(&b.name));
    RecoveryPlan { running_nodes, absent_nodes, superseded_nodes: superseded.clone(), volumes }
}

fn describe_volume(state: &State, plan: &VolumePlan) -> Option<RecoveredVolume> {
    let record = state.volumes.get(&plan.volume)?;
    let members =
        record.isr.iter().filter_map(|id| state.nodes.get(&record.replicas.get(id)?.node));
    let in_sync_nodes: BTreeSet<_> = members.map(|node| node.name.clone()).collect();
    let snapshots = state.snapshots_of(record.volume).filter(|snapshot| snapshot.is_visible());
    let fate = match plan.fate {
        Fate::Intact => VolumeFate::Intact,
        Fate::Unproved => VolumeFate::Unproved,
        Fate::Unavailable => VolumeFate::Unavailable,
    };
    Some(RecoveredVolume {
        volume_id: record.volume.to_string(),
        name: record.name.clone(),
        claim: record.claim.clone(),
        size_bytes: record.size,
        fate: fate.into(),
        in_sync_nodes: in_sync_nodes.into_iter().collect(),
        snapshots: snapshots.count() as u32,
        notes: plan.notes.iter().map(|note| named(state, note).into_owned()).collect(),
    })
}
