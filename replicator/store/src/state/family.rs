//! A *family* is a replica with the clones that descend from it. Their heads and snapshots are its
//! *versions*, and may share physical extents, always at the same logical extent (R26).
//!
//! A shared extent is never written. The write goes to a *redirect extent*, and the blocks that this
//! does not hold (*holes*) are read from its *base*, the extent that was mapped before. A *sparse
//! extent* has holes but no base, so they read as zeros. Both kinds can be bases themselves.
//!
//! An extent is freed as soon as no version maps it and it is not a base. That can be seen from the
//! entries of its logical extent, so there are no reference counts.

mod copy_back;
mod removal;
mod zero_marks;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use types::plant::{Bug, planted};

use super::by_extent::ByExtent;
use super::runs::{MapEntry, Runs};
use super::sweep::Sweep;
use crate::format::checkpoint::{Counts, Holes};
use crate::format::layout::{
    FamilyIndex, LogicalBlock, LogicalExtent, PhysicalExtent, ReplicaIndex, Version,
};
use crate::format::redirect::{Bitmap, Fingerprint};

/// The most redirect extents that stay unmerged in one logical extent. A lookup may visit them all.
const MAX_UNMERGED: usize = 32;

/// A physical extent that holds only the `present` blocks. The others are read from `base`, or are
/// zeros if there is none.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RedirectExtent {
    pub(crate) logical: LogicalExtent,
    pub(crate) physical: PhysicalExtent,
    pub(crate) base: Option<PhysicalExtent>,
    pub(crate) present: Bitmap,
}

impl RedirectExtent {
    fn new((logical, physical, holes): (LogicalExtent, PhysicalExtent, &Holes)) -> Self {
        Self { logical, physical, base: holes.base.get(), present: holes.present }
    }

    /// Whether it holds at most a quarter of an extent's `blocks`.
    pub(crate) fn is_thin(&self, blocks: usize) -> bool {
        self.present.count() <= blocks / 4
    }
}

/// A redirected block whose data may not be durable.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UnconfirmedBlock {
    /// The replica whose head maps the extent.
    pub(crate) replica: ReplicaIndex,
    pub(crate) block: LogicalBlock,
    pub(crate) physical: PhysicalExtent,
    pub(crate) fingerprint: Fingerprint,
}

/// The effects of a change that must not be used before its record is durable.
#[derive(Debug, Default)]
pub(crate) struct Released {
    pub(crate) freed: Vec<PhysicalExtent>,
    /// The replicas whose heads may have become the only users of an extent, and may then overwrite it.
    pub(crate) heirs: BTreeSet<ReplicaIndex>,
    /// The logical extents in which a merge would now free an extent that no version maps.
    pub(crate) wasteful: Vec<(FamilyIndex, LogicalExtent)>,
}

/// A replica of the family.
#[derive(Clone, Copy, Debug)]
pub(super) struct Member {
    pub(super) head: Version,
    /// The number of distinct extents that its versions map.
    pub(super) mapped: u32,
}

#[derive(Clone, Debug)]
pub(crate) struct Family {
    index: FamilyIndex,
    runs: Runs,
    sweep: Sweep,
    /// An upper bound of the splits that the sweep will add.
    reserved_splits: usize,
    members: BTreeMap<ReplicaIndex, Member>,
    /// The replica and the counts of each version, by its number.
    versions: Vec<(ReplicaIndex, Counts)>,
    redirects: ByExtent<PhysicalExtent, Holes>,
    sparse: ByExtent<PhysicalExtent, Holes>,
    /// Redirected blocks whose data may not be durable yet. Only one head maps their extent.
    unconfirmed: ByExtent<(PhysicalExtent, u8), Fingerprint>,
    /// The number of physical extents, including bases that no version maps.
    occupied: u32,
}

/// Replicas and versions.
impl Family {
    pub(super) fn new(index: ReplicaIndex) -> Self {
        Self {
            index: FamilyIndex(index.0),
            runs: Runs::new(),
            sweep: Sweep::default(),
            reserved_splits: 0,
            members: [(index, Member { head: Version(0), mapped: 0 })].into(),
            versions: vec![(index, Counts::default())],
            redirects: ByExtent::default(),
            sparse: ByExtent::default(),
            unconfirmed: ByExtent::default(),
            occupied: 0,
        }
    }

    pub(super) fn runs(&self) -> &Runs {
        &self.runs
    }

    /// An upper bound of the places at which neighbouring versions differ.
    pub(super) fn splits(&self) -> usize {
        self.runs.splits() + self.reserved_splits
    }

    pub(super) fn members(&self) -> &BTreeMap<ReplicaIndex, Member> {
        &self.members
    }

    /// The member that records about the whole family name.
    pub(crate) fn representative(&self) -> ReplicaIndex {
        self.members.keys().next().copied().unwrap_or_default()
    }

    pub(super) fn head(&self, index: ReplicaIndex) -> Version {
        self.members[&index].head
    }

    pub(super) fn occupied(&self) -> u32 {
        self.occupied
    }

    pub(super) fn counts(&self, version: Version) -> Counts {
        self.versions[version.0 as usize].1
    }

    fn owner(&self, version: Version) -> ReplicaIndex {
        self.versions[version.0 as usize].0
    }

    /// The counts come from a checkpoint unverified, so they saturate.
    fn count(&mut self, version: Version, mapped: i32, exclusive: i32) {
        let counts = &mut self.versions[version.0 as usize].1;
        counts.mapped = counts.mapped.saturating_add_signed(mapped);
        counts.exclusive = counts.exclusive.saturating_add_signed(exclusive);
    }

    fn count_member(&mut self, index: ReplicaIndex, mapped: i32) {
        if let Some(member) = self.members.get_mut(&index) {
            member.mapped = member.mapped.saturating_add_signed(mapped);
        }
    }

    /// Gives replica `index` a copy of `source`. For a new member, the copy is its head.
    pub(super) fn copy(&mut self, source: Version, index: ReplicaIndex) -> Version {
        let version = self.runs.copy(source);
        self.versions[source.0 as usize].1.exclusive = 0;
        let number = version.0 as usize;
        let counts = self.counts(source);
        self.versions.resize(self.versions.len().max(number + 1), (index, counts));
        self.versions[number] = (index, counts);
        self.members.entry(index).or_insert(Member { head: version, mapped: counts.mapped });
        version
    }
}

/// Mapping and freeing extents.
impl Family {
    /// The extents that `version` maps in `range`, ascending.
    pub(super) fn mapped(
        &self,
        version: Version,
        range: Range<u32>,
    ) -> impl Iterator<Item = (LogicalExtent, PhysicalExtent)> {
        self.runs.extents(range).filter_map(move |at| Some((at, self.runs.get(version, at)?)))
    }

    fn bases(&self, logical: LogicalExtent) -> impl Iterator<Item = PhysicalExtent> {
        self.redirects.of(logical).iter().filter_map(|(_, holes)| holes.base.get())
    }

    fn is_base(&self, logical: LogicalExtent, physical: PhysicalExtent) -> bool {
        self.bases(logical).any(|base| base == physical)
    }

    /// Up to two of the versions that map an extent.
    fn users(&self, logical: LogicalExtent, physical: PhysicalExtent) -> [Option<Version>; 2] {
        let mut users = self.runs.users(logical, physical);
        [users.next(), users.next()]
    }

    /// A replica that maps the extent.
    pub(crate) fn user(
        &self,
        logical: LogicalExtent,
        physical: PhysicalExtent,
    ) -> Option<ReplicaIndex> {
        Some(self.owner(self.runs.users(logical, physical).next()?))
    }

    /// Like [`Self::is_base`], but ignores the redirect extents that the sweep is about to free.
    fn is_needed_base(&self, logical: LogicalExtent, physical: PhysicalExtent) -> bool {
        self.redirects.of(logical).iter().any(|(above, holes)| {
            holes.base.get() == Some(physical) && !self.awaits_sweep(logical, *above)
        })
    }

    /// Whether an extent of the family is only waiting to be freed.
    fn awaits_sweep(&self, logical: LogicalExtent, physical: PhysicalExtent) -> bool {
        self.sweeping().is_some() && !self.is_needed(logical, physical)
    }

    pub(super) fn is_needed(&self, logical: LogicalExtent, physical: PhysicalExtent) -> bool {
        self.user(logical, physical).is_some() || self.is_needed_base(logical, physical)
    }

    /// Whether a mapped extent is also read through another version, and so must not be written.
    pub(super) fn is_shared(&self, logical: LogicalExtent, physical: PhysicalExtent) -> bool {
        self.runs.versions() > 1
            && (self.users(logical, physical)[1].is_some()
                || self.is_needed_base(logical, physical))
            && !planted(Bug::OverwriteSnapshot)
    }

    /// Maps a new physical extent in the head of a replica. If it `has_holes`, they are read from what
    /// was mapped before.
    pub(super) fn map(
        &mut self,
        index: ReplicaIndex,
        logical: LogicalExtent,
        physical: PhysicalExtent,
        has_holes: bool,
        out: &mut Released,
    ) {
        self.sweep_ahead(logical, out);
        let head = self.head(index);
        let old = self.runs.get(head, logical);
        if has_holes {
            self.add_holes(
                logical,
                physical,
                Holes { base: old.into(), present: Bitmap::default() },
            );
        }
        if let Some(old) = old {
            self.uncount(head, logical, old);
        }
        // The holes must not bring back what was discarded.
        let zeros = self.runs.zeros(head, logical);
        self.runs.set(head, logical, MapEntry { mapping: Some(physical).into(), zeros });
        self.count(head, 1, 1);
        self.count_member(index, 1);
        self.occupied += 1;
        if let Some(old) = old {
            self.left_member(index, logical, old);
            self.left_version(logical, old, out);
        }
    }

    /// Unmaps these logical extents in the head of a replica.
    pub(super) fn unmap(&mut self, index: ReplicaIndex, range: Range<u32>, out: &mut Released) {
        let head = self.head(index);
        for (logical, physical) in self.mapped(head, range).collect::<Vec<_>>() {
            self.sweep_ahead(logical, out);
            self.uncount(head, logical, physical);
            self.runs.set(head, logical, MapEntry::default());
            self.left_member(index, logical, physical);
            self.left_version(logical, physical, out);
        }
    }

    /// `head` is about to stop mapping an extent.
    fn uncount(&mut self, head: Version, logical: LogicalExtent, physical: PhysicalExtent) {
        let was_exclusive = self.users(logical, physical)[1].is_none();
        self.count(head, -1, -i32::from(was_exclusive));
    }

    /// Updates the count of replica `index`, a version of which has stopped mapping an extent.
    fn left_member(
        &mut self,
        index: ReplicaIndex,
        logical: LogicalExtent,
        physical: PhysicalExtent,
    ) {
        if self.members.contains_key(&index)
            && !self.runs.users(logical, physical).any(|user| self.owner(user) == index)
        {
            self.count_member(index, -1);
        }
    }

    /// One or more versions have stopped mapping an extent.
    fn left_version(
        &mut self,
        logical: LogicalExtent,
        physical: PhysicalExtent,
        out: &mut Released,
    ) {
        match self.users(logical, physical) {
            [Some(_), Some(_)] => return,
            // The extents of a sole version were all counted when the last other one was removed.
            [Some(_), None] if self.runs.versions() == 1 => {}
            [Some(only), None] => self.count(only, 0, 1),
            [None, _] => {
                self.unconfirmed.retain(logical, |(of, _)| of != physical);
                if self.is_needed_base(logical, physical) {
                    out.wasteful.push((self.index, logical));
                }
            }
        }
        self.release(logical, physical, out);
    }

    /// Frees an extent unless it is still needed, and then does the same for its chain of bases.
    fn release(
        &mut self,
        logical: LogicalExtent,
        mut physical: PhysicalExtent,
        out: &mut Released,
    ) {
        while !self.is_base(logical, physical) {
            if let [Some(user), other] = self.users(logical, physical) {
                let heir = self.owner(user);
                // A head that has become the only user may write to the extent in place.
                if other.is_none() && self.head(heir) == user {
                    out.heirs.insert(heir);
                }
                return;
            }
            out.freed.push(physical);
            self.occupied -= 1;
            let Some(base) = self.remove_holes(logical, physical) else { return };
            physical = base;
        }
    }
}

/// Redirect and sparse extents.
impl Family {
    pub(super) fn holes(&self, logical: LogicalExtent, physical: PhysicalExtent) -> Option<&Holes> {
        self.redirects.get(logical, physical).or_else(|| self.sparse.get(logical, physical))
    }

    fn holes_mut(
        &mut self,
        logical: LogicalExtent,
        physical: PhysicalExtent,
    ) -> Option<&mut Holes> {
        let redirect = self.redirects.get_mut(logical, physical);
        redirect.or_else(|| self.sparse.get_mut(logical, physical))
    }

    fn add_holes(&mut self, logical: LogicalExtent, physical: PhysicalExtent, holes: Holes) {
        let table = if holes.base.get().is_some() { &mut self.redirects } else { &mut self.sparse };
        table.insert(logical, physical, holes);
    }

    /// Returns the base, if there was one.
    fn remove_holes(
        &mut self,
        logical: LogicalExtent,
        physical: PhysicalExtent,
    ) -> Option<PhysicalExtent> {
        self.sparse.remove(logical, physical);
        self.redirects.remove(logical, physical)?.base.get()
    }

    /// The holes of the redirect extents.
    pub(super) fn redirect_table(&self) -> &ByExtent<PhysicalExtent, Holes> {
        &self.redirects
    }

    /// The holes of the sparse extents.
    pub(super) fn sparse_table(&self) -> &ByExtent<PhysicalExtent, Holes> {
        &self.sparse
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
        let mut physical = self.runs.get(version, block.logical)?;
        let zeros = self.runs.zeros(version, block.logical);
        // A write into a marked block is visible as soon as it has arrived.
        if zeros.has(block.within) && (!self.is_unconfirmed(block, physical) || arriving(block)) {
            return None;
        }
        let mut top = true;
        while let Some(holes) = self.holes(block.logical, physical) {
            if holes.present.has(block.within) && !(top && arriving(block)) {
                return Some((physical, false));
            }
            physical = holes.base.get()?;
            top = false;
        }
        Some((physical, top && zeros.is_empty()))
    }

    /// The extent, if it is a redirect or sparse extent that is still needed.
    pub(crate) fn redirect(
        &self,
        logical: LogicalExtent,
        physical: PhysicalExtent,
    ) -> Option<RedirectExtent> {
        let holes = self.holes(logical, physical)?;
        if self.awaits_sweep(logical, physical) {
            return None;
        }
        Some(RedirectExtent::new((logical, physical, holes)))
    }

    /// The blocks that the base of the redirect extent `of` holds, if that base is sparse.
    pub(crate) fn sparse_base(&self, of: &RedirectExtent) -> Option<Bitmap> {
        Some(self.sparse.get(of.logical, of.base?)?.present)
    }

    /// All sparse extents, ordered by logical extent.
    pub(crate) fn sparse(&self) -> impl Iterator<Item = RedirectExtent> {
        self.sparse.iter().map(RedirectExtent::new)
    }

    /// The logical extents that have redirect extents, ascending.
    pub(crate) fn redirected(&self) -> impl Iterator<Item = LogicalExtent> {
        self.redirects.extents(0..u32::MAX)
    }

    /// The extent to merge next: a redirect extent whose base is not one, or else the sparse extent
    /// of a head. If the sweep is about to free it, [`Self::redirect`] does not find it.
    pub(crate) fn next_to_merge(&self, logical: LogicalExtent) -> Option<RedirectExtent> {
        let lowest = self.redirects.of(logical).iter().find(|(_, holes)| {
            holes.base.get().is_some_and(|base| self.redirects.get(logical, base).is_none())
        });
        let is_head = |version| self.head(self.owner(version)) == version;
        let (physical, holes) = lowest.or_else(|| {
            self.sparse
                .of(logical)
                .iter()
                .find(|(at, _)| self.runs.users(logical, *at).any(is_head))
        })?;
        Some(RedirectExtent::new((logical, *physical, holes)))
    }

    /// Whether a logical extent of this many `blocks` has too many redirect extents, or one that is not
    /// thin. One without holes does not count, because its confirmation merges it without any copy.
    pub(crate) fn is_dense(&self, logical: LogicalExtent, blocks: usize) -> bool {
        let mut redirects = self.redirects_at(logical);
        redirects.len() > MAX_UNMERGED
            || redirects
                .any(|redirect| !redirect.is_thin(blocks) && redirect.present.count() < blocks)
    }

    /// Whether merges in a logical extent would free a physical extent.
    pub(crate) fn is_wasteful(&self, logical: LogicalExtent) -> bool {
        self.bases(logical).any(|base| self.user(logical, base).is_none())
    }

    pub(crate) fn unconfirmed(&self) -> impl Iterator<Item = UnconfirmedBlock> {
        self.unconfirmed.iter().filter_map(|(logical, (physical, within), fingerprint)| {
            Some(UnconfirmedBlock {
                replica: self.user(logical, physical)?,
                block: LogicalBlock { logical, within },
                physical,
                fingerprint: *fingerprint,
            })
        })
    }

    pub(super) fn is_unconfirmed(&self, block: LogicalBlock, physical: PhysicalExtent) -> bool {
        self.unconfirmed.get(block.logical, (physical, block.within)).is_some()
    }

    /// Whether all blocks that were written to the extent are durable.
    pub(crate) fn is_confirmed(&self, of: &RedirectExtent) -> bool {
        self.unconfirmed.of(of.logical).iter().all(|((physical, _), _)| *physical != of.physical)
    }

    /// Sets whether the extent of a head holds a block. Returns that extent, or `None` if it has no
    /// holes.
    fn set_present(
        &mut self,
        index: ReplicaIndex,
        block: LogicalBlock,
        present: bool,
    ) -> Option<PhysicalExtent> {
        let physical = self.runs.get(self.head(index), block.logical)?;
        self.holes_mut(block.logical, physical)?.present.set(block.within, present);
        Some(physical)
    }

    /// Adds an unconfirmed block to the extent of a head. Returns false if that has no holes and the
    /// block is not marked as zeros, or if the block is already unconfirmed.
    pub(super) fn redirect_block(
        &mut self,
        index: ReplicaIndex,
        block: LogicalBlock,
        fingerprint: Fingerprint,
    ) -> bool {
        let at = self.set_present(index, block, true).or_else(|| self.marked_extent(index, block));
        at.is_some_and(|at| self.unconfirmed.insert(block.logical, (at, block.within), fingerprint))
    }

    /// The data of a redirected block are durable. Returns false if the block was not unconfirmed.
    pub(super) fn confirm(
        &mut self,
        index: ReplicaIndex,
        block: LogicalBlock,
        out: &mut Released,
    ) -> bool {
        let was_unconfirmed = self.remove_unconfirmed(index, block);
        if was_unconfirmed {
            self.unmark(index, block, out);
        }
        was_unconfirmed
    }

    /// A crash has lost the data of an unconfirmed block. It reads as it did before that write.
    pub(super) fn undo_write(&mut self, index: ReplicaIndex, block: LogicalBlock) {
        self.remove_unconfirmed(index, block);
        self.set_present(index, block, false);
    }

    fn remove_unconfirmed(&mut self, index: ReplicaIndex, block: LogicalBlock) -> bool {
        let physical = self.runs.get(self.head(index), block.logical);
        physical.and_then(|at| self.unconfirmed.remove(block.logical, (at, block.within))).is_some()
    }

    /// Turns a redirect extent into an ordinary one and releases its base. Returns false if it does
    /// not exist, or has unconfirmed blocks.
    pub(super) fn merge(
        &mut self,
        logical: LogicalExtent,
        physical: PhysicalExtent,
        out: &mut Released,
    ) -> bool {
        self.sweep_ahead(logical, out);
        let valid =
            self.redirect(logical, physical).is_some_and(|redirect| self.is_confirmed(&redirect));
        if valid && let Some(base) = self.remove_holes(logical, physical) {
            self.release(logical, base, out);
        }
        valid
    }
}

/// Restoring a checkpoint. The methods return false if their input contradicts the state.
impl Family {
    pub(super) fn runs_mut(&mut self) -> &mut Runs {
        &mut self.runs
    }

    pub(super) fn restore_member(&mut self, index: ReplicaIndex, mapped: u32) {
        if !self.members.contains_key(&index) {
            self.copy(self.runs.order()[self.runs.order().len() - 1], index);
        }
        if let Some(member) = self.members.get_mut(&index) {
            member.mapped = mapped;
        }
    }

    pub(super) fn restore_version(&mut self, version: Version, rank: u32, counts: Counts) -> bool {
        self.versions[version.0 as usize].1 = counts;
        self.runs.restore_rank(version, rank as usize)
    }

    /// Counts an extent that is named for the first time.
    pub(super) fn restore_extent(&mut self) {
        self.occupied += 1;
    }

    pub(super) fn restore_holes(
        &mut self,
        logical: LogicalExtent,
        physical: PhysicalExtent,
        holes: Holes,
    ) -> bool {
        let below = |above: &_| self.holes(logical, *above)?.base.get();
        let valid = self.holes(logical, physical).is_none()
            && std::iter::successors(holes.base.get(), below).all(|base| base != physical);
        if valid {
            self.add_holes(logical, physical, holes);
        }
        valid
    }

    /// Whether every redirect and sparse extent is in use.
    pub(crate) fn is_complete(&self) -> bool {
        let mut all = self.redirects.iter().chain(self.sparse.iter());
        all.all(|(logical, physical, _)| self.is_needed(logical, physical))
    }
}
