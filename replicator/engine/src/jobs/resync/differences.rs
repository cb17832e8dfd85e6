//! What the extent maps say about a resync's regions (R19, docs/internals/decisions/resync.md).
//!
//! Both sides list the chunks in which they differ from the same *base*: a snapshot that both have, or
//! else an empty volume. A chunk that neither lists is identical. Where the target lists none, those of
//! the source are exactly what it lacks.

use super::dirty::Side;
use types::plant::{Bug, planted};

/// Some of the chunks of one region.
#[derive(Clone, Copy, Default)]
pub(super) struct RegionChunks {
    pub region: u32,
    /// Bit 0 is the first chunk.
    pub chunks: u64,
}

/// The chunks in which each side differs from the base. Both lists are in ascending order of regions.
#[derive(Default)]
pub(super) struct Differences {
    source: Vec<RegionChunks>,
    target: Vec<RegionChunks>,
    /// The chunks of the region being copied that were written after the listing.
    deferred: RegionChunks,
}

impl Differences {
    /// Adds the next entries of one side.
    pub fn add(&mut self, side: Side, regions: impl Iterator<Item = RegionChunks>) {
        match side {
            Side::Source => self.source.extend(regions),
            Side::Target if planted(Bug::TargetEqualsBase) => {}
            Side::Target => self.target.extend(regions),
        }
    }

    /// Adds the chunks that were deferred for the target in the region that the resync has just reached.
    pub fn add_deferred(&mut self, region: u32, chunks: u64) {
        if !planted(Bug::DeferredForgotten) {
            self.deferred = RegionChunks { region, chunks };
        }
    }

    /// The chunks of `region` that the target lacks. Returns `None` if the target has changes of its own
    /// there, which may well be the same as the source's.
    pub fn missing(&self, region: u32) -> Option<u64> {
        if chunks_of(&self.target, region) != 0 {
            return None;
        }
        let deferred = if self.deferred.region == region { self.deferred.chunks } else { 0 };
        Some(chunks_of(&self.source, region) | deferred)
    }
}

fn chunks_of(list: &[RegionChunks], region: u32) -> u64 {
    match list.binary_search_by_key(&region, |entry| entry.region) {
        Ok(position) => list[position].chunks,
        Err(_) => 0,
    }
}
