//! The Salvage service: an operator's override of R2, and the calls about this node's catalog and
//! orphans. They run on the node that has the data, because only its pool knows what they contain.

use super::caller::Caller;
use super::convert::node_name;
use super::node::Node;
use super::orphans::COMMAND_TIMEOUT;
use super::propose::Proposer;
use super::status::{denied, invalid, refused_status};
use super::{audit, catalog, orphans};
use client::api::salvage_server::Salvage;
use client::api::{
    AdoptOrphanRequest, AdoptOrphanResponse, DeleteOrphanRequest, DeleteOrphanResponse,
    PlanSalvageRequest, SalvagePlan, SalvageVolumeRequest, SalvageVolumeResponse,
    SyncCatalogRequest, SyncCatalogResponse,
};
use client::mandate;
use metadata::{Attachment, Command, FoundReplica, Refused, Volume, orphaned_by_salvage};
use policy::authorization::nodes_are_administrators;
use std::sync::Arc;
use store::ReplicaInfo;
use tonic::{Request, Response, Status};
use types::{ErrorCode, IsrVersion, VolumeId};

/// The longest user that [`Command::SalvageVolume`] accepts, in bytes.
const MAX_USER: usize = 256;

/// Serves [`Salvage`].
pub(super) struct SalvageService(pub(super) Arc<Node>);

type Answer<T> = Result<Response<T>, Status>;

impl SalvageService {
    /// A proposer that carries the mandate of `request`. Fails, before anything is changed, if the leader would
    /// not accept that as one for `statement`.
    fn proposer<T>(&self, request: &Request<T>, statement: &str) -> Result<Proposer, Status> {
        let node = &self.0;
        let is_needed = node.credentials.is_some() && !nodes_are_administrators(&node.meta.state());
        let signed = request.metadata().get(mandate::KEY).and_then(|value| value.to_str().ok());
        if is_needed && !node.is_mandated(statement, signed.unwrap_or_default()) {
            let release = metadata::RELEASE;
            return Err(denied(format!(
                "the request has no valid mandate; repeat it with `holdfast` {release}"
            )));
        }
        Ok(node.proposer.on_behalf_of(request))
    }
}

#[tonic::async_trait]
impl Salvage for SalvageService {
    async fn sync_catalog(
        &self,
        request: Request<SyncCatalogRequest>,
    ) -> Answer<SyncCatalogResponse> {
        let SyncCatalogRequest { applied, pool_id } = request.into_inner();
        let pool = pool_id.parse().map_err(|_| invalid("pool_id", &pool_id, "a UUID"))?;
        catalog::store_at(&self.0, pool, applied).await?;
        Ok(Response::new(SyncCatalogResponse {}))
    }

    async fn plan_salvage(&self, request: Request<PlanSalvageRequest>) -> Answer<SalvagePlan> {
        let (plan, _) = plan(&self.0, volume_id(&request.get_ref().volume_id)?).await?;
        Ok(Response::new(plan))
    }

    async fn salvage_volume(
        &self,
        request: Request<SalvageVolumeRequest>,
    ) -> Answer<SalvageVolumeResponse> {
        let user = user(&request, &request.get_ref().user)?;
        let confirmed = request.get_ref().plan.clone().unwrap_or_default();
        audit::about(&request, "volume", &confirmed.volume_id);
        let volume = volume_id(&confirmed.volume_id)?;
        let (plan, from) = plan(&self.0, volume).await?;
        if plan != confirmed {
            let message = format!("volume {volume} has changed meanwhile; repeat the command");
            return Err(Status::aborted(ErrorCode::ConcurrentOperation.tag(message)));
        }
        let isr_version = IsrVersion(plan.isr_version);
        let command = Command::SalvageVolume { volume, isr_version, from, user };
        let statement = mandate::salvage(&plan.replica_id, plan.isr_version);
        self.proposer(&request, &statement)?.propose(command, COMMAND_TIMEOUT).await?;
        Ok(Response::new(SalvageVolumeResponse {}))
    }

    async fn adopt_orphan(
        &self,
        request: Request<AdoptOrphanRequest>,
    ) -> Answer<AdoptOrphanResponse> {
        audit::about(&request, "orphan", &request.get_ref().id);
        audit::Entry::of(&request).skip_if(request.get_ref().dry_run);
        let user = user(&request, &request.get_ref().user)?;
        let proposer = self.proposer(&request, &mandate::adoption(&request.get_ref().id))?;
        let name = orphans::adopt(&self.0, &proposer, request.into_inner(), &user).await?;
        Ok(Response::new(AdoptOrphanResponse { name }))
    }

    async fn delete_orphan(
        &self,
        request: Request<DeleteOrphanRequest>,
    ) -> Answer<DeleteOrphanResponse> {
        audit::about(&request, "orphan", &request.get_ref().id);
        let user = user(&request, &request.get_ref().user)?;
        let proposer = self.proposer(&request, &mandate::deletion(&request.get_ref().id))?;
        orphans::delete(&self.0, &proposer, &request.get_ref().id, &user).await?;
        Ok(Response::new(DeleteOrphanResponse {}))
    }
}

/// What a salvage of `volume` from this node's replica would do now.
async fn plan(node: &Node, volume: VolumeId) -> Result<(SalvagePlan, FoundReplica), Status> {
    node.proposer.catch_up(COMMAND_TIMEOUT).await?;
    let state = node.meta.state();
    let record = state.volumes.get(&volume).filter(|record| !record.is_deleted());
    let record = record.ok_or_else(|| refused_status(&Refused::NoVolume { volume }))?;
    if state.has_live_replica(record) {
        return Err(refused_status(&Refused::NeedsNoSalvage { volume }));
    }
    let present = present(node).await;
    let usable = present.iter().filter(|found| has_data_of(record, found));
    // A partly resynced replica mixes old and new data, so it is the last resort. Otherwise the one that
    // was in the ISR most recently loses the fewest writes.
    let found = usable.max_by_key(|found| (!found.is_partly_resynced(), found.isr));
    let found = found.ok_or_else(|| {
        let message = format!("the pool of {} has no data of volume {volume}", node.config.name);
        Status::not_found(ErrorCode::NotFound.tag(message))
    })?;
    let from = policy::pool::as_found(found);
    let visible = state.snapshots_of(volume).filter(|snapshot| snapshot.is_visible());
    let lost = visible.filter(|snapshot| !from.snapshots.contains(&snapshot.snapshot));
    let orphaned = orphaned_by_salvage(record, &from);
    let running = match record.attachment {
        Attachment::Fenced { from, sealed: None } => Some(from),
        other => other.attached_node().filter(|node| state.is_down(*node)),
    };
    let plan = SalvagePlan {
        volume_id: volume.to_string(),
        isr_version: record.isr_version.0,
        replica_id: found.replica.to_string(),
        node_name: node.config.name.clone(),
        in_sync_until_unix_ms: from.in_sync_until(record).map_or(0, |left| left.unix_ms),
        partly_resynced: from.partly_resynced,
        mark_epoch: found.isr.epoch.0,
        mark_number: found.isr.number,
        lost_snapshots: lost.map(|snapshot| snapshot.name.clone()).collect(),
        orphaned_nodes: orphaned.iter().map(|replica| node_name(&state, replica.node)).collect(),
        running_node: running.map(|node| node_name(&state, node)).unwrap_or_default(),
    };
    Ok((plan, from))
}

/// The ids of the replicas on this node whose volumes need a salvage and could use them.
pub(super) async fn candidates(node: &Node) -> Vec<String> {
    let state = node.meta.state();
    let present = present(node).await;
    let usable = present.iter().filter(|found| {
        let record = state.volumes.get(&found.volume).filter(|record| !record.is_deleted());
        record.is_some_and(|record| !state.has_live_replica(record) && has_data_of(record, found))
    });
    usable.map(|found| found.replica.to_string()).collect()
}

/// The replicas of this node that are in the pools which their records name.
async fn present(node: &Node) -> Vec<ReplicaInfo> {
    let state = node.meta.state();
    let mut all = Vec::new();
    for disk in node.disks.all() {
        let found = disk.data.replicas().await.unwrap_or_default();
        let pool = |replica: &ReplicaInfo| {
            Some(state.volumes.get(&replica.volume)?.replicas.get(&replica.replica)?.pool)
        };
        all.extend(found.into_iter().filter(|replica| pool(replica) == disk.open_pool()));
    }
    all
}

fn has_data_of(volume: &Volume, found: &ReplicaInfo) -> bool {
    volume.replicas.get(&found.replica).is_some_and(|entry| entry.incarnation == found.incarnation)
        && (found.allocated > 0 || found.isr.lists(found.replica))
        && !policy::family::has_seed_data(volume, found)
}

fn volume_id(text: &str) -> Result<VolumeId, Status> {
    text.parse().map_err(|_| invalid("volume_id", text, "a UUID"))
}

/// The name that the caller gave, followed by the identity that its connection proves.
fn user<T>(request: &Request<T>, name: &str) -> Result<String, Status> {
    if !(1..=128).contains(&name.len()) || name.contains(char::is_control) {
        return Err(invalid("user", name, "1 to 128 printable bytes"));
    }
    let mut user = Caller::of(request).attribute(name);
    user.truncate(user.floor_char_boundary(MAX_USER));
    Ok(user)
}
