//! Waits for a volume that is attached to another node that is up. Waiting pays off if that node is
//! about to release the volume, but not if the volume is simply in use. Only that node can tell
//! which. The volume's local lock is not held while waiting.

use super::begin::attach_now;
use super::device::Frontend;
use super::operations::Origin;
use super::part::Attacher;
use crate::node::Node;
use client::api;
use core::time::Duration;
use encryption::DataKey;
use hostio::users::{Use, User, describe};
use runtime::{Instant, sleep};
use std::sync::Arc;
use tonic::{Code, Status};
use types::{NodeId, VolumeId};

/// Suggested wait while the node is detaching the volume, or flushing it after the last unmount.
const DETACHING_WAIT: Duration = Duration::from_secs(60);
/// Suggested wait while a pod uses the volume: the pod may be terminating, with Kubernetes' 30 s of
/// grace.
const PUBLISHED_WAIT: Duration = Duration::from_secs(35);
/// Suggested wait while no pod uses the volume: the kubelet is about to unstage or publish it.
const UNUSED_WAIT: Duration = Duration::from_secs(5);

/// Deadline of one YieldVolume call.
const YIELD_TIMEOUT: Duration = Duration::from_secs(3);
const YIELD_INTERVAL: Duration = Duration::from_secs(5);

/// Attaches `volume` here and returns once the device works. Without a `frontend`, uses this node's
/// default. If the volume is attached to another node, waits as long as that node suggests, and at
/// most `max_wait`. Idempotent.
pub(crate) async fn attach(
    attacher: &Arc<Attacher>,
    volume: VolumeId,
    frontend: Option<Frontend>,
    key: Option<DataKey>,
    max_wait: Duration,
) -> Result<api::Attachment, Status> {
    let begun = Instant::now();
    loop {
        let refused = match attach_now(attacher, volume, frontend, key.clone()).await {
            Err(status) if status.code() == Code::FailedPrecondition => status,
            done => return done,
        };
        let Some(attached_node) = attached_node(&attacher.node, volume) else {
            return Err(refused);
        };
        tokio::select! {
            biased;
            () = left_by(&attacher.node, volume, attached_node) => {}
            users = wait_expired(&attacher.node, volume, attached_node, begun, max_wait) => {
                let message = format!("{}; on that node {users}", refused.message());
                return Err(Status::failed_precondition(message));
            }
        }
    }
}

/// Completes when the wait that `attached_node` suggests, or `max_wait`, has passed. Returns its
/// description of the volume's users.
async fn wait_expired(
    node: &Node,
    volume: VolumeId,
    attached_node: NodeId,
    begun: Instant,
    max_wait: Duration,
) -> String {
    loop {
        let api::YieldVolumeResponse { suggested_wait_seconds, users } =
            ask_for(node, volume, attached_node).await;
        let wait = max_wait.min(Duration::from_secs(suggested_wait_seconds.into()));
        let left = wait.saturating_sub(begun.elapsed());
        if left.is_zero() {
            return users;
        }
        tracing::info!(node = %node.config.node, %volume, %attached_node, users, "waiting for the attached node to release the volume");
        sleep(left.min(YIELD_INTERVAL)).await;
    }
}

/// The other node that `volume` is attached to, if it is not down and the attachment is not
/// internal.
fn attached_node(node: &Node, volume: VolumeId) -> Option<NodeId> {
    let state = node.meta.state();
    let record = state.volumes.get(&volume).filter(|record| !record.internal)?;
    let attached_node = record.attachment.attached_node()?;
    (attached_node != node.config.node && !state.is_down(attached_node)).then_some(attached_node)
}

/// Completes when the volume is no longer attached to `at`, or `at` is down.
async fn left_by(node: &Node, volume: VolumeId, at: NodeId) {
    let mut applied = node.meta.watch();
    loop {
        applied.borrow_and_update();
        if attached_node(node, volume) != Some(at) {
            return;
        }
        if applied.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

/// Asks `attached_node` for the volume, and learns who uses it.
pub(crate) async fn ask_for(
    node: &Node,
    volume: VolumeId,
    attached_node: NodeId,
) -> api::YieldVolumeResponse {
    let answer = match node.peer(attached_node, YIELD_TIMEOUT) {
        Ok(peer) => peer.yield_volume(&volume.to_string()).await.map_err(|e| e.to_string()),
        Err(status) => Err(status.message().to_owned()),
    };
    answer.unwrap_or_else(|error| api::YieldVolumeResponse {
        // The node may be about to be marked down.
        suggested_wait_seconds: seconds(UNUSED_WAIT),
        users: format!("its users are unknown: {error}"),
    })
}

fn seconds(duration: Duration) -> u32 {
    u32::try_from(duration.as_secs()).unwrap_or(u32::MAX)
}

/// The response to another node that wants to attach `volume`.
pub(crate) async fn yield_response(
    attacher: &Attacher,
    volume: VolumeId,
) -> api::YieldVolumeResponse {
    let answer = |wait, users: String| api::YieldVolumeResponse {
        suggested_wait_seconds: seconds(wait),
        users,
    };
    let device = attacher.attachments.device(volume);
    let running = attacher.operations.running(volume);
    if running == Some(Origin::Request) {
        return answer(DETACHING_WAIT, "it is being attached or detached".to_owned());
    }
    let Some(device) = device else { return answer(UNUSED_WAIT, "it is not in use".to_owned()) };
    if device.path().is_none() {
        return answer(UNUSED_WAIT, "it has no kernel device".to_owned());
    }
    let users = device.users().await;
    let mounts =
        users.iter().filter(|user| matches!(user.what, Use::Mount { here: true, .. })).count();
    let of_pod = |user: &User| user.by.as_ref().is_some_and(|process| process.owner.is_some());
    if mounts > 1 || users.iter().any(of_pod) {
        return answer(PUBLISHED_WAIT, describe(&users));
    }
    if users.is_empty() {
        if device.in_use().await {
            return answer(DETACHING_WAIT, "it is being flushed".to_owned());
        }
        return answer(UNUSED_WAIT, "it is not in use".to_owned());
    }
    answer(UNUSED_WAIT, describe(&users))
}
