//! Reads and writes the support archive, a gzipped tar of text and JSON files. Everything that is
//! added is redacted here, so callers cannot forget to.

use crate::gather::redact;
use anyhow::{Context as _, Result, bail};
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fs::File;
use std::io::{BufReader, Read as _};
use std::path::Path;
use std::time::UNIX_EPOCH;

/// The member that holds the [`health::Observation`].
pub const STATE: &str = "state.json";
/// The member that holds the [`health::kubernetes::Kubernetes`] objects.
pub const KUBERNETES: &str = "kubernetes.json";
/// All members are in this directory.
const ROOT: &str = "holdfast-support";
/// The most bytes read from one member, because archives are untrusted input.
const MAX_MEMBER_BYTES: u64 = 1 << 30;

/// An archive that is being built in memory.
pub struct Archive(tar::Builder<GzEncoder<Vec<u8>>>);

impl Archive {
    pub fn new() -> Self {
        Self(tar::Builder::new(GzEncoder::new(Vec::new(), Compression::fast())))
    }

    /// Adds a text file.
    ///
    /// # Errors
    /// If `name` is not a relative path inside the archive.
    pub fn text(&mut self, name: &str, text: &str) -> Result<()> {
        self.add(name, redact::text(text).as_bytes())
    }

    /// Adds a value as JSON.
    ///
    /// # Errors
    /// If `name` is not a relative path inside the archive, or `value` cannot be serialized.
    pub fn json(&mut self, name: &str, value: &impl Serialize) -> Result<()> {
        let mut value = serde_json::to_value(value)?;
        redact::json(&mut value);
        self.add(name, &serde_json::to_vec_pretty(&value)?)
    }

    fn add(&mut self, name: &str, bytes: &[u8]) -> Result<()> {
        let mut header = tar::Header::new_gnu();
        header.set_size(bytes.len() as u64);
        header.set_mode(0o644);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(UNIX_EPOCH.elapsed()?.as_secs());
        self.0
            .append_data(&mut header, format!("{ROOT}/{name}"), bytes)
            .with_context(|| format!("adding {name}"))
    }

    /// Returns the compressed archive.
    pub fn finish(self) -> Result<Vec<u8>> {
        Ok(self.0.into_inner()?.finish()?)
    }
}

/// Parses one JSON member without unpacking the archive.
///
/// # Errors
/// If `file` is not a support archive.
pub fn read<T: DeserializeOwned>(file: &Path, member: &str) -> Result<T> {
    let find = || {
        for entry in tar::Archive::new(GzDecoder::new(File::open(file)?)).entries()? {
            let entry = entry?;
            if entry.path()? == Path::new(ROOT).join(member) {
                return Ok(serde_json::from_reader(BufReader::new(entry.take(MAX_MEMBER_BYTES)))?);
            }
        }
        bail!("{member} is missing")
    };
    find()
        .with_context(|| format!("--from {}: cannot be read as a support archive", file.display()))
}
