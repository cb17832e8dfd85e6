//! Data threads of several nodes without Raft: the test plays the control plane.

use super::HANG_TIMEOUT;
use super::nbd::Client;
use data::{DataConfig, DataEvent, DataHandle, EngineSpec};
use engine::{IsrAnswer, IsrView, MemberSpec};
use hostio::watchdog::Watchdog;
use std::net::{SocketAddr, TcpListener};
use std::os::unix::net::UnixListener;
use std::path::PathBuf;
use std::time::Duration;
use tempfile::TempDir;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::timeout;
use types::{
    BootId, ClusterId, EngineInstance, Epoch, Incarnation, IsrVersion, NodeId, PoolId, Process,
    ReplicaId, VolumeId,
};
use uuid::Uuid;

pub const SIZE: u64 = 64 << 20;

/// A node: a data thread over a pool.
pub struct Node {
    pub id: NodeId,
    pub pool: PathBuf,
    pub pool_id: PoolId,
    pub address: SocketAddr,
    pub running: Option<(DataHandle, UnboundedReceiver<DataEvent>)>,
    pub replica: ReplicaId,
    pub incarnation: Incarnation,
}

/// Data threads, and the state that Raft would keep.
pub struct DataNodes {
    pub dir: TempDir,
    pub cluster: ClusterId,
    pub volume: VolumeId,
    pub nodes: Vec<Node>,
    pub version: IsrVersion,
    pub isr: Vec<ReplicaId>,
}

impl DataNodes {
    pub async fn new(nodes: u64) -> Self {
        // Not /tmp: the pool needs direct I/O, which a tmpfs may not have.
        let dir = TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let cluster = ClusterId(Uuid::new_v4());
        let volume = VolumeId(Uuid::new_v4());
        let mut fixture =
            Self { dir, cluster, volume, nodes: vec![], version: IsrVersion(1), isr: vec![] };
        for id in 1..=nodes {
            let pool = fixture.dir.path().join(format!("pool{id}"));
            super::create_blank_disk(&pool);
            let pool_id = PoolId(Uuid::new_v4());
            data::init_pool(&pool, cluster, pool_id, false).unwrap();
            let address = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
            let replica = ReplicaId(Uuid::new_v4());
            let incarnation = Incarnation(Uuid::new_v4());
            fixture.nodes.push(Node {
                id: NodeId(id),
                pool,
                pool_id,
                address,
                running: None,
                replica,
                incarnation,
            });
            fixture.isr.push(replica);
            fixture.run(fixture.nodes.len() - 1);
            let node = &fixture.nodes[fixture.nodes.len() - 1];
            fixture.handle(fixture.nodes.len() - 1).threads()[0]
                .admin(store::Admin::CreateReplica {
                    volume,
                    replica: node.replica,
                    incarnation: node.incarnation,
                    size: SIZE,
                })
                .await
                .unwrap();
        }
        fixture
    }

    pub fn run(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        let boot = BootId(Uuid::from_u128(1));
        let boot_file = data::BootFile { path: node.pool.with_extension("boot"), host: boot };
        let config = DataConfig {
            node: node.id,
            credentials: None,
            grants: None,
            scrub: Duration::from_secs(7 * 86_400),
            buffers: 96 << 20,
            cpu: None,
            watchdog: Watchdog::default(),
        };
        let pool = data::OpenPool::open(&node.pool, self.cluster, None, boot, boot_file).unwrap();
        let (handle, events) =
            data::start(config, TcpListener::bind(node.address).unwrap()).unwrap();
        handle.threads()[0].serve_pool(pool);
        node.running = Some((handle, events));
    }

    pub fn halt(&mut self, index: usize) {
        let (handle, _) = self.nodes[index].running.take().unwrap();
        assert!(handle.shutdown());
    }

    pub fn handle(&self, index: usize) -> DataHandle {
        self.nodes[index].running.as_ref().unwrap().0.clone()
    }

    pub fn members(&self, at: usize) -> Vec<MemberSpec> {
        let member = |(index, node): (usize, &Node)| MemberSpec {
            replica: node.replica,
            incarnation: node.incarnation,
            sealed: Epoch(0),
            node: node.id,
            pool: node.pool_id,
            address: (index != at).then_some(node.address),
            in_isr: self.isr.contains(&node.replica),
            is_new: false,
            node_down: false,
            seed: None,
        };
        self.nodes.iter().enumerate().map(member).collect()
    }

    /// Attaches on node `at`; returns a client of its NBD socket.
    pub async fn attach(&mut self, at: usize, epoch: u64) -> Client {
        let spec = EngineSpec {
            cluster: self.cluster,
            volume: self.volume,
            size: SIZE,
            epoch: Epoch(epoch),
            instance: EngineInstance(Uuid::new_v4()),
            process: Process { node: self.nodes[at].id, ..Process::default() },
            snapshots_only: false,
            resumed: false,
            unreplicated: None,
            timeouts: types::Timeouts::DEFAULT,
            isr_version: self.version,
            members: self.members(at),
        };
        let handle = self.handle(at);
        let in_sync =
            timeout(HANG_TIMEOUT, handle.start_engine(spec, None)).await.unwrap().unwrap();
        self.isr = in_sync.iter().map(|member| member.replica).collect();
        self.version = IsrVersion(self.version.0 + 1);
        handle.activate(self.volume, self.view()).await.unwrap();
        let socket = self.dir.path().join(format!("nbd{at}-{epoch}"));
        handle.attach_nbd(self.volume, UnixListener::bind(&socket).unwrap()).await.unwrap();
        Client::connect(&socket, SIZE)
    }

    pub fn view(&self) -> IsrView {
        IsrView { version: self.version, isr: self.isr.clone() }
    }

    /// Commits the next ISR change that the engine on `at` requests.
    pub async fn grant(&mut self, at: usize) -> DataEvent {
        let events = &mut self.nodes[at].running.as_mut().unwrap().1;
        let event = loop {
            let event = timeout(HANG_TIMEOUT, events.recv()).await.unwrap().unwrap();
            if matches!(event, DataEvent::ShrinkIsr { .. } | DataEvent::GrowIsr { .. }) {
                break event;
            }
        };
        let ticket = match &event {
            DataEvent::ShrinkIsr { remove, ticket, .. } => {
                self.isr.retain(|replica| !remove.contains(replica));
                *ticket
            }
            DataEvent::GrowIsr { add, ticket, .. } => {
                self.isr.push(add.replica);
                *ticket
            }
            other => panic!("unexpected {other:?}"),
        };
        self.version = IsrVersion(self.version.0 + 1);
        self.handle(at).isr_changed(self.volume, ticket, IsrAnswer::View(self.view()));
        event
    }
}

impl Drop for DataNodes {
    fn drop(&mut self) {
        for index in 0..self.nodes.len() {
            if self.nodes[index].running.is_some() {
                self.halt(index);
            }
        }
    }
}
