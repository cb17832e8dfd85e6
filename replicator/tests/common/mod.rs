//! Shared fixtures for the daemon's integration tests.

pub mod data_nodes;
pub mod nbd;

use client::Client;
use client::api::CreateVolumeRequest;
use replicator::config::{Config, PeerSetting, Settings};
use replicator::daemon::{self, DaemonError};
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use types::{ClusterId, PoolId};
use uuid::Uuid;

/// Only ends a hung test. No test may depend on how long a step takes.
pub const HANG_TIMEOUT: Duration = Duration::from_secs(120);

/// Runs a daemon, retrying while a killed predecessor still has its locks or ports.
pub async fn serve(config: Config, stopped: watch::Receiver<bool>) -> Result<(), DaemonError> {
    let begin = Instant::now();
    loop {
        match daemon::serve(config.clone(), stopped.clone()).await {
            Err(error)
                if error.to_string().contains("in use") && begin.elapsed() < HANG_TIMEOUT =>
            {
                sleep(Duration::from_millis(50)).await;
            }
            result => return result,
        }
    }
}

/// A daemon of a [`Cluster`].
pub struct Node {
    pub settings: Settings,
    pub socket: PathBuf,
    running: Option<(Runtime, JoinHandle<()>, watch::Sender<bool>)>,
}

impl Node {
    /// Copies the data directory and the pool, as a snapshot of the machine would, and gives the
    /// copy other addresses. The daemon must not be writing.
    pub fn copy(&self) -> Self {
        let home = self.socket.parent().unwrap();
        let new_home = home.with_extension("copy");
        let copied = Command::new("cp").arg("-a").arg(home).arg(&new_home).status().unwrap();
        assert!(copied.success());
        let [control, data] = addresses();
        let socket = new_home.join("c.sock");
        let mut settings = Settings {
            data_dir: Some(new_home.join("data")),
            control_socket: Some(socket.clone()),
            pool: Some(new_home.join("pool")),
            ..self.settings.clone()
        };
        move_to(&mut settings, [control, data]);
        Self { settings, socket, running: None }
    }

    /// Starts the daemon on its own runtime, so that [`Self::kill`] can end all its tasks at once.
    pub fn start(&mut self) {
        self.start_with(|_| {});
    }

    /// Starts the daemon after a `change` of its configuration that the settings would not accept.
    pub fn start_with(&mut self, change: impl FnOnce(&mut Config)) {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let (stop, stopped) = watch::channel(false);
        let mut config = self.settings.clone().check().unwrap();
        change(&mut config);
        let task = runtime.spawn(async move {
            if let Err(error) = serve(config, stopped).await {
                panic!("{error}");
            }
        });
        self.running = Some((runtime, task, stop));
    }

    /// Ends the daemon like SIGKILL: no notification, flush or close.
    pub fn kill(&mut self) {
        let (runtime, ..) = self.running.take().unwrap();
        runtime.shutdown_background();
    }

    /// Shuts the daemon down like SIGTERM.
    pub async fn stop(&mut self) {
        let (runtime, task, stop) = self.running.take().unwrap();
        stop.send(true).unwrap();
        task.await.unwrap();
        runtime.shutdown_background();
    }

    pub fn client(&self) -> Client {
        let endpoint = format!("unix://{}", self.socket.display());
        Client::new([endpoint]).unwrap().with_deadline(HANG_TIMEOUT)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if self.running.is_some() {
            self.kill();
        }
    }
}

/// Three daemons in one process, and more if added.
pub struct Cluster {
    pub nodes: Vec<Node>,
    pub id: String,
    /// The initial voters.
    peers: Vec<PeerSetting>,
    directory: TempDir,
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

/// Two free addresses, for control and data. They avoid the ephemeral ports (32,768 and up), where
/// an outgoing connection could take the port of a node that is briefly down.
pub fn addresses() -> [String; 2] {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    // Each test program has a loopback address of its own, for the same reason.
    let host = std::net::Ipv4Addr::from((127 << 24) | std::process::id());
    [(); 2].map(|()| {
        loop {
            let port = 20_000 + NEXT.fetch_add(1, Ordering::Relaxed) % 2_000;
            let address = format!("{host}:{port}");
            if TcpListener::bind(&address).is_ok() {
                return address;
            }
        }
    })
}

/// Changes a node's addresses in its own configuration only.
pub fn move_to(settings: &mut Settings, [control, data]: [String; 2]) {
    for peer in settings.peers.iter_mut().flatten() {
        if Some(peer.node) == settings.node {
            peer.control_address.clone_from(&control);
        }
    }
    settings.control_address = Some(control);
    settings.data_address = Some(data);
}

impl Cluster {
    pub async fn start() -> Self {
        Self::start_with(|_| {}).await
    }

    /// Starts a cluster, applying `change` to each node's settings.
    pub async fn start_with(change: impl Fn(&mut Settings)) -> Self {
        // Not /tmp: the pool needs direct I/O, which a tmpfs may not have.
        let directory = TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let id = Uuid::new_v4().to_string();
        let addresses = [(); 3].map(|()| addresses());
        let peers = addresses
            .iter()
            .zip(1..)
            .map(|([control, _], node)| PeerSetting { node, control_address: control.clone() })
            .collect();
        let mut cluster = Self { nodes: Vec::new(), id, peers, directory };
        for addresses in addresses {
            cluster.add(addresses);
        }
        cluster.nodes.iter_mut().for_each(|node| {
            change(&mut node.settings);
            node.start();
        });
        for node in 1..=3 {
            cluster.ready(node).await;
        }
        cluster
    }

    /// One more node, with a new pool; not started.
    pub fn add(&mut self, [control, data]: [String; 2]) {
        let node = self.nodes.len() + 1;
        let home = self.directory.path().join(format!("{node}"));
        std::fs::create_dir(&home).unwrap();
        let pool = home.join("pool");
        std::fs::File::create(&pool).unwrap().set_len(256 << 20).unwrap();
        let id: ClusterId = self.id.parse().unwrap();
        data::init_pool(&pool, id, PoolId(Uuid::new_v4()), false).unwrap();
        let socket = home.join("c.sock");
        let settings = Settings {
            node: Some(node as u64),
            cluster: Some(self.id.clone()),
            data_dir: Some(home.join("data")),
            control_address: Some(control),
            data_address: Some(data),
            control_socket: Some(socket.clone()),
            pool: Some(pool),
            peers: Some(self.peers.clone()),
            rebalance_pools: Some(false),
            rebalance_locality: Some(false),
            ..Settings::default()
        };
        self.nodes.push(Node { settings, socket, running: None });
    }

    /// Gives the initial voters new addresses in all configurations.
    pub fn readdress(&mut self) {
        for (peer, node) in self.peers.iter_mut().zip(&mut self.nodes) {
            let [control, data] = addresses();
            peer.control_address = control.clone();
            node.settings.control_address = Some(control);
            node.settings.data_address = Some(data);
        }
        for node in &mut self.nodes {
            node.settings.peers = Some(self.peers.clone());
        }
    }

    pub fn node(&mut self, node: usize) -> &mut Node {
        &mut self.nodes[node - 1]
    }

    pub fn client(&self, node: usize) -> Client {
        self.nodes[node - 1].client()
    }

    pub async fn ready(&self, node: usize) {
        let client = self.client(node);
        until("the node is ready", async || {
            client.get_node().await.is_ok_and(|node| node.ready).then_some(())
        })
        .await;
    }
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
