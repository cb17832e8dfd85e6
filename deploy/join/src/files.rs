//! The files in a node's data directory: its identity and the configuration of its daemons.

use crate::pool::Traits;
use crate::registry::Identity;
use anyhow::{Context as _, Result};
use client::CONTROL_PORT;
use client::credentials::mirror::{self, Validator};
use hostio::media::read_uncached;
use serde::Serialize;
use std::fs::{self, File};
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

/// Port of the replica protocol.
pub const DATA_PORT: u16 = 7421;

/// The most peers in a replicator's configuration. The registry never forgets a node.
const MAX_PEERS: usize = 32;

/// File of the node's [`Identity`].
pub const IDENTITY: &str = "identity.json";
/// Configuration of the replicator.
pub const REPLICATOR: &str = "replicator.toml";
/// Configuration of csi-node.
pub const CSI_NODE: &str = "csi-node.toml";
/// The node's key, certificate and trusted CAs.
pub const CREDENTIALS: &str = "credentials.pem";
/// Unix socket of the fd store's service.
pub(crate) const FD_STORE_SOCKET: &str = "fd-store.sock";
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
    #[serde(skip_serializing_if = "Option::is_none")]
    zone: Option<String>,
    fd_store_socket: PathBuf,
    peers: Vec<Peer>,
    pools: Vec<PoolEntry>,
}

/// One of the `pools` in `replicator.toml`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct PoolEntry {
    pub path: PathBuf,
    #[serde(flatten)]
    pub traits: Traits,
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
    share_address: String,
    credentials: PathBuf,
}

/// Reads the node's identity; `None` for a new node.
///
/// # Errors
/// The file is unreadable or malformed.
pub fn read_identity(directory: &Path) -> Result<Option<Identity>> {
    let path = directory.join(IDENTITY);
    let text = match mirror::read(&path, is_identity) {
        Ok(text) => text,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error).with_context(|| path.display().to_string()),
    };
    serde_json::from_str(&text).with_context(|| path.display().to_string()).map(Some)
}

/// Reads the text of the replicator's last configuration.
pub(crate) fn read_configuration(directory: &Path) -> std::io::Result<String> {
    mirror::read(&directory.join(REPLICATOR), is_toml)
}

fn is_identity(text: &str) -> bool {
    serde_json::from_str::<Identity>(text).is_ok()
}

fn is_toml(text: &str) -> bool {
    text.parse::<toml::Table>().is_ok()
}

/// Verifies the files that are read only when a container starts, and repairs them or their mirrors.
pub fn scrub(directory: &Path) {
    let files: [(&str, Validator); 3] =
        [(IDENTITY, is_identity), (REPLICATOR, is_toml), (CSI_NODE, is_toml)];
    for (name, is_valid) in files {
        match mirror::scrub(&directory.join(name), is_valid, read_uncached) {
            Ok(None) => {}
            Ok(Some(path)) => tracing::warn!(path = %path.display(), "repaired a damaged file"),
            Err(error) => tracing::warn!(name, %error, "a file is not protected from a bad sector"),
        }
    }
}

/// The paths of the pools with which the replicator was last configured, if that is known.
#[must_use]
pub fn configured_pools(directory: &Path) -> Option<Vec<String>> {
    let file: toml::Table = read_configuration(directory).ok()?.parse().ok()?;
    let pools = file.get("pools")?.as_array()?;
    pools.iter().map(|pool| Some(pool.get("path")?.as_str()?.to_owned())).collect()
}

/// Whether the replicator of node `number` has run here. It has a Raft log then.
#[must_use]
pub fn has_been_member(directory: &Path, number: u64) -> bool {
    data_dir(directory, number).join("meta/raft.wal").exists()
}

pub(crate) fn data_dir(directory: &Path, number: u64) -> PathBuf {
    directory.join(format!("node-{number}"))
}

/// Stores the node's identity durably. The Raft log of another cluster is renamed, because node
/// numbers are unique only within a cluster.
///
/// # Errors
/// An I/O error.
pub fn write_identity(directory: &Path, identity: &Identity) -> Result<()> {
    if let Some(old) = read_identity(directory)?.filter(|old| old.cluster != identity.cluster) {
        let log = data_dir(directory, old.number);
        if log.exists() {
            let renamed = fs::rename(&log, log.with_extension(old.cluster.to_string()));
            renamed.with_context(|| format!("renaming {}", log.display()))?;
        }
    }
    replace(&directory.join(IDENTITY), &serde_json::to_string_pretty(identity)?)
}

/// Writes the configuration of the node `own` with its control and data IP addresses.
///
/// # Errors
/// An I/O error.
pub fn write_configuration(
    directory: &Path,
    own: &Identity,
    (address, data_address): (&str, &str),
    peers: Vec<(u64, &str)>,
    pools: Vec<PoolEntry>,
    zone: Option<String>,
) -> Result<()> {
    let replicator = ReplicatorFile {
        node: own.number,
        name: own.name.clone(),
        cluster: own.cluster.to_string(),
        data_dir: data_dir(directory, own.number),
        control_address: control(address),
        data_address: format!("{}:{DATA_PORT}", bracketed(data_address)),
        control_socket: directory.join(CONTROL_SOCKET),
        credentials: directory.join(CREDENTIALS),
        pools,
        zone,
        fd_store_socket: directory.join(FD_STORE_SOCKET),
        peers: peers
            .into_iter()
            .take(MAX_PEERS)
            .map(|(node, address)| Peer { node, control_address: control(address) })
            .collect(),
    };
    let csi_node = CsiNodeFile {
        replicator: format!("unix://{}", directory.join(CONTROL_SOCKET).display()),
        node_name: own.name.clone(),
        node_id: own.number,
        share_address: format!("{}:{}", bracketed(address), share::PORT),
        credentials: directory.join(CREDENTIALS),
    };
    replace(&directory.join(REPLICATOR), &toml::to_string(&replicator)?)?;
    replace(&directory.join(CSI_NODE), &toml::to_string(&csi_node)?)?;
    scrub(directory);
    Ok(())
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
    mirror::remove(path);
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

    fn identity() -> Identity {
        Identity {
            cluster: Uuid::from_u128(7),
            name: "b".into(),
            number: 2,
            initial_voters: Vec::new(),
        }
    }

    #[test]
    fn configuration_names_the_node_and_its_peers() {
        let directory = tempfile::tempdir().unwrap();
        let traits = Traits { priority_io: Some("high".into()), mode: None };
        write_configuration(
            directory.path(),
            &identity(),
            ("fd00::2", "10.20.0.2"),
            vec![(1, "10.0.0.1")],
            vec![PoolEntry { path: "/dev/sdb".into(), traits }],
            Some("a".into()),
        )
        .unwrap();
        let text = fs::read_to_string(directory.path().join(REPLICATOR)).unwrap();
        let file: toml::Table = text.parse().unwrap();
        assert_eq!(file["node"].as_integer(), Some(2));
        assert_eq!(file["control_address"].as_str(), Some("[fd00::2]:7420"));
        assert_eq!(file["pools"][0]["priority_io"].as_str(), Some("high"));
        assert_eq!(file["data_address"].as_str(), Some("10.20.0.2:7421"));
        assert_eq!(file["zone"].as_str(), Some("a"));
        assert_eq!(configured_pools(directory.path()).unwrap(), ["/dev/sdb"]);
        let peers = file["peers"].as_array().unwrap();
        assert_eq!(peers.len(), 1);
        assert_eq!(peers[0]["control_address"].as_str(), Some("10.0.0.1:7420"));
        let text = fs::read_to_string(directory.path().join(CSI_NODE)).unwrap();
        let csi_node: toml::Table = text.parse().unwrap();
        assert_eq!(csi_node["share_address"].as_str(), Some("[fd00::2]:7423"));
        assert_eq!(csi_node["credentials"], file["credentials"]);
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
        for (cluster, member) in [(7, true), (7, true), (8, false)] {
            let own = Identity { cluster: Uuid::from_u128(cluster), number: 4, ..identity() };
            write_identity(directory.path(), &own).unwrap();
            assert_eq!(has_been_member(directory.path(), 4), member, "in cluster {cluster}");
        }
    }

    #[test]
    fn damaged_identity_is_read_from_its_mirror() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(IDENTITY);
        write_identity(directory.path(), &identity()).unwrap();
        scrub(directory.path());
        let good = fs::read(&path).unwrap();
        for at in 0..good.len() {
            let mut bad = good.clone();
            bad[at] ^= 1;
            fs::write(&path, bad).unwrap();
            assert_eq!(read_identity(directory.path()).unwrap(), Some(identity()), "byte {at}");
        }
        // Reading this file at offset 0 fails with EIO.
        fs::remove_file(&path).unwrap();
        std::os::unix::fs::symlink("/proc/self/mem", &path).unwrap();
        assert_eq!(read_identity(directory.path()).unwrap(), Some(identity()));
        scrub(directory.path());
        assert_eq!(fs::read(&path).unwrap(), good);
    }

    #[test]
    fn identity_is_persisted() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(read_identity(directory.path()).unwrap(), None);
        let identity = identity();
        write_identity(directory.path(), &identity).unwrap();
        assert_eq!(read_identity(directory.path()).unwrap(), Some(identity));
        fs::write(directory.path().join(IDENTITY), "{").unwrap();
        assert!(
            read_identity(directory.path()).is_err(),
            "a damaged file must not look like a new node"
        );
    }
}
