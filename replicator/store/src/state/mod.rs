//! The persistent state of a pool, and the one function that changes it.
//!
//! Normal operation and recovery both apply [`Change`]s through [`PoolState::apply`], so the
//! recovered state equals the logged state by construction. This module knows nothing about disks,
//! requests or time.

mod apply;
mod by_extent;
mod cleanup;
mod family;
mod image;
mod radix;
mod runs;
mod sweep;
#[cfg(test)]
mod tests;
mod versions;

use std::collections::BTreeMap;
use std::ops::Index;
use std::sync::Arc;

use types::{BLOCK, Epoch, Era, EraStamp, MAX_VOLUME, REGION, SnapshotId};

pub(crate) use self::by_extent::ByExtent;
use self::cleanup::{Cleanup, Recount};
pub(crate) use self::family::{Family, RedirectExtent, Released, UnconfirmedBlock};
pub(crate) use self::image::StateImage;
pub(crate) use self::radix::SparseArray;
pub(crate) use self::runs::MapEntry;
use self::versions::Versions;
use crate::format::checkpoint::{Attributes, Snapshot};
use crate::format::layout::{
    self, FamilyIndex, Layout, LogicalBlock, MAX_REPLICA_SNAPSHOTS, PhysicalExtent, Region,
    ReplicaIndex, Version,
};
use crate::format::record::Change;
use crate::format::span::Span;

/// When a clone got its data: before its first epoch, but after the last closed era of an empty replica.
const CLONED: EraStamp = EraStamp { epoch: Epoch(0), era: Era(1) };

/// The persistent state of a replica.
#[derive(Clone, Debug)]
pub(crate) struct ReplicaState {
    attrs: Attributes,
    /// Has the extent maps of the head and the snapshots.
    family: FamilyIndex,
    /// Oldest first.
    snapshots: Vec<Snapshot>,
    /// See [`Self::growth`].
    growth: i64,
    /// The write-intent record of each region (R17).
    intents: SparseArray<EraStamp>,
    /// See [`Self::repeated`].
    repeated: u64,
}

impl ReplicaState {
    /// How many more extents a rebuilt copy needs. It receives the versions in order of age, and so stores
    /// again what a revert has brought back. This is an upper bound, which is recounted after a version
    /// has been removed.
    pub(crate) fn repeated(&self) -> u64 {
        self.repeated
    }

    fn was_reverted(&self) -> bool {
        self.attrs.replaced.epoch > Epoch(0)
    }

    pub(crate) fn attrs(&self) -> &Attributes {
        &self.attrs
    }

    pub(crate) fn family(&self) -> FamilyIndex {
        self.family
    }

    pub(crate) fn snapshots(&self) -> &[Snapshot] {
        &self.snapshots
    }

    pub(crate) fn find(&self, snapshot: SnapshotId) -> Option<&Snapshot> {
        self.snapshots.iter().find(|found| found.snapshot == snapshot)
    }

    /// The extents that the replica's changes have taken from the pool, less those that they have
    /// freed. It is not persistent, so only differences have a meaning.
    pub(crate) fn growth(&self) -> i64 {
        self.growth
    }

    pub(crate) fn intent(&self, region: Region) -> EraStamp {
        self.intents.get(region.0)
    }

    /// The write-intent records of the regions from `first` on that have one.
    pub(crate) fn intents(&self, first: Region) -> impl Iterator<Item = (Region, EraStamp)> {
        self.intents.range(first.0..u32::MAX).map(|(region, stamp)| (Region(region), stamp))
    }

    fn set_intents(
        &mut self,
        first: Region,
        count: u32,
        stamp: EraStamp,
    ) -> Result<(), Contradiction> {
        if first.0 as usize + count as usize > layout::regions(self.attrs.size) {
            return Err(Contradiction("region out of range"));
        }
        for region in first.0..first.0 + count {
            self.intents.set(region, stamp);
        }
        Ok(())
    }

    /// Resolves a snapshot id to its version and its size in bytes. The head is `None`, both as
    /// argument and as version. Returns `None` if the snapshot does not exist.
    pub(crate) fn version(&self, snapshot: Option<SnapshotId>) -> Option<(Option<Version>, u64)> {
        match snapshot {
            None => Some((None, self.attrs.size)),
            Some(id) => self.find(id).map(|found| (Some(found.version), found.size)),
        }
    }
}

/// The entire persistent state of a pool.
#[derive(Debug)]
pub(crate) struct PoolState {
    layout: Layout,
    /// Shared with the [`StateImage`] of a checkpoint in progress.
    replicas: BTreeMap<ReplicaIndex, Arc<ReplicaState>>,
    /// Shared with the [`StateImage`] of a checkpoint in progress.
    families: BTreeMap<FamilyIndex, Arc<Family>>,
    used: Used,
    /// The number of redirect extents in all families.
    redirects: usize,
    /// The number of sparse extents in all families.
    sparse: usize,
    /// The number of places at which two neighbouring versions of a family differ.
    splits: usize,
    /// The number of zero marks in all families.
    marks: usize,
    /// The number of snapshots of all replicas.
    snapshots: u32,
    /// The number of regions in all replicas.
    regions: u64,
    cleanup: Cleanup,
}

/// A change is inconsistent with the state. Only corruption can cause this.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Contradiction(pub(crate) &'static str);

fn require(valid: bool, what: &'static str) -> Result<(), Contradiction> {
    if valid { Ok(()) } else { Err(Contradiction(what)) }
}

/// One bit per physical extent, set if a family owns it.
#[derive(Debug, Default)]
struct Used {
    words: Vec<u64>,
    extents: u32,
}

impl Used {
    fn grow(&mut self, extents: u32) {
        self.extents = extents;
        self.words.resize((extents as usize).div_ceil(64), 0);
    }

    fn has(&self, physical: PhysicalExtent) -> bool {
        self.words
            .get(physical.0 as usize / 64)
            .is_some_and(|word| word >> (physical.0 % 64) & 1 != 0)
    }

    fn own(&mut self, physical: PhysicalExtent) -> Result<(), Contradiction> {
        require(physical.0 < self.extents, "physical extent out of range")?;
        require(!self.has(physical), "a physical extent has two owners")?;
        self.words[physical.0 as usize / 64] |= 1 << (physical.0 % 64);
        Ok(())
    }

    fn free(&mut self, extents: &[PhysicalExtent]) {
        for physical in extents {
            self.words[physical.0 as usize / 64] &= !(1 << (physical.0 % 64));
        }
    }
}

impl PoolState {
    pub(crate) fn new(layout: Layout) -> Self {
        let mut used = Used::default();
        used.grow(layout.extents);
        Self {
            layout,
            replicas: BTreeMap::new(),
            families: BTreeMap::new(),
            used,
            splits: 0,
            marks: 0,
            redirects: 0,
            sparse: 0,
            snapshots: 0,
            regions: 0,
            cleanup: Cleanup::default(),
        }
    }

    /// The pool has grown to `layout`.
    pub(crate) fn grow(&mut self, layout: Layout) {
        self.layout = layout;
        self.used.grow(layout.extents);
    }

    pub(crate) fn layout(&self) -> &Layout {
        &self.layout
    }

    pub(crate) fn replica(&self, index: ReplicaIndex) -> Option<&ReplicaState> {
        self.replicas.get(&index).map(Arc::as_ref)
    }

    /// All replicas, by index.
    pub(crate) fn replicas(&self) -> impl ExactSizeIterator<Item = (ReplicaIndex, &ReplicaState)> {
        self.replicas.iter().map(|(index, replica)| (*index, &**replica))
    }

    /// The extent maps of a replica that exists.
    pub(crate) fn versions(&self, index: ReplicaIndex) -> Versions<'_> {
        Versions::new(&self.families[&self[index].family], index)
    }

    pub(crate) fn family(&self, index: FamilyIndex) -> Option<&Family> {
        self.families.get(&index).map(Arc::as_ref)
    }

    pub(crate) fn families(&self) -> impl Iterator<Item = (FamilyIndex, &Family)> {
        self.families.iter().map(|(index, family)| (*index, &**family))
    }

    /// The extents that a replica may have written since its last closed era. Shared ones have not
    /// changed since a snapshot, and are left out.
    pub(crate) fn recently_written(
        &self,
        index: ReplicaIndex,
    ) -> impl Iterator<Item = PhysicalExtent> {
        let replica = &self[index];
        let versions = self.versions(index);
        let per_region = (REGION / self.layout.extent_size) as u32;
        replica
            .intents(Region(0))
            .filter(|(_, stamp)| *stamp > replica.attrs.last_closed)
            .flat_map(move |(at, _)| {
                versions.mapped(None, at.0 * per_region..(at.0 + 1) * per_region)
            })
            .filter_map(move |(logical, physical)| {
                (!versions.is_shared(logical)).then_some(physical)
            })
    }

    /// Translates a volume offset of the head or of a snapshot's `version`. Returns the pool offset
    /// and the number of bytes, at most `len`, that are contiguous there, or `None` if the block
    /// there is not stored, and reads as zeros.
    pub(crate) fn span(
        &self,
        index: ReplicaIndex,
        version: Option<Version>,
        offset: u64,
        len: u64,
    ) -> Option<Span> {
        self.span_without(index, version, offset, len, |_| false)
    }

    /// Like [`Self::span`], but treats redirected blocks that are still `arriving` as holes.
    pub(crate) fn span_without(
        &self,
        index: ReplicaIndex,
        version: Option<Version>,
        offset: u64,
        len: u64,
        arriving: impl Fn(LogicalBlock) -> bool,
    ) -> Option<Span> {
        let layout = &self.layout;
        let family = self.family(self.replica(index)?.family)?;
        let version = version.unwrap_or_else(|| family.head(index));
        let locate = |at| {
            let (physical, whole) =
                family.resolve_block(version, layout.block_at(at), &arriving)?;
            let within = layout.logical_at(at).1;
            let follow = if whole { layout.extent_size - within } else { BLOCK - at % BLOCK };
            Some((layout.extent_offset(physical) + within, follow))
        };
        let (start, mut have) = locate(offset)?;
        while have < len
            && let Some((_, more)) = locate(offset + have).filter(|(at, _)| *at == start + have)
        {
            have += more;
        }
        Some(Span { offset: start, len: have.min(len) })
    }

    /// The number of redirect extents in all replicas.
    pub(crate) fn redirects(&self) -> usize {
        self.redirects
    }

    /// The number of sparse extents in all replicas.
    pub(crate) fn sparse(&self) -> usize {
        self.sparse
    }

    /// Whether a volume offset lies in an allocated extent, if only in a hole.
    pub(crate) fn is_mapped(
        &self,
        index: ReplicaIndex,
        version: Option<Version>,
        offset: u64,
    ) -> bool {
        self.replica(index).is_some()
            && self.versions(index).physical_in(version, self.layout.logical_at(offset).0).is_some()
    }

    /// How many bytes can be skipped at a block that has no [span](Self::span).
    pub(crate) fn gap(&self, index: ReplicaIndex, version: Option<Version>, offset: u64) -> u64 {
        let unit =
            if self.is_mapped(index, version, offset) { BLOCK } else { self.layout.extent_size };
        unit - offset % unit
    }

    pub(crate) fn is_used(&self, physical: PhysicalExtent) -> bool {
        self.used.has(physical)
    }

    /// Whether the metadata can describe the result of remapping this many extents of a head.
    pub(crate) fn can_remap(&self, extents: usize) -> bool {
        self.can_remap_and_mark(extents, 0)
    }

    /// Like [`Self::can_remap`], if the head also gets or changes a zero mark in `marked` other extents.
    pub(crate) fn can_remap_and_mark(&self, remapped: usize, marked: usize) -> bool {
        // A change divides a run into three at worst, each with a mark if the run had one.
        self.can_add(2 * (remapped + marked), 2 * (remapped.min(self.marks) + marked))
    }

    /// Whether a head may get or change this many zero marks. They take no space, so one volume could otherwise
    /// fill the maps, and keep all others from allocating the pool's `free` extents.
    pub(crate) fn can_mark(&self, marked: usize, free: u32) -> bool {
        self.can_add(2 * (marked + free as usize), 2 * marked)
    }

    /// Whether the metadata can describe the result of unmapping all extents of a head.
    pub(crate) fn can_empty_head(&self, index: ReplicaIndex) -> bool {
        let versions = self.versions(index);
        let shared = versions.counts(None).shared();
        if versions.is_head_last() {
            // No run continues after it, so none is divided in the middle.
            return self.can_add(shared, 0);
        }
        self.can_add(2 * shared, shared.min(self.marks))
    }

    fn can_add(&self, splits: usize, marks: usize) -> bool {
        let for_marks = (self.marks + marks) * self.layout.splits_per_mark();
        self.splits + splits + for_marks <= self.layout.max_splits()
    }

    /// The total number of regions in all replicas.
    pub(crate) fn regions(&self) -> u64 {
        self.regions
    }

    /// Whether the metadata can describe this many additional regions. A change beyond the limit is
    /// never logged, which bounds the memory that recovery needs.
    fn has_capacity(&self, regions: usize) -> bool {
        self.regions() + regions as u64 <= self.layout.max_regions()
    }

    /// Whether the limits of the pool and of a replica allow another snapshot.
    pub(crate) fn can_snapshot(&self, index: ReplicaIndex) -> bool {
        self.snapshots < types::max_snapshots(self.layout.capacity())
            && self.replica(index).is_some_and(|of| of.snapshots.len() < MAX_REPLICA_SNAPSHOTS)
    }

    /// Applies a change to replica `index`, and adds what it releases to `out`.
    pub(crate) fn apply(
        &mut self,
        index: ReplicaIndex,
        change: &Change,
        out: &mut Released,
    ) -> Result<(), Contradiction> {
        self.apply_without_cleanup(index, change, out)?;
        while self.is_freeing() {
            self.clean_up(usize::MAX, out);
        }
        Ok(())
    }

    /// Like [`Self::apply`], but leaves the extents of removed versions to [`Self::clean_up`].
    pub(crate) fn apply_without_cleanup(
        &mut self,
        index: ReplicaIndex,
        change: &Change,
        out: &mut Released,
    ) -> Result<(), Contradiction> {
        let present = || self.replica(index).ok_or(Contradiction("no such replica"));
        match *change {
            Change::Create { volume, replica, incarnation, size, source } => {
                let attrs =
                    Attributes { volume, replica, incarnation, size, ..Attributes::default() };
                return self.create(index, attrs, source);
            }
            Change::Resize { size } => {
                let present = present()?.attrs.size;
                require(size >= present && size_is_valid(size), "invalid replica size")?;
                let more = layout::regions(size) - layout::regions(present);
                require(self.has_capacity(more), "the provisioning limit is exceeded")?;
                self.regions += more as u64;
            }
            Change::Snapshot { .. } => require(self.can_snapshot(index), "too many snapshots")?,
            _ => {}
        }
        let layout = self.layout;
        let from = out.freed.len();
        self.modify(index, |replica, family, used| {
            replica.apply(index, change, family, used, &layout, out)?;
            used.free(&out.freed[from..]);
            replica.growth -= (out.freed.len() - from) as i64;
            Ok(())
        })?;
        if change.removes_version() {
            let family = self[index].family;
            self.cleanup.set_sweeping(family, self.families[&family].sweeping().is_some());
            self.recount_later(index);
        }
        if matches!(change, Change::Delete) {
            self.delete(index);
        }
        Ok(())
    }

    /// Forgets a replica that has left its family.
    fn delete(&mut self, index: ReplicaIndex) {
        let Some(replica) = self.replicas.remove(&index) else { return };
        self.regions -= layout::regions(replica.attrs.size) as u64;
        let mut family = None;
        if self.families[&replica.family].members().is_empty() {
            family = self.families.remove(&replica.family);
            self.cleanup.set_sweeping(replica.family, false);
        }
        self.cleanup.add_deleted(Arc::unwrap_or_clone(replica).intents, family);
    }

    fn create(
        &mut self,
        index: ReplicaIndex,
        mut attrs: Attributes,
        source: Option<(ReplicaIndex, SnapshotId)>,
    ) -> Result<(), Contradiction> {
        require(size_is_valid(attrs.size), "invalid replica size")?;
        // A new index exceeds those of all replicas, and no family's index exceeds those of its members.
        let mut family = FamilyIndex(index.0);
        let regions = layout::regions(attrs.size);
        require(self.replica(index).is_none() && self.family(family).is_none(), "replica exists")?;
        let fits = (self.replicas.len() as u32) < types::max_replicas(self.layout.capacity());
        require(fits && self.has_capacity(regions), "the provisioning limit is exceeded")?;
        if let Some((source, snapshot)) = source {
            self.modify(source, |source, relatives, _| {
                let found = source.find(snapshot).filter(|found| found.size <= attrs.size);
                relatives.copy(found.ok_or(Contradiction("invalid clone"))?.version, index);
                Ok(())
            })?;
            family = self[source].family;
            attrs.replaced = CLONED;
            attrs.last_closed = CLONED;
        } else {
            self.families.insert(family, Arc::new(Family::new(index)));
        }
        let replica = ReplicaState {
            attrs,
            family,
            snapshots: Vec::new(),
            growth: 0,
            intents: SparseArray::default(),
            repeated: 0,
        };
        self.replicas.insert(index, Arc::new(replica));
        self.regions += regions as u64;
        Ok(())
    }

    /// Lets `change` modify a replica and its family, and keeps the pool's totals up to date.
    fn modify(
        &mut self,
        index: ReplicaIndex,
        change: impl FnOnce(&mut ReplicaState, &mut Family, &mut Used) -> Result<(), Contradiction>,
    ) -> Result<(), Contradiction> {
        let missing = Contradiction("no such replica");
        let replica = Arc::make_mut(self.replicas.get_mut(&index).ok_or(missing)?);
        let family = Arc::make_mut(self.families.get_mut(&replica.family).ok_or(missing)?);
        let totals = |of: &Family| {
            [of.redirect_table().len(), of.sparse_table().len(), of.splits(), of.marks()]
        };
        let before = totals(family);
        let snapshots = replica.snapshots.len() as u32;
        let result = change(replica, family, &mut self.used);
        let after = if family.members().is_empty() { [0; 4] } else { totals(family) };
        self.redirects = self.redirects + after[0] - before[0];
        self.sparse = self.sparse + after[1] - before[1];
        self.splits = self.splits + after[2] - before[2];
        self.marks = self.marks + after[3] - before[3];
        self.snapshots = self.snapshots + replica.snapshots.len() as u32 - snapshots;
        result
    }

    /// Records during recovery whether an unconfirmed block is present.
    pub(crate) fn resolve(&mut self, index: ReplicaIndex, block: LogicalBlock, present: bool) {
        // It cannot fail, because the replica exists. Recovery has completed all sweeps, so nothing is released.
        let _ = self.modify(index, |_, family, _| {
            if present {
                family.confirm(index, block, &mut Released::default());
            } else {
                family.undo_write(index, block);
            }
            Ok(())
        });
    }
}

/// The [`cleanup`] after removals.
impl PoolState {
    /// Whether the maps of a family still hold removed versions.
    pub(crate) fn is_sweeping(&self) -> bool {
        self.cleanup.next_sweep().is_some()
    }

    /// Whether [`Self::clean_up`] may free more extents.
    pub(crate) fn is_freeing(&self) -> bool {
        self.cleanup.has_deleted() || self.is_sweeping()
    }

    pub(crate) fn needs_cleanup(&self) -> bool {
        self.is_freeing() || self.cleanup.has_recounts()
    }

    /// Visits about `work` entries of the maps. The extents that this frees must not be reused before the
    /// records of all removals are durable.
    pub(crate) fn clean_up(&mut self, work: usize, out: &mut Released) {
        let from = out.freed.len();
        if let Some(family) = self.cleanup.next_sweep() {
            self.sweep(family, work, out);
        } else if self.cleanup.has_deleted() {
            self.cleanup.free_deleted(work, out);
        } else {
            self.recount(work);
        }
        self.used.free(&out.freed[from..]);
    }

    fn sweep(&mut self, index: FamilyIndex, work: usize, out: &mut Released) {
        let family = &self.families[&index];
        let owner = family.sweeping().filter(|owner| family.members().contains_key(owner));
        let member = owner.unwrap_or_else(|| family.representative());
        let from = out.freed.len();
        // It cannot fail, because the member exists.
        let _ = self.modify(member, |replica, family, _| {
            family.sweep(work, out);
            if owner.is_some() {
                replica.growth -= (out.freed.len() - from) as i64;
            }
            Ok(())
        });
        self.cleanup.set_sweeping(index, self.families[&index].sweeping().is_some());
    }

    fn recount_later(&mut self, index: ReplicaIndex) {
        if self[index].was_reverted() {
            self.cleanup.add_recount(index, Recount::default());
        }
    }

    /// Continues to count the [repeated](ReplicaState::repeated) extents of a replica. Writes meanwhile
    /// can only make the result too large.
    fn recount(&mut self, work: usize) {
        let Some((index, mut progress)) = self.cleanup.take_recount() else { return };
        let Some(replica) = self.replicas.get_mut(&index) else { return };
        let family = &self.families[&replica.family];
        let snapshots = replica.snapshots.iter().map(|snapshot| snapshot.version);
        let sequence: Vec<Version> = snapshots.chain([family.head(index)]).collect();
        let mut extents = family.runs().split_extents(progress.next..u32::MAX);
        for logical in extents.by_ref().take(work.div_ceil(sequence.len())) {
            progress.found += family.runs().repeated(logical, &sequence);
        }
        match extents.next() {
            Some(next) => self.cleanup.add_recount(index, Recount { next: next.0, ..progress }),
            None => Arc::make_mut(replica).repeated = progress.found,
        }
    }
}

/// Panics if the replica does not exist. The replica of an open session always does.
impl Index<ReplicaIndex> for PoolState {
    type Output = ReplicaState;

    fn index(&self, index: ReplicaIndex) -> &ReplicaState {
        &self.replicas[&index]
    }
}

/// Whether `size` bytes is a valid replica size.
pub(crate) const fn size_is_valid(size: u64) -> bool {
    size > 0 && size.is_multiple_of(BLOCK) && size <= MAX_VOLUME
}
