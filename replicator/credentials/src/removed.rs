//! The nodes that were removed from the cluster. Their certificates may still be valid, but are no
//! longer accepted.

use core::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};
use types::NodeId;

/// The set of removed nodes, shared by the threads of a process.
#[derive(Debug, Default)]
pub struct RemovedNodes {
    version: AtomicU64,
    nodes: Mutex<BTreeSet<NodeId>>,
}

impl RemovedNodes {
    fn lock(&self) -> MutexGuard<'_, BTreeSet<NodeId>> {
        self.nodes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Stops accepting the certificates of exactly these nodes. Only a forced recovery undoes a removal.
    pub fn replace(&self, removed: BTreeSet<NodeId>) {
        let mut nodes = self.lock();
        if *nodes != removed {
            *nodes = removed;
            self.version.fetch_add(1, SeqCst);
        }
    }

    /// Whether the cluster has removed `node`.
    pub fn contains(&self, node: NodeId) -> bool {
        self.lock().contains(&node)
    }

    /// Increases with each change, which tells the caller to check its open connections again.
    /// Takes no lock.
    pub fn version(&self) -> u64 {
        self.version.load(SeqCst)
    }
}
