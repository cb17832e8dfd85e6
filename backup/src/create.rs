//! Creates backups. Unchanged segments are taken over from the previous backup without being read.
//!
//! `rustic_core` takes a file over if its size and modification time are those of the parent's. So
//! the modification time of a segment is a counter of its changes.

use crate::error::{Error, Result};
use crate::layout::{MANIFEST, SEGMENTS, hash, segment_path};
use crate::lock::Mode;
use crate::manifest::{Backup, FORMAT, FORMAT_WITH_LOST_BLOCKS, Manifest};
use crate::repository::{Files, Progress, Repository, TAG};
use jiff::Timestamp;
use rustic_core::repofile::{Metadata, Node, NodeType, SnapshotFile};
use rustic_core::{BackupOptions, FileType, ReadSource, ReadSourceEntry, RusticResult};
use std::collections::{BTreeMap, BTreeSet};
use std::io::Cursor;
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::mpsc::{self, SyncSender};
use types::{REGION, is_zeros};

/// How often all data are read, which finds changes that the cluster has failed to report.
const FULL_INTERVAL_MS: u64 = 30 * 86_400_000;
/// Segments that wait for `rustic_core`.
const QUEUE: usize = 4;

/// A snapshot, in segments of 1 MiB.
pub trait Source {
    fn manifest(&self) -> Manifest;

    /// The ascending segments that may differ from the snapshot `base`, or with "" from zeros. `None`
    /// if there is no such snapshot.
    fn changed(&self, base: &str) -> Result<Option<Vec<u32>>>;

    /// The data of `segments`, in order.
    fn read<'a>(&'a self, segments: &'a [u32]) -> Box<dyn Iterator<Item = Result<Segment>> + 'a>;
}

/// One MiB of a snapshot.
#[derive(Debug)]
pub struct Segment {
    pub data: Vec<u8>,
    /// See [`Manifest::lost_offsets`].
    pub lost_offsets: Vec<u64>,
}

/// A new backup, and what it took.
#[derive(Debug)]
pub struct Created {
    pub backup: Backup,
    pub read_bytes: u64,
    /// After deduplication and compression.
    pub uploaded_bytes: u64,
    /// Segments that were reported as unchanged, but differ. This backup is right, but those since the
    /// previous full one may not be.
    pub missed_segments: u64,
}

#[derive(Default)]
struct Counts {
    files: u64,
    read: u64,
    missed: u64,
    uploaded_bytes: u64,
}

impl Repository {
    /// Backs up a group of snapshots. None is listed before the data of all are stored. A snapshot that
    /// has a backup gets no second one. With `full`, all data are read.
    ///
    /// # Errors
    /// Any [`Error`]. The next attempt reuses what was uploaded.
    pub fn back_up(
        &self,
        sources: &[&dyn Source],
        full: bool,
        progress: Progress<'_>,
    ) -> Result<Vec<Created>> {
        let (backend, _lock) = self.lock(Mode::Shared)?;
        let (existing, _) = self.backups(&backend)?;
        self.adopt_packs(&backend)?;
        let indexes = backend.listing(FileType::Index)?;
        let files =
            self.files(&backend.showing(FileType::Index, indexes.clone()).discarding_snapshots())?;
        let names = Vec::from_iter(sources.iter().map(|it| it.manifest().name().to_owned()));
        let (mut snapshots, mut counted) = (Vec::new(), Vec::new());
        for &source in sources {
            let manifest =
                Manifest { format: FORMAT, taken_with: names.clone(), ..source.manifest() };
            let (id, mut counts) = (manifest.snapshot_id.clone(), Counts::default());
            if existing.iter().all(|it| it.manifest.snapshot_id != id) {
                snapshots.push(
                    Plan::new(&files, source, manifest, &existing, full)?
                        .archive(&mut counts, progress)?,
                );
            }
            counted.push((id, counts));
        }
        // A prune that has overlooked the lock would have replaced some of them.
        backend.depend_on(FileType::Index, &indexes);
        let rustic = self.rustic(&backend)?;
        snapshots
            .into_iter()
            .try_for_each(|snapshot| backend.explain(rustic.save_snapshots(vec![snapshot])))?;

        let mut new = backend.listing(FileType::Snapshot)?;
        existing.iter().for_each(|it| _ = new.remove(&it.snapshot));
        let (new, _) = self.backups(&backend.showing(FileType::Snapshot, new))?;
        let created = |(id, counts): (String, Counts)| {
            let backup =
                new.iter().chain(&existing).find(|it| it.manifest.snapshot_id == id).cloned();
            Ok(Created {
                backup: backup.ok_or_else(|| Error::Damaged("the new backup".into()))?,
                read_bytes: counts.read * REGION,
                uploaded_bytes: counts.uploaded_bytes,
                missed_segments: counts.missed,
            })
        };
        counted.into_iter().map(created).collect()
    }
}

/// The backup of one snapshot.
struct Plan<'a> {
    files: &'a Files,
    source: &'a dyn Source,
    manifest: Manifest,
    parent: Option<&'a Backup>,
    allocated: Vec<u32>,
    /// Since the parent.
    changed: Vec<u32>,
    full: bool,
}

type Entry = ReadSourceEntry<Cursor<Vec<u8>>>;

impl<'a> Plan<'a> {
    fn new(
        files: &'a Files,
        source: &'a dyn Source,
        mut manifest: Manifest,
        existing: &'a [Backup],
        full: bool,
    ) -> Result<Self> {
        let allocated =
            source.changed("")?.ok_or_else(|| Error::invalid("snapshot", "it has been deleted"))?;
        let (mut parent, mut changed) = (None, Vec::new());
        let is_related = |it: &&Backup| {
            it.manifest.volume_id == manifest.volume_id
                && (FORMAT..=FORMAT_WITH_LOST_BLOCKS).contains(&it.manifest.format)
        };
        for backup in existing.iter().rev().filter(is_related) {
            if let Some(segments) = source.changed(&backup.manifest.snapshot_id)?
                && has_trees(files, backup)?
            {
                (parent, changed) = (Some(backup), segments);
                break;
            }
        }
        // Its lost blocks may have been repaired since.
        let lost = parent.iter().flat_map(|backup| &backup.manifest.lost_offsets);
        changed.extend(lost.map(|offset| (offset / REGION) as u32));
        changed.sort_unstable();
        changed.dedup();
        let last_full = parent.map(|it| it.manifest.full_unix_ms);
        let last_full =
            last_full.filter(|at| !full && at.abs_diff(manifest.unix_ms) < FULL_INTERVAL_MS);
        manifest.full_unix_ms = last_full.unwrap_or(manifest.unix_ms);
        Ok(Self { files, source, manifest, parent, allocated, changed, full: last_full.is_none() })
    }

    /// Stores all data, and returns the snapshot that has yet to be saved.
    fn archive(self, counts: &mut Counts, progress: Progress<'_>) -> Result<SnapshotFile> {
        let mut options = BackupOptions::default();
        options.parent_opts.force = self.parent.is_none();
        options.parent_opts.parents.extend(self.parent.map(|it| it.snapshot.to_hex().to_string()));
        let ((entries, queue), rustic) = (mpsc::sync_channel(QUEUE), &self.files.rustic);
        let (manifest, archived) = std::thread::scope(|scope| {
            let queue = Queue(Mutex::new(Some(queue)));
            let archiver = scope.spawn(move || {
                rustic.archive(&options, &queue, SnapshotFile::default(), &["/".into()])
            });
            (self.feed(entries, counts, progress), archiver.join())
        });
        let manifest = manifest?;
        let mut snapshot = self
            .files
            .backend
            .explain(archived.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))?;
        let summary = snapshot.summary.clone().unwrap_or_default();
        if summary.total_files_processed != counts.files {
            return Err(Error::Incomplete {
                stored: summary.total_files_processed,
                expected: counts.files,
            });
        }
        counts.uploaded_bytes = summary.data_added_packed;
        snapshot.time = Timestamp::from_millisecond(manifest.unix_ms as i64)
            .unwrap_or_default()
            .to_zoned(jiff::tz::TimeZone::UTC);
        snapshot.hostname = manifest.name().to_owned();
        snapshot.program_version = concat!("holdfast ", env!("CARGO_PKG_VERSION")).into();
        snapshot.tags.add(TAG.into());
        // A copy, so that listing backups needs no index.
        snapshot.description = Some(serde_json::json!(manifest).to_string());
        Ok(snapshot)
    }

    fn feed(
        &self,
        entries: SyncSender<Entry>,
        counts: &mut Counts,
        progress: Progress<'_>,
    ) -> Result<Manifest> {
        let send = |entry, counts: &mut Counts| {
            counts.files += 1;
            // If the archiver has ended, its result says why.
            let _ = entries.send(entry);
            self.files.backend.take_failure()
        };
        let folders = self.parent.map(|it| self.files.folders(it)).transpose()?.unwrap_or_default();
        let total = if self.full { &self.allocated } else { &self.changed }.len() as u64;
        let mut lost_offsets = Vec::new();
        for folder in 0..(self.manifest.size_bytes / REGION).div_ceil(SEGMENTS.into()) as u32 {
            let before = self.files.children(folders.get(&folder))?;
            let (all, wanted) = self.select(folder, &before);
            let mut data = self.source.read(&wanted);
            for segment in all {
                let mut read = match wanted.binary_search(&segment) {
                    Ok(_) => Some(
                        data.next()
                            .ok_or(Error::Incomplete { stored: counts.read, expected: total })??,
                    ),
                    Err(_) => None,
                };
                counts.read += u64::from(read.is_some());
                let before = before.get(&segment);
                let is_unchanged =
                    self.parent.is_some() && self.changed.binary_search(&segment).is_err();
                // The parent still has what the cluster has lost since.
                if is_unchanged && before.is_some_and(|file| self.is_stored(file)) {
                    read.take_if(|read| !read.lost_offsets.is_empty());
                }
                let is_complete = read.as_ref().is_none_or(|read| read.lost_offsets.is_empty());
                lost_offsets.extend(read.iter().flat_map(|read| &read.lost_offsets));
                let data = read.map(|read| read.data);
                let is_unchanged = is_unchanged && is_complete;
                let missed =
                    is_unchanged && data.as_ref().is_some_and(|data| differs(before, data));
                counts.missed += u64::from(missed);
                if !data.as_deref().is_some_and(is_zeros) {
                    let version =
                        before.and_then(|it| it.meta.mtime).map_or(0, Timestamp::as_second);
                    let is_same = is_unchanged
                        && !missed
                        && (data.is_none() || before.is_some_and(|it| only_blob(it).is_some()));
                    send(
                        file(segment_path(segment), REGION, version + i64::from(!is_same), data),
                        counts,
                    )?;
                }
                progress(counts.read * REGION, total.max(counts.read) * REGION);
            }
        }
        let format = if lost_offsets.is_empty() { FORMAT } else { FORMAT_WITH_LOST_BLOCKS };
        let manifest = Manifest {
            format,
            lost_offsets,
            data_bytes: counts.files * REGION,
            ..self.manifest.clone()
        };
        let text = format!("{:#}\n", serde_json::json!(manifest));
        let previous =
            self.parent.map(|it| self.files.nodes(it.tree)).transpose()?.into_iter().flatten();
        let version = previous.filter_map(|it| it.meta.mtime).max().map_or(0, Timestamp::as_second);
        send(file(MANIFEST.into(), text.len() as u64, version + 1, Some(text.into())), counts)?;
        Ok(manifest)
    }

    /// A repair takes damaged data out of the index.
    fn is_stored(&self, file: &Node) -> bool {
        file.content.iter().flatten().all(|id| self.files.rustic.get_index_entry(id).is_ok())
    }

    /// The segments of a folder that may have data, and those of them that have to be read.
    fn select(&self, folder: u32, before: &BTreeMap<u32, Node>) -> (BTreeSet<u32>, Vec<u32>) {
        let [from, to] = [folder, folder + 1]
            .map(|it| self.allocated.partition_point(|segment| *segment < it * SEGMENTS));
        let is_changed = |segment: &u32| self.changed.binary_search(segment).is_ok();
        let fits = |segment: &u32| u64::from(*segment) * REGION < self.manifest.size_bytes;
        let mut all = BTreeSet::from_iter(
            before.keys().copied().filter(|it| fits(it) && (self.full || !is_changed(it))),
        );
        all.extend(self.allocated[from..to].iter().filter(|it| self.full || is_changed(it)));
        let wanted = all
            .iter()
            .copied()
            .filter(|it| {
                self.full
                    || is_changed(it)
                    || !before.get(it).is_some_and(|file| self.is_stored(file))
            })
            .collect();
        (all, wanted)
    }
}

/// Whether a backup can be a parent, which it cannot if a repair has removed one of its trees.
fn has_trees(files: &Files, backup: &Backup) -> Result<bool> {
    match files.folders(backup) {
        Err(error) if error.is_damage() => Ok(false),
        folders => Ok(folders?
            .values()
            .filter_map(|it| it.subtree)
            .all(|id| files.rustic.get_index_entry(&id).is_ok())),
    }
}

/// A segment may have several blobs in a repository that restic has created.
fn only_blob(file: &Node) -> Option<rustic_core::Id> {
    file.content.as_ref().filter(|blobs| blobs.len() == 1).map(|blobs| *blobs[0])
}

fn differs(before: Option<&Node>, data: &[u8]) -> bool {
    before
        .map_or_else(|| !is_zeros(data), |file| only_blob(file).is_some_and(|id| id != hash(data)))
}

fn file(path: String, size: u64, version: i64, data: Option<Vec<u8>>) -> Entry {
    let path = PathBuf::from(path);
    let meta = Metadata {
        size,
        mode: Some(0o600),
        mtime: Timestamp::from_second(version).ok(),
        ..Metadata::default()
    };
    let node = Node::new_node(path.file_name().unwrap_or_default(), NodeType::File, meta);
    Entry { path, node, open: data.map(Cursor::new) }
}

struct Queue(Mutex<Option<mpsc::Receiver<Entry>>>);

impl ReadSource for Queue {
    type Open = Cursor<Vec<u8>>;
    type Iter = Box<dyn Iterator<Item = RusticResult<Entry>> + Send>;

    fn size(&self) -> RusticResult<Option<u64>> {
        Ok(None)
    }

    fn entries(&self) -> Self::Iter {
        Box::new(self.0.lock().ok().and_then(|mut it| it.take()).into_iter().flatten().map(Ok))
    }
}
