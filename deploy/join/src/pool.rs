//! Finds a node's pools in the administrator's pool configuration, and creates their files.
//!
//! The chart writes its values `pools` and `zones` as JSON:
//!
//! ```json
//! {"default": [{"file": "pool", "size": "20Gi"}],
//!  "nodes": {"db-1": [{"device": "/dev/nvme1n1", "priorityIo": "high"}], "witness": []},
//!  "zones": {"db-1": "rack-1"}}
//! ```

use crate::pool_file::FileSize;
use anyhow::{Context as _, Result, bail, ensure};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Smallest pool, in bytes.
const MIN_SIZE: u64 = 64 << 20;
/// A pool file is rounded down to this, because a decimal size such as `20G` is not whole blocks.
const SIZE_ALIGNMENT: u64 = 1 << 20;

/// The pool configuration of all nodes.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Pools {
    /// For nodes that have no entry of their own.
    default: Vec<Setting>,
    /// By the node's name.
    nodes: BTreeMap<String, Vec<Setting>>,
    zones: BTreeMap<String, String>,
}

/// The configuration of one pool.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Setting {
    device: Option<PathBuf>,
    file: Option<PathBuf>,
    r#loop: Option<PathBuf>,
    size: Option<String>,
    #[serde(default)]
    sparse: bool,
    priority_io: Option<String>,
    mode: Option<String>,
}

/// The attributes that replica placement uses, besides free space.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Traits {
    /// The pool's class.
    pub priority_io: Option<String>,
    /// `active`, `cordoned` or `draining`.
    pub mode: Option<String>,
}

/// Where a node's pool is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    /// A disk or partition.
    Device(PathBuf),
    /// A file. If it is missing, it is created with this size, and if it is smaller, extended.
    File(PathBuf, FileSize),
    /// A loop device with direct I/O over such a file.
    Loop(PathBuf, FileSize),
}

impl Pools {
    /// Parses the pool configuration.
    ///
    /// # Errors
    /// Invalid JSON or an unknown key.
    pub fn parse(text: &str) -> Result<Self> {
        serde_json::from_str(text).context("the pool configuration")
    }

    /// The failure domain of `node`.
    #[must_use]
    pub fn zone(&self, node: &str) -> Option<String> {
        self.zones.get(node).cloned()
    }

    /// The location and the attributes of each pool of `node`. Relative paths are in `directory`.
    ///
    /// # Errors
    /// An invalid setting, which the error names.
    pub fn of(&self, node: &str, directory: &Path) -> Result<Vec<(Place, Traits)>> {
        let mut pools = Vec::<(Place, Traits)>::new();
        for setting in self.nodes.get(node).unwrap_or(&self.default) {
            let place = setting.place(node, directory)?;
            let path = place.path();
            ensure!(path.is_absolute(), "the pool of {node}: {path:?} is not an absolute path");
            ensure!(
                pools.iter().all(|(other, _)| other.path() != path),
                "the pools of {node}: {path:?} is named twice"
            );
            pools.push((
                place,
                Traits { priority_io: setting.priority_io.clone(), mode: setting.mode.clone() },
            ));
        }
        Ok(pools)
    }
}

impl Setting {
    fn place(&self, node: &str, directory: &Path) -> Result<Place> {
        Ok(match (&self.device, &self.file, &self.r#loop) {
            (Some(path), None, None) => {
                ensure!(
                    self.size.is_none(),
                    "size is not accepted together with device, because the whole device is used"
                );
                ensure!(!self.sparse, "sparse is accepted only together with file or loop");
                Place::Device(path.clone())
            }
            (None, Some(path), None) => Place::File(directory.join(path), self.file_size()?),
            (None, None, Some(path)) => Place::Loop(directory.join(path), self.file_size()?),
            _ => bail!("the pool of {node}: exactly one of device, file and loop is accepted"),
        })
    }

    fn file_size(&self) -> Result<FileSize> {
        let text = self.size.as_deref().context("size is missing; accepted: like \"20GiB\"")?;
        let bytes = types::parse_size(text).ok();
        bytes
            .filter(|bytes| *bytes >= MIN_SIZE)
            .map(|bytes| FileSize { bytes: bytes - bytes % SIZE_ALIGNMENT, sparse: self.sparse })
            .with_context(|| format!("size = {text:?} is not accepted; accepted: 64MiB or more, as a Kubernetes quantity such as \"20Gi\""))
    }
}

impl Place {
    /// The configured device or file.
    #[must_use]
    pub fn path(&self) -> &Path {
        let (Self::Device(path) | Self::File(path, _) | Self::Loop(path, _)) = self;
        path
    }

    /// Returns the path that the replicator opens. A missing file is created only if `create` is
    /// set. Otherwise it is an error, because the node had a pool before (R11).
    ///
    /// # Errors
    /// A missing device or file, or an operating system error.
    pub fn prepare(&self, create: bool) -> Result<PathBuf> {
        match self {
            Self::Device(path) => {
                ensure!(path.exists(), "the pool's device {} does not exist", path.display());
                Ok(path.clone())
            }
            Self::File(path, size) => {
                create_file(path, *size, create)?;
                Ok(path.clone())
            }
            Self::Loop(path, size) => {
                create_file(path, *size, create)?;
                attach(path)
            }
        }
    }
}

fn create_file(path: &Path, size: FileSize, create: bool) -> Result<()> {
    if path.exists() {
        size.apply_to_existing(path);
        return Ok(());
    }
    ensure!(create, "the pool's file {} existed before and is gone", path.display());
    if let Some(directory) = path.parent() {
        std::fs::create_dir_all(directory)?;
    }
    size.create(path)
}

/// Attaches a loop device to `file`, or reuses an existing one.
fn attach(file: &Path) -> Result<PathBuf> {
    hostio::devnode::ensure_loop_nodes();
    let file = file.to_string_lossy();
    let listed = losetup(&["--noheadings", "--output", "NAME", "--associated", &file])?;
    let device = match listed.lines().next() {
        Some(device) => {
            // The file may have been extended.
            losetup(&["--set-capacity", device.trim()])?;
            device.to_owned()
        }
        None => losetup(&["--find", "--show", "--direct-io=on", "--sector-size", "4096", &file])?,
    };
    let device = PathBuf::from(device.trim());
    hostio::queue::Queue::of(&device).enable_flushes()?;
    Ok(device)
}

pub(crate) fn losetup(arguments: &[&str]) -> Result<String> {
    let output = Command::new("losetup").args(arguments).output().context("starting losetup")?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "losetup {}: {}", arguments.join(" "), error.trim());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn allocated(bytes: u64) -> FileSize {
        FileSize { bytes, sparse: false }
    }

    fn of(text: &str, node: &str) -> Result<Vec<(Place, Traits)>> {
        Pools::parse(text)?.of(node, "/srv".as_ref())
    }

    #[test]
    fn node_entry_overrides_the_default() {
        let text = r#"{"default": [{"file": "pool", "size": "20Gi"}], "zones": {"db": "a"}, "nodes": {
            "db": [{"device": "/dev/sdb", "priorityIo": "high", "mode": "cordoned"}, {"device": "/dev/sdc"}],
            "old": [{"loop": "/srv/a/pool", "size": "64Mi"}],
            "witness": []}}"#;
        let file = Place::File("/srv/pool".into(), allocated(20 << 30));
        assert_eq!(of(text, "web").unwrap(), [(file, Traits::default())]);
        let traits = Traits { priority_io: Some("high".into()), mode: Some("cordoned".into()) };
        assert_eq!(
            of(text, "db").unwrap(),
            [
                (Place::Device("/dev/sdb".into()), traits),
                (Place::Device("/dev/sdc".into()), Traits::default())
            ]
        );
        let over_file = Place::Loop("/srv/a/pool".into(), allocated(64 << 20));
        assert_eq!(of(text, "old").unwrap()[0].0, over_file);
        assert_eq!((of(text, "witness").unwrap(), of("{}", "web").unwrap()), (vec![], vec![]));
    }

    #[test]
    fn errors_name_the_invalid_setting() {
        for (pools, expected) in [
            ("{}", "exactly one of"),
            (r#"{"device": "/b"}, {"device": "/b"}"#, "named twice"),
            (r#"{"file": "a", "device": "/b", "size": "1Gi"}"#, "exactly one of"),
            (r#"{"device": "/b", "size": "1Gi"}"#, "size is not accepted"),
            (r#"{"file": "a"}"#, "size is missing"),
            (r#"{"file": "a", "size": "20g"}"#, "\"20g\""),
            (r#"{"file": "a", "size": "1Mi"}"#, "64MiB or more"),
            (r#"{"file": "a", "size": "99999999999Ti"}"#, "64MiB or more"),
            (r#"{"device": "a"}"#, "not an absolute path"),
            (r#"{"disk": "/dev/sdb"}"#, "disk"),
        ] {
            let error = of(&format!(r#"{{"default": [{pools}]}}"#), "n").unwrap_err();
            assert!(format!("{error:#}").contains(expected), "{pools}: {error:#}");
        }
    }

    #[test]
    fn pool_file_is_created_only_when_allowed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("pool");
        let place = Place::File(path.clone(), allocated(MIN_SIZE));
        assert!(place.prepare(false).unwrap_err().to_string().contains("is gone"));
        assert_eq!(place.prepare(true).unwrap(), path);
        assert_eq!(path.metadata().unwrap().len(), MIN_SIZE);
        for size in [2 * MIN_SIZE, MIN_SIZE] {
            Place::File(path.clone(), allocated(size)).prepare(false).unwrap();
            assert_eq!(path.metadata().unwrap().len(), 2 * MIN_SIZE, "it only grows");
        }
    }
}
