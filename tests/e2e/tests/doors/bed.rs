//! What these tests share.

use anyhow::Result;
use client::api::{CreateVolumeRequest, Event, Volume};
use client::credentials::{Credentials, Present};
use client::{Client, Endpoint};
use e2e::{Stamped, Stamper, TestLab, compared, eventually, in_namespace, in_sync};
use serde_json::Value;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use types::{EngineInstance, Epoch, NodeId, Process};
use wire::{Frame, Hello, Request, Role};

/// How long an answer is waited for that must not come.
const PATIENCE: Duration = Duration::from_millis(500);

pub fn of(pem: &str) -> Credentials {
    Credentials::fixed(Present::parse(pem).unwrap())
}

pub fn text(path: impl AsRef<Path>) -> String {
    std::fs::read_to_string(path).unwrap()
}

/// Runs `what` where the nodes' addresses exist.
pub fn outside<T: Send + 'static>(
    lab: &TestLab,
    what: impl AsyncFnOnce() -> Result<T> + Send + 'static,
) -> T {
    let run = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(what())
    };
    in_namespace(&lab.layout.hub(), run).unwrap()
}

pub fn ask(credentials: Option<Credentials>, address: SocketAddr) -> Client {
    Client::of(vec![Endpoint::Tcp(address)]).with_credentials(credentials)
}

/// Whether `node` says nothing of itself to somebody with these credentials.
pub fn is_refused(lab: &TestLab, node: u64, credentials: Option<Credentials>) -> bool {
    let client = ask(credentials, lab.layout.control_address(node)).with_deadline(PATIENCE);
    outside(lab, async move || Ok(client.get_node().await.is_err()))
}

/// What `holdfast --json WORDS` says, where the nodes' addresses exist.
pub fn holdfast(lab: &TestLab, words: &str) -> Result<Value> {
    let program = lab::daemons::programs()?.join("holdfast");
    let words = format!("--json --lab {} {words}", lab.layout.dir.display());
    let run = move || {
        lab::exec::run(&program.to_string_lossy(), &words.split_whitespace().collect::<Vec<_>>())
    };
    Ok(serde_json::from_str(&in_namespace(&lab.layout.hub(), run)?)?)
}

/// How `node` begins with the copy of `volume` on node 1 as a reader of snapshots, which needs no epoch.
pub fn hello(lab: &TestLab, volume: &Volume, node: u64) -> Result<Hello> {
    let copy = volume.replicas.iter().find(|replica| replica.node == 1).unwrap();
    Ok(Hello {
        cluster: lab.cluster.parse()?,
        to: NodeId(1),
        volume: volume.volume_id.parse()?,
        replica: copy.replica_id.parse()?,
        incarnation: copy.incarnation.parse()?,
        sealed: Epoch(0),
        epoch: Epoch(1),
        instance: EngineInstance::default(),
        process: Process { node: NodeId(node), ..Process::default() },
        role: Role::Reader,
    })
}

/// The first bytes of a session.
pub fn greeting(hello: Hello) -> Vec<u8> {
    let mut said = Vec::new();
    for frame in [Frame::Hello(hello), Frame::Request { seq: 1, request: Request::Seal }] {
        let encoded = wire::encode(&frame);
        said.extend(encoded.header);
        said.extend(encoded.payload.iter().flat_map(|payload| payload.as_slice()));
    }
    said
}

/// Waits until node 1 has an event of this kind with these words.
pub async fn is_told(lab: &TestLab, kind: &str, words: &str) {
    let mut events = lab.local_client(1).unwrap().watch_events(0, "").await.unwrap();
    let wanted = |event: Event| event.kind == kind && event.message.contains(words);
    let told = async { while !wanted(events.message().await.unwrap().unwrap()) {} };
    tokio::time::timeout(e2e::PATIENCE, told).await.expect(words);
}

/// A volume that node 1 writes all the time.
pub struct Load {
    pub id: String,
    pub device: PathBuf,
    stamper: Stamper,
}

impl Load {
    /// With copies on `nodes`, if placement agrees.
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

    /// Waits until both copies take writes.
    pub async fn goes_on(&self, lab: &TestLab) {
        let before = self.stamper.writes();
        eventually("writes", async || Ok(self.stamper.writes() > before + 64)).await.unwrap();
        in_sync(lab, 1, &self.id).await.unwrap();
    }

    /// No write has failed, and both copies have them all.
    pub async fn end(self, lab: &TestLab) -> Stamped {
        self.goes_on(lab).await;
        let stamped = self.stamper.stop().unwrap();
        assert_eq!(stamped.error, None);
        println!("the longest write took {} ms", stamped.longest_stall_ms);
        stamped.check(&self.device).unwrap();
        let engine = lab.local_client(1).unwrap();
        assert_eq!(compared(lab, 1, &engine, &self.id, 2).await.unwrap(), 0);
        engine.detach_volume(&self.id).await.unwrap();
        stamped
    }
}
