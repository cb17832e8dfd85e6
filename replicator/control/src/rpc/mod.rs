//! The gRPC services. They have no state: a handler validates its request, and then calls a part, or
//! proposes what the caller has asked for, such as a new volume or a fence.

mod handles;
mod node_names;
mod peer;
mod pool_service;
mod recovery_service;
mod salvage;
mod service;

pub(crate) use handles::{Diagnose, Handles};

use crate::access::Allowed;
use client::api::control_server::ControlServer;
use client::api::losses_server::LossesServer;
use client::api::migrations_server::MigrationsServer;
use client::api::peer_server::PeerServer;
use client::api::pools_server::PoolsServer;
use client::api::recovery_server::RecoveryServer;
use client::api::salvage_server::SalvageServer;
use client::api::shares_server::SharesServer;
use client::api::snapshots_server::SnapshotsServer;
use client::api::transfer_server::TransferServer;
use client::{MAX_MESSAGE, MAX_STATE};
use node_names::Named;
use tonic::service::Routes;
use tonic::service::interceptor::InterceptedService;

/// All services, each behind the authorization layer.
pub(crate) fn routes(handles: &Handles) -> Routes {
    let node = &handles.node;
    let service = service::ControlService(handles.clone());
    let control = ControlServer::new(service.clone())
        .max_decoding_message_size(MAX_MESSAGE)
        .max_encoding_message_size(MAX_STATE);
    let transfer = TransferServer::new(service.clone());
    let migrations = MigrationsServer::new(service.clone());
    let losses = LossesServer::new(service.clone());
    let shares = SharesServer::new(service.clone());
    let snapshots = SnapshotsServer::new(service);
    let peer = PeerServer::new(peer::PeerService(handles.clone()))
        .max_decoding_message_size(MAX_STATE)
        .max_encoding_message_size(MAX_STATE);
    let of_this_cluster = peer::of_this_cluster(node.config.cluster, node.meta.clone());
    let salvage = SalvageServer::new(salvage::SalvageService {
        node: node.clone(),
        pools: handles.pools.clone(),
    });
    let recovery = RecoveryServer::new(recovery_service::RecoveryService {
        recovery: handles.recovery.clone(),
    });
    let pools = PoolsServer::new(pool_service::PoolService {
        node: node.clone(),
        pools: handles.pools.clone(),
        attacher: handles.attacher.clone(),
    });
    Routes::default()
        .add_service(Allowed::new(Named::new(control, node.meta.clone()), node))
        .add_service(Allowed::new(Named::new(pools, node.meta.clone()), node))
        .add_service(Allowed::new(Named::new(snapshots, node.meta.clone()), node))
        .add_service(Allowed::new(Named::new(shares, node.meta.clone()), node))
        .add_service(Allowed::new(Named::new(migrations, node.meta.clone()), node))
        .add_service(Allowed::new(losses, node))
        .add_service(Allowed::new(transfer, node))
        .add_service(Allowed::new(salvage, node))
        .add_service(Allowed::new(recovery, node))
        .add_service(InterceptedService::new(Allowed::new(peer, node), of_this_cluster))
        .prepare()
}
