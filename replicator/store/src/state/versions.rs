//! One replica's view of its [`Family`]. A version of `None` is the head.

use std::ops::Range;

use super::family::{Family, RedirectExtent};
use super::runs::MapEntry;
use crate::format::checkpoint::Counts;
use crate::format::layout::{LogicalBlock, LogicalExtent, PhysicalExtent, ReplicaIndex, Version};

/// The extent maps of a replica's head and snapshots.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Versions<'s> {
    family: &'s Family,
    index: ReplicaIndex,
    head: Version,
}

impl<'s> Versions<'s> {
    pub(super) fn new(family: &'s Family, index: ReplicaIndex) -> Self {
        Self { family, index, head: family.head(index) }
    }

    pub(crate) fn family(self) -> &'s Family {
        self.family
    }

    /// Whether the head is the last of its family's versions. It then stays the last.
    pub(super) fn is_head_last(self) -> bool {
        self.family.runs().order().last() == Some(&self.head)
    }

    fn or_head(self, version: Option<Version>) -> Version {
        version.unwrap_or(self.head)
    }

    /// The number of physical extents that the head and the snapshots occupy, shared or not. Bases that
    /// only await a merge count if the replica has no relatives.
    pub(crate) fn occupied(self) -> u64 {
        let members = self.family.members();
        if members.len() == 1 { self.family.occupied() } else { members[&self.index].mapped }.into()
    }

    /// The number of physical extents of the whole family, or `None` if the replica has no relatives.
    pub(crate) fn occupied_by_family(self) -> Option<u32> {
        (self.family.members().len() > 1).then(|| self.family.occupied())
    }

    /// The replica and its relatives.
    pub(crate) fn members(self) -> impl Iterator<Item = ReplicaIndex> {
        self.family.members().keys().copied()
    }

    pub(crate) fn counts(self, version: Option<Version>) -> Counts {
        self.family.counts(self.or_head(version))
    }

    /// Versions with the same entry have the same content here.
    pub(crate) fn entry(self, version: Option<Version>, logical: LogicalExtent) -> MapEntry {
        self.family.runs().entry(self.or_head(version), logical)
    }

    /// The topmost physical extent here.
    pub(crate) fn physical_in(
        self,
        version: Option<Version>,
        logical: LogicalExtent,
    ) -> Option<PhysicalExtent> {
        self.family.runs().get(self.or_head(version), logical)
    }

    /// The physical extent that the head maps here.
    pub(crate) fn physical(self, logical: LogicalExtent) -> Option<PhysicalExtent> {
        self.physical_in(None, logical)
    }

    /// The mapped extents in `range`, ascending.
    pub(crate) fn mapped(
        self,
        version: Option<Version>,
        range: Range<u32>,
    ) -> impl Iterator<Item = (LogicalExtent, PhysicalExtent)> {
        self.family.mapped(self.or_head(version), range)
    }

    /// The logical extents in `range` that any version of the family maps, ascending.
    pub(crate) fn used_by_family(self, range: Range<u32>) -> impl Iterator<Item = LogicalExtent> {
        self.family.runs().extents(range)
    }

    /// Whether the head shares this extent, so that writes must be redirected.
    pub(crate) fn is_shared(self, logical: LogicalExtent) -> bool {
        self.physical(logical).is_some_and(|physical| self.family.is_shared(logical, physical))
    }

    /// The number of extents in `range` that the head shares.
    pub(crate) fn shared(self, range: Range<u32>) -> usize {
        self.mapped(None, range)
            .filter(|(at, physical)| self.family.is_shared(*at, *physical))
            .count()
    }

    /// Whether a write needs a new physical extent, because the current one is missing or shared.
    pub(crate) fn needs_allocation(self, logical: LogicalExtent) -> bool {
        self.physical(logical).is_none_or(|physical| self.family.is_shared(logical, physical))
    }

    /// Whether the family has any redirect extent, sparse extent or zero mark.
    pub(crate) fn has_holes(self) -> bool {
        !self.family.redirect_table().is_empty()
            || !self.family.sparse_table().is_empty()
            || self.family.runs().marks() > 0
    }

    /// The head's extent here, if it is a redirect or sparse extent.
    pub(crate) fn head_redirect(self, logical: LogicalExtent) -> Option<RedirectExtent> {
        self.family.redirect(logical, self.physical(logical)?)
    }

    /// Whether the head's extent is a redirect or sparse extent that does not hold this block, or the
    /// block is marked as zeros. A write to it needs a record in both cases.
    pub(crate) fn is_hole(self, block: LogicalBlock) -> bool {
        let holes =
            self.physical(block.logical).and_then(|at| self.family.holes(block.logical, at));
        holes.is_some_and(|holes| !holes.present.has(block.within))
            || self.family.runs().zeros(self.head, block.logical).has(block.within)
    }

    /// Whether this block of the head was redirected, and may not be durable yet.
    pub(crate) fn is_unconfirmed(self, block: LogicalBlock) -> bool {
        self.physical(block.logical).is_some_and(|at| self.family.is_unconfirmed(block, at))
    }
}
