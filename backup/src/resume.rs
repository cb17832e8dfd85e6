//! Lets an interrupted backup continue without reading its data again.
//!
//! While it reads, a backup writes a journal with the hash of each segment. The next attempt skips the
//! segments whose hash is in the index. `rustic_core` takes a file over only from a parent, so they are
//! presented to it as a snapshot that exists only in memory. Such a snapshot also keeps them from being
//! pruned.

use crate::backend::Backend;
use crate::backup::Backup;
use crate::cipher::Cipher;
use crate::error::Result;
use crate::files::Files;
use crate::layout::{DATA, SEGMENTS, file_node, folder_name, folder_node, hash, segment_name};
use crate::packer::Packer;
use crate::repository::Repository;
use crate::source::Source;
use crate::target::Target;
use client::backup::now_unix_ms;
use manifest::Manifest;
use rustic_core::repofile::{BlobType, Node, SnapshotFile, Tree};
use rustic_core::{FileType, Id};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use types::REGION;

/// Its objects are named `VOLUME-SNAPSHOT-PART`, with a hash for each.
const FOLDER: &str = "holdfast/journal";
/// A journal is written in about this many parts, of at least this many segments.
const PARTS: usize = 64;
/// Pruning spares an interrupted backup for this long.
const LIFETIME_MS: u64 = 7 * 86_400_000;

/// The blob of each segment, or `None` for zeros.
pub type Uploaded = BTreeMap<u32, Option<Id>>;

#[derive(Serialize, Deserialize)]
struct Part {
    snapshot_id: String,
    segments: Uploaded,
}

fn short_hash(bytes: impl AsRef<[u8]>) -> String {
    hash(bytes.as_ref()).to_hex()[..16].to_owned()
}

fn volume_prefix(manifest: &Manifest) -> String {
    format!("{FOLDER}/{}-", short_hash(&manifest.volume_id))
}

fn snapshot_prefix(manifest: &Manifest) -> String {
    format!("{}{}-", volume_prefix(manifest), short_hash(&manifest.snapshot_id))
}

/// Writes the journal of one backup. Its blobs need not have reached the target yet.
pub struct Journal<'a> {
    files: &'a Files,
    prefix: String,
    part: Part,
    part_segments: usize,
}

impl<'a> Journal<'a> {
    /// `total` is the number of segments that will be read.
    pub fn new(files: &'a Files, manifest: &Manifest, total: usize) -> Self {
        let part = Part { snapshot_id: manifest.snapshot_id.clone(), segments: Uploaded::new() };
        Self {
            files,
            prefix: snapshot_prefix(manifest),
            part,
            part_segments: PARTS.max(total / PARTS),
        }
    }

    pub fn add(&mut self, segment: u32, blob: Option<Id>) -> Result<()> {
        self.part.segments.insert(segment, blob);
        if self.part.segments.len() < self.part_segments {
            return Ok(());
        }
        let bytes = self.files.cipher.encrypt(json!(self.part).to_string().as_bytes());
        self.part.segments.clear();
        let target = &self.files.backend.target;
        target.check_mounted()?;
        target.put(&format!("{}{}", self.prefix, short_hash(&bytes)), bytes)
    }
}

/// A stored part of a journal.
struct Listed {
    path: String,
    is_obsolete: bool,
}

/// A part is obsolete if it is old, or its snapshot is among the `existing` backups.
fn list(target: &Target, existing: &[Backup]) -> Result<Vec<Listed>> {
    let objects = target.list(FOLDER)?;
    let completed =
        BTreeSet::from_iter(existing.iter().map(|backup| snapshot_prefix(&backup.manifest)));
    let mut parts = Vec::new();
    for object in objects {
        let path = object.location.to_string();
        let prefix = path.trim_end_matches(|digit: char| digit.is_ascii_hexdigit());
        let age_ms = now_unix_ms().saturating_sub(object.last_modified.timestamp_millis() as u64);
        let is_obsolete = age_ms > LIFETIME_MS || completed.contains(prefix);
        parts.push(Listed { path, is_obsolete });
    }
    Ok(parts)
}

/// The segments that `parts` list and the index has, by the id of their snapshot. Damaged parts are ignored.
fn read(files: &Files, parts: &[Listed]) -> Result<BTreeMap<String, Uploaded>> {
    let mut snapshots = BTreeMap::<String, Uploaded>::new();
    for listed in parts {
        let plain =
            files.backend.target.get(&listed.path)?.and_then(|bytes| files.cipher.decrypt(&bytes));
        let Some(mut part) = plain.and_then(|plain| serde_json::from_slice::<Part>(&plain).ok())
        else {
            continue;
        };
        part.segments
            .retain(|_, blob| blob.is_none_or(|id| files.pack_of(BlobType::Data, &id).is_some()));
        snapshots.entry(part.snapshot_id).or_default().extend(part.segments);
    }
    Ok(snapshots)
}

/// The segments of `source` that interrupted backups have stored. Those of other snapshots count only if
/// the cluster's list of changes is trusted, which it is not in a `full` backup.
pub fn uploaded(
    files: &Files,
    source: &dyn Source,
    existing: &[Backup],
    full: bool,
) -> Result<Uploaded> {
    let manifest = source.manifest();
    let prefix = if full { snapshot_prefix(&manifest) } else { volume_prefix(&manifest) };
    let mut parts = list(&files.backend.target, existing)?;
    parts.retain(|part| !part.is_obsolete && part.path.starts_with(&prefix));
    let mut snapshots = read(files, &parts)?;
    let own = snapshots.remove(&manifest.snapshot_id).unwrap_or_default();
    let mut uploaded = Uploaded::new();
    for (snapshot_id, mut segments) in snapshots {
        if let Some(changed) = source.changed(&snapshot_id)? {
            segments.retain(|segment, _| changed.binary_search(segment).is_err());
            uploaded.extend(segments);
        }
    }
    uploaded.extend(own);
    Ok(uploaded)
}

/// Deletes the journals of the volumes that have just been backed up. If that fails, pruning does it.
pub fn finish(target: &Target, manifests: &[Manifest]) -> Result<()> {
    for part in list(target, &[])? {
        if manifests.iter().any(|manifest| part.path.starts_with(&volume_prefix(manifest))) {
            target.delete(&part.path)?;
        }
    }
    Ok(())
}

/// A snapshot that has only the segments of an interrupted backup, and is never saved.
pub struct Partial {
    pub id: Id,
    encrypted: Vec<u8>,
}

impl Partial {
    /// A clone of `backend` that also has this snapshot.
    pub fn shown_by(&self, backend: &Backend) -> Backend {
        backend.with_object(FileType::Snapshot, self.id, self.encrypted.clone().into())
    }
}

impl Repository {
    /// Stores the trees of a [`Partial`]. `version` gives the modification time of a segment with a blob,
    /// and is called in ascending order.
    pub(crate) fn write_partial(
        &self,
        backend: &Backend,
        uploaded: &Uploaded,
        mut version: impl FnMut(u32, Id) -> Result<i64>,
    ) -> Result<Partial> {
        let cipher = Cipher::new(&self.key);
        let mut packer = Packer::new(backend, &cipher, BlobType::Tree);
        let mut add_tree = |nodes| packer.add(json!(Tree { nodes }).to_string().as_bytes());
        let blobs = Vec::from_iter(
            uploaded.iter().filter_map(|(segment, blob)| Some((*segment, (*blob)?))),
        );
        let mut folders = Vec::new();
        for folder in blobs.chunk_by(|(one, _), (other, _)| one / SEGMENTS == other / SEGMENTS) {
            let mut nodes = Vec::new();
            for &(segment, blob) in folder {
                let mut node = file_node(&segment_name(segment), REGION, version(segment, blob)?);
                node.content = Some(vec![blob.into()]);
                nodes.push(node);
            }
            let (first_segment, _) = folder[0];
            folders.push(folder_with(&folder_name(first_segment), add_tree(nodes)?));
        }
        let data = folder_with(DATA, add_tree(folders)?);
        let snapshot =
            SnapshotFile { tree: add_tree(vec![data])?.into(), ..SnapshotFile::default() };
        self.add_to_index(backend, packer.finish()?)?;
        let encrypted = cipher.encrypt(json!(snapshot).to_string().as_bytes());
        Ok(Partial { id: hash(&encrypted), encrypted })
    }

    /// Deletes obsolete journals, and returns a clone of `backend` in which the data of the others are in use.
    pub(crate) fn sparing_interrupted(&self, backend: &Backend) -> Result<Backend> {
        let mut sparing = backend.clone();
        if self.target.list(FOLDER)?.is_empty() {
            return Ok(sparing);
        }
        let (existing, _) = self.backups(backend)?;
        let mut parts = list(&self.target, &existing)?;
        for part in parts.iter().filter(|part| part.is_obsolete) {
            self.target.delete(&part.path)?;
        }
        parts.retain(|part| !part.is_obsolete);
        let interrupted = read(&self.files(backend)?, &parts)?;
        for uploaded in interrupted.values() {
            // A full target must still be pruned, so a failure here must not stick to `backend`.
            match self.write_partial(&Backend::new(&self.target, None), uploaded, |_, _| Ok(0)) {
                Ok(partial) => sparing = partial.shown_by(&sparing),
                Err(error) => tracing::warn!(%error, "an interrupted backup will start again"),
            }
        }
        Ok(sparing)
    }
}

fn folder_with(name: &str, tree: Id) -> Node {
    Node { subtree: Some(tree.into()), ..folder_node(name) }
}
