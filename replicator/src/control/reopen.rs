//! Reopens this node's pool after a disk error (R13). The timing is in [`policy::reopen`].

use super::node::Node;
use client::api::EventKind;
use core::time::Duration;
use std::sync::Arc;
use store::Admin;
use tokio::time::{sleep, timeout};

/// How often an open pool's disk is read, so that its failure is noticed without other I/O.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);
/// Timeout of one attempt to learn the current state from the leader.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// Keeps the pool open, forever.
pub(super) async fn run(node: Arc<Node>) {
    if node.config.pool.is_none() {
        return;
    }
    let mut view = node.disk.watch();
    loop {
        while timeout(PROBE_INTERVAL, view.wait_for(|view| view.closed.is_some())).await.is_err() {
            // A failure closes the pool, which ends this loop.
            let _ = node.data.admin(Admin::Probe).await;
        }
        let message = format!(
            "the pool is closed, and is reopened as soon as its disk works: {}",
            node.disk.view().error
        );
        node.events.local(EventKind::PoolClosed, None, None, &message);
        while node.disk.view().closed.is_some() {
            sleep(node.disk.view().backoff()).await;
            let _device = node.disk.lock().await;
            if attempt(&node).await {
                break;
            }
        }
    }
}

/// Tries once to open a closed pool, and returns whether it did. The caller holds the disk's lock.
pub(super) async fn attempt(node: &Node) -> bool {
    let opened = node.disk.reopen(&node.config, &node.meta.state(), &node.data).await;
    if opened {
        node.events.local(EventKind::PoolReopened, None, None, "the pool is open again");
    }
    opened
}

/// Completes with the pool's error if the leader confirms that this node has never had a pool, so
/// that its configuration must be wrong. A node without metadata cannot know that at start-up.
pub(super) async fn never_had_pool(node: &Node) -> String {
    while node.config.pool.is_some() && node.pool().is_none() {
        if node.proposer.catch_up(CATCH_UP_TIMEOUT).await.is_ok() && node.pool().is_none() {
            return node.disk.view().error;
        }
        sleep(node.disk.view().backoff()).await;
    }
    core::future::pending().await
}
