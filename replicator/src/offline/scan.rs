//! The result of reading one volume or snapshot. Sizes and offsets are in bytes.

use serde::Serialize;
use std::fmt;
use std::ops::Range;
use store::Chunk;
use types::{BLOCK, format_size};

/// Damaged ranges that the text form lists. JSON has all of them.
const LISTED: usize = 20;

#[derive(Debug, Serialize)]
pub(super) struct Scan {
    volume: String,
    snapshot: Option<String>,
    read: u64,
    /// Data without a checksum, because it was written shortly before a crash.
    unverified: u64,
    damaged: Vec<Range<u64>>,
}

impl Scan {
    pub(super) fn new(volume: String, snapshot: Option<String>) -> Self {
        Self { volume, snapshot, read: 0, unverified: 0, damaged: Vec::new() }
    }

    pub(super) fn add(&mut self, chunk: &Chunk) {
        self.read += chunk.data.len() as u64;
        self.unverified += chunk.unverified * BLOCK;
        for &offset in &chunk.damaged {
            match self.damaged.last_mut() {
                Some(last) if last.end == offset => last.end += BLOCK,
                _ => self.damaged.push(offset..offset + BLOCK),
            }
        }
    }

    pub(super) fn is_intact(&self) -> bool {
        self.damaged.is_empty()
    }
}

impl fmt::Display for Scan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.snapshot {
            Some(snapshot) => write!(f, "Snapshot {snapshot} of volume {}", self.volume)?,
            None => write!(f, "Volume {}", self.volume)?,
        }
        let damaged = self.damaged.iter().map(|range| range.end - range.start).sum();
        write!(f, ": {} read, {} damaged", format_size(self.read), format_size(damaged))?;
        if self.unverified > 0 {
            write!(f, ", {} without checksums", format_size(self.unverified))?;
        }
        writeln!(f)?;
        for range in self.damaged.iter().take(LISTED) {
            writeln!(f, "  damaged: {} bytes at offset {}", range.end - range.start, range.start)?;
        }
        if self.damaged.len() > LISTED {
            writeln!(f, "  --json lists all {} damaged ranges", self.damaged.len())?;
        }
        Ok(())
    }
}
