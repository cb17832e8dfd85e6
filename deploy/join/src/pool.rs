//! Finds a node's pool device in the administrator's pool configuration, and creates it if needed.
//!
//! ```toml
//! [default]
//! file = "/var/lib/holdfast/pool"
//! size = "20GiB"
//!
//! [node.db-1]
//! device = "/dev/disk/by-id/nvme-…"
//! priority_io = "high"
//! ```

use crate::pool_file::FileSize;
use anyhow::{Context as _, Result, bail, ensure};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use types::ErrorCode;

/// Smallest pool, in bytes.
const MIN_SIZE: u64 = 64 << 20;
/// A pool file is rounded down to this, because a decimal size such as `20G` is not whole blocks.
const SIZE_ALIGNMENT: u64 = 1 << 20;

/// The pool configuration of all nodes.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Pools {
    /// For nodes that have no entry of their own.
    default: Option<Setting>,
    /// By the node's name.
    #[serde(default)]
    node: BTreeMap<String, Setting>,
}

/// The pool configuration of one node.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Setting {
    device: Option<PathBuf>,
    file: Option<PathBuf>,
    r#loop: Option<PathBuf>,
    size: Option<String>,
    #[serde(default)]
    sparse: bool,
    priority_io: Option<String>,
    zone: Option<String>,
}

/// The attributes that replica placement uses, besides free space.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Traits {
    /// The pool's class.
    pub priority_io: Option<String>,
    /// The node's failure domain.
    pub zone: Option<String>,
}

/// Where a node's pool is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    /// A disk or partition.
    Device(PathBuf),
    /// A file. If it is missing, it is created with this size.
    File(PathBuf, FileSize),
    /// A loop device with direct I/O over such a file.
    Loop(PathBuf, FileSize),
}

impl Pools {
    /// Parses the pool configuration.
    ///
    /// # Errors
    /// Invalid TOML or an unknown key.
    pub fn parse(text: &str) -> Result<Self> {
        toml::from_str(text).context("the pool configuration")
    }

    /// Returns the location and the placement attributes of the pool of `node`.
    ///
    /// # Errors
    /// A missing or invalid setting, which the error names.
    pub fn of(&self, node: &str) -> Result<(Place, Traits)> {
        let setting = self.node.get(node).or(self.default.as_ref());
        let setting = setting.with_context(|| {
            // The name is quoted, because TOML would read dots in it as nested tables.
            ErrorCode::PoolNotConfigured
                .tag(format!("the pool configuration has neither [node.{node:?}] nor [default]"))
        })?;
        let place = match (&setting.device, &setting.file, &setting.r#loop) {
            (Some(path), None, None) => {
                ensure!(
                    setting.size.is_none(),
                    "size is not accepted together with device, because the whole device is used"
                );
                ensure!(!setting.sparse, "sparse is accepted only together with file or loop");
                Place::Device(path.clone())
            }
            (None, Some(path), None) => Place::File(path.clone(), setting.file_size()?),
            (None, None, Some(path)) => Place::Loop(path.clone(), setting.file_size()?),
            _ => bail!("the pool of {node}: exactly one of device, file and loop is accepted"),
        };
        let (Place::Device(path) | Place::File(path, _) | Place::Loop(path, _)) = &place;
        ensure!(path.is_absolute(), "the pool of {node}: {path:?} is not an absolute path");
        let (priority_io, zone) = (setting.priority_io.clone(), setting.zone.clone());
        Ok((place, Traits { priority_io, zone }))
    }
}

impl Setting {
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
    size.create(path)
}

/// Attaches a loop device to `file`, or reuses an existing one.
fn attach(file: &Path) -> Result<PathBuf> {
    let file = file.to_string_lossy();
    let listed = losetup(&["--noheadings", "--output", "NAME", "--associated", &file])?;
    if let Some(device) = listed.lines().next() {
        return Ok(device.trim().into());
    }
    let attached =
        losetup(&["--find", "--show", "--direct-io=on", "--sector-size", "4096", &file])?;
    Ok(attached.trim().into())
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

    #[test]
    fn node_entry_overrides_the_default() {
        let table = Pools::parse(
            "[default]\nfile = \"/var/lib/holdfast/pool\"\nsize = \"20GiB\"\n\
             [node.db-1]\ndevice = \"/dev/sdb\"\npriority_io = \"high\"\nzone = \"a\"\n\
             [node.old]\nloop = \"/srv/pool\"\nsize = \"64 MiB\"",
        )
        .unwrap();
        let file = Place::File("/var/lib/holdfast/pool".into(), allocated(20 << 30));
        assert_eq!(table.of("web").unwrap(), (file, Traits::default()));
        let device = Place::Device("/dev/sdb".into());
        let traits = Traits { priority_io: Some("high".into()), zone: Some("a".into()) };
        assert_eq!(table.of("db-1").unwrap(), (device, traits));
        assert_eq!(
            table.of("old").unwrap().0,
            Place::Loop("/srv/pool".into(), allocated(64 << 20))
        );
    }

    #[test]
    fn errors_name_the_invalid_setting() {
        let rows = [
            ("", "[node.\"n\"] nor [default]"),
            ("[default]", "exactly one of"),
            ("[default]\nfile = \"/a\"\ndevice = \"/b\"\nsize = \"1GiB\"", "exactly one of"),
            ("[default]\ndevice = \"/b\"\nsize = \"1GiB\"", "size is not accepted"),
            ("[default]\nfile = \"/a\"", "size is missing"),
            ("[default]\nfile = \"/a\"\nsize = \"20g\"", "\"20g\""),
            ("[default]\nfile = \"/a\"\nsize = \"1MiB\"", "64MiB or more"),
            ("[default]\nfile = \"/a\"\nsize = \"99999999999TiB\"", "64MiB or more"),
            ("[default]\nfile = \"a\"\nsize = \"1GiB\"", "not an absolute path"),
        ];
        for (text, expected) in rows {
            let error = format!("{:#}", Pools::parse(text).unwrap().of("n").unwrap_err());
            assert!(error.contains(expected), "{text:?}: {error}");
        }
        let error = format!("{:#}", Pools::parse("[default]\ndisk = \"/dev/sdb\"").unwrap_err());
        assert!(error.contains("disk"), "{error}");
    }

    #[test]
    fn pool_file_is_created_only_when_allowed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("pool");
        let place = Place::File(path.clone(), allocated(MIN_SIZE));
        assert!(place.prepare(false).unwrap_err().to_string().contains("is gone"));
        assert_eq!(place.prepare(true).unwrap(), path);
        assert_eq!(path.metadata().unwrap().len(), MIN_SIZE);
        place.prepare(false).unwrap();
    }
}
