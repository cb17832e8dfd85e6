//! The Pools service: adds, cordons, drains and removes pools while the node serves.

use crate::access::audit;
use crate::attach::{self, Attacher};
use crate::node::Node;
use crate::pools::{self, COMMAND_TIMEOUT, Pools};
use crate::status::{invalid, not_leader};
use client::api::pools_server;
use client::api::{
    self, AddPoolRequest, RemovePoolRequest, RemovePoolResponse, SetPoolModeRequest,
    SetPoolModeResponse,
};
use metadata::{Command, PoolClass, PoolMode};
use std::sync::Arc;
use tonic::{Request, Response, Status};

/// The longest path of a pool, in bytes. Each heartbeat repeats it.
const MAX_PATH: usize = 512;

/// Serves [`pools_server::Pools`].
#[derive(Clone)]
pub(super) struct PoolService {
    pub(super) node: Arc<Node>,
    pub(super) pools: Arc<Pools>,
    pub(super) attacher: Arc<Attacher>,
}

type Answer<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl pools_server::Pools for PoolService {
    async fn add_pool(&self, request: Request<AddPoolRequest>) -> Answer<api::Pool> {
        audit::about(&request, "pool", &request.get_ref().path);
        uninterrupted(add(self.clone(), request.into_inner())).await
    }

    async fn set_pool_mode(
        &self,
        request: Request<SetPoolModeRequest>,
    ) -> Answer<SetPoolModeResponse> {
        audit::about(&request, "pool", &request.get_ref().pool_id);
        let SetPoolModeRequest { pool_id, mode } = request.into_inner();
        let known = api::PoolMode::try_from(mode)
            .ok()
            .and_then(|mode| mode.name().parse::<PoolMode>().ok());
        let mode = known.ok_or_else(|| invalid("mode", mode, "active, cordoned or draining"))?;
        if !self.node.proposer.leads() {
            return Err(not_leader(
                &self.node.meta.state(),
                self.node.config.node,
                self.node.meta.leader(),
            ));
        }
        let (at, pool) = pools::find(&self.node, &pool_id).await?;
        if mode < pool.mode {
            return Err(Status::failed_precondition(format!(
                "the configuration of its node keeps {} {}; change it there",
                pool.path, pool.mode
            )));
        }
        self.node.proposer.propose(Command::SetPoolMode { at, mode }, COMMAND_TIMEOUT).await?;
        Ok(Response::new(SetPoolModeResponse {}))
    }

    async fn remove_pool(&self, request: Request<RemovePoolRequest>) -> Answer<RemovePoolResponse> {
        audit::about(&request, "pool", &request.get_ref().pool_id);
        let removal = pools::remove(Arc::clone(&self.pools), request.into_inner().pool_id);
        uninterrupted(async move { Ok(removal.await?) }).await
    }
}

/// Finishes `work` even if the caller goes away.
async fn uninterrupted<T: Send + 'static>(
    work: impl Future<Output = Result<T, Status>> + Send + 'static,
) -> Answer<T> {
    runtime::spawn(work)
        .await
        .map_err(|error| Status::internal(error.to_string()))?
        .map(Response::new)
}

async fn add(service: PoolService, request: AddPoolRequest) -> Result<api::Pool, Status> {
    let PoolService { node, pools, attacher } = service;
    let AddPoolRequest { path, priority_io } = request;
    if !path.starts_with('/') || path.len() > MAX_PATH || path.contains(char::is_control) {
        return Err(invalid("path", path, "an absolute path of at most 512 printable bytes"));
    }
    let class = PoolClass::parse_optional(&priority_io)
        .map_err(|error| Status::invalid_argument(error.to_string()))?;
    // An unused pool would make a node that has lost its Raft log look new (R32).
    node.proposer.catch_up(COMMAND_TIMEOUT).await?;
    for volume in attacher.volumes() {
        if let Some(attachment) = attach::describe(&attacher, volume).await
            && pools.is_same_device(attachment.device.as_ref(), path.as_ref()).await
        {
            return Err(Status::failed_precondition(format!(
                "{path} is the device of volume {volume}"
            )));
        }
    }
    Ok(pools::add(&pools, path.as_ref(), class).await?)
}
