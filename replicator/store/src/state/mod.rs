//! The persistent state of a pool, and the one function that changes it.
//!
//! Normal operation and recovery both apply [`Change`]s through [`PoolState::apply`], so the
//! recovered state equals the logged state by construction. This module knows nothing about disks,
//! requests or time.

mod by_extent;
mod image;
mod radix;
mod versions;

use std::collections::BTreeMap;
use std::ops::Index;
use std::sync::Arc;

use types::{BLOCK, EraStamp, MAX_VOLUME, REGION, SnapshotId};

pub(crate) use self::by_extent::ByExtent;
pub(crate) use self::image::StateImage;
pub(crate) use self::radix::SparseArray;
pub(crate) use self::versions::RedirectExtent;
use self::versions::Versions;
use crate::format::checkpoint::{Attributes, Entry};
use crate::format::layout::{
    self, Layout, LogicalBlock, LogicalExtent, MAX_REPLICA_SNAPSHOTS, PhysicalExtent, Region,
    ReplicaIndex, Version,
};
use crate::format::record::Change;
use crate::format::redirect::Bitmap;

/// The persistent state of a replica.
#[derive(Clone, Debug)]
pub(crate) struct ReplicaState {
    attrs: Attributes,
    /// The extent maps of the head and the snapshots.
    versions: Versions,
    /// The write-intent record of each region (R17).
    intents: SparseArray<EraStamp>,
}

impl ReplicaState {
    pub(crate) fn attrs(&self) -> &Attributes {
        &self.attrs
    }

    pub(crate) fn versions(&self) -> &Versions {
        &self.versions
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
        (first.0..first.0 + count).for_each(|region| self.intents.set(region, stamp));
        Ok(())
    }

    /// The extents that may have been written since the last closed era. Those that a snapshot uses
    /// have not changed since that snapshot, and are left out.
    pub(crate) fn recently_written(&self, layout: &Layout) -> impl Iterator<Item = PhysicalExtent> {
        let per_region = (REGION / layout.extent_size) as u32;
        self.intents(Region(0))
            .filter(|(_, stamp)| *stamp > self.attrs.last_closed)
            .flat_map(move |(at, _)| {
                self.versions.mapped(at.0 * per_region, (at.0 + 1) * per_region)
            })
            .filter_map(|(logical, physical)| {
                (!self.versions.is_shared(logical)).then_some(physical)
            })
    }

    /// Resolves a snapshot id to its version and its size in bytes. The head is `None`, both as
    /// argument and as version. Returns `None` if the snapshot does not exist.
    pub(crate) fn version(&self, snapshot: Option<SnapshotId>) -> Option<(Option<Version>, u64)> {
        match snapshot {
            None => Some((None, self.attrs.size)),
            Some(id) => self.versions.find(id).map(|found| (Some(found.version), found.size)),
        }
    }
}

/// The entire persistent state of a pool.
#[derive(Debug)]
pub(crate) struct PoolState {
    layout: Layout,
    /// Shared with the [`StateImage`] of a checkpoint in progress.
    replicas: BTreeMap<ReplicaIndex, Arc<ReplicaState>>,
    /// One bit per physical extent, set if a replica or a snapshot owns it.
    used: Vec<u64>,
    /// The number of redirect extents in all replicas.
    redirects: usize,
    /// The number of sparse extents in all replicas.
    sparse: usize,
    /// The number of snapshots of all replicas.
    snapshots: u32,
    /// The number of regions in all replicas.
    regions: u64,
}

/// A change is inconsistent with the state. Only corruption can cause this.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Contradiction(pub(crate) &'static str);

impl PoolState {
    pub(crate) fn new(layout: Layout) -> Self {
        let words = (layout.extents as usize).div_ceil(64);
        Self {
            layout,
            replicas: BTreeMap::new(),
            used: vec![0; words],
            redirects: 0,
            sparse: 0,
            snapshots: 0,
            regions: 0,
        }
    }

    /// The pool has grown to `layout`.
    pub(crate) fn grow(&mut self, layout: Layout) {
        self.layout = layout;
        self.used.resize((layout.extents as usize).div_ceil(64), 0);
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

    /// Translates a volume offset of the head or of a snapshot's `version`. Returns the pool offset
    /// and the number of bytes, at most `len`, that are contiguous there, or `None` if the block
    /// there is not stored, and reads as zeros.
    pub(crate) fn span(
        &self,
        index: ReplicaIndex,
        version: Option<Version>,
        offset: u64,
        len: u64,
    ) -> Option<(u64, u64)> {
        self.span_without(index, version, (offset, len), |_| false)
    }

    /// Like [`Self::span`], but treats redirected blocks that are still `arriving` as holes.
    pub(crate) fn span_without(
        &self,
        index: ReplicaIndex,
        version: Option<Version>,
        (offset, len): (u64, u64),
        arriving: impl Fn(LogicalBlock) -> bool,
    ) -> Option<(u64, u64)> {
        let layout = &self.layout;
        let versions = &self.replicas.get(&index)?.versions;
        let version = version.unwrap_or(versions.now());
        let locate = |at| {
            let (physical, whole) =
                versions.resolve_block(version, layout.block_at(at), &arriving)?;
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
        Some((start, have.min(len)))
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
        self.replica(index)
            .is_some_and(|of| of.versions.is_mapped(version, self.layout.logical_at(offset).0))
    }

    /// The topmost physical extent of a snapshot's `version` at byte `offset`. Two snapshots that
    /// have the same one have the same data there.
    pub(crate) fn extent_in(
        &self,
        index: ReplicaIndex,
        version: Version,
        offset: u64,
    ) -> Option<PhysicalExtent> {
        Some(
            self.replica(index)?.versions.physical_in(version, self.layout.logical_at(offset).0)?.0,
        )
    }

    /// How many bytes can be skipped at a block that has no [span](Self::span).
    pub(crate) fn gap(&self, index: ReplicaIndex, version: Option<Version>, offset: u64) -> u64 {
        let unit =
            if self.is_mapped(index, version, offset) { BLOCK } else { self.layout.extent_size };
        unit - offset % unit
    }

    pub(crate) fn is_used(&self, physical: PhysicalExtent) -> bool {
        self.used[physical.0 as usize / 64] & (1 << (physical.0 % 64)) != 0
    }

    fn set_used(&mut self, physical: PhysicalExtent, used: bool) {
        let bit = 1 << (physical.0 % 64);
        let word = &mut self.used[physical.0 as usize / 64];
        *word = if used { *word | bit } else { *word & !bit };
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

    /// Applies a change to replica `index`, and appends the extents that it frees to `freed`.
    pub(crate) fn apply(
        &mut self,
        index: ReplicaIndex,
        change: &Change,
        freed: &mut Vec<PhysicalExtent>,
    ) -> Result<(), Contradiction> {
        if let Change::Create { volume, replica, incarnation, size } = *change {
            if !size_is_valid(size) {
                return Err(Contradiction("invalid replica size"));
            }
            if self.replicas.contains_key(&index) {
                return Err(Contradiction("replica exists"));
            }
            if self.replicas.len() as u32 >= types::max_replicas(self.layout.capacity())
                || !self.has_capacity(layout::regions(size))
            {
                return Err(Contradiction("the provisioning limit is exceeded"));
            }
            let state = ReplicaState {
                attrs: Attributes { volume, replica, incarnation, size, ..Attributes::default() },
                versions: Versions::new(self.layout.logical_extents(size)),
                intents: SparseArray::default(),
            };
            self.replicas.insert(index, Arc::new(state));
            self.regions += layout::regions(size) as u64;
            return Ok(());
        }
        let layout = self.layout;
        let present = self.replicas.get(&index).ok_or(Contradiction("no such replica"))?.attrs.size;
        if let Change::Resize { size } = *change {
            if size < present || !size_is_valid(size) {
                return Err(Contradiction("invalid replica size"));
            }
            if !self.has_capacity(layout::regions(size) - layout::regions(present)) {
                return Err(Contradiction("the provisioning limit is exceeded"));
            }
        }
        if matches!(change, Change::Snapshot { .. }) && !self.can_snapshot(index) {
            return Err(Contradiction("too many snapshots"));
        }
        let from = freed.len();
        let replica = self.replica_mut(index)?;
        let before = replica.versions.counts();
        let fits = |first: LogicalBlock, count| {
            usize::from(first.within) + count <= layout.extent_blocks()
        };
        match *change {
            Change::Create { .. } => {}
            Change::Delete => {
                let snapshots = replica.versions.snapshots().len() as u32;
                replica.versions.clear(freed);
                self.snapshots -= snapshots;
                self.regions -= layout::regions(present) as u64;
                self.replicas.remove(&index);
            }
            Change::Resize { size } => {
                replica.attrs.size = size;
                replica.versions.grow(layout.logical_extents(size));
                self.regions += (layout::regions(size) - layout::regions(present)) as u64;
            }
            Change::Seal { epoch, instance } => {
                if epoch < replica.attrs.sealed {
                    return Err(Contradiction("the sealed epoch decreases"));
                }
                replica.attrs.sealed = epoch;
                replica.attrs.instance = instance;
                replica.attrs.leased = None;
            }
            Change::Isr { mark } => replica.attrs.isr = replica.attrs.isr.max(mark),
            Change::Reassign { volume } => replica.attrs.volume = volume,
            Change::Leased { process } => replica.attrs.leased = Some(process),
            Change::CloseEra { stamp } => {
                if stamp < replica.attrs.last_closed {
                    return Err(Contradiction("the closed era decreases"));
                }
                replica.attrs.last_closed = stamp;
            }
            Change::InUse { boot } => replica.attrs.in_use = Some(boot),
            Change::Clean => replica.attrs.in_use = None,
            Change::Intent { stamp, first, count } => replica.set_intents(first, count, stamp)?,
            Change::Map { logical, physical } => {
                let born = replica.versions.now();
                return self.map(index, logical, physical, born);
            }
            Change::Unmap { first, count } => {
                let end =
                    first.0.checked_add(count).ok_or(Contradiction("invalid extent map entry"))?;
                if !replica.versions.unmap(first.0, end, freed) {
                    return Err(Contradiction("invalid extent map entry"));
                }
            }
            Change::Snapshot { snapshot, size } => {
                if size > replica.attrs.size || !replica.versions.snapshot(snapshot, size) {
                    return Err(Contradiction("invalid snapshot"));
                }
                self.snapshots += 1;
            }
            Change::DropSnapshot { snapshot } => {
                if !replica.versions.drop_snapshot(snapshot, freed) {
                    return Err(Contradiction("no such snapshot"));
                }
                self.snapshots -= 1;
            }
            Change::SnapshotsOnly => {
                replica.attrs.snapshots_only = true;
                // Fences the last engine, which may still run on a node that is cut off.
                replica.attrs.instance = types::EngineInstance::default();
                let logical_extents = replica.versions.logical_extents();
                replica.versions.unmap(0, logical_extents, freed);
            }
            Change::MapRedirect { logical, physical } => {
                if !replica.versions.map_redirect(logical, physical, freed) {
                    return Err(Contradiction("invalid redirect extent"));
                }
                self.own(physical)?;
            }
            Change::MapSparse { logical, physical } => {
                let born = replica.versions.now();
                self.map(index, logical, physical, born)?;
                if !self.replica_mut(index)?.versions.add_redirect(
                    logical,
                    born,
                    Bitmap::default(),
                    true,
                ) {
                    return Err(Contradiction("invalid sparse extent"));
                }
            }
            Change::Redirected { first, ref fingerprints } => {
                let mut blocks = first.onwards().zip(fingerprints);
                if !fits(first, fingerprints.len())
                    || !blocks.all(|(block, of)| replica.versions.redirect_block(block, *of))
                {
                    return Err(Contradiction("invalid redirected block"));
                }
            }
            Change::Confirmed { first, count } => {
                let mut blocks = first.onwards().take(count as usize);
                if !fits(first, count as usize)
                    || !blocks.all(|block| replica.versions.confirm(block))
                {
                    return Err(Contradiction("the confirmed block was not redirected"));
                }
            }
            Change::Merged { logical, born } => {
                if !replica.versions.merge(logical, born, freed) {
                    return Err(Contradiction("invalid merge"));
                }
            }
        }
        let after = self.replica(index).map_or((0, 0), |replica| replica.versions.counts());
        self.redirects = self.redirects + after.0 - before.0;
        self.sparse = self.sparse + after.1 - before.1;
        for physical in &freed[from..] {
            self.set_used(*physical, false);
        }
        Ok(())
    }

    /// Whether the limits of the pool and of a replica allow another snapshot.
    pub(crate) fn can_snapshot(&self, index: ReplicaIndex) -> bool {
        self.snapshots < types::max_snapshots(self.layout.capacity())
            && self
                .replica(index)
                .is_some_and(|of| of.versions.snapshots().len() < MAX_REPLICA_SNAPSHOTS)
    }

    fn own(&mut self, physical: PhysicalExtent) -> Result<(), Contradiction> {
        if physical.0 >= self.layout.extents {
            return Err(Contradiction("physical extent out of range"));
        }
        if self.is_used(physical) {
            return Err(Contradiction("a physical extent has two owners"));
        }
        self.set_used(physical, true);
        Ok(())
    }

    fn replica_mut(&mut self, index: ReplicaIndex) -> Result<&mut ReplicaState, Contradiction> {
        self.replicas.get_mut(&index).map(Arc::make_mut).ok_or(Contradiction("no such replica"))
    }

    /// Maps an unmapped logical extent of the head.
    fn map(
        &mut self,
        index: ReplicaIndex,
        logical: LogicalExtent,
        physical: PhysicalExtent,
        born: Version,
    ) -> Result<(), Contradiction> {
        self.own(physical)?;
        let versions = &mut self.replica_mut(index)?.versions;
        if !versions.map(logical, physical, born) {
            return Err(Contradiction("invalid extent map entry"));
        }
        Ok(())
    }

    /// Records during recovery whether an unconfirmed block is present.
    pub(crate) fn resolve(&mut self, index: ReplicaIndex, block: LogicalBlock, present: bool) {
        if let Ok(replica) = self.replica_mut(index) {
            replica.versions.confirm(block);
            replica.versions.set_present(block, present);
        }
    }

    /// Restores one checkpoint entry of replica `index` during recovery.
    pub(crate) fn restore(
        &mut self,
        index: ReplicaIndex,
        entry: Entry,
    ) -> Result<(), Contradiction> {
        let require = |valid: bool, what| if valid { Ok(()) } else { Err(Contradiction(what)) };
        match entry {
            Entry::Change(change) => self.apply(index, &change, &mut Vec::new()),
            Entry::HeadVersion(now) => {
                require(self.replica_mut(index)?.versions.restore_version(now), "invalid version")
            }
            Entry::Snapshot(found) => {
                require(self.can_snapshot(index), "too many snapshots")?;
                self.snapshots += 1;
                require(
                    self.replica_mut(index)?.versions.restore_snapshot(found),
                    "invalid snapshot",
                )
            }
            Entry::Intents(rows) => {
                let replica = self.replica_mut(index)?;
                rows.into_iter()
                    .try_for_each(|(region, stamp)| replica.set_intents(region, 1, stamp))
            }
            Entry::Bitmaps { sparse, rows } => {
                *if sparse { &mut self.sparse } else { &mut self.redirects } += rows.len();
                let versions = &mut self.replica_mut(index)?.versions;
                let add = |(logical, born, present)| {
                    versions.add_redirect(logical, born, present, sparse)
                };
                require(rows.into_iter().all(add), "invalid redirect extent")
            }
            Entry::Head(rows) => {
                rows.iter().try_for_each(|(_, physical, _)| self.own(*physical))?;
                let versions = &mut self.replica_mut(index)?.versions;
                let add = |(logical, physical, born)| versions.map(logical, physical, born);
                require(rows.into_iter().all(add), "invalid extent map entry")
            }
            Entry::Retained(rows) => {
                rows.iter().try_for_each(|(.., retained)| self.own(retained.physical))?;
                let versions = &mut self.replica_mut(index)?.versions;
                let add = |(logical, born, retained)| versions.retain(logical, born, retained);
                require(rows.into_iter().all(add), "invalid retained extent")
            }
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
