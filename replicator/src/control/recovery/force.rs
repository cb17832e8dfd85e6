//! Serves `holdfast cluster recover`. [`policy::recovery`] computes the new state.
//!
//! Only this node's log is replaced, which is atomic. All other nodes then see a later generation,
//! and rejoin as they would after any other suspension.

use crate::control::caller::Caller;
use crate::control::node::{Node, client_of};
use crate::control::node_names::named;
use crate::control::status::invalid;
use crate::control::{audit, catalog};
use client::api::recovery_server::Recovery;
use client::api::{RecoverClusterRequest, RecoveredVolume, RecoveryPlan, VolumeFate};
use client::{Client, Endpoint};
use core::net::SocketAddr;
use core::time::Duration;
use futures::future::join_all;
use metadata::NodeInfo;
use policy::recovery::{self, Fate, Inventory, Plan, VolumePlan};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tonic::{Request, Response, Status};
use types::NodeId;

/// A node that has not answered by then counts as absent.
const INVENTORY_TIMEOUT: Duration = Duration::from_secs(4);
/// The longest user name, in bytes.
const MAX_USER: usize = 256;

pub(in crate::control) struct RecoveryService(pub(in crate::control) Arc<Node>);

#[tonic::async_trait]
impl Recovery for RecoveryService {
    async fn recover_cluster(
        &self,
        request: Request<RecoverClusterRequest>,
    ) -> Result<Response<RecoveryPlan>, Status> {
        let caller = Caller::of(&request);
        audit::Entry::of(&request).skip_if(request.get_ref().confirmed.is_none());
        let RecoverClusterRequest { confirmed, prefer, user, keep } = request.into_inner();
        if user.len() > MAX_USER || user.chars().any(char::is_control) {
            return Err(invalid("user", user, "at most 256 printable bytes"));
        }
        let running = survivors(&self.0).await?;
        if !keep.is_empty() {
            let mut nodes = running.iter().map(|survivor| &survivor.info);
            let kept = nodes.find(|info| info.name == keep || info.node.to_string() == keep);
            let kept = kept.and_then(|info| Some((info.node, info.control_address.parse().ok()?)));
            let (id, address) =
                kept.ok_or_else(|| invalid("keep", &keep, "the name or id of a running node"))?;
            if id != self.0.config.node {
                // The administrator must ask that node directly, because this one has no right to.
                let mut redirect = Status::failed_precondition(format!(
                    "only {keep} itself can keep its side; add it to the endpoints"
                ));
                redirect.metadata_mut().insert(client::LEADER_ADDRESS, address);
                return Err(redirect);
            }
        }
        let request = recovery::Request {
            keep: !keep.is_empty(),
            here: self.0.config.node,
            prefer: prefer.into_iter().collect(),
            user: caller.attribute(&user),
            unix_ms: hostio::clock::unix_ms(),
        };
        let plan = recovery::plan(&running, &request)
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
            self.0
                .meta
                .reset(plan.state)
                .await
                .map_err(|error| Status::aborted(error.to_string()))?;
        }
        Ok(Response::new(shown))
    }
}

/// All that this node knows about the cluster.
pub(in crate::control) async fn inventory(node: &Node) -> Inventory {
    let raft = node.meta.raft_status();
    let state = (*node.meta.state()).clone();
    let mut pools = Vec::new();
    let mut catalogs = BTreeMap::new();
    let mut replicas = BTreeMap::new();
    for pool in node.disks.pools() {
        let Some(disk) = node.disks.of(pool.id) else { continue };
        let Ok((catalog, present)) = catalog::read(&disk).await else { continue };
        if catalog.applied > 0 {
            catalogs.insert(pool.id, catalog);
        }
        replicas.insert(pool.id, present);
        pools.push(pool);
    }
    Inventory {
        info: NodeInfo { pools, ..node.info() },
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
    let all = recorded.chain(node.config.peers.clone()).chain(node.transport.peers());
    let state = node.meta.state();
    all.filter(|(id, address)| {
        *address != node.config.control_address && !state.removed_nodes.contains(id)
    })
    .collect()
}

pub(super) fn client_at(node: &Node, address: SocketAddr, deadline: Duration) -> Client {
    client_of(vec![Endpoint::Tcp(address)], node.config.cluster, node.credentials.clone())
        .with_deadline(deadline)
}

/// The inventories of this node and of all running nodes that any of them knows of, by id.
async fn survivors(node: &Node) -> Result<Vec<Inventory>, Status> {
    let mut found = vec![inventory(node).await];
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
        let ask = |address| async move {
            (address, client_at(node, address, INVENTORY_TIMEOUT).get_inventory().await)
        };
        for (address, answer) in join_all(new.into_iter().map(ask)).await {
            // A node that answers is not absent, and may be part of a working quorum.
            let refuse = |why: String| {
                Status::failed_precondition(format!(
                    "the node at {address} is running, so run this command there: {why}"
                ))
            };
            match answer {
                Ok(answer) => found
                    .push(metadata::decode(&answer.inventory).map_err(|e| refuse(e.to_string()))?),
                Err(error) if error.code() == tonic::Code::PermissionDenied => {
                    return Err(refuse(error.message()));
                }
                Err(_) => {}
            }
        }
    }
}

fn describe(Plan { state, volumes, superseded }: &Plan) -> RecoveryPlan {
    let names = |down| {
        let nodes = state.nodes.values().filter(|node| state.is_down(node.node) == down);
        nodes.map(|node| node.name.clone()).filter(|name| !superseded.contains(name)).collect()
    };
    let volume = |plan: &VolumePlan| {
        let record = state.volumes.get(&plan.volume)?;
        let members =
            record.isr.iter().filter_map(|id| state.nodes.get(&record.replicas.get(id)?.node));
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
            in_sync_nodes: Vec::from_iter(BTreeSet::from_iter(
                members.map(|node| node.name.clone()),
            )),
            snapshots: state
                .snapshots_of(record.volume)
                .filter(|snapshot| snapshot.is_visible())
                .count() as u32,
            notes: plan.notes.iter().map(|note| named(state, note).into_owned()).collect(),
        })
    };
    let mut volumes: Vec<_> = volumes.iter().filter_map(volume).collect();
    volumes.sort_by(|a, b| a.name.cmp(&b.name));
    RecoveryPlan {
        running_nodes: names(false),
        absent_nodes: names(true),
        superseded_nodes: superseded.clone(),
        volumes,
    }
}
