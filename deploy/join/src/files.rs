//! The files in a node's data directory: its identity and the configuration of its daemons.

use crate::pool::Traits;
use crate::registry::{Entry, Identity, Registry};
use anyhow::{Context as _, Result, ensure};
use client::CONTROL_PORT;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

/// Port of the replica protocol.
pub const DATA_PORT: u16 = 7421;

/// The most peers that a replicator's configuration accepts.
const MAX_PEERS: usize = 5;

/// File of the node's [`Identity`].
pub const IDENTITY: &str = "identity.json";
/// Configuration of the replicator.
pub const REPLICATOR: &str = "replicator.toml";
/// Configuration of csi-node.
pub const CSI_NODE: &str = "csi-node.toml";
/// The node's key, certificate and trusted CAs.
pub const CREDENTIALS: &str = "credentials.pem";
/// Unix socket of the fd store's service.
const FD_STORE_SOCKET: &str = "fd-store.sock";
/// Unix socket of the replicator's control API.
pub const CONTROL_SOCKET: &str = "control.sock";

/// The contents of `replicator.toml`. The field names are the configuration keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct ReplicatorFile {
    node: u64,
    name: String,
    cluster: String,
    data_dir: PathBuf,
    control_address: String,
    data_address: String,
    control_socket: PathBuf,
    credentials: PathBuf,
    pool: PathBuf,
    #[serde(skip_serializing_if = "Option::is_none")]
    priority_io: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    zone: Option<String>,
    fd_store_socket: PathBuf,
    peers: Vec<Peer>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct Peer {
    node: u64,
    control_address: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct CsiNodeFile {
    replicator: String,
    node_name: String,
    node_id: u64,
}

/// Reads the node's identity; `None` for a new node.
///
/// # Errors
/// The file is unreadable or malformed.
pub fn read_identity(directory: &Path) -> Result<Option<Identity>> {
    read_json(&directory.join(IDENTITY))
}

/// Whether the replicator of node `number` has run here. It starts only after the cluster has added
/// the node.
#[must_use]
pub fn has_been_member(directory: &Path, number: u64) -> bool {
    data_dir(directory, number).join("meta/raft.wal").exists()
}

fn data_dir(directory: &Path, number: u64) -> PathBuf {
    directory.join(format!("node-{number}"))
}

/// Stores the node's identity durably.
///
/// # Errors
/// An I/O error.
pub fn write_identity(directory: &Path, identity: &Identity) -> Result<()> {
    replace(&directory.join(IDENTITY), &serde_json::to_string_pretty(identity)?)
}

/// Writes the configuration of the node called `name`.
///
/// # Errors
/// An I/O error, or the node is not in the registry.
pub fn write_configuration(
    directory: &Path,
    registry: &Registry,
    name: &str,
    pool: &Path,
    traits: Traits,
) -> Result<()> {
    let entry = registry.nodes.get(name).context("the node is not in the registry")?;
    // For an initial voter, the peers are Raft's initial voters. Any other node needs peers to
    // contact, and must not be among them itself, or it would bootstrap a separate cluster.
    let is_initial_voter = registry.initial_voters.contains(&entry.number);
    let peers: Vec<(u64, &str)> = if is_initial_voter {
        bootstrap_peers(registry, entry, has_been_member(directory, entry.number))?
    } else {
        let others = registry.reachable().into_iter().filter(|(_, at)| *at != entry.address);
        others.take(MAX_PEERS).collect()
    };
    ensure!(!peers.is_empty(), "no other node of the cluster is known");
    let replicator = ReplicatorFile {
        node: entry.number,
        name: name.to_owned(),
        cluster: registry.cluster.to_string(),
        data_dir: data_dir(directory, entry.number),
        control_address: control(&entry.address),
        data_address: format!("{}:{DATA_PORT}", bracketed(&entry.address)),
        control_socket: directory.join(CONTROL_SOCKET),
        credentials: directory.join(CREDENTIALS),
        pool: pool.to_owned(),
        priority_io: traits.priority_io,
        zone: traits.zone,
        fd_store_socket: directory.join(FD_STORE_SOCKET),
        peers: peers
            .into_iter()
            .map(|(node, address)| Peer { node, control_address: control(address) })
            .collect(),
    };
    let csi_node = CsiNodeFile {
        replicator: format!("unix://{}", directory.join(CONTROL_SOCKET).display()),
        node_name: name.to_owned(),
        node_id: entry.number,
    };
    replace(&directory.join(REPLICATOR), &toml::to_string(&replicator)?)?;
    replace(&directory.join(CSI_NODE), &toml::to_string(&csi_node)?)
}

/// The initial voters with distinct addresses, as the replicator requires. If several share an
/// address, this node takes precedence, and otherwise the newest node.
fn bootstrap_peers<'r>(
    registry: &'r Registry,
    own: &Entry,
    is_member: bool,
) -> Result<Vec<(u64, &'r str)>> {
    let mut peers: Vec<_> = registry.initial_voter_addresses().into_iter().rev().collect();
    let all = peers.len();
    let mut taken = BTreeSet::from([own.address.as_str()]);
    peers.retain(|(number, at)| *number == own.number || taken.insert(at));
    // On the first start this list defines the voters and must be identical on all nodes. Later the
    // voters come from Raft's log.
    ensure!(
        is_member || peers.len() == all,
        "two initial voters have the same address in the registry; one of them has not registered its new address yet"
    );
    Ok(peers)
}

/// The control API of the node at `address`, as `IP:PORT`.
#[must_use]
pub fn control(address: &str) -> String {
    format!("{}:{CONTROL_PORT}", bracketed(address))
}

/// Puts an IPv6 address in brackets, so that a port can follow.
#[must_use]
fn bracketed(address: &str) -> String {
    if address.contains(':') { format!("[{address}]") } else { address.to_owned() }
}

fn read_json<T: DeserializeOwned>(path: &Path) -> Result<Option<T>> {
    let text = match fs::read_to_string(path) {
        Ok(text) => text,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error).with_context(|| path.display().to_string()),
    };
    serde_json::from_str(&text).with_context(|| path.display().to_string()).map(Some)
}

/// Replaces a file atomically, even across a power loss.
fn replace(path: &Path, text: &str) -> Result<()> {
    // A pod must be able to restart while the filesystem is full.
    if fs::read(path).is_ok_and(|found| found == text.as_bytes()) {
        return sync_name(path);
    }
    let new = path.with_extension("new");
    // A temporary file left by a killed predecessor may have other permissions.
    let _ = fs::remove_file(&new);
    let created = File::options().write(true).create_new(true).mode(0o644).open(&new);
    let written = created.and_then(|mut file| {
        file.write_all(text.as_bytes())?;
        file.sync_all()
    });
    written.with_context(|| format!("writing {}", new.display()))?;
    fs::rename(&new, path).with_context(|| format!("renaming {}", new.display()))?;
    sync_name(path)
}

fn sync_name(path: &Path) -> Result<()> {
    let directory = path.parent().unwrap_or(Path::new("/"));
    File::open(directory)?.sync_all().with_context(|| format!("syncing {}", directory.display()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use uuid::Uuid;

    #[test]
    fn later_node_lists_the_initial_voters_as_peers() {
        let directory = tempfile::tempdir().unwrap();
        let mut registry = Registry::new(Uuid::from_u128(7), 1, None).unwrap();
        registry.enter("a", "10.0.0.1", None).unwrap();
        registry.enter("b", "fd00::2", None).unwrap();
        let pool = Path::new("/dev/sdb");
        let traits = Traits { priority_io: Some("high".into()), zone: Some("a".into()) };
        write_configuration(directory.path(), &registry, "b", pool, traits).unwrap();
        let text = fs::read_to_string(directory.path().join(REPLICATOR)).unwrap();
        let file: toml::Table = text.parse().unwrap();
        assert_eq!(file["node"].as_integer(), Some(2));
        assert_eq!(file["control_address"].as_str(), Some("[fd00::2]:7420"));
        assert_eq!(file["priority_io"].as_str(), Some("high"));
        assert_eq!(file["zone"].as_str(), Some("a"));
        let peers = file["peers"].as_array().unwrap();
        assert_eq!(peers.len(), 1);
        assert_eq!(peers[0]["control_address"].as_str(), Some("10.0.0.1:7420"));
    }

    /// A replicator without peers would bootstrap a separate cluster.
    #[test]
    fn node_finds_the_cluster_after_the_initial_voters_are_gone() {
        let directory = tempfile::tempdir().unwrap();
        let mut registry = Registry::new(Uuid::from_u128(7), 1, None).unwrap();
        // Node b was replaced, and d now has its address.
        for (name, at) in [("a", 1), ("b", 2), ("c", 3), ("d", 2)] {
            registry.enter(name, &format!("10.0.0.{at}"), None).unwrap();
        }
        registry.remove_node("a");
        let pool = Path::new("/dev/sdb");
        write_configuration(directory.path(), &registry, "c", pool, Traits::default()).unwrap();
        let text = fs::read_to_string(directory.path().join(REPLICATOR)).unwrap();
        let file: toml::Table = text.parse().unwrap();
        let peers: Vec<_> =
            file["peers"].as_array().unwrap().iter().map(|p| p["node"].clone()).collect();
        assert_eq!(peers, [4.into()]);
    }

    #[test]
    fn duplicate_voter_address_blocks_bootstrap_but_not_restart() {
        let directory = tempfile::tempdir().unwrap();
        let mut registry = Registry::new(Uuid::from_u128(7), 3, None).unwrap();
        // Node a now has the address of b, which has not registered its new one yet.
        for (name, at) in [("a", 1), ("b", 2), ("c", 3), ("a", 2)] {
            registry.enter(name, &format!("10.0.0.{at}"), None).unwrap();
        }
        let write = |name: &str| {
            let (pool, traits) = (Path::new("/dev/sdb"), Traits::default());
            write_configuration(directory.path(), &registry, name, pool, traits)?;
            let file = fs::read_to_string(directory.path().join(REPLICATOR))?;
            let file: toml::Table = file.parse()?;
            let peers = file["peers"].as_array().unwrap().iter();
            anyhow::Ok(peers.map(|peer| peer["node"].as_integer().unwrap()).collect::<Vec<_>>())
        };
        for (name, number, peers) in [("a", 1, [3, 1]), ("c", 3, [3, 2])] {
            let error = write(name).unwrap_err().to_string();
            assert!(error.contains("same address"), "all voters or none: {error}");
            let log = data_dir(directory.path(), number).join("meta");
            fs::create_dir_all(&log).unwrap();
            fs::write(log.join("raft.wal"), []).unwrap();
            assert_eq!(write(name).unwrap(), peers, "{name}");
        }
    }

    /// After a full power loss the cluster may need this node's vote before it could add the node
    /// again.
    #[test]
    fn node_with_a_raft_log_counts_as_member() {
        let directory = tempfile::tempdir().unwrap();
        assert!(!has_been_member(directory.path(), 4));
        fs::create_dir_all(directory.path().join("node-4/meta")).unwrap();
        assert!(!has_been_member(directory.path(), 4), "it was killed before it had a log");
        fs::write(directory.path().join("node-4/meta/raft.wal"), []).unwrap();
        assert!(has_been_member(directory.path(), 4) && !has_been_member(directory.path(), 5));
    }

    #[test]
    fn identity_is_persisted() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(read_identity(directory.path()).unwrap(), None);
        let mut registry = Registry::new(Uuid::from_u128(7), 1, None).unwrap();
        registry.enter("a", "10.0.0.1", None).unwrap();
        let identity = registry.identity("a").unwrap();
        write_identity(directory.path(), &identity).unwrap();
        assert_eq!(read_identity(directory.path()).unwrap(), Some(identity));
        fs::write(directory.path().join(IDENTITY), "{").unwrap();
        assert!(
            read_identity(directory.path()).is_err(),
            "a damaged file must not look like a new node"
        );
    }
}
