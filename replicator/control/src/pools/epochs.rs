//! Keeps new epochs away from a pool that may be newer than the cluster's log (R32).
//!
//! A quorum with old logs may list a stale replica as in sync, and would resync a newer one from it.
//! An engine that has already sealed its replicas is not affected.

use super::catalog;
use super::disks::{Disk, may_be_ahead};
use crate::node::Node;
use store::Admin;

/// Follows this node's suspension, forever.
pub(super) async fn run(node: &Node, disk: &Disk) {
    let mut status = node.meta.watch_status();
    let mut view = disk.watch();
    loop {
        view.borrow_and_update();
        let suspended = status.borrow_and_update().suspended;
        // A closed pool is compared when it is opened.
        if let Ok(contents) = catalog::read(disk).await {
            let refuse = may_be_ahead(&node.meta, &contents.catalog.position()).await;
            let _ = disk.data.admin(Admin::RefuseNewEpochs(refuse)).await;
        }
        tokio::select! {
            biased;
            _ = view.changed() => {}
            changed = status.wait_for(|raft| raft.suspended != suspended) => if changed.is_err() { return },
        }
    }
}
