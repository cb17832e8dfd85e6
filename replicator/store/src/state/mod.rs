//! The durable state of a pool, and the one function that changes it.
//!
//! Serving and recovery apply the same [`Change`]s by the same [`PoolState::apply`], so what is
//! recovered is by construction what was logged. Nothing here knows of a disk, a request or the time.

mod by_piece;
mod versions;

use std::collections::BTreeMap;
use std::ops::Index;

use types::{BLOCK, Buf, MAX_VOLUME, SnapshotId, Tag};

pub(crate) use self::by_piece::ByPiece;
pub(crate) use self::versions::Overlay;
use self::versions::Versions;
use crate::format::checkpoint::{Attributes, Encoder, Entry};
use crate::format::layout::{
    self, Generation, Layout, Lsn, MAX_REPLICAS, MAX_SNAPSHOTS, Region, ReplicaIndex, Slot, VBlock,
    VSlot, Version,
};
use crate::format::record::Change;

/// What the pool remembers of a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReplicaState {
    attrs: Attributes,
    /// Its slots and those of its snapshots.
    versions: Versions,
    /// Last write of each region (R17).
    tags: Vec<Tag>,
}

impl ReplicaState {
    pub(crate) fn attrs(&self) -> &Attributes {
        &self.attrs
    }

    pub(crate) fn versions(&self) -> &Versions {
        &self.versions
    }

    pub(crate) fn tag(&self, region: Region) -> Tag {
        self.tags.get(region.0 as usize).copied().unwrap_or_default()
    }

    /// The version that a snapshot is, or no version for the head, and its size in bytes; `None` if there is no
    /// such snapshot.
    pub(crate) fn version(&self, snapshot: Option<SnapshotId>) -> Option<(Option<Version>, u64)> {
        match snapshot {
            None => Some((None, self.attrs.size)),
            Some(id) => self.versions.find(id).map(|found| (Some(found.version), found.size)),
        }
    }
}

/// Everything durable of a pool.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PoolState {
    layout: Layout,
    replicas: BTreeMap<ReplicaIndex, ReplicaState>,
    /// One bit per slot: some replica or one of its snapshots owns it.
    used: Vec<u64>,
    /// Of all replicas.
    overlays: usize,
}

/// A change that contradicts the state: only damage can cause it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Contradiction(pub(crate) &'static str);

impl PoolState {
    pub(crate) fn new(layout: Layout) -> Self {
        let words = (layout.slots as usize).div_ceil(64);
        Self { layout, replicas: BTreeMap::new(), used: vec![0; words], overlays: 0 }
    }

    pub(crate) fn layout(&self) -> &Layout {
        &self.layout
    }

    pub(crate) fn replica(&self, index: ReplicaIndex) -> Option<&ReplicaState> {
        self.replicas.get(&index)
    }

    /// All replicas, by index.
    pub(crate) fn replicas(&self) -> impl ExactSizeIterator<Item = (ReplicaIndex, &ReplicaState)> {
        self.replicas.iter().map(|(index, replica)| (*index, replica))
    }

    /// Where volume offset `offset` is in the pool, of the head or of a snapshot's version, and how many
    /// bytes follow it there, at most `len`. `None` if it is not allocated.
    pub(crate) fn extent(
        &self,
        index: ReplicaIndex,
        version: Option<Version>,
        offset: u64,
        len: u64,
    ) -> Option<(u64, u64)> {
        self.extent_without(index, version, (offset, len), |_| false)
    }

    /// The same as if the redirected blocks that are `arriving` were still holes.
    pub(crate) fn extent_without(
        &self,
        index: ReplicaIndex,
        version: Option<Version>,
        (offset, len): (u64, u64),
        arriving: impl Fn(VBlock) -> bool,
    ) -> Option<(u64, u64)> {
        let layout = &self.layout;
        let versions = &self.replicas.get(&index)?.versions;
        let version = version.unwrap_or(versions.now());
        let place = |at| {
            let (slot, whole) = versions.holder(version, layout.vblock_at(at), &arriving)?;
            let within = layout.vslot_at(at).1;
            let follow = if whole { layout.slot_size - within } else { BLOCK - at % BLOCK };
            Some((layout.slot(slot) + within, follow))
        };
        let (start, mut have) = place(offset)?;
        while have < len
            && let Some((_, more)) = place(offset + have).filter(|(at, _)| *at == start + have)
        {
            have += more;
        }
        Some((start, have.min(len)))
    }

    /// Overlays of all replicas.
    pub(crate) fn overlays(&self) -> usize {
        self.overlays
    }

    pub(crate) fn is_used(&self, slot: Slot) -> bool {
        self.used[slot.0 as usize / 64] & (1 << (slot.0 % 64)) != 0
    }

    fn set_used(&mut self, slot: Slot, used: bool) {
        let bit = 1 << (slot.0 % 64);
        let word = &mut self.used[slot.0 as usize / 64];
        *word = if used { *word | bit } else { *word & !bit };
    }

    /// Regions of all replicas.
    pub(crate) fn regions(&self) -> u64 {
        self.replicas.values().map(|replica| layout::regions(replica.attrs.size) as u64).sum()
    }

    /// Whether the pool can describe so many more regions. What it cannot describe is never logged, so
    /// recovery need not have memory for it.
    fn has_room(&self, regions: usize) -> bool {
        self.regions() + regions as u64 <= self.layout.max_regions
    }

    /// Applies a change to replica `index`; slots that lost their owner are added to `freed`.
    pub(crate) fn apply(
        &mut self,
        index: ReplicaIndex,
        change: &Change,
        freed: &mut Vec<Slot>,
    ) -> Result<(), Contradiction> {
        if let Change::Create { volume, replica, incarnation, size } = *change {
            if !size_is_valid(size) {
                return Err(Contradiction("size"));
            }
            if self.replicas.contains_key(&index) {
                return Err(Contradiction("replica exists"));
            }
            if self.replicas.len() as u32 >= MAX_REPLICAS || !self.has_room(layout::regions(size)) {
                return Err(Contradiction("too much is provisioned"));
            }
            let state = ReplicaState {
                attrs: Attributes { volume, replica, incarnation, size, ..Attributes::default() },
                versions: Versions::new(self.layout.vslots(size)),
                tags: vec![Tag::default(); layout::regions(size)],
            };
            self.replicas.insert(index, state);
            return Ok(());
        }
        let layout = self.layout;
        let present = self.replicas.get(&index).ok_or(Contradiction("no such replica"))?.attrs.size;
        if let Change::Resize { size } = *change {
            if size < present || !size_is_valid(size) {
                return Err(Contradiction("size"));
            }
            if !self.has_room(layout::regions(size) - layout::regions(present)) {
                return Err(Contradiction("too much is provisioned"));
            }
        }
        if matches!(change, Change::Snapshot { .. }) && self.snapshots() >= MAX_SNAPSHOTS {
            return Err(Contradiction("too many snapshots"));
        }
        let from = freed.len();
        let replica = self.replica_mut(index)?;
        let overlays = replica.versions.overlay_count();
        match *change {
            Change::Create { .. } => {}
            Change::Delete => {
                replica.versions.clear(freed);
                self.replicas.remove(&index);
            }
            Change::Resize { size } => {
                replica.attrs.size = size;
                replica.versions.grow(layout.vslots(size));
                replica.tags.resize(layout::regions(size), Tag::default());
            }
            Change::Seal { epoch, instance } => {
                if epoch < replica.attrs.sealed {
                    return Err(Contradiction("epoch goes back"));
                }
                replica.attrs.sealed = epoch;
                replica.attrs.instance = instance;
                replica.attrs.leased = None;
            }
            Change::Leased { process } => replica.attrs.leased = Some(process),
            Change::SealEra { tag } => {
                if tag < replica.attrs.last_sealed {
                    return Err(Contradiction("era goes back"));
                }
                replica.attrs.last_sealed = tag;
            }
            Change::InUse { boot } => replica.attrs.in_use = Some(boot),
            Change::Clean => replica.attrs.in_use = None,
            Change::Failed { errno } => replica.attrs.failed = Some(errno),
            Change::Tag { tag, first, count } => {
                let end = first.0 as usize + count as usize;
                let tags = replica.tags.get_mut(first.0 as usize..end);
                tags.ok_or(Contradiction("region"))?.fill(tag);
            }
            Change::Map { vslot, slot } => {
                let born = replica.versions.now();
                return self.map(index, vslot, slot, born);
            }
            Change::Unmap { first, count } => {
                let end = first.0.checked_add(count).ok_or(Contradiction("map entry"))?;
                if !replica.versions.unmap(first.0, end, freed) {
                    return Err(Contradiction("map entry"));
                }
            }
            Change::Snapshot { snapshot, size } => {
                if size > replica.attrs.size || !replica.versions.snapshot(snapshot, size) {
                    return Err(Contradiction("snapshot"));
                }
            }
            Change::DropSnapshot { snapshot } => {
                if !replica.versions.drop_snapshot(snapshot, freed) {
                    return Err(Contradiction("no such snapshot"));
                }
            }
            Change::Copied { vslot, slot } => {
                if !replica.versions.replace(vslot, slot, freed) {
                    return Err(Contradiction("map entry"));
                }
                self.own(slot)?;
            }
            Change::Retired => {
                replica.attrs.retired = true;
                let vslots = replica.versions.vslots();
                replica.versions.unmap(0, vslots, freed);
            }
            Change::Overlaid { vslot, slot } => {
                if !replica.versions.lay_over(vslot, slot, freed) {
                    return Err(Contradiction("overlay"));
                }
                self.own(slot)?;
            }
            Change::Redirected { block, fingerprint } => {
                if usize::from(block.within) >= layout.slot_blocks()
                    || !replica.versions.redirect(block, fingerprint)
                {
                    return Err(Contradiction("redirected block"));
                }
            }
            Change::Confirmed { block } => {
                if !replica.versions.confirm(block) {
                    return Err(Contradiction("confirmed block"));
                }
            }
            Change::Merged { vslot, born } => {
                if !replica.versions.merge(vslot, born, freed) {
                    return Err(Contradiction("merge"));
                }
            }
        }
        self.overlays -= overlays;
        self.overlays += self.replica(index).map_or(0, |replica| replica.versions.overlay_count());
        for slot in &freed[from..] {
            self.set_used(*slot, false);
        }
        Ok(())
    }

    /// Snapshots of all replicas.
    pub(crate) fn snapshots(&self) -> u32 {
        self.replicas.values().map(|replica| replica.versions.snapshots().len() as u32).sum()
    }

    fn own(&mut self, slot: Slot) -> Result<(), Contradiction> {
        if slot.0 >= self.layout.slots {
            return Err(Contradiction("slot"));
        }
        if self.is_used(slot) {
            return Err(Contradiction("slot owned twice"));
        }
        self.set_used(slot, true);
        Ok(())
    }

    fn replica_mut(&mut self, index: ReplicaIndex) -> Result<&mut ReplicaState, Contradiction> {
        self.replicas.get_mut(&index).ok_or(Contradiction("no such replica"))
    }

    /// Gives an empty piece of the head a slot.
    fn map(
        &mut self,
        index: ReplicaIndex,
        vslot: VSlot,
        slot: Slot,
        born: Version,
    ) -> Result<(), Contradiction> {
        self.own(slot)?;
        let versions = &mut self.replica_mut(index)?.versions;
        if born > versions.now() || !versions.map(vslot, slot, born) {
            return Err(Contradiction("map entry"));
        }
        Ok(())
    }

    /// The blocks of a checkpoint of all this, whose log begins with `first_lsn`.
    pub(crate) fn checkpoint(&self, generation: Generation, first_lsn: Lsn) -> Buf {
        let mut checkpoint = Encoder::new(self.replicas.len() as u32);
        for (index, replica) in &self.replicas {
            checkpoint.replica(*index, &replica.attrs, &replica.tags);
            replica.versions.encode(&mut checkpoint);
        }
        checkpoint.finish(generation, first_lsn)
    }

    /// Ends the doubt about an unconfirmed block, while the pool is opened. An errno fails the replica (R13).
    pub(crate) fn resolve(
        &mut self,
        index: ReplicaIndex,
        block: VBlock,
        present: Result<bool, i32>,
    ) {
        if let Some(replica) = self.replicas.get_mut(&index) {
            replica.versions.confirm(block);
            replica.versions.set_present(block, present == Ok(true));
            replica.attrs.failed = replica.attrs.failed.or(present.err());
        }
    }

    /// Puts back what a checkpoint says of replica `index`, while the pool is opened.
    pub(crate) fn restore(
        &mut self,
        index: ReplicaIndex,
        entry: Entry,
    ) -> Result<(), Contradiction> {
        match entry {
            Entry::Change(change) => self.apply(index, &change, &mut Vec::new())?,
            Entry::Snapshots { now, snapshots, retired } => {
                if self.snapshots() + snapshots.len() as u32 > MAX_SNAPSHOTS {
                    return Err(Contradiction("too many snapshots"));
                }
                let replica = self.replica_mut(index)?;
                replica.attrs.retired = retired;
                if !replica.versions.restore(now, &snapshots) {
                    return Err(Contradiction("snapshots"));
                }
            }
            Entry::Overlay { vslot, born, present } => {
                if !self.replica_mut(index)?.versions.add_overlay(vslot, born, present) {
                    return Err(Contradiction("overlay"));
                }
                self.overlays += 1;
            }
            Entry::Head { vslot, slot, born } => self.map(index, vslot, slot, born)?,
            Entry::Retained { vslot, born, retained } => {
                self.own(retained.slot)?;
                if !self.replica_mut(index)?.versions.retain(vslot, born, retained) {
                    return Err(Contradiction("retained slot"));
                }
            }
        }
        Ok(())
    }
}

/// For a replica that is known to exist, as that of an open session does.
impl Index<ReplicaIndex> for PoolState {
    type Output = ReplicaState;

    fn index(&self, index: ReplicaIndex) -> &ReplicaState {
        &self.replicas[&index]
    }
}

/// Whether `size` (bytes) can be a replica's.
pub(crate) const fn size_is_valid(size: u64) -> bool {
    size > 0 && size.is_multiple_of(BLOCK) && size <= MAX_VOLUME
}
