//! The watches of Kubernetes' nodes and PersistentVolumes.

use k8s::{Cache, ClaimView, Claims, Kubernetes, NodeView};
use std::sync::Arc;
use tokio::task::JoinSet;

/// The watches end when this is dropped.
#[derive(Default)]
pub struct Watches {
    pub nodes: Cache<NodeView>,
    claims: Cache<ClaimView>,
    /// The claims by namespace and name, as of `indexed_version` of their cache.
    index: Arc<Claims>,
    indexed_version: u64,
    tasks: JoinSet<()>,
}

impl Watches {
    /// Replaces the watches. The caches keep their content until the new lists are complete.
    pub fn restart(&mut self, kubernetes: &Kubernetes) {
        self.tasks = JoinSet::new();
        self.tasks.spawn(kubernetes.clone().watch_nodes(self.nodes.clone()));
        self.tasks.spawn(kubernetes.clone().watch_claims(self.claims.clone()));
    }

    /// The bound claims; `None` until Kubernetes has listed them.
    pub fn claims(&mut self) -> Option<Arc<Claims>> {
        let version = self.claims.version();
        if version == 0 || version != self.indexed_version {
            let claims = self.claims.all()?.into_values();
            let entries =
                claims.map(|claim| ((claim.namespace.clone(), claim.name.clone()), claim));
            self.index = Arc::new(entries.collect());
            self.indexed_version = version;
        }
        Some(Arc::clone(&self.index))
    }
}
