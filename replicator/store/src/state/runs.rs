//! The extent maps of related versions, stored together (docs/decisions/0079-clones-share-extents.md).
//!
//! ```text
//! rank            0            1            2            3
//!             snapshot A   clone of B   snapshot B      head
//! logical 0  [ physical 7 ───────────────────────────────────── ]
//! logical 1  [ physical 3 ─────────────────────── ][ physical 9 ]
//! logical 2  [ physical 4 ][ physical 5 ][ physical 4 ───────── ]
//! logical 3  [ unmapped   ][ physical 6 ─────────────────────── ]
//! ```
//!
//! The versions form a list, and each logical extent is run-length encoded along it. A run names only
//! its last version. A version that is inserted just before another one therefore falls into the same
//! run everywhere: it is a copy, and no entry has changed. No version depends on another, so there
//! are no chains to follow or to flatten.

use std::ops::Range;

use smallvec::SmallVec;

use super::by_extent::ByExtent;
use super::radix::SparseArray;
use crate::format::checkpoint::Mapping;
use crate::format::layout::{LogicalExtent, PhysicalExtent, Version};

/// Maps the logical extents of each version to physical extents.
#[derive(Clone, Debug)]
pub(super) struct Runs {
    /// Never empty.
    order: Vec<Version>,
    /// The position of each version in `order`.
    ranks: Vec<usize>,
    /// The numbers of removed versions.
    unused: Vec<Version>,
    /// The last run of each logical extent. Most have no other.
    last: SparseArray<Mapping>,
    /// The other runs in order, each under its last version. Neighbouring runs differ.
    earlier: ByExtent<Version, Mapping>,
}

/// The runs of one logical extent, each with the rank of its last version.
type Row = SmallVec<[(usize, Mapping); 8]>;

/// The list of versions.
impl Runs {
    /// The only version is `Version(0)`, which maps nothing.
    pub(super) fn new() -> Self {
        let (unused, last, earlier) = Default::default();
        Self { order: vec![Version(0)], ranks: vec![0], unused, last, earlier }
    }

    pub(super) fn order(&self) -> &[Version] {
        &self.order
    }

    pub(super) fn rank(&self, version: Version) -> usize {
        self.ranks[version.0 as usize]
    }

    fn renumber(&mut self, ranks: Range<usize>) {
        ranks.for_each(|rank| self.ranks[self.order[rank].0 as usize] = rank);
    }

    /// Adds a version that maps what `source` maps.
    pub(super) fn copy(&mut self, source: Version) -> Version {
        let version = self.unused.pop().unwrap_or_else(|| {
            self.ranks.push(0);
            Version(self.ranks.len() as u32 - 1)
        });
        let rank = self.rank(source);
        self.order.insert(rank, version);
        self.renumber(rank..self.order.len());
        version
    }

    /// Removes some of the versions, but not all. Returns the extents that they mapped, each once,
    /// except for those that all versions map.
    pub(super) fn remove(&mut self, gone: &[Version]) -> Vec<(LogicalExtent, PhysicalExtent)> {
        let mut is_gone = vec![false; self.order.len()];
        gone.iter().for_each(|version| is_gone[self.rank(*version)] = true);
        let kept: Vec<usize> = (0..is_gone.len()).filter(|rank| !is_gone[*rank]).collect();
        // For each rank, the number of remaining versions before it.
        let before: Vec<usize> =
            (0..=is_gone.len()).map(|rank| kept.partition_point(|at| *at < rank)).collect();
        let mut left = Vec::new();
        for logical in self.earlier.extents(0..u32::MAX).collect::<Vec<_>>() {
            let (mut row, mut changed, from) = (Row::new(), false, left.len());
            for (ranks, mapping) in self.runs(logical) {
                let remaining = &kept[before[ranks.start]..before[ranks.end]];
                row.extend(remaining.last().map(|rank| (*rank, mapping)));
                changed |= is_gone[ranks.end - 1];
                if remaining.len() < ranks.len() {
                    left.extend(mapping.get().map(|physical| (logical, physical)));
                }
            }
            left[from..].sort_unstable();
            if changed {
                self.store(logical, &row);
            }
        }
        left.dedup();
        self.order = kept.iter().map(|rank| self.order[*rank]).collect();
        self.renumber(0..kept.len());
        self.unused.extend(gone);
        left
    }
}

/// The maps.
impl Runs {
    /// The number of places at which two neighbouring versions differ.
    pub(super) fn splits(&self) -> usize {
        self.earlier.len()
    }

    pub(super) fn get(&self, version: Version, logical: LogicalExtent) -> Option<PhysicalExtent> {
        let (rank, earlier) = (self.rank(version), self.earlier.of(logical));
        let run = earlier.get(earlier.partition_point(|(last, _)| self.rank(*last) < rank));
        run.map_or_else(|| self.last.get(logical.0), |(_, mapping)| *mapping).get()
    }

    /// The runs of a logical extent, each with its ranks.
    pub(super) fn runs(
        &self,
        logical: LogicalExtent,
    ) -> impl Iterator<Item = (Range<usize>, Mapping)> {
        let (earlier, mut start) = (self.earlier.of(logical), 0);
        (0..=earlier.len()).map(move |run| {
            let (end, mapping) = match earlier.get(run) {
                Some((last, mapping)) => (self.rank(*last) + 1, *mapping),
                None => (self.order.len(), self.last.get(logical.0)),
            };
            (std::mem::replace(&mut start, end)..end, mapping)
        })
    }

    /// The versions that map `physical`.
    pub(super) fn users(
        &self,
        logical: LogicalExtent,
        physical: PhysicalExtent,
    ) -> impl Iterator<Item = Version> {
        let runs = self.runs(logical).filter(move |(_, mapping)| mapping.get() == Some(physical));
        runs.flat_map(|(ranks, _)| self.order[ranks].iter().copied())
    }

    /// How often a physical extent returns along `sequence`, after a version that does not map it.
    pub(super) fn repeated(&self, sequence: &[Version]) -> u64 {
        let (mut row, mut repeated) = (Vec::new(), 0);
        for logical in self.earlier.extents(0..u32::MAX) {
            row.clear();
            row.extend(sequence.iter().map(|version| self.get(*version, logical)));
            row.dedup();
            row.sort_unstable();
            repeated +=
                row.windows(2).filter(|pair| pair[0].is_some() && pair[0] == pair[1]).count()
                    as u64;
        }
        repeated
    }

    /// The logical extents in `range` that any version maps, ascending.
    pub(super) fn extents(&self, range: Range<u32>) -> impl Iterator<Item = LogicalExtent> {
        let mut last = self.last.range(range.clone()).map(|(at, _)| LogicalExtent(at)).peekable();
        let mut earlier = self.earlier.extents(range).peekable();
        std::iter::from_fn(move || {
            let next = *last.peek().into_iter().chain(earlier.peek()).min()?;
            last.next_if_eq(&next);
            earlier.next_if_eq(&next);
            Some(next)
        })
    }

    pub(super) fn set(&mut self, version: Version, logical: LogicalExtent, to: Mapping) {
        let (rank, mut row) = (self.rank(version), Row::new());
        for (ranks, mapping) in self.runs(logical) {
            if ranks.contains(&rank) {
                if ranks.start < rank {
                    row.push((rank - 1, mapping));
                }
                row.push((rank, to));
            }
            if ranks.end - 1 != rank {
                row.push((ranks.end - 1, mapping));
            }
        }
        self.store(logical, &row);
    }

    /// Replaces the runs of a logical extent, and joins equal neighbours.
    fn store(&mut self, logical: LogicalExtent, row: &Row) {
        let splits = row.windows(2).filter(|pair| pair[0].1 != pair[1].1);
        let earlier: SmallVec<[_; 8]> =
            splits.map(|pair| (self.order[pair[0].0], pair[0].1)).collect();
        self.earlier.replace(logical, &earlier);
        self.last.set(logical.0, row[row.len() - 1].1);
    }
}

/// Checkpoints. The methods that restore return false if their input contradicts the state.
impl Runs {
    /// The last runs that are mapped, from logical extent `first` on.
    pub(super) fn last_runs(&self, first: u32) -> impl Iterator<Item = (LogicalExtent, Mapping)> {
        self.last.range(first..u32::MAX).map(|(logical, mapping)| (LogicalExtent(logical), mapping))
    }

    /// The other runs, each with the rank of its last version.
    pub(super) fn earlier_runs(
        &self,
        first: u32,
    ) -> impl Iterator<Item = (LogicalExtent, u32, Mapping)> {
        let runs = self.earlier.iter_from(first);
        runs.map(|(logical, last, mapping)| (logical, self.rank(last) as u32, *mapping))
    }

    /// Must precede the runs.
    pub(super) fn restore_rank(&mut self, version: Version, rank: usize) -> bool {
        let (present, valid) = (self.rank(version), rank < self.order.len() && self.splits() == 0);
        if valid {
            self.order.swap(present, rank);
            [present, rank].into_iter().for_each(|rank| self.renumber(rank..rank + 1));
        }
        valid
    }

    pub(super) fn restore_last(&mut self, rows: &[(LogicalExtent, Mapping)]) -> bool {
        self.last.fill(rows, |logical| logical.0)
    }

    pub(super) fn restore_earlier(
        &mut self,
        logical: LogicalExtent,
        rank: usize,
        mapping: Mapping,
    ) -> bool {
        let valid = rank + 1 < self.order.len()
            && self.earlier.of(logical).last().is_none_or(|(last, _)| self.rank(*last) < rank);
        if valid {
            self.earlier.push(logical, self.order[rank], mapping);
        }
        valid
    }
}
