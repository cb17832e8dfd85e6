//! Decides which segments of a snapshot a backup reads.

use crate::backup::Backup;
use crate::error::{Error, Result};
use crate::files::Files;
use crate::layout::{DATA, SEGMENTS};
use crate::resume::{self, Uploaded};
use crate::segment_file::{SegmentFile, SegmentFiles};
use crate::source::Source;
use core::ops::Range;
use manifest::{FORMAT, FORMAT_WITH_LOST_BLOCKS, Manifest};
use rustic_core::Id;
use rustic_core::repofile::{BlobType, Node};
use std::collections::{BTreeMap, BTreeSet};
use types::REGION;

/// Unchanged segments are compared once in this time, to find changes that the cluster has not reported.
const COMPARISON_MS: u64 = 30 * 86_400_000;
/// After a pause, one backup does no more than this part of the comparison.
const MAX_SHARE_MS: u64 = COMPARISON_MS / 4;

/// The unchanged segments that one backup compares: an arc of a circle of 2^32 points. Steps of the golden
/// ratio spread any run of segments evenly around it.
#[derive(Clone, Copy)]
struct Share {
    start: u32,
    length: u32,
}

impl Share {
    fn after(parent: &Manifest, unix_ms: u64) -> Self {
        let elapsed_ms = parent.unix_ms.abs_diff(unix_ms).min(MAX_SHARE_MS);
        Self {
            start: parent.compared_to,
            length: (elapsed_ms << 32).div_ceil(COMPARISON_MS) as u32,
        }
    }

    fn contains(self, segment: u32) -> bool {
        let point = segment.wrapping_add(1).wrapping_mul(0x9e37_79b9);
        point.wrapping_sub(self.start) < self.length
    }
}

/// Why a segment is read, if it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// It is taken over from the parent.
    Nothing,
    /// It has no data any more, and is not read.
    Removal,
    /// It is taken over from the parent, unless it turns out to differ.
    Comparison,
    /// It is unchanged, but the target has lost it.
    Repair,
    /// It has changed, or there is no parent.
    Change,
}

/// A segment that may have data.
pub struct Step {
    pub segment: u32,
    /// Its file in the parent.
    pub before: Option<SegmentFile>,
    pub need: Need,
}

/// The backup of one snapshot.
pub struct Plan<'a> {
    pub source: &'a dyn Source,
    pub manifest: Manifest,
    pub parent: Option<&'a Backup>,
    /// The parent's folders, by number.
    folders: BTreeMap<u32, Node>,
    /// What interrupted attempts have stored.
    pub uploaded: Uploaded,
    allocated: Vec<u32>,
    /// The segments that may have changed since the parent.
    changed: BTreeSet<u32>,
    /// `None` if all segments are read.
    share: Option<Share>,
}

impl<'a> Plan<'a> {
    pub fn new(
        files: &Files,
        source: &'a dyn Source,
        manifest: Manifest,
        existing: &'a [Backup],
        full: bool,
    ) -> Result<Self> {
        let allocated =
            source.changed("")?.ok_or_else(|| Error::invalid("snapshot", "it has been deleted"))?;
        let mut plan = Self {
            source,
            manifest: Manifest { full_unix_ms: manifest.unix_ms, ..manifest },
            parent: None,
            folders: BTreeMap::new(),
            uploaded: resume::uploaded(files, source, existing, full)?,
            allocated,
            changed: BTreeSet::new(),
            share: None,
        };
        for backup in existing.iter().rev() {
            let parent = &backup.manifest;
            if parent.volume_id != plan.manifest.volume_id
                || !(FORMAT..=FORMAT_WITH_LOST_BLOCKS).contains(&parent.format)
            {
                continue;
            }
            let Some(changed) = source.changed(&parent.snapshot_id)? else { continue };
            let Some(folders) = indexed_folders(files, backup)? else { continue };
            plan.parent = Some(backup);
            plan.folders = folders;
            plan.changed.extend(changed);
            // Its lost blocks may have been repaired since.
            plan.changed.extend(parent.lost_offsets.iter().map(|offset| (offset / REGION) as u32));
            if !full {
                let share = Share::after(parent, plan.manifest.unix_ms);
                plan.share = Some(share);
                plan.manifest.compared_to = share.start.wrapping_add(share.length);
                plan.manifest.full_unix_ms = parent.full_unix_ms;
            }
            break;
        }
        Ok(plan)
    }

    pub fn folder_count(&self) -> u32 {
        (self.manifest.size_bytes / REGION).div_ceil(SEGMENTS.into()) as u32
    }

    /// About how many segments will be read.
    pub fn estimate(&self) -> usize {
        let is_read = |segment: &&u32| {
            (self.changed.contains(segment) || self.is_compared(**segment))
                && !self.uploaded.contains_key(segment)
        };
        self.allocated.iter().filter(is_read).count()
    }

    fn is_compared(&self, segment: u32) -> bool {
        self.share.is_none_or(|share| share.contains(segment))
    }

    /// A folder of the parent.
    pub fn folder_before(&self, folder: u32) -> Option<&Node> {
        self.folders.get(&folder)
    }

    /// The parent's files in each of `folders`, which are fetched at the same time.
    pub fn files_before(&self, files: &Files, folders: Range<u32>) -> Result<Vec<SegmentFiles>> {
        std::thread::scope(|scope| {
            let mut fetches = Vec::new();
            for folder in folders {
                let node = self.folder_before(folder);
                fetches.push(scope.spawn(move || files.segment_files(node)));
            }
            let joined = fetches.into_iter().map(|fetch| fetch.join());
            joined
                .map(|fetched| fetched.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
                .collect()
        })
    }

    /// The segments of a folder that may have data, or have a file in the parent, in ascending order.
    pub fn steps(&self, files: &Files, folder: u32, parent_files: SegmentFiles) -> Vec<Step> {
        let from = self.allocated.partition_point(|segment| segment / SEGMENTS < folder);
        let to = self.allocated.partition_point(|segment| segment / SEGMENTS <= folder);
        let mut allocated = self.allocated[from..to].iter().copied().peekable();
        let mut steps = Vec::with_capacity(parent_files.len());
        for file in parent_files {
            while let Some(segment) = allocated.next_if(|segment| *segment < file.segment) {
                steps.push(self.step(files, segment, None));
            }
            allocated.next_if_eq(&file.segment);
            steps.push(self.step(files, file.segment, Some(file)));
        }
        steps.extend(allocated.map(|segment| self.step(files, segment, None)));
        steps
    }

    fn step(&self, files: &Files, segment: u32, before: Option<SegmentFile>) -> Step {
        let need = if u64::from(segment) * REGION >= self.manifest.size_bytes {
            Need::Removal
        } else if self.parent.is_none() || self.changed.contains(&segment) {
            let is_discarded = self.allocated.binary_search(&segment).is_err();
            if is_discarded && !self.is_compared(segment) { Need::Removal } else { Need::Change }
        } else if before.as_ref().is_some_and(|file| !is_stored(files, file)) {
            Need::Repair
        } else if self.is_compared(segment) {
            Need::Comparison
        } else {
            Need::Nothing
        };
        Step { segment, before, need }
    }

    /// The modification time of a file with the content `blob`, which was `before` in the parent.
    ///
    /// `rustic_core` takes a file over if its size and time are those in a parent, so the time rises with
    /// each change. It is at least the sequence number, so that a backup shares no tree with an older one
    /// unless it has read that tree.
    pub fn version(&self, before: Option<&SegmentFile>, blob: Id) -> i64 {
        match before {
            Some(file) if file.only_blob() == Some(blob) => file.version(),
            _ => {
                let next = before.map_or(0, SegmentFile::version) + 1;
                next.max(i64::from(self.manifest.sequence as u32))
            }
        }
    }
}

fn is_stored(files: &Files, file: &SegmentFile) -> bool {
    file.blobs().iter().all(|id| files.pack_of(BlobType::Data, id).is_some())
}

/// The folders of a backup, unless damage has taken one of its trees, so that it cannot be a parent.
fn indexed_folders(files: &Files, backup: &Backup) -> Result<Option<BTreeMap<u32, Node>>> {
    let read = || {
        let data = files.nodes(backup.tree)?.into_iter().find(|node| node.name == DATA);
        let folders = files.children(data.as_ref())?;
        let subtrees = data.iter().chain(folders.values()).filter_map(|node| node.subtree);
        let is_indexed =
            subtrees.chain([backup.tree]).all(|id| files.pack_of(BlobType::Tree, &id).is_some());
        Ok::<_, Error>(if is_indexed { Some(folders) } else { None })
    };
    match read() {
        Err(error) if error.is_damage() => Ok(None),
        folders => folders,
    }
}
