//! Shared fixtures for the daemon's integration tests.

pub mod data_nodes;
pub mod nbd;

use client::Client;
use client::api::{AddNodeRequest, CreateVolumeRequest, RecoverClusterRequest};
use credentials::Credentials;
use kit::daemon::Daemon;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;
use tempfile::TempDir;
use tokio::time::{Instant, sleep};
use types::{ClusterId, PoolId};
use uuid::Uuid;

/// Only ends a hung test. No test may depend on how long a step takes.
pub const HANG_TIMEOUT: Duration = Duration::from_secs(120);

/// Daemons of one cluster, each in a process of its own.
pub struct Cluster {
    pub nodes: Vec<Daemon>,
    pub id: ClusterId,
    /// Set in a cluster with TLS.
    pub administrator: Option<Credentials>,
    directory: TempDir,
}

/// Waits until the daemon exits with an error, and returns the last line of its log.
pub async fn failure_of(daemon: &mut Daemon) -> String {
    let status = until("the daemon exits", async || daemon.try_wait().unwrap()).await;
    assert_eq!(status.code(), Some(1));
    daemon.log().lines().last().unwrap().to_owned()
}

/// Creates a sparse file that is large enough for a pool.
pub fn create_blank_disk(path: &Path) {
    std::fs::File::create(path).unwrap().set_len(256 << 20).unwrap();
}

/// A request for a volume of `size` bytes with two replicas, one of them on node 1.
pub fn volume_of(name: &str, size: u64) -> CreateVolumeRequest {
    CreateVolumeRequest {
        name: name.to_owned(),
        size_bytes: size,
        repl: 2,
        preferred_nodes: vec![1],
        ..CreateVolumeRequest::default()
    }
}

impl Cluster {
    /// This many initial voters; not started.
    pub fn create(voters: usize) -> Self {
        // Not /tmp: the pool needs direct I/O, which a tmpfs may not have.
        let directory = TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let mut cluster = Self {
            nodes: Vec::new(),
            id: ClusterId(Uuid::new_v4()),
            administrator: None,
            directory,
        };
        for _ in 0..voters {
            cluster.add();
        }
        cluster.readdress();
        cluster
    }

    /// Starts three nodes.
    pub async fn start() -> Self {
        Self::start_with(3, |_| {}).await
    }

    /// Starts this many initial voters, applying `change` to each one's settings.
    pub async fn start_with(voters: usize, change: impl Fn(&mut Daemon)) -> Self {
        let mut cluster = Self::create(voters);
        for daemon in &mut cluster.nodes {
            change(daemon);
            daemon.start().unwrap();
        }
        for node in 1..=voters {
            cluster.ready(node).await;
        }
        cluster
    }

    /// One more node, with a new pool; not started.
    pub fn add(&mut self) -> &mut Daemon {
        let node = self.nodes.len() + 1;
        let home = self.directory.path().join(node.to_string());
        std::fs::create_dir(&home).unwrap();
        let program = env!("CARGO_BIN_EXE_replicator");
        let mut daemon = Daemon::new(program.as_ref(), &home, self.id, node as u64);
        create_blank_disk(&daemon.pool);
        data::init_pool(&daemon.pool, self.id, PoolId(Uuid::new_v4()), false).unwrap();
        daemon.set("rebalance-pools", false);
        daemon.set("rebalance-locality", false);
        if let Some(first) = self.nodes.first() {
            daemon.peers.clone_from(&first.peers);
        }
        self.nodes.push(daemon);
        self.node(node)
    }

    /// Has node 1 make a node from [`Self::add`] a member.
    pub async fn admit(&self, node: usize) {
        let control_address = self.nodes[node - 1].control_address.clone();
        let name = format!("node-{node}");
        let request = AddNodeRequest { node: node as u64, name, control_address };
        self.client(1).add_node(request).await.unwrap();
    }

    /// Gives all nodes new addresses, and lists them as initial voters in all configurations.
    pub fn readdress(&mut self) {
        let mut peers = BTreeMap::new();
        for daemon in &mut self.nodes {
            daemon.readdress();
            peers.insert(daemon.node, daemon.control_address.clone());
        }
        for daemon in &mut self.nodes {
            daemon.peers.clone_from(&peers);
        }
    }

    pub fn node(&mut self, node: usize) -> &mut Daemon {
        &mut self.nodes[node - 1]
    }

    pub fn client(&self, node: usize) -> Client {
        Client::new([self.nodes[node - 1].endpoint()])
            .unwrap()
            .with_credentials(self.administrator.clone())
            .with_deadline(HANG_TIMEOUT)
    }

    pub async fn ready(&self, node: usize) {
        let client = self.client(node);
        until("the node is ready", async || {
            client.get_node().await.is_ok_and(|node| node.ready).then_some(())
        })
        .await;
    }
}

/// Runs `holdfast cluster recover` until it succeeds.
pub async fn recover(client: &Client) {
    until("the cluster is recovered", async || {
        let preview = RecoverClusterRequest { user: "test".into(), ..Default::default() };
        let plan = client.recover_cluster(preview.clone()).await.ok()?;
        let request = RecoverClusterRequest { confirmed: Some(plan), ..preview };
        client.recover_cluster(request).await.ok()
    })
    .await;
}

/// Polls `ask` until it returns a value. `what` names the awaited state in the failure message.
pub async fn until<T>(what: &str, mut ask: impl AsyncFnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + HANG_TIMEOUT;
    loop {
        if let Some(answer) = ask().await {
            return answer;
        }
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        sleep(Duration::from_millis(50)).await;
    }
}
