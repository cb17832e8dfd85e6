//! The extent maps of a replica's head and snapshots (R26).
//!
//! ```text
//! version       1         2         3 (now)
//!               │ snapshot A        │
//!               │         │ snapshot B
//! logical 0   [ physical 7 ───────────────────▶   head, born 1: shared with A and B, read-only
//! logical 1   [ physical 3 ───────)[ physical 9 ▶   3 is retained for A and B; 9 is head-only
//! logical 2             [ physical 4 ─────────▶   head, born 2: shared with B; zeros in A
//! ```
//!
//! A snapshot is a version number. Taking one increments the current version, so its cost does not
//! depend on the amount of data. A physical extent belongs to the versions `born..died`; the head's
//! extents have not died yet. An extent of the head that was born no later than the newest snapshot
//! is shared, and is never written. Each physical extent is described exactly once, so the size of
//! a checkpoint is bounded by the number of extents in the pool.
//!
//! A write to a shared extent goes to a *redirect extent*. Blocks that it does not hold (*holes*)
//! are read from its *base*, the extent that died when the redirect extent was born. The base may
//! itself be a redirect extent, and is retained until the one above it is merged.
//!
//! A *sparse extent* has holes but no base, so they read as zeros. It may be a base itself.

use std::ops::Range;

use types::SnapshotId;
use types::plant::{Bug, planted};

use super::by_extent::ByExtent;
use super::radix::SparseArray;
use crate::format::checkpoint::{Mapping, Retained, Snapshot};
use crate::format::layout::{LogicalBlock, LogicalExtent, PhysicalExtent, Version};
use crate::format::redirect::{Bitmap, Fingerprint};

/// A physical extent that holds only the `present` blocks. The others are read from `base`, or are
/// zeros if there is none.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RedirectExtent {
    pub(crate) logical: LogicalExtent,
    pub(crate) born: Version,
    pub(crate) physical: PhysicalExtent,
    pub(crate) base: Option<PhysicalExtent>,
    pub(crate) present: Bitmap,
}

/// Maps the logical extents of each version to physical extents.
#[derive(Clone, Debug)]
pub(crate) struct Versions {
    /// For each logical extent of the head: its physical extent, and the version in which that was
    /// born. Version 0 means unmapped.
    map: SparseArray<(PhysicalExtent, Version)>,
    logical_extents: u32,
    /// Extents that the head no longer maps, by logical extent and birth version.
    retained: ByExtent<Version, Retained>,
    /// The redirect map: the blocks that each redirect extent holds, by logical extent and birth
    /// version.
    redirects: ByExtent<Version, Bitmap>,
    /// The same for sparse extents. No extent is in both maps.
    sparse: ByExtent<Version, Bitmap>,
    /// Redirected blocks of the head whose data may not be durable yet.
    unconfirmed: ByExtent<u8, Fingerprint>,
    /// Oldest first.
    snapshots: Vec<Snapshot>,
    now: Version,
    /// The number of mapped extents in the head.
    allocated: u32,
}

impl Versions {
    pub(super) fn new(logical_extents: usize) -> Self {
        Self {
            map: SparseArray::default(),
            logical_extents: logical_extents as u32,
            retained: ByExtent::default(),
            redirects: ByExtent::default(),
            sparse: ByExtent::default(),
            unconfirmed: ByExtent::default(),
            snapshots: Vec::new(),
            now: Version(1),
            allocated: 0,
        }
    }

    pub(super) fn logical_extents(&self) -> u32 {
        self.logical_extents
    }

    /// The version of the head.
    pub(super) fn now(&self) -> Version {
        self.now
    }

    /// The number of physical extents that the head and the snapshots occupy.
    pub(crate) fn occupied(&self) -> u64 {
        u64::from(self.allocated) + self.retained.len() as u64
    }

    /// Extends the map with unmapped extents.
    pub(super) fn grow(&mut self, logical_extents: usize) {
        self.logical_extents = logical_extents as u32;
    }

    pub(crate) fn snapshots(&self) -> &[Snapshot] {
        &self.snapshots
    }

    pub(crate) fn find(&self, snapshot: SnapshotId) -> Option<&Snapshot> {
        self.snapshots.iter().find(|found| found.snapshot == snapshot)
    }

    /// The snapshot with this version.
    pub(crate) fn at(&self, version: Version) -> Option<&Snapshot> {
        let row = self.snapshots.binary_search_by_key(&version, |found| found.version).ok()?;
        self.snapshots.get(row)
    }

    /// Whether any snapshot's version lies in `born..died`.
    fn is_kept(&self, born: Version, died: Version) -> bool {
        let next = self.snapshots.partition_point(|found| found.version < born);
        self.snapshots.get(next).is_some_and(|found| found.version < died)
    }

    /// The physical extent that the head maps here.
    pub(crate) fn physical(&self, logical: LogicalExtent) -> Option<PhysicalExtent> {
        Some(self.entry(logical)?.0)
    }

    /// The physical extent that the head maps here, and its birth version.
    fn entry(&self, logical: LogicalExtent) -> Option<(PhysicalExtent, Version)> {
        Some(self.map.get(logical.0)).filter(|(_, born)| *born > Version(0))
    }

    /// Whether an extent that the head does not map is still used by a snapshot or as a base.
    fn is_needed(&self, logical: LogicalExtent, born: Version, died: Version) -> bool {
        self.is_kept(born, died) || (born < died && self.redirects.get(logical, died).is_some())
    }

    /// The physical extent that `version` maps here, and its birth version.
    pub(super) fn physical_in(
        &self,
        version: Version,
        logical: LogicalExtent,
    ) -> Option<(PhysicalExtent, Version)> {
        if let Some(head) = self.entry(logical).filter(|(_, born)| *born <= version) {
            return Some(head);
        }
        let retained = self.retained.of(logical);
        let (born, older) =
            retained[..retained.partition_point(|(born, _)| *born <= version)].last()?;
        (older.died > version).then_some((older.physical, *born))
    }

    /// Whether a snapshot's `version`, or else the head, has a physical extent here.
    pub(crate) fn is_mapped(&self, version: Option<Version>, logical: LogicalExtent) -> bool {
        self.physical_in(version.unwrap_or(self.now), logical).is_some()
    }

    /// Whether a snapshot shares this extent of the head, so that writes must be redirected.
    pub(crate) fn is_shared(&self, logical: LogicalExtent) -> bool {
        let newest = self.snapshots.last().map_or(Version(0), |found| found.version);
        self.entry(logical).is_some_and(|(_, born)| born <= newest)
            && !planted(Bug::OverwriteSnapshot)
    }

    /// Whether a write needs a new physical extent, because the current one is missing or shared.
    pub(crate) fn needs_allocation(&self, logical: LogicalExtent) -> bool {
        self.physical(logical).is_none() || self.is_shared(logical)
    }

    /// The head's mapped extents in `first..end`, ascending.
    pub(crate) fn mapped(
        &self,
        first: u32,
        end: u32,
    ) -> impl Iterator<Item = (LogicalExtent, PhysicalExtent)> + use<'_> {
        self.head(first..end).map(|(logical, physical, _)| (logical, physical))
    }

    /// The head's mapped extents in `range`, with their birth versions.
    pub(super) fn head(&self, range: Range<u32>) -> impl Iterator<Item = Mapping> {
        self.map
            .range(range)
            .map(|(logical, (physical, born))| (LogicalExtent(logical), physical, born))
    }

    /// The extents that the head no longer maps, from logical extent `first` on.
    pub(super) fn retained(
        &self,
        first: u32,
    ) -> impl Iterator<Item = (LogicalExtent, Version, Retained)> {
        self.retained.iter_from(first).map(|(logical, born, retained)| (logical, born, *retained))
    }

    /// The blocks that the redirect or the `sparse` extents hold, from logical extent `first` on.
    pub(super) fn bitmaps(
        &self,
        sparse: bool,
        first: u32,
    ) -> impl Iterator<Item = (LogicalExtent, Version, &Bitmap)> {
        if sparse { &self.sparse } else { &self.redirects }.iter_from(first)
    }

    /// Maps a logical extent of the head. Returns false if it is out of range or already mapped.
    pub(super) fn map(
        &mut self,
        logical: LogicalExtent,
        physical: PhysicalExtent,
        born: Version,
    ) -> bool {
        let fits = logical.0 < self.logical_extents && (Version(1)..=self.now).contains(&born);
        if !fits || self.entry(logical).is_some() {
            return false;
        }
        self.map.set(logical.0, (physical, born));
        self.allocated += 1;
        true
    }

    /// Restores a retained extent. Returns false if it is inconsistent with the state.
    pub(super) fn retain(
        &mut self,
        logical: LogicalExtent,
        born: Version,
        retained: Retained,
    ) -> bool {
        let fits =
            logical.0 < self.logical_extents() && born < retained.died && retained.died <= self.now;
        fits && self.is_needed(logical, born, retained.died)
            && self.retained.insert(logical, born, retained)
    }

    /// Unmaps the head's logical extents `first..end`. Physical extents that no snapshot uses are
    /// appended to `freed`. Returns false if the range is invalid.
    pub(super) fn unmap(&mut self, first: u32, end: u32, freed: &mut Vec<PhysicalExtent>) -> bool {
        if first > end || end > self.logical_extents() {
            return false;
        }
        let mut next = first;
        loop {
            let Some((logical, physical, born)) = self.head(next..end).next() else { return true };
            self.map.set(logical.0, Default::default());
            self.allocated -= 1;
            self.free_or_retain(logical, physical, born, freed);
            next = logical.0 + 1;
        }
    }

    /// Frees or retains an extent that the head has stopped using.
    fn free_or_retain(
        &mut self,
        logical: LogicalExtent,
        physical: PhysicalExtent,
        born: Version,
        freed: &mut Vec<PhysicalExtent>,
    ) {
        if !self.has_holes() && !self.is_kept(born, self.now) {
            return freed.push(physical);
        }
        let retained = Retained { died: self.now, physical };
        self.retained.insert(logical, born, retained);
        self.unconfirmed.remove_extent(logical);
        self.release(logical, born, freed);
    }

    /// Frees a retained extent unless it is still needed, and then does the same for its chain of
    /// bases.
    fn release(
        &mut self,
        logical: LogicalExtent,
        mut born: Version,
        freed: &mut Vec<PhysicalExtent>,
    ) {
        while let Some(&Retained { died, physical }) = self.retained.get(logical, born)
            && !self.is_needed(logical, born, died)
        {
            self.retained.remove(logical, born);
            self.sparse.remove(logical, born);
            freed.push(physical);
            match self.redirects.remove(logical, born).and_then(|_| self.base(logical, born)) {
                Some((_, below)) => born = below,
                None => return,
            }
        }
    }

    /// Remaps a logical extent of the head. Returns false if it was not mapped.
    fn replace(
        &mut self,
        logical: LogicalExtent,
        physical: PhysicalExtent,
        freed: &mut Vec<PhysicalExtent>,
    ) -> bool {
        let Some((old, born)) = self.entry(logical) else { return false };
        self.map.set(logical.0, (physical, self.now));
        self.free_or_retain(logical, old, born, freed);
        true
    }

    /// Takes a snapshot of the head. Returns false if the id is already in use.
    pub(super) fn snapshot(&mut self, snapshot: SnapshotId, size: u64) -> bool {
        let next = self.now.0.checked_add(1).map(Version);
        let (None, Some(next)) = (self.find(snapshot), next) else { return false };
        self.snapshots.push(Snapshot { snapshot, version: self.now, size });
        self.now = next;
        true
    }

    /// Restores the head's version from a checkpoint. Returns false if it would decrease.
    pub(super) fn restore_version(&mut self, now: Version) -> bool {
        std::mem::replace(&mut self.now, now) <= now
    }

    /// Restores the next newer snapshot from a checkpoint. Returns false if it is inconsistent.
    pub(super) fn restore_snapshot(&mut self, found: Snapshot) -> bool {
        let later = self.snapshots.last().is_none_or(|last| last.version < found.version);
        let valid = later && found.version < self.now && self.find(found.snapshot).is_none();
        self.snapshots.extend(valid.then_some(found));
        valid
    }

    /// Deletes a snapshot, and appends the extents that only it used to `freed`. Returns false if
    /// it does not exist.
    pub(super) fn drop_snapshot(
        &mut self,
        snapshot: SnapshotId,
        freed: &mut Vec<PhysicalExtent>,
    ) -> bool {
        let Some(row) = self.snapshots.iter().position(|found| found.snapshot == snapshot) else {
            return false;
        };
        let gone = self.snapshots.remove(row);
        let unused = self.retained(0).filter(|(_, born, found)| {
            (*born..found.died).contains(&gone.version) && !self.is_kept(*born, found.died)
        });
        for (logical, born, _) in unused.collect::<Vec<_>>() {
            self.release(logical, born, freed);
        }
        true
    }

    /// Deletes the head and all snapshots, and appends all extents to `freed`.
    pub(super) fn clear(&mut self, freed: &mut Vec<PhysicalExtent>) {
        freed.extend(self.retained(0).map(|(.., found)| found.physical));
        freed.extend(self.head(0..self.logical_extents).map(|(_, physical, _)| physical));
        *self = Self::new(self.logical_extents as usize);
    }
}

/// Redirect and sparse extents.
impl Versions {
    /// The base of the redirect extent born in `born`, and the base's birth version.
    fn base(&self, logical: LogicalExtent, born: Version) -> Option<(PhysicalExtent, Version)> {
        self.physical_in(Version(born.0.checked_sub(1)?), logical)
    }

    /// The physical extent that holds a block of `version`, and whether that extent serves the
    /// entire logical extent. If the block is `arriving`, the topmost extent is treated as not
    /// holding it yet. Returns `None` if the block reads as zeros.
    pub(super) fn resolve_block(
        &self,
        version: Version,
        block: LogicalBlock,
        arriving: impl Fn(LogicalBlock) -> bool,
    ) -> Option<(PhysicalExtent, bool)> {
        let (mut physical, mut born) = self.physical_in(version, block.logical)?;
        let mut top = true;
        while let Some(present) = self.redirects.get(block.logical, born) {
            if present.has(block.within) && !(top && arriving(block)) {
                return Some((physical, false));
            }
            (physical, born) = self.base(block.logical, born)?;
            top = false;
        }
        match self.sparse.get(block.logical, born) {
            Some(present) => (present.has(block.within) && !(top && arriving(block)))
                .then_some((physical, false)),
            None => Some((physical, top)),
        }
    }

    /// Whether there is any redirect or sparse extent.
    pub(crate) fn has_holes(&self) -> bool {
        !self.redirects.is_empty() || !self.sparse.is_empty()
    }

    /// The numbers of redirect extents and of sparse extents.
    pub(super) fn counts(&self) -> (usize, usize) {
        (self.redirects.len(), self.sparse.len())
    }

    fn present(&self, logical: LogicalExtent, born: Version) -> Option<&Bitmap> {
        self.redirects.get(logical, born).or_else(|| self.sparse.get(logical, born))
    }

    /// The redirect or sparse extent that was born in `born`.
    pub(crate) fn redirect(&self, logical: LogicalExtent, born: Version) -> Option<RedirectExtent> {
        let (present, base) = match self.redirects.get(logical, born) {
            Some(present) => (*present, Some(self.base(logical, born)?.0)),
            None => (*self.sparse.get(logical, born)?, None),
        };
        let (physical, _) = self.physical_in(born, logical).filter(|found| found.1 == born)?;
        Some(RedirectExtent { logical, born, physical, base, present })
    }

    /// The blocks that the base of the redirect extent `of` holds, if that base is sparse.
    pub(crate) fn sparse_base(&self, of: &RedirectExtent) -> Option<Bitmap> {
        self.sparse.get(of.logical, self.base(of.logical, of.born)?.1).copied()
    }

    /// All sparse extents, ordered by logical extent.
    pub(crate) fn sparse(&self) -> impl Iterator<Item = RedirectExtent> + use<'_> {
        self.sparse.iter().filter_map(|(logical, born, _)| self.redirect(logical, born))
    }

    /// The head's extent here, if it is a redirect or sparse extent.
    pub(crate) fn head_redirect(&self, logical: LogicalExtent) -> Option<RedirectExtent> {
        self.redirect(logical, self.entry(logical)?.1)
    }

    /// The oldest redirect extent of a logical extent. Its base is not a redirect extent.
    pub(crate) fn oldest_redirect(&self, logical: LogicalExtent) -> Option<RedirectExtent> {
        self.redirect(logical, self.redirects.of(logical).first()?.0)
    }

    /// All redirect extents, ordered by logical extent and then oldest first.
    pub(crate) fn redirects(&self) -> impl Iterator<Item = RedirectExtent> + use<'_> {
        self.redirects.iter().filter_map(|(logical, born, _)| self.redirect(logical, born))
    }

    /// The logical extents in which a merge would free a physical extent.
    pub(crate) fn wasteful(&self) -> impl Iterator<Item = LogicalExtent> + use<'_> {
        self.redirects.iter().filter_map(|(logical, born, _)| {
            (!self.is_kept(self.base(logical, born)?.1, born)).then_some(logical)
        })
    }

    /// Whether the head's extent is a redirect or sparse extent that does not hold this block.
    pub(crate) fn is_hole(&self, block: LogicalBlock) -> bool {
        let head = self.entry(block.logical);
        let present = head.and_then(|(_, born)| self.present(block.logical, born));
        present.is_some_and(|present| !present.has(block.within))
    }

    /// The redirected blocks whose data may not be durable, ascending.
    pub(crate) fn unconfirmed(
        &self,
    ) -> impl Iterator<Item = (LogicalBlock, Fingerprint)> + use<'_> {
        self.unconfirmed
            .iter()
            .map(|(logical, within, found)| (LogicalBlock { logical, within }, *found))
    }

    pub(crate) fn is_unconfirmed(&self, block: LogicalBlock) -> bool {
        self.unconfirmed.get(block.logical, block.within).is_some()
    }

    /// Whether all redirected blocks of a logical extent are durable.
    pub(crate) fn is_confirmed(&self, logical: LogicalExtent) -> bool {
        self.unconfirmed.of(logical).is_empty()
    }

    /// Adds a redirect or `sparse` extent. Returns false if it exists or is out of range.
    pub(super) fn add_redirect(
        &mut self,
        logical: LogicalExtent,
        born: Version,
        present: Bitmap,
        sparse: bool,
    ) -> bool {
        let fits = logical.0 < self.logical_extents() && self.present(logical, born).is_none();
        let map = if sparse { &mut self.sparse } else { &mut self.redirects };
        fits && map.insert(logical, born, present)
    }

    /// Gives a shared logical extent an empty redirect extent. Returns false if it is not shared.
    pub(super) fn map_redirect(
        &mut self,
        logical: LogicalExtent,
        physical: PhysicalExtent,
        freed: &mut Vec<PhysicalExtent>,
    ) -> bool {
        self.is_shared(logical)
            && self.add_redirect(logical, self.now, Bitmap::default(), false)
            && self.replace(logical, physical, freed)
    }

    /// Sets whether the head's redirect extent holds a block. Returns false if there is no redirect
    /// extent.
    pub(super) fn set_present(&mut self, block: LogicalBlock, present: bool) -> bool {
        let head = self.entry(block.logical);
        let bitmap = head.and_then(|(_, born)| {
            self.redirects
                .get_mut(block.logical, born)
                .or_else(|| self.sparse.get_mut(block.logical, born))
        });
        bitmap.map(|bitmap| bitmap.set(block.within, present)).is_some()
    }

    /// Adds an unconfirmed block to the head's redirect extent. Returns false if there is no
    /// redirect extent, or if the block is already unconfirmed.
    pub(super) fn redirect_block(&mut self, block: LogicalBlock, fingerprint: Fingerprint) -> bool {
        self.set_present(block, true)
            && self.unconfirmed.insert(block.logical, block.within, fingerprint)
    }

    /// Returns false if the block was not unconfirmed.
    pub(super) fn confirm(&mut self, block: LogicalBlock) -> bool {
        self.unconfirmed.remove(block.logical, block.within).is_some()
    }

    /// Turns a redirect extent into an ordinary one and releases its base. Returns false if it does
    /// not exist, or if its logical extent has unconfirmed blocks.
    pub(super) fn merge(
        &mut self,
        logical: LogicalExtent,
        born: Version,
        freed: &mut Vec<PhysicalExtent>,
    ) -> bool {
        if !self.is_confirmed(logical) {
            return false;
        }
        if self.sparse.remove(logical, born).is_some() {
            return true;
        }
        let Some((_, below)) = self.base(logical, born) else { return false };
        if self.redirects.remove(logical, born).is_none() {
            return false;
        }
        self.release(logical, below, freed);
        true
    }
}

#[cfg(test)]
mod tests;
