//! The regions in which a crash has left blocks without a trusted checksum, until an engine has compared
//! them with the other replicas (docs/internals/decisions/repair.md).

use std::collections::BTreeMap;

use types::REGION;

use crate::format::layout::{Region, ReplicaIndex, regions};
use crate::format::superblock::Shutdown;
use crate::state::PoolState;

/// Regions per word of a bitmap.
const BITS: u32 = u64::BITS;

/// A sparse bitmap of regions for each replica that has any. No word is zero.
#[derive(Debug, Default)]
pub(crate) struct Unverified(BTreeMap<ReplicaIndex, BTreeMap<u32, u64>>);

impl Unverified {
    /// Lists the regions with data that were written in an open era.
    pub(crate) fn new(state: &PoolState, shutdown: Shutdown) -> Self {
        let mut all = Self::default();
        if shutdown == Shutdown::Clean {
            return all;
        }
        for (index, replica) in state.replicas() {
            let versions = state.versions(index);
            for (Region(region), stamp) in replica.intents(Region(0)) {
                let start = u64::from(region) * REGION;
                let extents = state.layout().logical_range(start, start + REGION);
                if stamp > replica.attrs().last_closed
                    && versions.mapped(None, extents).next().is_some()
                {
                    all.insert(index, region);
                }
            }
        }
        all
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The regions of a replica from `first` on, ascending.
    pub(crate) fn regions(&self, index: ReplicaIndex, first: u32) -> impl Iterator<Item = u32> {
        let words =
            self.0.get(&index).into_iter().flat_map(move |words| words.range(first / BITS..));
        let regions = words.flat_map(|(word, bits)| {
            (0..BITS).filter(move |bit| bits >> bit & 1 == 1).map(move |bit| word * BITS + bit)
        });
        regions.filter(move |region| *region >= first)
    }

    /// The size of each replica's regions in bytes.
    pub(crate) fn bytes(&self) -> impl Iterator<Item = (ReplicaIndex, u64)> {
        self.0.iter().map(|(index, words)| {
            let regions: u64 = words.values().map(|bits| u64::from(bits.count_ones())).sum();
            (*index, regions * REGION)
        })
    }

    fn insert(&mut self, index: ReplicaIndex, region: u32) {
        let words = self.0.entry(index).or_default();
        *words.entry(region / BITS).or_default() |= 1 << (region % BITS);
    }

    /// A new clone of `size` bytes may share the unverified blocks of its source.
    pub(super) fn inherit(&mut self, clone: ReplicaIndex, size: u64, source: ReplicaIndex) {
        let Some(words) = self.0.get(&source) else { return };
        let end = regions(size) as u32;
        let mut shared: BTreeMap<u32, u64> =
            words.range(..end / BITS).map(|(word, bits)| (*word, *bits)).collect();
        let last = words.get(&(end / BITS)).map_or(0, |bits| bits & ((1 << (end % BITS)) - 1));
        if last != 0 {
            shared.insert(end / BITS, last);
        }
        if !shared.is_empty() {
            self.0.insert(clone, shared);
        }
    }

    pub(super) fn remove(&mut self, index: ReplicaIndex, Region(region): Region) {
        let Some(words) = self.0.get_mut(&index) else { return };
        let Some(bits) = words.get_mut(&(region / BITS)) else { return };
        *bits &= !(1 << (region % BITS));
        if *bits == 0 {
            words.remove(&(region / BITS));
        }
        if words.is_empty() {
            self.0.remove(&index);
        }
    }

    pub(super) fn remove_replica(&mut self, index: ReplicaIndex) {
        self.0.remove(&index);
    }
}
