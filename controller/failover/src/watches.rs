//! The watches of Kubernetes' nodes, PersistentVolumes and pods, on an API server that is up.

use crate::api_servers::ApiServers;
use crate::observe::Observed;
use core::net::IpAddr;
use k8s::{Cache, ClaimView, Claims, Kubernetes, NodeView, PodView};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::task::JoinSet;

/// The watches end when this is dropped.
pub struct Watches {
    /// The name of this node.
    here: String,
    servers: ApiServers,
    /// The addresses of the nodes that were down at the last observation.
    down: BTreeSet<IpAddr>,
    pub nodes: Cache<NodeView>,
    claims: Cache<ClaimView>,
    /// The claims by namespace and name, as of `indexed_version` of their cache.
    index: Arc<Claims>,
    indexed_version: u64,
    /// `None` if pods are not watched.
    pods: Option<Cache<PodView>>,
    tasks: JoinSet<()>,
}

impl Watches {
    /// Watches nodes and volumes. `here` is the name of this node.
    pub fn without_pods(kubernetes: Kubernetes, here: String) -> Self {
        Self::start(kubernetes, here, None)
    }

    /// Also watches the pods of all nodes.
    pub fn with_pods(kubernetes: Kubernetes, here: String) -> Self {
        Self::start(kubernetes, here, Some(Cache::default()))
    }

    fn start(kubernetes: Kubernetes, here: String, pods: Option<Cache<PodView>>) -> Self {
        let mut watches = Self {
            here,
            servers: ApiServers::start(kubernetes),
            down: BTreeSet::new(),
            nodes: Cache::default(),
            claims: Cache::default(),
            index: Arc::default(),
            indexed_version: 0,
            pods,
            tasks: JoinSet::new(),
        };
        watches.restart();
        watches
    }

    /// The client of the API server that the watches use.
    pub fn kubernetes(&self) -> &Kubernetes {
        self.servers.client()
    }

    /// Leaves the API server if it is on a node that `observed` shows as down.
    pub fn avoid_down_nodes(&mut self, observed: &Observed) {
        let nodes = observed.down_nodes().filter_map(|name| observed.nodes.get(name));
        self.down = nodes.flat_map(|node| &node.addresses).copied().collect();
        self.choose_server();
    }

    /// Leaves the API server if it no longer answers, or if the one on this node does again.
    pub fn choose_server(&mut self) {
        let own = self.nodes.get(&self.here).unwrap_or_default().addresses;
        if self.servers.choose(&own, &self.down) {
            self.restart();
        }
    }

    /// Replaces all connections. Behind a virtual address, they may lead to a server that is gone.
    pub fn reconnect(&mut self) {
        self.servers.reconnect();
        self.restart();
    }

    /// Replaces the watches. The caches keep their content until the new lists are complete.
    fn restart(&mut self) {
        let kubernetes = self.servers.client();
        self.tasks = JoinSet::new();
        self.tasks.spawn(kubernetes.clone().watch_nodes(self.nodes.clone()));
        self.tasks.spawn(kubernetes.clone().watch_claims(self.claims.clone()));
        if let Some(pods) = &self.pods {
            self.tasks.spawn(kubernetes.clone().watch_scheduled_pods(pods.clone()));
        }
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

    /// The pods of each of `nodes`. `None` until Kubernetes has listed them.
    pub fn pods_on(&self, nodes: &BTreeSet<String>) -> Option<BTreeMap<String, Vec<PodView>>> {
        let mut by_node = BTreeMap::from_iter(nodes.iter().map(|node| (node.clone(), Vec::new())));
        if nodes.is_empty() {
            return Some(by_node);
        }
        for pod in self.pods.as_ref()?.matching(|pod| nodes.contains(&pod.node))? {
            by_node.entry(pod.node.clone()).or_default().push(pod);
        }
        Some(by_node)
    }
}
