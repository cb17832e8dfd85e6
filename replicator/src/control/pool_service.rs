//! The Pools service: adds, cordons, drains and removes pools while the node serves.

use super::disks::{Disk, DiskError, Entry, Origin, blocking};
use super::node::Node;
use super::orphans::{self, COMMAND_TIMEOUT};
use super::status::{invalid, not_leader, refused_status};
use super::{attach, audit, convert, pool_tasks};
use crate::config::PoolConfig;
use client::api::pools_server::Pools;
use client::api::{
    self, AddPoolRequest, RemovePoolRequest, RemovePoolResponse, SetPoolModeRequest,
    SetPoolModeResponse,
};
use data::PoolError;
use hostio::pool::{is_same_device, stable_name};
use metadata::{Command, Location, PoolClass, PoolInfo, PoolMode, State};
use std::path::Path;
use std::sync::Arc;
use store::OpenError;
use tokio::time::timeout;
use tonic::{Request, Response, Status};
use types::{ErrorCode, PoolId};
use uuid::Uuid;

/// The longest path of a pool, in bytes. Each heartbeat repeats it.
const MAX_PATH: usize = 512;

/// Serves [`Pools`].
pub(super) struct PoolService(pub(super) Arc<Node>);

type Answer<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl Pools for PoolService {
    async fn add_pool(&self, request: Request<AddPoolRequest>) -> Answer<api::Pool> {
        audit::about(&request, "pool", &request.get_ref().path);
        uninterrupted(add(Arc::clone(&self.0), request.into_inner())).await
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
        if !self.0.proposer.leads() {
            return Err(not_leader(&self.0.meta.state(), self.0.config.node, self.0.meta.leader()));
        }
        let (at, pool) = find(&self.0, &pool_id).await?;
        if mode < pool.mode {
            return Err(Status::failed_precondition(format!(
                "the configuration of its node keeps {} {}; change it there",
                pool.path, pool.mode
            )));
        }
        self.0.proposer.propose(Command::SetPoolMode { at, mode }, COMMAND_TIMEOUT).await?;
        Ok(Response::new(SetPoolModeResponse {}))
    }

    async fn remove_pool(&self, request: Request<RemovePoolRequest>) -> Answer<RemovePoolResponse> {
        audit::about(&request, "pool", &request.get_ref().pool_id);
        uninterrupted(remove(Arc::clone(&self.0), request.into_inner().pool_id)).await
    }
}

/// Finishes `work` even if the caller goes away.
async fn uninterrupted<T: Send + 'static>(
    work: impl Future<Output = Result<T, Status>> + Send + 'static,
) -> Answer<T> {
    tokio::spawn(work)
        .await
        .map_err(|error| Status::internal(error.to_string()))?
        .map(Response::new)
}

impl From<DiskError> for Status {
    fn from(error: DiskError) -> Self {
        Self::failed_precondition(match error {
            // The store's message offers to force it, which no call can.
            DiskError::Pool(PoolError::Open { path, source: OpenError::NotBlank { found } }) => {
                let path = path.display();
                ErrorCode::DeviceNotBlank
                    .tag(format!("{path} holds {found}; erase it first if that is not needed"))
            }
            error => error.to_string(),
        })
    }
}

async fn find(node: &Node, id: &str) -> Result<(Location, PoolInfo), Status> {
    let id: PoolId = id.parse().map_err(|_| invalid("pool_id", id, "a UUID"))?;
    node.proposer.catch_up(COMMAND_TIMEOUT).await?;
    let state = node.meta.state();
    let found = state.pools().find(|(_, pool)| pool.id == id);
    found.map(|(node, pool)| (node.location(pool), pool.clone())).ok_or_else(|| {
        Status::not_found(
            ErrorCode::NotFound.tag(format!("no node has pool {id}; see `holdfast pool list`")),
        )
    })
}

async fn add(node: Arc<Node>, request: AddPoolRequest) -> Result<api::Pool, Status> {
    let AddPoolRequest { path, priority_io } = request;
    if !path.starts_with('/') || path.len() > MAX_PATH || path.contains(char::is_control) {
        return Err(invalid("path", path, "an absolute path of at most 512 printable bytes"));
    }
    let class = PoolClass::parse_optional(&priority_io)
        .map_err(|error| Status::invalid_argument(error.to_string()))?;
    // An unused pool would make a node that has lost its Raft log look new (R32).
    node.proposer.catch_up(COMMAND_TIMEOUT).await?;
    let configured = check_unused(&node, path.as_ref()).await?;
    let path = stable_name(path.as_ref());
    let cluster = node.config.cluster;

    let device = path.clone();
    let id = blocking(move || {
        if let Some(id) = data::existing_pool(&device, cluster)? {
            return Ok(id);
        }
        let id = PoolId(Uuid::new_v4());
        data::init_pool(&device, cluster, id, false).map(|()| id)
    })
    .await?;
    if node.meta.state().owner_of(id).is_some_and(|owner| owner.node != node.config.node) {
        return Err(node.disks.foreign(id, &path).into());
    }

    let _change = node.pool_changes.lock().await;
    let config = PoolConfig {
        path,
        class: class.unwrap_or(node.config.priority_io),
        mode: PoolMode::Active,
    };
    let disk = match configured {
        Some(disk) => disk,
        None => node.disks.insert(config, Origin::Added(id)).await?,
    };
    let _device = disk.device.lock().await;
    if let Err(error) = node.disks.attempt(&disk).await {
        if disk.origin != Origin::Configured {
            node.disks.release(&disk).await;
        }
        return Err(error.into());
    }
    let recorded = |state: &State| {
        let pool = state.pool(node.location(id)).filter(|pool| !pool.is_out())?;
        Some(convert::pool(state.nodes.get(&node.config.node), pool))
    };
    let mut applied = node.meta.watch();
    let _ = timeout(COMMAND_TIMEOUT, applied.wait_for(|_| recorded(&node.meta.state()).is_some()))
        .await;
    recorded(&node.meta.state()).ok_or_else(|| {
        Status::unavailable("the pool is open, but not on record yet; see `holdfast pool list`")
    })
}

/// Refuses a device that this node uses. Returns its disk if it is configured but has no pool.
async fn check_unused(node: &Node, path: &Path) -> Result<Option<Arc<Disk>>, Status> {
    let name = &node.config.name;
    let shown = path.display();
    for volume in node.attachments.volumes() {
        if attach::describe(node, volume)
            .await
            .is_some_and(|attachment| is_same_device(attachment.device.as_ref(), path))
        {
            return Err(Status::failed_precondition(format!(
                "{shown} is the device of volume {volume}"
            )));
        }
    }
    let Some(disk) = node.disks.first_at(path).await else { return Ok(None) };
    let known = disk.path();
    match node.disks.pools().iter().find(|pool| pool.path == known) {
        None => Ok(Some(disk)),
        Some(_) if disk.open_pool().is_some() => {
            Err(Status::already_exists(format!("{shown} is already a pool of {name}, as {known}")))
        }
        Some(_) => Err(Status::failed_precondition(format!(
            "{shown} is in the place of a failed pool; run `holdfast node replace-disk {name} {known}`"
        ))),
    }
}

async fn remove(node: Arc<Node>, id: String) -> Result<RemovePoolResponse, Status> {
    let change = node.pool_changes.lock().await;
    let (at, pool) = find(&node, &id).await?;
    if at.node != node.config.node {
        return Err(invalid("pool_id", id, "a pool of the node that receives the call"));
    }
    node.meta.state().check_pool_removal(at).map_err(|refused| refused_status(&refused))?;
    let open = node.disks.of(pool.id);
    if let Some(disk) = &open
        && !orphans::confirmed(&node, disk).await?.is_empty()
    {
        return Err(Status::failed_precondition(format!(
            "{} holds orphans; adopt or delete them first: see `holdfast orphan list`",
            pool.path
        )));
    }
    let has_pool = |entry: &Entry| entry.pool.as_ref().is_some_and(|info| info.id == pool.id);
    let disk = node.disks.entries().into_iter().find(has_pool).and_then(|entry| entry.disk);
    pool_tasks::remove(&node, pool.id, disk).await?;
    drop(change);

    let Some(path) = open.map(|disk| disk.config.path.clone()) else {
        return Ok(RemovePoolResponse { erased: false });
    };
    let cluster = node.config.cluster;
    let erase = move || {
        // The path may lead to another disk by now.
        if data::pool_id(&path, cluster)? != pool.id {
            return Ok(false);
        }
        Ok(data::wipe_pool(&path, cluster)?.is_some())
    };
    let erased = matches!(timeout(COMMAND_TIMEOUT, blocking(erase)).await, Ok(Ok(true)));
    Ok(RemovePoolResponse { erased })
}
