//! The Salvage service: an operator's override of R2, and the calls about this node's catalog and
//! orphans. They run on the node that has the data, because only its pool knows what they contain.

use crate::access::{Caller, audit};
use crate::node::{Node, Proposer};
use crate::pools::{COMMAND_TIMEOUT, Pools, catalog, orphans, salvage};
use crate::status::{denied, invalid};
use client::api::salvage_server::Salvage;
use client::api::{
    AdoptOrphanRequest, AdoptOrphanResponse, DeleteOrphanRequest, DeleteOrphanResponse,
    PlanSalvageRequest, SalvagePlan, SalvageVolumeRequest, SalvageVolumeResponse,
    SyncCatalogRequest, SyncCatalogResponse,
};
use client::mandate;
use metadata::Command;
use std::sync::Arc;
use tonic::{Request, Response, Status};
use types::{ErrorCode, IsrVersion, VolumeId};

/// The longest user that [`Command::SalvageVolume`] accepts, in bytes.
const MAX_USER: usize = 256;

/// Serves [`Salvage`].
pub(super) struct SalvageService {
    pub(super) node: Arc<Node>,
    pub(super) pools: Arc<Pools>,
}

type Answer<T> = Result<Response<T>, Status>;

impl SalvageService {
    /// A proposer that carries the mandate of `request`. Fails, before anything is changed, if the leader would
    /// not accept that as one for `statement`.
    fn proposer<T>(&self, request: &Request<T>, statement: &str) -> Result<Proposer, Status> {
        let node = &self.node;
        let signed = request.metadata().get(mandate::KEY).and_then(|value| value.to_str().ok());
        if node.credentials.is_some() && !node.is_mandated(statement, signed.unwrap_or_default()) {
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
        catalog::store_at(&self.pools, pool, applied).await?;
        Ok(Response::new(SyncCatalogResponse {}))
    }

    async fn plan_salvage(&self, request: Request<PlanSalvageRequest>) -> Answer<SalvagePlan> {
        let (plan, _) =
            salvage::plan(&self.pools, volume_id(&request.get_ref().volume_id)?).await?;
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
        let (plan, from) = salvage::plan(&self.pools, volume).await?;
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
        let name = orphans::adopt(&self.pools, &proposer, request.into_inner(), &user).await?;
        Ok(Response::new(AdoptOrphanResponse { name }))
    }

    async fn delete_orphan(
        &self,
        request: Request<DeleteOrphanRequest>,
    ) -> Answer<DeleteOrphanResponse> {
        audit::about(&request, "orphan", &request.get_ref().id);
        let user = user(&request, &request.get_ref().user)?;
        let proposer = self.proposer(&request, &mandate::deletion(&request.get_ref().id))?;
        orphans::delete(&self.pools, &proposer, &request.get_ref().id, &user).await?;
        Ok(Response::new(DeleteOrphanResponse {}))
    }
}

fn volume_id(text: &str) -> Result<VolumeId, Status> {
    text.parse().map_err(|_| invalid("volume_id", text, "a UUID"))
}

/// The name that the caller gave, followed by the identity that its connection proves.
fn user<T>(request: &Request<T>, name: &str) -> Result<String, Status> {
    if !(1..=128).contains(&name.len()) || name.contains(char::is_control) {
        return Err(invalid("user", name, "1 to 128 printable bytes"));
    }
    let mut user = Caller::of(request)?.attribute(name);
    user.truncate(user.floor_char_boundary(MAX_USER));
    Ok(user)
}
