//! The checksum table: CRC32C of every block of every slot, kept beside the data.
//!
//! In memory the checksums of allocated slots are always right or unknown. On disk they are
//! settled only when an era is sealed or a snapshot is made, so that an overwrite stays one write; a
//! region whose tag is above the last sealed one is therefore not trusted after a restart (R17 makes
//! the tag durable before the data), except for what a snapshot uses and so was not written since. Each
//! page has two copies: one is written and synced before what it says is relied upon, in turns, so that a
//! torn write leaves the one before; the other one follows.
//!
//! A slot that was settled must be in its page. One that the page says had no owner when it was written
//! shows that the page's last writes were lost, both: what is in the slot cannot be judged, and is not
//! served.
//!
//! What is unknown is learnt from the first read that no write falls into, a user's or the scrub's: damage from
//! then on is noticed.
//!
//! All pages of the pool are read when it is opened and the checksums of allocated slots stay in
//! memory: 4 bytes per 4 KiB.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use types::plant::{Bug, planted};
use types::{BLOCK, Buf, BufMut, crc32c};

use crate::format::crcs::BlockCrcs;
use crate::format::layout::{Generation, Layout, ReplicaIndex, Slot};
use crate::format::lost::is_lost;
use crate::format::sum_page::{self, LOST, NOBODY, UNKNOWN, known};
use crate::state::{Overlay, PoolState};

/// Blocks of the table read at once.
const SCAN: u64 = 1024;

/// Ended writes that are remembered: more than end while a disk reads a few blocks.
const RECENT: usize = 1024;

/// What is known of a slot in memory.
#[derive(Clone, Debug, Default)]
struct SlotSums {
    /// One per block while the slot is allocated.
    sums: Option<Box<[u32]>>,
    /// When it was last written, by [`Sums::clock`].
    last_write: u64,
    /// Writes under way: what a read finds meanwhile is not learnt.
    writing: u32,
    /// Differs from its page on disk, and is in its replica's list.
    unsettled: bool,
}

/// The checksums of a pool.
#[derive(Debug)]
pub(crate) struct Sums {
    layout: Layout,
    slots: Vec<SlotSums>,
    /// For each replica, the slots whose checksums differ from the table.
    unsettled: BTreeMap<ReplicaIndex, Vec<Slot>>,
    /// Sequence of each page's newest copy.
    pages: Vec<u64>,
    /// Counts beginnings and ends of writes.
    clock: u64,
    /// The last writes that ended, by the clock, with pool offset and length in bytes: what a read found of
    /// blocks that one of them changed meanwhile cannot be judged.
    recent: VecDeque<(u64, u64, u64)>,
    /// All that ended later are among them.
    forgotten: u64,
    zero_sum: u32,
}

impl Sums {
    fn new(layout: Layout) -> Self {
        Self {
            layout,
            slots: vec![SlotSums::default(); layout.slots as usize],
            unsettled: BTreeMap::new(),
            pages: vec![0; layout.pages() as usize],
            clock: 0,
            recent: VecDeque::new(),
            forgotten: 0,
            zero_sum: known(crc32c(&[0; BLOCK as usize])),
        }
    }

    /// Reads the table as far as anything of it is allocated: opening a large pool must not take long. Keeps what
    /// `state` says to be allocated and settled. Every other allocated slot is unknown, and to be settled
    /// as that. `generation` is that of this opening: whatever the pages that were not read are numbered, the next
    /// copies of them get higher numbers.
    ///
    /// `read` gives the bytes at a pool offset, of a length.
    pub(crate) fn load(
        state: &PoolState,
        generation: Generation,
        mut read: impl FnMut(u64, u64) -> BufMut,
    ) -> Self {
        let layout = *state.layout();
        let mut sums = Self::new(layout);
        for (_, replica) in state.replicas() {
            for (_, slot, _) in replica.versions().slots() {
                sums.slots[slot.0 as usize].sums =
                    Some(vec![NOBODY; layout.slot_blocks()].into_boxed_slice());
            }
        }
        let copies = u64::from(layout.pages()) * 2;
        let mut at = 0;
        while at < copies {
            let count = SCAN.min(copies - at);
            let pages = (at / 2) as usize..((at + count) / 2) as usize;
            let of_page = layout.slots_per_page() as usize;
            let slots = pages.start * of_page..(pages.end * of_page).min(sums.slots.len());
            if sums.slots[slots].iter().all(|slot| slot.sums.is_none()) {
                sums.pages[pages].fill(generation.0 << 32);
                at += count;
                continue;
            }
            let buf = read(layout.page(0, 0) + at * BLOCK, count * BLOCK);
            for (pair, index) in
                buf.as_slice().chunks_exact(2 * BLOCK as usize).zip((at / 2) as u32..)
            {
                sums.load_page(index, pair);
            }
            at += count;
        }
        for (index, replica) in state.replicas() {
            let unsettled = sums.unsettled.entry(index).or_default();
            for (vslot, slot, frozen) in replica.versions().slots() {
                let entry = &mut sums.slots[slot.0 as usize];
                let Some(sums) = entry.sums.as_mut() else { continue };
                // What a snapshot uses was settled before the snapshot was, and not written since.
                if !frozen && replica.tag(layout.region_of(vslot)) > replica.attrs().last_sealed {
                    sums.fill(UNKNOWN);
                    entry.unsettled = true;
                    unsettled.push(slot);
                } else {
                    sums.iter_mut().filter(|sum| **sum == NOBODY).for_each(|sum| *sum = LOST);
                }
            }
            replica.versions().overlays().for_each(|overlay| sums.inherit(index, &overlay));
        }
        sums
    }

    /// Holes of an overlay get those checksums of its base that they have forgotten, or that were learnt since.
    pub(super) fn inherit(&mut self, owner: ReplicaIndex, overlay: &Overlay) {
        let both = [overlay.base.0 as usize, overlay.slot.0 as usize];
        let Ok([base, entry]) = self.slots.get_disjoint_mut(both) else { return };
        let (Some(below), Some(sums)) = (&base.sums, &mut entry.sums) else { return };
        for hole in overlay.present.holes(sums.len()) {
            if matches!(sums[hole], UNKNOWN | LOST) && sums[hole] != below[hole] {
                sums[hole] = below[hole];
                if !std::mem::replace(&mut entry.unsettled, true) {
                    self.unsettled.entry(owner).or_default().push(overlay.slot);
                }
            }
        }
    }

    fn load_page(&mut self, page: u32, pair: &[u8]) {
        let first = (page * self.layout.slots_per_page()) as usize;
        let slots = self.slots[first..].iter_mut().map(|slot| slot.sums.as_deref_mut());
        if let Some(sequence) = sum_page::decode(&self.layout, page, pair, slots) {
            self.pages[page as usize] = sequence;
        }
    }

    pub(super) fn add_replica(&mut self, index: ReplicaIndex) {
        self.unsettled.insert(index, Vec::new());
    }

    pub(super) fn remove_replica(&mut self, index: ReplicaIndex) {
        self.unsettled.remove(&index);
    }

    /// The pages that have to be written to settle a replica's checksums, which count as settled from here on.
    /// `None` if it is gone.
    pub(super) fn take_unsettled(&mut self, owner: ReplicaIndex) -> Option<BTreeSet<u32>> {
        let mut pages = BTreeSet::new();
        for slot in std::mem::take(self.unsettled.get_mut(&owner)?) {
            self.slots[slot.0 as usize].unsettled = false;
            pages.insert(slot.0 / self.layout.slots_per_page());
        }
        Some(pages)
    }

    /// Makes the next copy of a page: where to write what.
    pub(super) fn settle_page(&mut self, page: u32) -> (u64, Buf) {
        self.pages[page as usize] += 1;
        let sequence = self.pages[page as usize];
        (self.layout.page(page, sequence & 1), self.encode_page(page))
    }

    /// Makes the other copy of a page whose newest one is on stable storage. What has changed since is not
    /// trusted after a restart, whichever copy is read.
    pub(super) fn settle_other(&self, page: u32) -> (u64, Buf) {
        let other = (self.pages[page as usize] + 1) & 1;
        (self.layout.page(page, other), self.encode_page(page))
    }

    /// A page as it is now.
    fn encode_page(&self, page: u32) -> Buf {
        let first = (page * self.layout.slots_per_page()) as usize;
        let slots = self.slots[first..].iter().map(|slot| slot.sums.as_deref());
        sum_page::encode(&self.layout, page, self.pages[page as usize], slots)
    }

    /// A zeroed slot got an owner.
    pub(super) fn allocate(&mut self, owner: ReplicaIndex, slot: Slot) {
        let zeros = vec![self.zero_sum; self.layout.slot_blocks()].into_boxed_slice();
        self.assign(owner, slot, Some(zeros));
    }

    /// An overlay begins with the checksums of its base. They are settled with the write that made it, and judge what
    /// a merge puts into its holes, right or wrong, in whichever era.
    pub(super) fn copy(&mut self, owner: ReplicaIndex, from: Slot, to: Slot) {
        self.assign(owner, to, self.slots[from.0 as usize].sums.clone());
    }

    /// The new owner has to settle the slot: that an earlier owner still has to helps nobody.
    fn assign(&mut self, owner: ReplicaIndex, slot: Slot, sums: Option<Box<[u32]>>) {
        let entry = &mut self.slots[slot.0 as usize];
        entry.sums = sums;
        entry.unsettled = true;
        entry.writing = 0;
        self.unsettled.entry(owner).or_default().push(slot);
    }

    /// A slot lost its owner.
    pub(super) fn free(&mut self, slot: Slot) {
        self.slots[slot.0 as usize].sums = None;
    }

    /// When something begins that must not fall into a write.
    pub(super) fn clock(&self) -> u64 {
        self.clock
    }

    /// A write to `len` bytes at pool offset `offset` begins: its blocks are unknown until it ends.
    pub(super) fn write_begins(&mut self, offset: u64, len: u64) {
        self.clock += 1;
        let clock = self.clock;
        let mut at = offset;
        while at < offset + len {
            let (slot, within) = self.layout.slot_at(at);
            let end = (at - within + self.layout.slot_size).min(offset + len);
            let entry = &mut self.slots[slot.0 as usize];
            entry.last_write = clock;
            entry.writing += 1;
            if let Some(sums) = entry.sums.as_mut() {
                let first = (within / BLOCK) as usize;
                sums[first..first + ((end - at) / BLOCK) as usize].fill(UNKNOWN);
            }
            at = end;
        }
    }

    /// A write of blocks with these `crcs` at pool offset `offset` ended well.
    pub(super) fn write_ended(&mut self, owner: ReplicaIndex, offset: u64, crcs: &BlockCrcs) {
        let Some(unsettled) = self.unsettled.get_mut(&owner) else { return };
        self.clock += 1;
        let clock = self.clock;
        self.recent.push_back((clock, offset, crcs.bytes()));
        if self.recent.len() > RECENT
            && let Some((ended, ..)) = self.recent.pop_front()
        {
            self.forgotten = ended;
        }
        let (Slot(first), _) = self.layout.slot_at(offset);
        let (Slot(last), _) = self.layout.slot_at(offset + crcs.bytes() - 1);
        for entry in &mut self.slots[first as usize..=last as usize] {
            entry.writing = entry.writing.saturating_sub(1);
        }
        for (at, crc) in crcs.at(offset) {
            let (slot, within) = self.layout.slot_at(at);
            let entry = &mut self.slots[slot.0 as usize];
            entry.last_write = clock;
            let Some(sums) = entry.sums.as_mut() else { continue };
            sums[(within / BLOCK) as usize] = known(crc);
            if !std::mem::replace(&mut entry.unsettled, true) {
                unsettled.push(slot);
            }
        }
    }

    /// Blocks were read from pool offset `offset` by a read submitted at `began`, and nothing was wrong with
    /// them: what was unknown of them is known from here on.
    pub(super) fn learn(&mut self, owner: ReplicaIndex, offset: u64, crcs: &BlockCrcs, began: u64) {
        let Some(unsettled) = self.unsettled.get_mut(&owner) else { return };
        for (at, crc) in crcs.at(offset) {
            let (slot, within) = self.layout.slot_at(at);
            let entry = &mut self.slots[slot.0 as usize];
            let still = entry.writing == 0 && entry.last_write <= began;
            let Some(sums) = entry.sums.as_mut().filter(|_| still) else { continue };
            let sum = &mut sums[(within / BLOCK) as usize];
            if *sum == UNKNOWN {
                *sum = known(crc);
                if !std::mem::replace(&mut entry.unsettled, true) {
                    unsettled.push(slot);
                }
            }
        }
    }

    /// Whether the checksum of the block at pool offset `offset` is known.
    pub(super) fn knows(&self, offset: u64) -> bool {
        let (slot, within) = self.layout.slot_at(offset);
        let sums = self.slots[slot.0 as usize].sums.as_ref();
        sums.is_some_and(|sums| sums[(within / BLOCK) as usize] != UNKNOWN)
    }

    /// Whether the block at pool offset `offset` may have been written since `began`; one that is being
    /// written is unknown.
    fn written_since(&self, began: u64, offset: u64) -> bool {
        let mut since = self.recent.iter().rev().take_while(|(ended, ..)| *ended > began);
        began < self.forgotten || since.any(|(_, at, len)| (*at..*at + *len).contains(&offset))
    }

    /// Whether `data`, read from pool offset `offset` by a read submitted at `began`, has a block that cannot be judged
    /// because it was written meanwhile, or `is_written` just now: it may be what was there before, or damage.
    pub(super) fn doubts(
        &self,
        offset: u64,
        data: &[u8],
        began: u64,
        is_written: impl Fn(u64) -> bool,
    ) -> bool {
        let blocks = data.chunks_exact(BLOCK as usize).zip((offset..).step_by(BLOCK as usize));
        blocks.into_iter().any(|(block, at)| {
            let (slot, within) = self.layout.slot_at(at);
            let entry = &self.slots[slot.0 as usize];
            if entry.writing == 0 && entry.last_write <= began {
                return false;
            }
            match entry.sums.as_ref().map(|sums| sums[(within / BLOCK) as usize]) {
                None => false,
                Some(UNKNOWN) => is_written(at),
                Some(sum) => self.written_since(began, at) && sum != known(crc32c(block)),
            }
        })
    }

    /// Checks `data` that was read from pool offset `offset` by a read submitted at `began`; returns whether
    /// all checksums were known. `Err` is the offset within `data` of a block that is not what was written. `crcs` are
    /// those of `data`.
    pub(crate) fn verify(
        &self,
        offset: u64,
        data: &[u8],
        crcs: &BlockCrcs,
        began: u64,
    ) -> Result<bool, usize> {
        let mut all_known = true;
        for (block, (at, crc)) in data.chunks_exact(BLOCK as usize).zip(crcs.at(offset)) {
            let (slot, within) = self.layout.slot_at(at);
            let entry = &self.slots[slot.0 as usize];
            let Some(sums) = entry.sums.as_ref() else { continue };
            let sum = sums[(within / BLOCK) as usize];
            all_known &= sum != UNKNOWN;
            let judged = sum != UNKNOWN
                && !planted(Bug::SkipChecksums)
                && !(entry.last_write > began && self.written_since(began, at));
            let wrong = if judged { sum != crc } else { is_lost(block) };
            if wrong {
                return Err((at - offset) as usize);
            }
        }
        Ok(all_known)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::format::block::seal_block;
    use crate::format::layout::{MIN_POOL, VSlot};
    use crate::format::record::Change;

    const OWNER: ReplicaIndex = ReplicaIndex(0);

    #[derive(Debug, PartialEq)]
    enum Known {
        Right,
        Nothing,
        Refused,
    }

    fn passes(sums: &Sums, offset: u64, data: &[u8], began: u64) -> bool {
        sums.verify(offset, data, &BlockCrcs::of(data), began).is_ok()
    }

    /// What is known of slot 1, which is settled and holds zeros, after these two copies of its page.
    fn known(copies: [&[u8]; 2]) -> Known {
        let layout = Layout::new(MIN_POOL, 64 << 10).unwrap();
        let mut state = PoolState::new(layout);
        let (volume, replica, incarnation) = Default::default();
        for change in [
            Change::Create { volume, replica, incarnation, size: 1 << 20 },
            Change::Map { vslot: VSlot(0), slot: Slot(1) },
        ] {
            state.apply(OWNER, &change, &mut Vec::new()).unwrap();
        }
        let sums = Sums::load(&state, Generation(1), |_, len| {
            let mut table = BufMut::zeroed(len as usize);
            table.as_mut_slice()[..2 * BLOCK as usize].copy_from_slice(&copies.concat());
            table
        });
        let at = layout.slot(Slot(1));
        let takes = |byte| passes(&sums, at, &[byte; BLOCK as usize], u64::MAX);
        match (takes(0), takes(1)) {
            (true, false) => Known::Right,
            (true, true) => Known::Nothing,
            (false, _) => Known::Refused,
        }
    }

    #[test]
    fn a_settled_slot_is_in_its_page_or_is_not_served() {
        let mut sums = Sums::new(Layout::new(MIN_POOL, 64 << 10).unwrap());
        sums.allocate(OWNER, Slot(0));
        let without = sums.settle_page(0).1;
        sums.allocate(OWNER, Slot(1));
        let with = sums.settle_page(0).1;
        let (without, with) = (without.as_slice(), with.as_slice());
        let blank = [0; BLOCK as usize];
        let mut damaged = with.to_vec();
        damaged[2000] ^= 1;
        let mut old = without.to_vec();
        old[..4].copy_from_slice(b"HFCS");
        seal_block(&mut old, sum_page::CRC_AT);
        for (copies, expected) in [
            ([with, without], Known::Right),
            ([without, with], Known::Right),
            ([blank.as_slice(), with], Known::Right),
            ([blank.as_slice(), without], Known::Refused),
            ([blank.as_slice(), blank.as_slice()], Known::Refused),
            ([damaged.as_slice(), without], Known::Nothing),
            ([damaged.as_slice(), damaged.as_slice()], Known::Nothing),
            ([blank.as_slice(), old.as_slice()], Known::Nothing),
            ([with, old.as_slice()], Known::Right),
        ] {
            assert_eq!(known(copies), expected);
        }
    }

    /// Whatever else is written in its slot while it is read. Found by the simulation.
    #[test]
    fn a_block_is_judged_unless_it_was_written_itself() {
        let layout = Layout::new(MIN_POOL, 64 << 10).unwrap();
        let mut sums = Sums::new(layout);
        sums.allocate(OWNER, Slot(1));
        let at = |block: u64| layout.slot(Slot(1)) + block * BLOCK;
        let (old, new) = ([0; BLOCK as usize], [7; BLOCK as usize]);
        let write = |sums: &mut Sums, block| {
            sums.write_begins(at(block), BLOCK);
            sums.write_ended(OWNER, at(block), &BlockCrcs::of(&new));
        };
        let takes = |sums: &Sums, block, data: &[u8], began| passes(sums, at(block), data, began);
        let began = sums.clock();
        write(&mut sums, 3);
        assert!(!takes(&sums, 2, &new, began), "its neighbour was written, it was not");
        assert!(takes(&sums, 2, &old, began));
        assert!(takes(&sums, 3, &old, began) && takes(&sums, 3, &new, began), "before or after");
        assert!(!takes(&sums, 3, &old, sums.clock()), "read after it was written");
        sums.write_begins(at(2), BLOCK);
        assert!(takes(&sums, 2, &new, began), "being written");
        for _ in 0..RECENT {
            write(&mut sums, 5);
        }
        assert!(takes(&sums, 4, &new, began), "too long ago to know");
        assert!(!takes(&sums, 4, &new, sums.clock() - 100));
    }
}
