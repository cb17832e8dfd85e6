//! The slots of a replica and of its snapshots (R26).
//!
//! ```text
//! version      1        2        3 (now)
//!              │ snapshot A      │
//!              │        │ snapshot B
//! piece 0   [ slot 7 ──────────────────▶    head, born 1: A and B use it, so it is not written
//! piece 1   [ slot 3 ───────)[ slot 9 ─▶    retained 1..3: A and B; head, born 3: nobody else's
//! piece 2              [ slot 4 ───────▶    head, born 2: B uses it, for A the piece is zeros
//! ```
//!
//! A snapshot is a version number, and making one counts the version up: that costs the same however
//! much the replica holds. A slot belongs to the versions `born..died`. The head's slots have not died;
//! one that was born before the newest snapshot is shared and is not written.
//! Each slot is described once, so that a checkpoint's size is bounded by the number of slots.
//!
//! Writes to a shared piece go to an *overlay*: a slot with holes, through which its *base* is read. That is the slot
//! that died when the overlay was born. It may be an overlay itself, and is retained until the one above is merged.

use types::SnapshotId;
use types::plant::{Bug, planted};

use super::by_piece::ByPiece;
use crate::format::checkpoint::{Encoder, Retained, Snapshot};
use crate::format::layout::{Slot, VBlock, VSlot, Version};
use crate::format::overlay::{Bitmap, Fingerprint};

const NONE: u32 = u32::MAX;

/// A slot with holes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Overlay {
    pub(crate) vslot: VSlot,
    pub(crate) born: Version,
    pub(crate) slot: Slot,
    pub(crate) base: Slot,
    pub(crate) present: Bitmap,
}

/// Which slot holds which piece of which version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Versions {
    /// The head's slot of each piece, and the version that it was first used in.
    map: Vec<(u32, Version)>,
    /// By piece and version of birth.
    retained: ByPiece<Version, Retained>,
    /// Likewise: the slots that are overlays, and which blocks they have.
    overlays: ByPiece<Version, Bitmap>,
    /// Blocks in overlays of the head whose data may not be durable.
    unconfirmed: ByPiece<u8, Fingerprint>,
    /// Oldest first.
    snapshots: Vec<Snapshot>,
    now: Version,
    /// Pieces of the head that have a slot.
    allocated: u32,
}

impl Versions {
    pub(super) fn new(vslots: usize) -> Self {
        Self {
            map: vec![(NONE, Version(0)); vslots],
            retained: ByPiece::default(),
            overlays: ByPiece::default(),
            unconfirmed: ByPiece::default(),
            snapshots: Vec::new(),
            now: Version(1),
            allocated: 0,
        }
    }

    pub(super) fn vslots(&self) -> u32 {
        self.map.len() as u32
    }

    /// The version of the head.
    pub(super) fn now(&self) -> Version {
        self.now
    }

    /// Slots that the head and the snapshots occupy.
    pub(crate) fn occupied(&self) -> u64 {
        u64::from(self.allocated) + self.retained.len() as u64
    }

    /// Makes room for more pieces.
    pub(super) fn grow(&mut self, vslots: usize) {
        self.map.resize(vslots, (NONE, Version(0)));
    }

    pub(crate) fn snapshots(&self) -> &[Snapshot] {
        &self.snapshots
    }

    pub(crate) fn find(&self, snapshot: SnapshotId) -> Option<&Snapshot> {
        self.snapshots.iter().find(|found| found.snapshot == snapshot)
    }

    /// The snapshot that `version` is.
    pub(crate) fn at(&self, version: Version) -> Option<&Snapshot> {
        let place = self.snapshots.binary_search_by_key(&version, |found| found.version).ok()?;
        self.snapshots.get(place)
    }

    /// Whether a snapshot has one of the versions `born..died`.
    fn is_kept(&self, born: Version, died: Version) -> bool {
        let next = self.snapshots.partition_point(|found| found.version < born);
        self.snapshots.get(next).is_some_and(|found| found.version < died)
    }

    /// The head's slot of a piece.
    pub(crate) fn slot(&self, vslot: VSlot) -> Option<Slot> {
        self.map.get(vslot.0 as usize).map(|entry| entry.0).filter(|slot| *slot != NONE).map(Slot)
    }

    /// Whether a slot that the head does not map has a user: a snapshot, or an overlay.
    fn is_needed(&self, vslot: VSlot, born: Version, died: Version) -> bool {
        self.is_kept(born, died) || (born < died && self.overlays.get(vslot, died).is_some())
    }

    /// The slot of a piece in a version, and its birth.
    fn slot_in(&self, version: Version, vslot: VSlot) -> Option<(Slot, Version)> {
        let (slot, born) = *self.map.get(vslot.0 as usize)?;
        if slot != NONE && born <= version {
            return Some((Slot(slot), born));
        }
        let retained = self.retained.of(vslot);
        let (born, older) =
            retained[..retained.partition_point(|(born, _)| *born <= version)].last()?;
        (older.died > version).then_some((older.slot, *born))
    }

    /// Whether a snapshot uses the head's slot of a piece: it needs an overlay to be written.
    pub(crate) fn is_shared(&self, vslot: VSlot) -> bool {
        let newest = self.snapshots.last().map_or(Version(0), |found| found.version);
        let shared = |(slot, born): &(u32, Version)| *slot != NONE && *born <= newest;
        self.map.get(vslot.0 as usize).is_some_and(shared) && !planted(Bug::OverwriteSnapshot)
    }

    /// Whether a write gives a piece a new slot: the head has none of its own.
    pub(crate) fn needs_slot(&self, vslot: VSlot) -> bool {
        self.slot(vslot).is_none() || self.is_shared(vslot)
    }

    /// The head's pieces of `first..end` that have a slot, ascending.
    pub(crate) fn mapped(
        &self,
        first: u32,
        end: u32,
    ) -> impl Iterator<Item = (VSlot, Slot)> + use<'_> {
        let end = end.min(self.vslots());
        let first = first.min(end);
        self.map[first as usize..end as usize]
            .iter()
            .zip(first..)
            .filter(|((slot, _), _)| *slot != NONE)
            .map(|((slot, _), vslot)| (VSlot(vslot), Slot(*slot)))
    }

    /// The head's slots, with their births.
    fn head(&self) -> impl Iterator<Item = (VSlot, Slot, Version)> + use<'_> {
        let entries = self.map.iter().zip(0..).filter(|((slot, _), _)| *slot != NONE);
        entries.map(|((slot, born), vslot)| (VSlot(vslot), Slot(*slot), *born))
    }

    /// The slots that only snapshots use.
    fn retained(&self) -> impl Iterator<Item = (VSlot, Version, Retained)> + use<'_> {
        self.retained.iter().map(|(vslot, born, retained)| (vslot, born, *retained))
    }

    /// Every slot, and whether it will never be written again.
    pub(crate) fn slots(&self) -> impl Iterator<Item = (VSlot, Slot, bool)> + use<'_> {
        let head = self.mapped(0, self.vslots());
        let head = head.map(|(vslot, slot)| (vslot, slot, self.is_shared(vslot)));
        head.chain(self.retained().map(|(vslot, _, retained)| (vslot, retained.slot, true)))
    }

    /// Gives an empty piece of the head a slot. False if it is not there or not empty.
    pub(super) fn map(&mut self, vslot: VSlot, slot: Slot, born: Version) -> bool {
        match self.map.get_mut(vslot.0 as usize) {
            Some(entry) if entry.0 == NONE => *entry = (slot.0, born),
            _ => return false,
        }
        self.allocated += 1;
        true
    }

    /// Remembers a slot that only snapshots use. False if it contradicts what is there.
    pub(super) fn retain(&mut self, vslot: VSlot, born: Version, retained: Retained) -> bool {
        let fits = vslot.0 < self.vslots() && born < retained.died && retained.died <= self.now;
        fits && self.is_needed(vslot, born, retained.died)
            && self.retained.insert(vslot, born, retained)
    }

    /// Takes the slots of the pieces `first..end` from the head; those that no snapshot uses go to
    /// `freed`. False if there are no such pieces.
    pub(super) fn unmap(&mut self, first: u32, end: u32, freed: &mut Vec<Slot>) -> bool {
        if first > end || end > self.vslots() {
            return false;
        }
        for vslot in first..end {
            let (slot, born) = std::mem::replace(&mut self.map[vslot as usize], (NONE, Version(0)));
            if slot != NONE {
                self.allocated -= 1;
                self.let_go(VSlot(vslot), Slot(slot), born, freed);
            }
        }
        true
    }

    /// The head stops using a slot.
    fn let_go(&mut self, vslot: VSlot, slot: Slot, born: Version, freed: &mut Vec<Slot>) {
        if self.overlays.is_empty() && !self.is_kept(born, self.now) {
            return freed.push(slot);
        }
        let retained = Retained { died: self.now, slot };
        self.retained.insert(vslot, born, retained);
        self.unconfirmed.remove_piece(vslot);
        self.release(vslot, born, freed);
    }

    /// Frees a retained slot unless it is needed, and likewise its bases.
    fn release(&mut self, vslot: VSlot, mut born: Version, freed: &mut Vec<Slot>) {
        while let Some(&Retained { died, slot }) = self.retained.get(vslot, born)
            && !self.is_needed(vslot, born, died)
        {
            self.retained.remove(vslot, born);
            freed.push(slot);
            match self.overlays.remove(vslot, born).and_then(|_| self.base(vslot, born)) {
                Some((_, below)) => born = below,
                None => return,
            }
        }
    }

    /// A piece of the head is in another slot from now on. False if it was in none.
    pub(super) fn replace(&mut self, vslot: VSlot, slot: Slot, freed: &mut Vec<Slot>) -> bool {
        match self.map.get_mut(vslot.0 as usize) {
            Some(entry) if entry.0 != NONE => {
                let (old, born) = std::mem::replace(entry, (slot.0, self.now));
                self.let_go(vslot, Slot(old), born, freed);
                true
            }
            _ => false,
        }
    }

    /// What the head holds now is a snapshot. False if there is one of that id.
    pub(super) fn snapshot(&mut self, snapshot: SnapshotId, size: u64) -> bool {
        let next = self.now.0.checked_add(1).map(Version);
        let (None, Some(next)) = (self.find(snapshot), next) else { return false };
        self.snapshots.push(Snapshot { snapshot, version: self.now, size });
        self.now = next;
        true
    }

    /// Puts back the version of the head and the snapshots that a checkpoint has, oldest first. False if they
    /// contradict each other.
    pub(super) fn restore(&mut self, now: Version, snapshots: &[Snapshot]) -> bool {
        self.now = now;
        for found in snapshots {
            let later = self.snapshots.last().is_none_or(|last| last.version < found.version);
            if !later || found.version >= now || self.find(found.snapshot).is_some() {
                return false;
            }
            self.snapshots.push(*found);
        }
        now > Version(0)
    }

    /// Adds the snapshots and slots to a checkpoint.
    pub(super) fn encode(&self, checkpoint: &mut Encoder) {
        checkpoint.snapshots(self.now, &self.snapshots);
        checkpoint.overlays(self.overlays.iter());
        checkpoint.slots(self.head(), self.retained());
        checkpoint.unconfirmed(self.unconfirmed());
    }

    /// Forgets a snapshot; slots that only it used go to `freed`. False if there is none of that id.
    pub(super) fn drop_snapshot(&mut self, snapshot: SnapshotId, freed: &mut Vec<Slot>) -> bool {
        let Some(place) = self.snapshots.iter().position(|found| found.snapshot == snapshot) else {
            return false;
        };
        let gone = self.snapshots.remove(place);
        let unused = self.retained().filter(|(_, born, found)| {
            (*born..found.died).contains(&gone.version) && !self.is_kept(*born, found.died)
        });
        for (vslot, born, _) in unused.collect::<Vec<_>>() {
            self.release(vslot, born, freed);
        }
        true
    }

    /// Everything goes: all slots to `freed`.
    pub(super) fn clear(&mut self, freed: &mut Vec<Slot>) {
        self.snapshots.clear();
        freed.extend(self.retained().map(|(.., found)| found.slot));
        (self.retained, self.overlays, self.unconfirmed) = Default::default();
        let vslots = self.vslots();
        self.unmap(0, vslots, freed);
    }
}

/// Overlays.
impl Versions {
    /// The base of the overlay that was `born` then, and its birth.
    fn base(&self, vslot: VSlot, born: Version) -> Option<(Slot, Version)> {
        self.slot_in(Version(born.0.checked_sub(1)?), vslot)
    }

    /// The slot that has a block of a version, and whether it has the whole piece. The topmost overlay counts as not
    /// having the block if that is `arriving`.
    pub(super) fn holder(
        &self,
        version: Version,
        block: VBlock,
        arriving: impl Fn(VBlock) -> bool,
    ) -> Option<(Slot, bool)> {
        let (mut slot, mut born) = self.slot_in(version, block.vslot)?;
        let mut top = true;
        while let Some(present) = self.overlays.get(block.vslot, born) {
            if present.has(block.within) && !(top && arriving(block)) {
                return Some((slot, false));
            }
            (slot, born) = self.base(block.vslot, born)?;
            top = false;
        }
        Some((slot, top))
    }

    pub(crate) fn overlay_count(&self) -> usize {
        self.overlays.len()
    }

    pub(crate) fn overlay(&self, vslot: VSlot, born: Version) -> Option<Overlay> {
        let present = *self.overlays.get(vslot, born)?;
        let (slot, _) = self.slot_in(born, vslot).filter(|found| found.1 == born)?;
        Some(Overlay { vslot, born, slot, base: self.base(vslot, born)?.0, present })
    }

    /// The head's slot of a piece, if it is an overlay.
    pub(crate) fn head_overlay(&self, vslot: VSlot) -> Option<Overlay> {
        self.overlay(vslot, self.map.get(vslot.0 as usize)?.1)
    }

    /// The overlay of a piece whose base has no holes.
    pub(crate) fn oldest_overlay(&self, vslot: VSlot) -> Option<Overlay> {
        self.overlay(vslot, self.overlays.of(vslot).first()?.0)
    }

    /// By piece, and of each the oldest first.
    pub(crate) fn overlays(&self) -> impl Iterator<Item = Overlay> + use<'_> {
        self.overlays.iter().filter_map(|(vslot, born, _)| self.overlay(vslot, born))
    }

    /// The pieces in which a merge would free a slot.
    pub(crate) fn wasteful(&self) -> impl Iterator<Item = VSlot> + use<'_> {
        self.overlays.iter().filter_map(|(vslot, born, _)| {
            (!self.is_kept(self.base(vslot, born)?.1, born)).then_some(vslot)
        })
    }

    /// Whether the head's slot is an overlay that lacks this block.
    pub(crate) fn is_hole(&self, block: VBlock) -> bool {
        let head = self.map.get(block.vslot.0 as usize);
        let present = head.and_then(|(_, born)| self.overlays.get(block.vslot, *born));
        present.is_some_and(|present| !present.has(block.within))
    }

    /// The redirected blocks whose data may not be durable, ascending.
    pub(crate) fn unconfirmed(&self) -> impl Iterator<Item = (VBlock, Fingerprint)> + use<'_> {
        self.unconfirmed.iter().map(|(vslot, within, found)| (VBlock { vslot, within }, *found))
    }

    /// Whether a block is one of them.
    pub(crate) fn is_unconfirmed(&self, block: VBlock) -> bool {
        self.unconfirmed.get(block.vslot, block.within).is_some()
    }

    /// Whether the data of all redirected blocks of a piece are durable.
    pub(crate) fn is_confirmed(&self, vslot: VSlot) -> bool {
        self.unconfirmed.of(vslot).is_empty()
    }

    /// Says of a slot that it is an overlay. False if that was said before, or there is no such piece.
    pub(super) fn add_overlay(&mut self, vslot: VSlot, born: Version, present: Bitmap) -> bool {
        vslot.0 < self.vslots() && self.overlays.insert(vslot, born, present)
    }

    /// Lays an empty overlay over a piece. False if that is not shared.
    pub(super) fn lay_over(&mut self, vslot: VSlot, slot: Slot, freed: &mut Vec<Slot>) -> bool {
        self.is_shared(vslot)
            && self.add_overlay(vslot, self.now, Bitmap::default())
            && self.replace(vslot, slot, freed)
    }

    /// Says whether the head's overlay has a block. False if there is no overlay.
    pub(super) fn set_present(&mut self, block: VBlock, present: bool) -> bool {
        let head = self.map.get(block.vslot.0 as usize);
        let bitmap = head.and_then(|(_, born)| self.overlays.get_mut(block.vslot, *born));
        bitmap.map(|bitmap| bitmap.set(block.within, present)).is_some()
    }

    /// The head's overlay gets a block. False if there is none, or the block is on its way there already.
    pub(super) fn redirect(&mut self, block: VBlock, fingerprint: Fingerprint) -> bool {
        self.set_present(block, true)
            && self.unconfirmed.insert(block.vslot, block.within, fingerprint)
    }

    /// False if the block was not unconfirmed.
    pub(super) fn confirm(&mut self, block: VBlock) -> bool {
        self.unconfirmed.remove(block.vslot, block.within).is_some()
    }

    /// An overlay needs its base no more. False if there is none, or blocks of its piece are in doubt.
    pub(super) fn merge(&mut self, vslot: VSlot, born: Version, freed: &mut Vec<Slot>) -> bool {
        let Some((_, below)) = self.base(vslot, born) else { return false };
        if !self.is_confirmed(vslot) || self.overlays.remove(vslot, born).is_none() {
            return false;
        }
        self.release(vslot, below, freed);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(n: u8) -> SnapshotId {
        SnapshotId::from_bytes([n; 16])
    }

    /// The picture above, step by step.
    #[test]
    fn each_snapshot_sees_its_own_time() {
        let (mut versions, mut freed) = (Versions::new(3), Vec::new());
        assert!(versions.map(VSlot(0), Slot(7), versions.now));
        assert!(versions.map(VSlot(1), Slot(3), versions.now));
        assert!(!versions.is_shared(VSlot(0)));
        assert!(versions.snapshot(id(1), 3));
        assert!(!versions.snapshot(id(1), 3), "an id is used once");
        assert!(versions.map(VSlot(2), Slot(4), versions.now));
        assert!(!versions.is_shared(VSlot(2)) && versions.is_shared(VSlot(1)));
        assert!(versions.snapshot(id(2), 3));
        assert!(versions.replace(VSlot(1), Slot(9), &mut freed));
        assert_eq!(freed, []);
        let sees = |versions: &Versions, version| -> Vec<Option<u32>> {
            (0..3).map(|v| versions.slot_in(Version(version), VSlot(v)).map(|s| s.0.0)).collect()
        };
        assert_eq!(sees(&versions, 1), [Some(7), Some(3), None]);
        assert_eq!(sees(&versions, 2), [Some(7), Some(3), Some(4)]);
        assert_eq!(versions.slot(VSlot(1)), Some(Slot(9)));
        assert!(!versions.is_shared(VSlot(1)));

        // Dropped in any order, each slot is freed with its last user.
        assert!(versions.unmap(0, 1, &mut freed));
        assert_eq!(freed, [], "both snapshots still have it");
        assert!(versions.drop_snapshot(id(1), &mut freed));
        assert_eq!(freed, []);
        assert_eq!(sees(&versions, 2), [Some(7), Some(3), Some(4)]);
        assert!(versions.drop_snapshot(id(2), &mut freed));
        freed.sort_unstable();
        assert_eq!(freed, [Slot(3), Slot(7)]);
        assert!(!versions.is_shared(VSlot(2)), "nobody else has it any more");
        assert!(!versions.drop_snapshot(id(2), &mut freed));
    }

    /// As a damaged checkpoint may say: memory would be taken for all pieces up to it.
    #[test]
    fn a_piece_beyond_the_end_gets_no_overlay() {
        let mut versions = Versions::new(2);
        let added = [1, 2].map(|at| versions.add_overlay(VSlot(at), Version(1), Bitmap::default()));
        assert_eq!(added, [true, false]);
    }

    #[test]
    fn clearing_frees_every_slot_once() {
        let (mut versions, mut freed) = (Versions::new(2), Vec::new());
        versions.map(VSlot(0), Slot(1), versions.now);
        versions.snapshot(id(1), 2);
        versions.replace(VSlot(0), Slot(2), &mut freed);
        versions.snapshot(id(2), 2);
        versions.clear(&mut freed);
        freed.sort_unstable();
        assert_eq!((freed, versions.allocated), (vec![Slot(1), Slot(2)], 0));
    }
}
