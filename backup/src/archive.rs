//! Carries out the plan of one backup: reads its segments, and passes them to `rustic_core` as files.

use crate::damage::Packs;
use crate::error::{Error, Result};
use crate::files::Files;
use crate::layout::{MANIFEST, file_node, hash, segment_path};
use crate::manifest::{FORMAT, FORMAT_WITH_LOST_BLOCKS, Manifest};
use crate::plan::{Need, Plan, Step, only_blob, version_of};
use crate::repository::{Progress, TAG};
use crate::resume::{Journal, Partial};
use crate::source::Segment;
use jiff::Timestamp;
use rustic_core::repofile::{BlobType, SnapshotFile};
use rustic_core::{BackupOptions, Id, ReadSource, ReadSourceEntry, RusticResult};
use std::io::Cursor;
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::mpsc::{self, SyncSender};
use tonic::Code;
use types::{REGION, is_zeros};

/// Segments that wait for `rustic_core`.
const QUEUE: usize = 4;

type Entry = ReadSourceEntry<Cursor<Vec<u8>>>;

/// What a backup took.
#[derive(Default)]
pub struct Counts {
    files: u64,
    /// In segments, as is `missed`.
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
    let feeder = Feeder {
        files,
        plan,
        entries,
        journal: Journal::new(files, &plan.manifest, plan.estimate()),
        lost_offsets: Vec::new(),
        counts: Counts::default(),
    };
    let (fed, archived) = std::thread::scope(|scope| {
        let queue = Queue(Mutex::new(Some(queue)));
        let archiver = scope.spawn(move || {
            files.rustic.archive(&options, &queue, SnapshotFile::default(), &["/".into()])
        });
        (feeder.feed(progress), archiver.join())
    });
    let archived = archived.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    let archived = files.backend.explain(archived);
    let (manifest, mut counts) = fed?;
    let mut snapshot = archived?;

    let summary = snapshot.summary.clone().unwrap_or_default();
    if summary.total_files_processed != counts.files {
        return Err(Error::Incomplete {
            stored: summary.total_files_processed,
            expected: counts.files,
        });
    }
    counts.uploaded_bytes = summary.data_added_packed;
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

struct Feeder<'a> {
    files: &'a Files,
    plan: &'a Plan<'a>,
    entries: SyncSender<Entry>,
    journal: Journal<'a>,
    lost_offsets: Vec<u64>,
    counts: Counts,
}

impl Feeder<'_> {
    fn feed(mut self, progress: Progress<'_>) -> Result<(Manifest, Counts)> {
        let plan = self.plan;
        let total = plan.estimate() as u64;
        for folder in 0..plan.folder_count() {
            let steps = plan.steps(self.files, folder)?;
            let is_read = |step: &&Step| {
                step.need != Need::Nothing && !plan.uploaded.contains_key(&step.segment)
            };
            let wanted = Vec::from_iter(steps.iter().filter(is_read).map(|step| step.segment));
            let mut segments = plan.source.read(&wanted);
            for step in &steps {
                if step.need == Need::Nothing {
                    self.take_over(step)?;
                } else if let Some(blob) = plan.uploaded.get(&step.segment) {
                    self.count_if_missed(step, *blob);
                    // The earlier journal ends with its snapshot, and this attempt may fail too.
                    self.journal.add(step.segment, *blob)?;
                    self.store(step, *blob, None)?;
                } else {
                    let ended = Error::Incomplete { stored: self.counts.read, expected: total };
                    self.accept(step, segments.next().ok_or(ended)?)?;
                    self.counts.read += 1;
                    progress(self.counts.read * REGION, total.max(self.counts.read) * REGION);
                }
            }
        }

        let manifest = Manifest {
            format: if self.lost_offsets.is_empty() { FORMAT } else { FORMAT_WITH_LOST_BLOCKS },
            lost_offsets: core::mem::take(&mut self.lost_offsets),
            data_bytes: self.counts.files * REGION,
            ..plan.manifest.clone()
        };
        let text = format!("{:#}\n", serde_json::json!(manifest)).into_bytes();
        let root = plan.parent.map(|parent| self.files.nodes(parent.tree)).transpose()?;
        let before = root.iter().flatten().find(|node| node.name == MANIFEST);
        let version = plan.version(before, hash(&text));
        self.send(MANIFEST.into(), text.len() as u64, version, Some(text))?;
        Ok((manifest, self.counts))
    }

    /// Handles the result of reading a segment.
    fn accept(&mut self, step: &Step, read: Result<Segment>) -> Result<()> {
        let is_unreadable = match &read {
            Ok(segment) => !segment.lost_offsets.is_empty(),
            Err(Error::Cluster(status)) => status.code() == Code::DataLoss,
            Err(_) => false,
        };
        // The parent still has what the cluster has lost since.
        if is_unreadable && step.need == Need::Comparison {
            return self.take_over(step);
        }
        let Segment { data, lost_offsets } = read?;
        let blob = if is_zeros(&data) { None } else { Some(hash(&data)) };
        if lost_offsets.is_empty() {
            self.count_if_missed(step, blob);
            self.journal.add(step.segment, blob)?;
        }
        self.lost_offsets.extend(lost_offsets);
        self.store(step, blob, Some(data))
    }

    fn count_if_missed(&mut self, step: &Step, blob: Option<Id>) {
        let differs = match &step.before {
            Some(file) => only_blob(file).is_some_and(|before| Some(before) != blob),
            None => blob.is_some(),
        };
        if differs && step.need != Need::Change {
            self.counts.missed += 1;
        }
    }

    fn take_over(&mut self, step: &Step) -> Result<()> {
        let Some(file) = &step.before else { return Ok(()) };
        for blob in file.content.iter().flatten() {
            self.rely_on(blob);
        }
        self.send(segment_path(step.segment), REGION, version_of(file), None)
    }

    /// A segment of zeros has no `blob`. Without `data`, a parent must have the blob.
    fn store(&mut self, step: &Step, blob: Option<Id>, data: Option<Vec<u8>>) -> Result<()> {
        let Some(blob) = blob else { return Ok(()) };
        self.rely_on(&blob);
        // If the repository splits segments, their blobs are not known here, but are likely the parent's.
        let split = step.before.iter().filter(|file| only_blob(file).is_none());
        for part in split.flat_map(|file| file.content.iter().flatten()) {
            self.rely_on(part);
        }
        let version = self.plan.version(step.before.as_ref(), blob);
        self.send(segment_path(step.segment), REGION, version, data)
    }

    fn rely_on(&mut self, blob: &Id) {
        if let Some(pack) = self.files.pack_of(BlobType::Data, blob) {
            self.counts.relied_on.insert(pack);
        }
    }

    fn send(&mut self, path: String, size: u64, version: i64, data: Option<Vec<u8>>) -> Result<()> {
        let node = file_node(path.rsplit('/').next().unwrap_or_default(), size, version);
        self.counts.files += 1;
        // If the archiver has ended, its result says why.
        let _ = self.entries.send(Entry {
            path: PathBuf::from(path),
            node,
            open: data.map(Cursor::new),
        });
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
