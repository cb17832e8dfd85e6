//! Waiting for a volume that a live node has: one that is just leaving it is worth it, one that is simply in use is not.
//! Only the node that has it can tell; nobody's turn is taken meanwhile.

use super::begin::attach_now;
use super::leave::search;
use crate::control::attachments::On;
use crate::control::device::Frontend;
use crate::control::node::{Node, peer};
use client::api;
use core::time::Duration;
use encryption::DataKey;
use hostio::users::{Use, User, describe};
use std::sync::Arc;
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};
use types::{NodeId, VolumeId};

/// For a volume that its node is detaching, or writing out after the last unmount.
const LEAVING: Duration = Duration::from_secs(60);
/// For one that a pod has: it may be ending, with Kubernetes' 30 s of grace.
const PUBLISHED: Duration = Duration::from_secs(35);
/// For one that nobody has but its node: kubelet is about to give it back, or to give it to a pod.
const IDLE: Duration = Duration::from_secs(5);

/// How long the node may take to tell.
const ASK: Duration = Duration::from_secs(3);
/// How often it is asked.
const AGAIN: Duration = Duration::from_secs(5);

/// Attaches `volume` here and returns once the device works; without a `frontend`, with the kernel
/// device that this node chose. Waits for another live node that has it as long as that is worth it, at most `patience`.
/// Idempotent.
pub(in crate::control) async fn attach(
    node: &Arc<Node>,
    volume: VolumeId,
    frontend: Option<Frontend>,
    key: Option<DataKey>,
    patience: Duration,
) -> Result<api::Attachment, Status> {
    let begun = Instant::now();
    loop {
        let refused = match attach_now(node, volume, frontend, key.clone()).await {
            Err(status) if status.code() == Code::FailedPrecondition => status,
            done => return done,
        };
        let Some(holder) = holder(node, volume) else { return Err(refused) };
        tokio::select! {
            () = left_by(node, volume, holder) => {}
            users = not_worth_it(node, volume, holder, begun, patience) => {
                let message = format!("{}; on that node {users}", refused.message());
                return Err(Status::failed_precondition(message));
            }
        }
    }
}

/// Completes when waiting for `holder` is not worth it (any more), with what it says of who uses the volume there.
async fn not_worth_it(
    node: &Node,
    volume: VolumeId,
    holder: NodeId,
    begun: Instant,
    patience: Duration,
) -> String {
    loop {
        let api::YieldVolumeResponse { worth_seconds, users } = ask(node, volume, holder).await;
        let worth = patience.min(Duration::from_secs(worth_seconds.into()));
        let left = worth.saturating_sub(begun.elapsed());
        if left.is_zero() {
            return users;
        }
        tracing::info!(node = %node.config.node, %volume, %holder, users, "attach waits for a live node");
        sleep(left.min(AGAIN)).await;
    }
}

/// The other live node that has `volume` for itself.
fn holder(node: &Node, volume: VolumeId) -> Option<NodeId> {
    let state = node.meta.state();
    let record = state.volumes.get(&volume).filter(|record| !record.internal)?;
    let holder = record.attachment.holder()?;
    (holder != node.config.node && !state.is_lost(holder)).then_some(holder)
}

/// Completes when `at` does not have the volume any more, or is lost.
async fn left_by(node: &Node, volume: VolumeId, at: NodeId) {
    let mut applied = node.meta.watch();
    loop {
        applied.borrow_and_update();
        if holder(node, volume) != Some(at) {
            return;
        }
        if applied.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

async fn ask(node: &Node, volume: VolumeId, holder: NodeId) -> api::YieldVolumeResponse {
    let answer = match peer(node, holder, ASK) {
        Ok(peer) => peer.yield_volume(&volume.to_string()).await.map_err(|e| e.to_string()),
        Err(status) => Err(status.message().to_owned()),
    };
    answer.unwrap_or_else(|error| api::YieldVolumeResponse {
        // Perhaps it is about to be called lost.
        worth_seconds: seconds(IDLE),
        users: format!("nobody says who uses it: {error}"),
    })
}

fn seconds(duration: Duration) -> u32 {
    u32::try_from(duration.as_secs()).unwrap_or(u32::MAX)
}

/// What this node, which may have `volume`, tells another one that wants it.
pub(in crate::control) async fn outlook(node: &Node, volume: VolumeId) -> api::YieldVolumeResponse {
    let answer =
        |worth, users: String| api::YieldVolumeResponse { worth_seconds: seconds(worth), users };
    let device = node.attachments.inner().get(&volume).and_then(|local| local.device.clone());
    let running = node.attachments.running(volume);
    if running == Some(On::Request) {
        return answer(LEAVING, "it is being attached, or detached".to_owned());
    }
    let Some(device) = device else { return answer(IDLE, "nobody uses it".to_owned()) };
    let users = match device.path() {
        Some(path) => search(path).await,
        None => return answer(IDLE, "it has no kernel device".to_owned()),
    };
    let mounts =
        users.iter().filter(|user| matches!(user.what, Use::Mount { here: true, .. })).count();
    let of_pod = |user: &User| user.by.as_ref().is_some_and(|process| process.owner.is_some());
    if mounts > 1 || users.iter().any(of_pod) {
        return answer(PUBLISHED, describe(&users));
    }
    if users.is_empty() {
        if device.in_use().await {
            return answer(LEAVING, "it is being written out".to_owned());
        }
        return answer(IDLE, "nobody uses it".to_owned());
    }
    answer(IDLE, describe(&users))
}
