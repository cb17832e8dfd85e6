//! The file of a segment in an existing backup.
//!
//! Each backup looks at all files of its parent, a million for each TiB. `rustic_core`'s own type for a file
//! takes several times as long to parse.

use jiff::Timestamp;
use rustic_core::Id;
use serde::Deserialize;
use std::collections::BTreeMap;

/// The files of a folder, by segment.
pub type SegmentFiles = BTreeMap<u32, SegmentFile>;

#[derive(Deserialize)]
pub struct SegmentFile {
    name: String,
    mtime: Option<String>,
    content: Option<Vec<Id>>,
}

#[derive(Deserialize)]
struct Tree {
    nodes: Vec<SegmentFile>,
}

/// `None` unless `tree` is that of a folder of segments.
pub fn parse(tree: &[u8]) -> Option<SegmentFiles> {
    let Tree { nodes } = serde_json::from_slice(tree).ok()?;
    nodes.into_iter().map(|file| Some((file.name.parse().ok()?, file))).collect()
}

impl SegmentFile {
    /// Its modification time, in seconds.
    pub fn version(&self) -> i64 {
        let time = self.mtime.as_ref().and_then(|text| text.parse().ok());
        time.map_or(0, Timestamp::as_second)
    }

    pub fn blobs(&self) -> &[Id] {
        self.content.as_deref().unwrap_or_default()
    }

    /// A segment may have several blobs in a repository that restic has created.
    pub fn only_blob(&self) -> Option<Id> {
        match self.blobs() {
            [only] => Some(*only),
            _ => None,
        }
    }
}
