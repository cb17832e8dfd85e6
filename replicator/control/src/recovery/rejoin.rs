//! Notices that this node's Raft log cannot be trusted, and asks the leader for a new one.

use super::force::known_addresses;
use super::part::Recovery;
use super::probe::lineage;
use crate::pools::catalog;
use client::api::{EventKind, RejoinRequest};
use core::time::Duration;
use metadata::{Catalog, State, Suspension, Versions};
use runtime::sleep;
use std::sync::Arc;
use tonic::Status;

const REJOIN_TIMEOUT: Duration = Duration::from_secs(10);
const REJOIN_BACKOFF: Duration = Duration::from_millis(300);
/// The index of the first entry after the bootstrap snapshot.
const FIRST_ENTRY: u64 = 2;

/// Tells Raft how far this node had come according to its pools. Call it before any Raft message is
/// received.
pub(crate) async fn check_log_against_pool(recovery: &Recovery) {
    // Only an unused pool shows that a node without a log is new. A node without a pool
    // therefore gets even its first log from the leader.
    let applied =
        catalog::newest(&recovery.pools).await.map_or(FIRST_ENTRY, |catalog| catalog.applied);
    recovery.node.meta.expect_index(applied).await;
}

/// Logs an event whenever this node halts.
pub(super) async fn report_halts(recovery: Arc<Recovery>) {
    let node = &recovery.node;
    let mut status = node.meta.watch_status();
    loop {
        let halted = status.wait_for(|raft| raft.halted.is_some()).await;
        let Ok(Some(cause)) = halted.map(|raft| raft.halted.clone()) else { return };
        let message = format!("this node has left Raft, and keeps serving its devices: {cause}");
        node.events.local(EventKind::RaftHalted, None, None, &message);
        let _ = status.wait_for(|raft| raft.halted.is_none()).await;
    }
}

/// Whenever this node is suspended, tries to rejoin until it succeeds.
pub(super) async fn rejoin_when_suspended(recovery: Arc<Recovery>) {
    let mut status = recovery.node.meta.watch_status();
    let mut logged = String::new();
    loop {
        let suspended =
            status.wait_for(|raft| raft.suspended.is_some()).await.map(|raft| raft.suspended);
        let Ok(Some(reason)) = suspended else { return };
        match rejoin(&recovery, reason).await {
            Ok(()) => {
                tracing::info!(%reason, "this node has rejoined the cluster with a new Raft log")
            }
            Err(error) if error.message() == logged => {}
            Err(error) => {
                logged = error.message().to_owned();
                tracing::warn!(%reason, error = logged, "this node takes no part in Raft and cannot rejoin yet; see `holdfast status`");
            }
        }
        sleep(REJOIN_BACKOFF).await;
    }
}

async fn rejoin(recovery: &Recovery, reason: Suspension) -> Result<(), Status> {
    let node = &recovery.node;
    let catalogs = catalog::all(&recovery.pools).await;
    let positions: Vec<_> = catalogs.iter().map(Catalog::position).collect();
    let own_state = node.meta.state();
    let last_index = node.meta.raft_status().last_index;
    let may_rewind =
        catalogs.iter().all(|catalog| policy::catalog::may_rewind(&own_state, last_index, catalog));
    let request = RejoinRequest {
        catalogs: metadata::encode(&positions).map_err(codec_status)?,
        may_rewind,
        info: metadata::encode(&recovery.pools.node_info()).map_err(codec_status)?,
        term: node.meta.raft_status().term,
        generation: lineage(recovery).await.generation(),
        rolled_back: reason == Suspension::RolledBack,
    };
    // The leader may be a node that only the catalog or the leader's own messages name.
    let nodes =
        catalogs.into_iter().max_by_key(|catalog| catalog.applied).unwrap_or_default().nodes;
    let addresses = known_addresses(node, &nodes).into_iter();
    let client = node.client_at(node.config.control_address, REJOIN_TIMEOUT);
    client.set_endpoints(addresses.map(|(_, at)| client::Endpoint::Tcp(at)).collect());
    let answer = client.rejoin(request).await.map_err(|error| {
        recovery.identities.observe(&error);
        error.to_status()
    })?;
    Versions::SUPPORTED
        .check_encoded(&answer.state)
        .map_err(|error| Status::failed_precondition(error.to_string()))?;
    let state: State = metadata::decode(&answer.state).map_err(codec_status)?;
    let rewindable = if may_rewind { positions.as_slice() } else { &[] };
    catalog::rewind(&recovery.pools, rewindable, &state.position()).await?;
    node.meta.reset(state).await.map_err(|error| Status::unavailable(error.to_string()))
}

fn codec_status(error: metadata::CodecError) -> Status {
    Status::internal(error.to_string())
}
