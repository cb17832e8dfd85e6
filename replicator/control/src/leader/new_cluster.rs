//! Raises a new cluster to the newest version. It has never run an older release, so there is
//! nothing to roll back to (R33).

use crate::node::Node;
use core::time::Duration;
use metadata::{Command, Lineage};
use runtime::{Instant, sleep};
use std::sync::Arc;

const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_BACKOFF: Duration = Duration::from_millis(200);

/// Does nothing unless the cluster's first event happens while this daemon runs, and it is or becomes the
/// leader.
pub(super) async fn finalize(node: Arc<Node>) {
    let started = Instant::now();
    let mut applied = node.meta.watch();
    drop(applied.wait_for(|_| node.meta.state().last_event > 0).await);
    let first = node.meta.state().events.get(&1).map(|event| Duration::from_millis(event.unix_ms));
    let age = first.and_then(|first| crate::clock::unix_time().checked_sub(first));
    if age.is_none_or(|age| age > started.elapsed()) {
        return;
    }
    let newest = node.config.build.versions.newest;
    while applied.wait_for(|_| node.meta.state().attainable_version() >= newest).await.is_ok() {
        let state = node.meta.state();
        if state.version >= newest || state.lineage != Lineage::default() {
            return;
        }
        // A node has no right to finalize an upgrade, so it cannot ask another one.
        if node.meta.raft_status().leader == Some(node.config.node) {
            let finalize = Command::FinalizeUpgrade { version: newest };
            if let Err(error) = node.proposer.decide(finalize, COMMAND_TIMEOUT).await {
                tracing::debug!(%error, "cannot raise the version of the new cluster yet");
            }
        }
        sleep(RETRY_BACKOFF).await;
    }
}
