//! Carries out the plan of one backup: reads its segments, and passes them to `rustic_core` as files.
//! A folder in which nothing has changed is passed as one entry, and keeps the parent's tree.

use crate::damage::Packs;
use crate::error::{Error, Result};
use crate::files::Files;
use crate::layout::{DATA, MANIFEST, file_node, folder_node, hash, segment_name, segment_path};
use crate::plan::{Need, Plan, Step};
use crate::repository::{Progress, TAG};
use crate::resume::{Journal, Partial};
use crate::segment_file::SegmentFile;
use crate::source::Segment;
use jiff::Timestamp;
use manifest::{FORMAT, FORMAT_WITH_LOST_BLOCKS, Manifest};
use rustic_core::repofile::{BlobType, Node, SnapshotFile};
use rustic_core::{BackupOptions, Id, ReadSource, ReadSourceEntry, RusticResult};
use std::io::Cursor;
use std::sync::Mutex;
use std::sync::mpsc::{self, SyncSender};
use tonic::Code;
use types::{REGION, is_zeros};

/// Segments that wait for `rustic_core`.
const QUEUE: usize = 4;
/// The parent's folders that are fetched at once.
const FOLDER_BATCH: u32 = 8;

type Entry = ReadSourceEntry<Cursor<Vec<u8>>>;

/// What a backup took.
#[derive(Default)]
pub struct Counts {
    /// The files and unchanged folders that were passed to `rustic_core`.
    entries: u64,
    /// The segments that have a file. `read` and `missed` count segments too.
    segments: u64,
    /// Those of them that are in unchanged folders.
    skipped: u64,
    pub read: u64,
    pub missed: u64,
    pub uploaded_bytes: u64,
    /// The packs with its data that existed before it.
    pub relied_on: Packs,
}

/// Stores all data, and returns the snapshot that has yet to be saved. `partial` has the plan's `uploaded`.
pub fn archive(
    files: &Files,
    plan: &Plan<'_>,
    partial: Option<&Partial>,
    progress: Progress<'_>,
) -> Result<(SnapshotFile, Counts)> {
    let parent = plan.parent.map(|parent| parent.snapshot);
    let mut options = BackupOptions::default();
    for id in parent.into_iter().chain(partial.map(|partial| partial.id)) {
        options.parent_opts.parents.push(id.to_hex().to_string());
    }
    options.parent_opts.force = options.parent_opts.parents.is_empty();

    let (entries, queue) = mpsc::sync_channel(QUEUE);
    let estimate = plan.estimate();
    let feeder = Feeder {
        files,
        plan,
        entries,
        journal: Journal::new(files, &plan.manifest, estimate),
        lost_offsets: Vec::new(),
        counts: Counts::default(),
        progress,
        estimate: estimate as u64,
    };
    let (fed, archived) = std::thread::scope(|scope| {
        let queue = Queue(Mutex::new(Some(queue)));
        let archiver = scope.spawn(move || {
            files.rustic.archive(&options, &queue, SnapshotFile::default(), &["/".into()])
        });
        (feeder.feed(), archiver.join())
    });
    let archived = archived.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    let archived = files.backend.explain(archived);
    let (manifest, mut counts) = fed?;
    let mut snapshot = archived?;

    let summary = snapshot.summary.get_or_insert_default();
    if summary.total_files_processed != counts.entries {
        return Err(Error::Incomplete {
            stored: summary.total_files_processed,
            expected: counts.entries,
        });
    }
    counts.uploaded_bytes = summary.data_added_packed;
    // restic shows these as the size of the snapshot.
    summary.total_files_processed = counts.segments + 1;
    summary.total_bytes_processed += counts.skipped * REGION;
    snapshot.parent = parent.map(Into::into);
    snapshot.parents = Vec::from_iter(snapshot.parent);
    snapshot.time = Timestamp::from_millisecond(manifest.unix_ms as i64)
        .unwrap_or_default()
        .to_zoned(jiff::tz::TimeZone::UTC);
    snapshot.hostname = manifest.name().to_owned();
    snapshot.program_version = concat!("holdfast ", env!("CARGO_PKG_VERSION")).into();
    snapshot.tags.add(TAG.into());
    // A copy, so that listing backups needs no index.
    snapshot.description = Some(serde_json::json!(manifest).to_string());
    Ok((snapshot, counts))
}

/// What the new backup has in a segment.
enum Content {
    /// What the parent has, which may be nothing. All its blobs are stored.
    AsBefore,
    Zeros,
    /// Without `data`, the partial snapshot has the blob.
    Blob {
        blob: Id,
        data: Option<Vec<u8>>,
    },
}

struct Feeder<'a> {
    files: &'a Files,
    plan: &'a Plan<'a>,
    entries: SyncSender<Entry>,
    journal: Journal<'a>,
    lost_offsets: Vec<u64>,
    counts: Counts,
    progress: Progress<'a>,
    /// About how many segments will be read.
    estimate: u64,
}

impl Feeder<'_> {
    fn feed(mut self) -> Result<(Manifest, Counts)> {
        let plan = self.plan;
        for first in (0..plan.folder_count()).step_by(FOLDER_BATCH as usize) {
            let batch = first..plan.folder_count().min(first + FOLDER_BATCH);
            for (folder, before) in batch.clone().zip(plan.files_before(self.files, batch)?) {
                self.feed_folder(folder, &plan.steps(self.files, folder, before))?;
            }
        }

        let manifest = Manifest {
            format: if self.lost_offsets.is_empty() { FORMAT } else { FORMAT_WITH_LOST_BLOCKS },
            lost_offsets: core::mem::take(&mut self.lost_offsets),
            data_bytes: self.counts.segments * REGION,
            ..plan.manifest.clone()
        };
        let text = format!("{:#}\n", serde_json::json!(manifest)).into_bytes();
        let root = plan.parent.map(|parent| self.files.nodes(parent.tree)).transpose()?;
        let before = root.iter().flatten().find(|node| node.name == MANIFEST);
        // A later time than in the parent, so that the file is not taken over.
        let version = before.and_then(|node| node.meta.mtime).map_or(0, Timestamp::as_second) + 1;
        self.send(MANIFEST, file_node(MANIFEST, text.len() as u64, version), Some(text))?;
        Ok((manifest, self.counts))
    }

    /// Nothing is sent until a segment differs from the parent's.
    fn feed_folder(&mut self, folder: u32, steps: &[Step]) -> Result<()> {
        let plan = self.plan;
        let is_read = |step: &&Step| {
            !matches!(step.need, Need::Nothing | Need::Removal)
                && !plan.uploaded.contains_key(&step.segment)
        };
        let wanted = Vec::from_iter(steps.iter().filter(is_read).map(|step| step.segment));
        let mut segments = plan.source.read(&wanted);
        let mut has_changed = false;
        for (index, step) in steps.iter().enumerate() {
            let content = self.content(step, &mut segments)?;
            if !has_changed && !matches!(content, Content::AsBefore) {
                has_changed = true;
                for earlier in &steps[..index] {
                    self.send_segment(earlier, Content::AsBefore)?;
                }
            }
            if has_changed {
                self.send_segment(step, content)?;
            }
        }
        match plan.folder_before(folder) {
            Some(node) if !has_changed => {
                let files = steps.iter().filter(|step| step.before.is_some()).count();
                self.send_unchanged_folder(node, files as u64)
            }
            _ => Ok(()),
        }
    }

    /// Takes the next of `segments` if the step needs it.
    fn content(
        &mut self,
        step: &Step,
        segments: &mut dyn Iterator<Item = Result<Segment>>,
    ) -> Result<Content> {
        match step.need {
            Need::Nothing => return Ok(Content::AsBefore),
            Need::Removal => return Ok(self.compare(step, None, None)),
            Need::Comparison | Need::Repair | Need::Change => {}
        }
        if let Some(&blob) = self.plan.uploaded.get(&step.segment) {
            self.count_if_missed(step, blob);
            // The earlier journal ends with its snapshot, and this attempt may fail too.
            self.journal.add(step.segment, blob)?;
            return Ok(self.compare(step, blob, None));
        }
        let ended = Error::Incomplete { stored: self.counts.read, expected: self.estimate };
        let content = self.accept(step, segments.next().ok_or(ended)?)?;
        self.counts.read += 1;
        (self.progress)(self.counts.read * REGION, self.estimate.max(self.counts.read) * REGION);
        Ok(content)
    }

    /// Handles the result of reading a segment.
    fn accept(&mut self, step: &Step, read: Result<Segment>) -> Result<Content> {
        let is_unreadable = match &read {
            Ok(segment) => !segment.lost_offsets.is_empty(),
            Err(Error::Cluster(status)) => status.code() == Code::DataLoss,
            Err(_) => false,
        };
        // The parent still has what the cluster has lost since.
        if is_unreadable && step.need == Need::Comparison {
            self.rely_on_parent(step);
            return Ok(Content::AsBefore);
        }
        let Segment { data, lost_offsets } = read?;
        let blob = if is_zeros(&data) { None } else { Some(hash(&data)) };
        if lost_offsets.is_empty() {
            self.count_if_missed(step, blob);
            self.journal.add(step.segment, blob)?;
        }
        self.lost_offsets.extend(lost_offsets);
        Ok(self.compare(step, blob, Some(data)))
    }

    fn count_if_missed(&mut self, step: &Step, blob: Option<Id>) {
        let differs = match &step.before {
            Some(file) => file.only_blob().is_some_and(|before| Some(before) != blob),
            None => blob.is_some(),
        };
        if differs && step.need != Need::Change {
            self.counts.missed += 1;
        }
    }

    /// Compares a segment with the parent's. A segment of zeros has no `blob`.
    fn compare(&mut self, step: &Step, blob: Option<Id>, data: Option<Vec<u8>>) -> Content {
        let Some(blob) = blob else {
            return if step.before.is_some() { Content::Zeros } else { Content::AsBefore };
        };
        let pack = self.files.pack_of(BlobType::Data, &blob);
        self.counts.relied_on.extend(pack);
        match step.before.as_ref().and_then(SegmentFile::only_blob) {
            Some(before) if before == blob && pack.is_some() => return Content::AsBefore,
            Some(_) => {}
            // If the repository splits segments, their blobs are not known here, but are likely the parent's.
            None => self.rely_on_parent(step),
        }
        Content::Blob { blob, data }
    }

    fn rely_on_parent(&mut self, step: &Step) {
        for blob in step.before.iter().flat_map(SegmentFile::blobs) {
            self.counts.relied_on.extend(self.files.pack_of(BlobType::Data, blob));
        }
    }

    fn send_segment(&mut self, step: &Step, content: Content) -> Result<()> {
        let (version, data) = match (content, &step.before) {
            (Content::Zeros, _) | (Content::AsBefore, None) => return Ok(()),
            (Content::AsBefore, Some(file)) => (file.version(), None),
            (Content::Blob { blob, data }, before) => {
                (self.plan.version(before.as_ref(), blob), data)
            }
        };
        self.counts.segments += 1;
        let node = file_node(&segment_name(step.segment), REGION, version);
        self.send(&segment_path(step.segment), node, data)
    }

    /// `rustic_core` copies the node of a folder, with its tree, if the entry has the path of the folder
    /// that it is in. It counts that as a file, so [`archive`] fails if a later version should do otherwise.
    fn send_unchanged_folder(&mut self, node: &Node, segments: u64) -> Result<()> {
        if self.counts.entries == 0 {
            // The first entry with this path enters the folder.
            let _ =
                self.entries.send(Entry { path: DATA.into(), node: folder_node(DATA), open: None });
        }
        self.counts.segments += segments;
        self.counts.skipped += segments;
        self.send(DATA, node.clone(), None)
    }

    fn send(&mut self, path: &str, node: Node, data: Option<Vec<u8>>) -> Result<()> {
        self.counts.entries += 1;
        // If the archiver has ended, its result says why.
        let _ = self.entries.send(Entry { path: path.into(), node, open: data.map(Cursor::new) });
        self.files.backend.take_failure()
    }
}

struct Queue(Mutex<Option<mpsc::Receiver<Entry>>>);

impl ReadSource for Queue {
    type Open = Cursor<Vec<u8>>;
    type Iter = Box<dyn Iterator<Item = RusticResult<Entry>> + Send>;

    fn size(&self) -> RusticResult<Option<u64>> {
        Ok(None)
    }

    fn entries(&self) -> Self::Iter {
        let receiver = self.0.lock().ok().and_then(|mut receiver| receiver.take());
        Box::new(receiver.into_iter().flatten().map(Ok))
    }
}
