//! The sweep of docs/internals/tests/damage.md for the data directory: each of its files becomes
//! unreadable, and has a bit flipped, before a restart. In these clusters no quorum could give the
//! node a new log.

use crate::common::{Cluster, nbd, until, volume_of};
use client::api::{CreateVolumeRequest, EventKind};
use credentials::{CertificateAuthority, Credentials, Subject, TlsIdentity};
use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, symlink};
use std::path::{Path, PathBuf};
use types::NodeId;

const SIZE: u64 = 16 << 20;

#[derive(Clone, Copy, Debug)]
enum Fault {
    Unreadable,
    FlippedBit,
}

impl Fault {
    fn inject(self, path: &Path) {
        match self {
            Self::Unreadable => {
                fs::remove_file(path).unwrap();
                // Reads and writes at low offsets of this file fail with EIO.
                symlink("/proc/self/mem", path).unwrap();
            }
            Self::FlippedBit => {
                let bytes = fs::read(path).unwrap();
                // The end of sled's file is padding.
                let at = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0) * 3 / 4;
                let file = File::options().write(true).open(path).unwrap();
                file.write_all_at(&[bytes[at] ^ 1], at as u64).unwrap();
            }
        }
    }
}

/// All files with contents below `directory`, except for the caches that were set aside.
fn files(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
        // sled's temporary files come and go.
        let Ok(metadata) = entry.metadata() else { continue };
        if metadata.is_dir() && entry.file_name() != "applied.set-aside" {
            found.extend(files(&entry.path()));
        } else if metadata.is_file() && metadata.len() > 0 {
            found.push(entry.path());
        }
    }
    found
}

/// A file's name, without the numbers that sled and pools put into it.
fn kind(path: &Path) -> String {
    let name = path.file_name().unwrap().to_str().unwrap();
    match name.split_once('.') {
        Some(("snap", _)) => "snap".to_owned(),
        Some((pool, rest)) if pool.starts_with("pool-") => rest.to_owned(),
        _ => name.to_owned(),
    }
}

/// A cluster with TLS whose only voter is node 1, and a volume with a replica on each node.
struct Sweep {
    cluster: Cluster,
    volume: String,
    last_written: u8,
}

impl Sweep {
    async fn start(nodes: u64) -> Self {
        let mut cluster = Cluster::create(1);
        let ca = CertificateAuthority::new(cluster.id).unwrap();
        let pem = ca.issue(cluster.id, Subject::Administrator).unwrap();
        cluster.administrator = Some(Credentials::fixed(TlsIdentity::parse(&pem).unwrap()));
        for node in 1..=nodes {
            let pem = ca.issue(cluster.id, Subject::Node(NodeId(node))).unwrap();
            let daemon = if node == 1 { cluster.node(1) } else { cluster.add() };
            fs::create_dir(daemon.data_dir()).unwrap();
            credentials::file::install(&daemon.data_dir().join("credentials.pem"), &pem).unwrap();
            daemon.start().unwrap();
            if node > 1 {
                cluster.admit(node as usize).await;
            }
            cluster.ready(node as usize).await;
        }
        let request = CreateVolumeRequest { repl: nodes as u32, ..volume_of("v", SIZE) };
        let client = cluster.client(1);
        let volume =
            until("the volume exists", async || client.create_volume(request.clone()).await.ok())
                .await;
        let mut sweep = Self { cluster, volume: volume.volume_id, last_written: 0 };
        sweep.use_volume().await;
        sweep
    }

    /// Checks the last write, and makes a new one. The volume stays attached.
    async fn use_volume(&mut self) {
        let client = self.cluster.client(1);
        let attach = async || client.attach_volume(&self.volume, "nbd").await.ok();
        let socket = until("it is attached", attach).await.nbd_socket;
        let device = nbd::Client::connect(socket.as_ref(), SIZE);
        assert_eq!(device.read(0, 4096).await.unwrap(), [self.last_written; 4096]);
        self.last_written += 1;
        device.write(0, self.last_written, 4096).await.unwrap();
    }

    fn find(&mut self, wanted: &str) -> Option<PathBuf> {
        files(&self.cluster.node(1).data_dir()).into_iter().find(|path| kind(path) == wanted)
    }

    fn boot_ids(&mut self) -> String {
        fs::read_to_string(self.find("boot").unwrap()).unwrap()
    }

    /// Kills node 1, and returns its file of this kind. sled's may be empty until a clean shutdown.
    async fn stop_with_file(&mut self, kind: &str) -> PathBuf {
        self.cluster.node(1).kill().unwrap();
        until("the file exists", async || {
            if self.find(kind).is_none() {
                self.cluster.node(1).start().unwrap();
                self.cluster.ready(1).await;
                self.cluster.node(1).stop().unwrap();
            }
            self.find(kind)
        })
        .await
    }

    /// Asserts that `fault` in the file of this kind costs nothing.
    async fn survive(&mut self, kind: &str, fault: Fault) {
        println!("{kind}: {fault:?}");
        let boot = self.boot_ids();
        fault.inject(&self.stop_with_file(kind).await);
        self.cluster.node(1).start().unwrap();
        self.cluster.ready(1).await;
        self.use_volume().await;
        assert_eq!(self.boot_ids(), boot, "unflushed writes would count as lost");
        if REPORTED.contains(&kind) {
            let client = self.cluster.client(1);
            until("the repair is reported", async || {
                let events = client.last_events(100, "").await.ok()?;
                let mut repairs =
                    events.iter().filter(|event| event.kind() == EventKind::FileRepaired);
                repairs.any(|event| event.message.contains(&format!("{kind} was"))).then_some(())
            })
            .await;
        }
    }
}

/// The files whose repair gets an event.
const REPORTED: [&str; 5] =
    ["raft.wal", "raft.wal.new", "identity", "credentials.pem", "credentials.pem.mirror"];
const OTHERS: [&str; 4] = ["boot", "boot.mirror", "conf", "db"];

async fn sweep(nodes: u64) {
    let mut sweep = Sweep::start(nodes).await;
    for kind in REPORTED.into_iter().chain(OTHERS) {
        // sled keeps an unreadable `db` that looks empty, so that fault comes last.
        for fault in [Fault::FlippedBit, Fault::Unreadable] {
            sweep.survive(kind, fault).await;
        }
    }
    for path in files(&sweep.cluster.node(1).data_dir()) {
        let kind = kind(&path);
        let is_swept = REPORTED.contains(&kind.as_str()) || OTHERS.contains(&kind.as_str());
        let is_sleds = path.iter().any(|name| name == "applied");
        assert!(is_swept || is_sleds, "{} is not in the sweep", path.display());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn damage_to_any_file_costs_nothing_on_a_single_node() {
    sweep(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn damage_to_any_file_costs_nothing_on_the_voter_of_two_nodes() {
    sweep(2).await;
}
