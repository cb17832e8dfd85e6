//! Helpers shared by the security tests.

use anyhow::Result;
use client::api::{ClusterView, CreateVolumeRequest, Event, Volume};
use client::credentials::{Credentials, TlsIdentity};
use client::{Client, Endpoint};
use e2e::{Stamped, Stamper, TestLab, differing_blocks, eventually, in_namespace, in_sync};
use serde_json::Value;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use types::{EngineInstance, Epoch, NodeId, Process};
use wire::{Frame, Hello, Request, Role};

/// How long to wait for a response that must not come.
const REFUSAL_TIMEOUT: Duration = Duration::from_millis(500);

pub fn parse_credentials(pem: &str) -> Credentials {
    Credentials::fixed(TlsIdentity::parse(pem).unwrap())
}

pub fn text(path: impl AsRef<Path>) -> String {
    std::fs::read_to_string(path).unwrap()
}

/// Runs `what` in the lab's hub namespace, where the nodes' addresses are reachable.
pub fn in_hub<T: Send + 'static>(
    lab: &TestLab,
    what: impl AsyncFnOnce() -> Result<T> + Send + 'static,
) -> T {
    let run = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(what())
    };
    in_namespace(&lab.layout.hub(), run).unwrap()
}

pub fn tcp_client(credentials: Option<Credentials>, address: SocketAddr) -> Client {
    Client::of(vec![Endpoint::Tcp(address)]).with_credentials(credentials)
}

/// Whether `node` refuses a client with these credentials.
pub fn is_refused(lab: &TestLab, node: u64, credentials: Option<Credentials>) -> bool {
    let client =
        tcp_client(credentials, lab.layout.control_address(node)).with_deadline(REFUSAL_TIMEOUT);
    in_hub(lab, async move || Ok(client.get_node().await.is_err()))
}

/// Runs `holdfast --json ARGS` in the hub namespace and parses its output.
pub fn holdfast(lab: &TestLab, args: &str) -> Result<Value> {
    let program = lab.programs.join(lab::daemons::HOLDFAST);
    let variables = lab.variables().map(|(name, value)| format!("{name}={value}")).join(" ");
    let line = format!("{variables} {} --json {args}", program.display());
    let run = move || lab::exec::run("env", &line.split_whitespace().collect::<Vec<_>>());
    Ok(serde_json::from_str(&in_namespace(&lab.layout.hub(), run)?)?)
}

/// The hello with which `node` opens the replica of `volume` on node 1 as a snapshot reader. That
/// role needs no epoch.
pub fn hello(lab: &TestLab, volume: &Volume, node: u64) -> Result<Hello> {
    let replica = volume.replicas.iter().find(|replica| replica.node == 1).unwrap();
    Ok(Hello {
        cluster: lab.cluster.parse()?,
        to: NodeId(1),
        pool: replica.pool_id.parse()?,
        volume: volume.volume_id.parse()?,
        replica: replica.replica_id.parse()?,
        incarnation: replica.incarnation.parse()?,
        sealed: Epoch(0),
        epoch: Epoch(1),
        instance: EngineInstance::default(),
        process: Process { node: NodeId(node), ..Process::default() },
        role: Role::Reader,
    })
}

/// The first bytes of a session.
pub fn greeting(hello: Hello) -> Vec<u8> {
    let mut bytes = Vec::new();
    for frame in [Frame::Hello(hello), Frame::Request { seq: 1, request: Request::Seal }] {
        let encoded = wire::encode(&frame);
        bytes.extend(encoded.header);
        bytes.extend(encoded.payload.iter().flat_map(|payload| payload.as_slice()));
    }
    bytes
}

/// Waits until all nodes of a new cluster have its newest version, with which they lose their former rights.
pub async fn wait_until_finalized(lab: &TestLab) {
    for node in 1..=lab.nodes {
        let is_finalized = async || {
            let own_view = lab.local_client(node)?.view_cluster(ClusterView::Members).await?;
            Ok(own_view.version == metadata::Versions::SUPPORTED.newest.0)
        };
        eventually("the newest cluster version", is_finalized).await.unwrap();
    }
}

/// Waits until node 1 has an event of this kind whose message contains `text`.
pub async fn wait_for_event(lab: &TestLab, kind: client::api::EventKind, words: &str) {
    let mut events = lab.local_client(1).unwrap().watch_events(0, "").await.unwrap();
    let wanted = |event: Event| event.kind() == kind && event.message.contains(words);
    let told = async { while !wanted(events.message().await.unwrap().unwrap()) {} };
    tokio::time::timeout(e2e::TIMEOUT, told).await.expect(words);
}

/// A volume under continuous write load from node 1.
pub struct Load {
    pub id: String,
    pub device: PathBuf,
    stamper: Stamper,
}

impl Load {
    /// Starts the load on a new volume, preferably with replicas on `nodes`.
    pub async fn start(lab: &TestLab, nodes: [u64; 2]) -> Self {
        let request = CreateVolumeRequest {
            name: format!("on-{}-{}", nodes[0], nodes[1]),
            size_bytes: 16 << 20,
            repl: 2,
            preferred_nodes: nodes.into(),
            ..CreateVolumeRequest::default()
        };
        let id = lab.client(1).unwrap().create_volume(request).await.unwrap().volume_id;
        let device = PathBuf::from(
            lab.local_client(1).unwrap().attach_volume(&id, "").await.unwrap().device,
        );
        Self { stamper: Stamper::start(&device, 1024, Stamped::default()).unwrap(), id, device }
    }

    /// Waits until writes make progress and both replicas are in sync.
    pub async fn wait_for_progress(&self, lab: &TestLab) {
        let before = self.stamper.writes();
        eventually("writes", async || Ok(self.stamper.writes() > before + 64)).await.unwrap();
        in_sync(lab, 1, &self.id).await.unwrap();
    }

    /// Checks that no write failed and that both replicas contain all writes.
    pub async fn end(self, lab: &TestLab) -> Stamped {
        self.wait_for_progress(lab).await;
        let stamped = self.stamper.stop().unwrap();
        assert_eq!(stamped.error, None);
        println!("the longest write took {} ms", stamped.longest_stall_ms);
        stamped.check(&self.device).unwrap();
        let engine = lab.local_client(1).unwrap();
        assert_eq!(differing_blocks(lab, 1, &engine, &self.id, 2).await.unwrap(), 0);
        engine.detach_volume(&self.id).await.unwrap();
        stamped
    }
}
