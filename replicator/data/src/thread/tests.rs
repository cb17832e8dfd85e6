//! Panics on a real data thread, with a pool and two volumes.
#![allow(clippy::unwrap_used)]

use crate::planted::{ENGINE_BUG, FRONTEND_BUG, STORE_BUG};
use crate::{BootFile, DataConfig, DataEvent, DataHandle, EngineSpec, OpenPool, Victim};
use engine::{IsrView, MemberSpec};
use hostio::watchdog::Watchdog;
use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::os::unix::net::{UnixListener, UnixStream};
use std::time::Duration;
use tempfile::TempDir;
use tokio::sync::mpsc::UnboundedReceiver;
use types::{
    BlockOp, BlockResult, BootId, Buf, ClusterId, EngineInstance, Epoch, Incarnation, IsrVersion,
    NodeId, PoolId, Process, ReplicaId, VolumeId,
};
use uuid::Uuid;
use wire::{Hello, Role};

const SIZE: u64 = 4 << 20;
const POOL: PoolId = PoolId(Uuid::from_u128(7));
const CLUSTER: ClusterId = ClusterId(Uuid::from_u128(8));
const FIRST: VolumeId = VolumeId(Uuid::from_u128(1));
const SECOND: VolumeId = VolumeId(Uuid::from_u128(2));

struct Node {
    directory: TempDir,
    data: DataHandle,
    events: UnboundedReceiver<DataEvent>,
}

impl Node {
    async fn start() -> Self {
        // Not /tmp: the pool needs direct I/O, which a tmpfs may not have.
        let program = std::env::current_exe().unwrap();
        let directory = TempDir::new_in(program.parent().unwrap()).unwrap();
        let pool = directory.path().join("pool");
        std::fs::File::create(&pool).unwrap().set_len(256 << 20).unwrap();
        crate::init_pool(&pool, CLUSTER, POOL, false).unwrap();
        let config = DataConfig {
            node: NodeId(1),
            credentials: None,
            grants: None,
            scrub: Duration::from_secs(7 * 86_400),
            buffers: 96 << 20,
            cpu: None,
            watchdog: Watchdog::default(),
        };
        let (data, events) =
            crate::start(config, TcpListener::bind("127.0.0.1:0").unwrap()).unwrap();
        let node = Self { directory, data, events };
        node.open_pool();
        for volume in [FIRST, SECOND] {
            let replica = ReplicaId(volume.0);
            let incarnation = Incarnation::default();
            let create = store::Admin::CreateReplica { volume, replica, incarnation, size: SIZE };
            node.data.threads()[0].admin(create).await.unwrap();
            node.attach(volume, Epoch(1)).await;
            node.write(volume, 5).await.unwrap();
        }
        node
    }

    fn open_pool(&self) {
        let boot = BootId(Uuid::new_v4());
        let file = BootFile { path: self.directory.path().join("boot"), host: boot };
        let pool = OpenPool::open(&self.directory.path().join("pool"), CLUSTER, None, boot, file);
        self.data.threads()[0].serve_pool(pool.unwrap());
    }

    async fn attach(&self, volume: VolumeId, epoch: Epoch) {
        let replica = ReplicaId(volume.0);
        let member = MemberSpec {
            replica,
            incarnation: Incarnation::default(),
            sealed: Epoch(0),
            node: NodeId(1),
            pool: POOL,
            address: None,
            in_isr: true,
            is_new: false,
            node_down: false,
            seed: None,
        };
        let spec = EngineSpec {
            cluster: CLUSTER,
            volume,
            size: SIZE,
            epoch,
            instance: EngineInstance(Uuid::new_v4()),
            process: Process { node: NodeId(1), ..Process::default() },
            snapshots_only: false,
            resumed: false,
            unreplicated: None,
            timeouts: types::Timeouts::DEFAULT,
            isr_version: IsrVersion(epoch.0),
            members: vec![member],
        };
        self.data.start_engine(spec, None).await.unwrap();
        let view = IsrView { version: IsrVersion(epoch.0 + 1), isr: vec![replica] };
        self.data.activate(volume, view).await.unwrap();
    }

    async fn write(&self, volume: VolumeId, byte: u8) -> BlockResult {
        let write = BlockOp::Write { offset: 0, data: Buf::copy_of(&[byte; 4096]), fua: true };
        self.data.io(volume, write).await.unwrap()
    }

    async fn read(&self, volume: VolumeId) -> Option<u8> {
        let read = self.data.io(volume, BlockOp::Read { offset: 0, len: 4096 }).await.unwrap();
        Some(read.ok()??.as_slice()[0])
    }

    /// An NBD client of `volume`, after its handshake.
    async fn connect(&self, volume: VolumeId) -> UnixStream {
        let name = format!("holdfast-test-{}", Uuid::new_v4());
        let socket = std::env::temp_dir().join(name);
        self.data.attach_nbd(volume, UnixListener::bind(&socket).unwrap()).await.unwrap();
        let mut stream = UnixStream::connect(&socket).unwrap();
        std::fs::remove_file(socket).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(120))).unwrap();
        nbd::client::handshake(&mut stream, b"").unwrap();
        stream
    }

    async fn next_panic(&mut self) -> (Victim, String) {
        loop {
            match self.events.recv().await.unwrap() {
                DataEvent::PanicContained { victim, panic } => return (victim, panic.to_string()),
                DataEvent::Panicked(panic) => panic!("the thread has ended: {panic}"),
                _ => {}
            }
        }
    }

    /// Why a new session of the volume's first attachment is refused.
    async fn refusal(&self, volume: VolumeId) -> String {
        let hello = Hello {
            cluster: CLUSTER,
            to: NodeId(1),
            pool: POOL,
            volume,
            replica: ReplicaId(volume.0),
            incarnation: Incarnation::default(),
            sealed: Epoch(0),
            epoch: Epoch(1),
            instance: EngineInstance::default(),
            process: Process::default(),
            role: Role::Sealer,
        };
        self.data.seal(hello, None).await.unwrap_err().to_string()
    }

    async fn attach_again(&self, volume: VolumeId) {
        assert!(!self.data.stop_engine(volume).await.unwrap(), "the stop must not count as clean");
        self.attach(volume, Epoch(2)).await;
    }
}

fn client(stream: &mut UnixStream) -> nbd::client::NbdClient<&mut UnixStream> {
    let export = nbd::Export { size: SIZE, ..nbd::Export::default() };
    nbd::client::NbdClient::new(stream, &export)
}

#[tokio::test]
async fn engine_panic_fails_only_its_volume_and_answers_the_request() {
    let mut node = Node::start().await;
    let mut stream = node.connect(FIRST).await;
    let error = client(&mut stream).write_all(&[ENGINE_BUG; 4096]).unwrap_err();
    assert_ne!(error.kind(), std::io::ErrorKind::WouldBlock, "the request was never answered");
    let reason = "Holdfast panicked: engine bug".to_owned();
    assert_eq!(node.next_panic().await, (Victim::Volume(FIRST), reason.clone()));
    assert_eq!(node.data.engine_status(FIRST).await.unwrap().failed, Some(reason));
    assert!(node.write(FIRST, ENGINE_BUG).await.is_err());
    assert_eq!(node.read(FIRST).await, None);
    node.write(SECOND, 6).await.unwrap();

    node.attach_again(FIRST).await;
    assert_eq!(node.read(FIRST).await, Some(5));
    assert!(node.data.shutdown());
}

#[tokio::test]
async fn frontend_panic_fails_only_its_volume() {
    let mut node = Node::start().await;
    node.write(FIRST, FRONTEND_BUG).await.unwrap();
    let mut stream = node.connect(FIRST).await;
    let error = client(&mut stream).read_exact(&mut [0; 4096]).unwrap_err();
    assert_ne!(error.kind(), std::io::ErrorKind::WouldBlock, "the connection stayed open");
    assert_eq!(node.next_panic().await.0, Victim::Volume(FIRST));
    assert_eq!(node.read(SECOND).await, Some(5));

    node.data.detach_frontends(FIRST).await.unwrap();
    node.attach_again(FIRST).await;
    assert_eq!(node.read(FIRST).await, Some(FRONTEND_BUG));
    assert!(node.data.shutdown());
}

#[tokio::test]
async fn store_panic_closes_the_pool_and_the_resent_request_does_so_only_once_more() {
    let mut node = Node::start().await;
    let data = node.data.clone();
    let write = BlockOp::Write { offset: 0, data: Buf::copy_of(&[STORE_BUG; 4096]), fua: true };
    let writing = tokio::spawn(async move { data.io(FIRST, write).await });
    for _ in 0..2 {
        let reason = "Holdfast panicked: store bug".to_owned();
        assert_eq!(node.next_panic().await, (Victim::Pool(POOL), reason));
        assert!(node.data.threads()[0].pool().await.is_err());
        assert!(!node.directory.path().join("boot").exists(), "unflushed writes may be lost");
        node.open_pool();
    }
    while node.data.threads()[0].pool().await.is_err() {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let refusal = node.refusal(FIRST).await;
    assert!(refusal.contains("repeatedly made its pool panic"), "{refusal}");
    node.write(SECOND, 5).await.unwrap();

    node.data.fail_engine(FIRST);
    node.data.fail_engine(SECOND);
    assert!(writing.await.unwrap().unwrap().is_err());
    for volume in [FIRST, SECOND] {
        node.attach_again(volume).await;
        assert_eq!(node.read(volume).await, Some(5));
    }
    assert!(node.data.shutdown());
}
