//! The checksum table: the CRC32C of every allocated block, stored separately from the data.
//!
//! In memory, each checksum is either correct or unknown. The table is written back to disk only
//! when an era is closed or a snapshot is taken, so that an overwrite costs a single disk write.
//! After a restart, the on-disk checksums of a region are therefore distrusted if its write-intent
//! record is later than the last closed era. (R17 makes that record durable before the data.)
//! Extents that a snapshot uses are an exception, since they cannot have been written.
//!
//! Each page has an A and a B copy. A write-back writes one, alternating, and syncs it before
//! anything relies on it, so a torn write leaves the previous version intact. The other copy is
//! updated afterwards.
//!
//! An extent whose checksums were written back must appear in its page. If the page lists it as
//! unallocated, the latest writes of A and of B were lost. The extent's data then cannot be
//! verified, and is not served.
//!
//! An unknown checksum is learned from the first read, by a user or by the scrub, that does not
//! overlap a write. Corruption is detected from then on.
//!
//! The table is read when the pool is opened, and the checksums of allocated extents stay in
//! memory, at 4 bytes per 4 KiB.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use types::plant::{Bug, planted};
use types::{BLOCK, Buf, BufMut, crc32c};

use crate::format::checksum_page::{self, LOST, UNALLOCATED, UNKNOWN, known};
use crate::format::crcs::BlockCrcs;
use crate::format::layout::{Generation, Layout, PhysicalExtent, ReplicaIndex};
use crate::format::lost::{MarkerSecret, is_lost};
use crate::state::{PoolState, RedirectExtent};

/// Blocks of the table read at once.
const SCAN: u64 = 1024;

/// The number of completed writes to remember. It exceeds the number that can complete during one
/// small read.
const RECENT: usize = 1024;

/// The in-memory checksums of one physical extent.
#[derive(Clone, Debug, Default)]
struct ExtentChecksums {
    /// One per block, while the extent is allocated.
    checksums: Option<Box<[u32]>>,
    /// The [`ChecksumTable::clock`] value of the last write.
    last_write: u64,
    /// The number of writes in flight. Reads do not learn checksums while there are any.
    writing: u32,
    /// The checksums differ from the page on disk, and the extent is in its replica's write-back
    /// list.
    modified: bool,
}

/// The checksums of a pool.
#[derive(Debug)]
pub(crate) struct ChecksumTable {
    layout: Layout,
    extents: Vec<ExtentChecksums>,
    /// For each replica, the extents whose checksums differ from the on-disk table.
    modified: BTreeMap<ReplicaIndex, Vec<PhysicalExtent>>,
    /// Sequence of each page's newest copy.
    pages: Vec<u64>,
    /// A logical clock that advances when a write starts or ends.
    clock: u64,
    /// The most recently completed writes, as (clock, pool offset, length). A read cannot verify a
    /// block that one of them changed while the read was in flight.
    recent: VecDeque<(u64, u64, u64)>,
    /// Every write that completed after this clock value is in `recent`.
    forgotten: u64,
    zero_checksum: u32,
}

impl ChecksumTable {
    fn new(layout: Layout) -> Self {
        Self {
            layout,
            extents: vec![ExtentChecksums::default(); layout.extents as usize],
            modified: BTreeMap::new(),
            pages: vec![0; layout.pages() as usize],
            clock: 0,
            recent: VecDeque::new(),
            forgotten: 0,
            zero_checksum: known(crc32c(&[0; BLOCK as usize])),
        }
    }

    /// Loads the table from disk. To open large pools quickly, parts that cover no allocated extent
    /// are skipped.
    ///
    /// Checksums are kept where `state` shows them to be valid. Those of all other allocated
    /// extents become unknown, and will be written back as unknown. `generation` is the new
    /// generation of this open. Skipped pages derive their sequence number from it, so that their
    /// next version outranks whatever is on disk.
    ///
    /// `read(offset, len)` returns bytes of the pool.
    pub(crate) fn load(
        state: &PoolState,
        generation: Generation,
        mut read: impl FnMut(u64, u64) -> BufMut,
    ) -> Self {
        let layout = *state.layout();
        let mut checksums = Self::new(layout);
        for (_, replica) in state.replicas() {
            for (_, physical, _) in replica.versions().extents() {
                checksums.extents[physical.0 as usize].checksums =
                    Some(vec![UNALLOCATED; layout.extent_blocks()].into_boxed_slice());
            }
        }
        let copies = u64::from(layout.pages()) * 2;
        let mut at = 0;
        while at < copies {
            let count = SCAN.min(copies - at);
            let pages = (at / 2) as usize..((at + count) / 2) as usize;
            let of_page = layout.extents_per_page() as usize;
            let extents = pages.start * of_page..(pages.end * of_page).min(checksums.extents.len());
            if checksums.extents[extents].iter().all(|physical| physical.checksums.is_none()) {
                checksums.pages[pages].fill(generation.0 << 32);
                at += count;
                continue;
            }
            let buf = read(layout.page(0, 0) + at * BLOCK, count * BLOCK);
            for (pair, index) in
                buf.as_slice().chunks_exact(2 * BLOCK as usize).zip((at / 2) as u32..)
            {
                checksums.load_page(index, pair);
            }
            at += count;
        }
        for (index, replica) in state.replicas() {
            let modified = checksums.modified.entry(index).or_default();
            for (logical, physical, frozen) in replica.versions().extents() {
                let entry = &mut checksums.extents[physical.0 as usize];
                let Some(checksums) = entry.checksums.as_mut() else { continue };
                // An extent that a snapshot uses was written back before the snapshot was recorded,
                // and has not changed since.
                if !frozen
                    && replica.intent(layout.region_of(logical)) > replica.attrs().last_closed
                {
                    checksums.fill(UNKNOWN);
                    entry.modified = true;
                    modified.push(physical);
                } else {
                    checksums
                        .iter_mut()
                        .filter(|checksum| **checksum == UNALLOCATED)
                        .for_each(|checksum| *checksum = LOST);
                }
            }
            // Bases come before the extents above them.
            replica
                .versions()
                .sparse()
                .chain(replica.versions().redirects())
                .for_each(|redirect| checksums.inherit(index, &redirect));
        }
        checksums
    }

    /// Copies checksums from a redirect extent's base to those of its holes whose checksum is
    /// unknown or lost. Without a base, they get the checksum of zeros.
    pub(super) fn inherit(&mut self, owner: ReplicaIndex, redirect: &RedirectExtent) {
        let below = match redirect.base {
            Some(base) => self.extents[base.0 as usize].checksums.clone(),
            None => Some(self.zeros()),
        };
        let entry = &mut self.extents[redirect.physical.0 as usize];
        let (Some(below), Some(checksums)) = (below, &mut entry.checksums) else { return };
        for hole in redirect.present.holes(checksums.len()) {
            if matches!(checksums[hole], UNKNOWN | LOST) && checksums[hole] != below[hole] {
                checksums[hole] = below[hole];
                if !std::mem::replace(&mut entry.modified, true) {
                    self.modified.entry(owner).or_default().push(redirect.physical);
                }
            }
        }
    }

    fn load_page(&mut self, page: u32, pair: &[u8]) {
        let first = (page * self.layout.extents_per_page()) as usize;
        let extents =
            self.extents[first..].iter_mut().map(|physical| physical.checksums.as_deref_mut());
        if let Some(sequence) = checksum_page::decode(&self.layout, page, pair, extents) {
            self.pages[page as usize] = sequence;
        }
    }

    pub(super) fn add_replica(&mut self, index: ReplicaIndex) {
        self.modified.insert(index, Vec::new());
    }

    pub(super) fn remove_replica(&mut self, index: ReplicaIndex) {
        self.modified.remove(&index);
    }

    /// Returns the pages that a write-back for this replica must write, and marks its extents as
    /// written back. Returns `None` if the replica is gone.
    pub(super) fn take_modified(&mut self, owner: ReplicaIndex) -> Option<BTreeSet<u32>> {
        let mut pages = BTreeSet::new();
        for physical in std::mem::take(self.modified.get_mut(&owner)?) {
            self.extents[physical.0 as usize].modified = false;
            pages.insert(physical.0 / self.layout.extents_per_page());
        }
        Some(pages)
    }

    /// Encodes the next version of a page. Returns the pool offset and the data.
    pub(super) fn write_first_copy(&mut self, page: u32) -> (u64, Buf) {
        self.pages[page as usize] += 1;
        let sequence = self.pages[page as usize];
        (self.layout.page(page, sequence & 1), self.encode_page(page))
    }

    /// Encodes the second copy of a page whose first copy is durable. It may include later changes,
    /// which is harmless: a restart distrusts those whichever copy it reads.
    pub(super) fn write_second_copy(&self, page: u32) -> (u64, Buf) {
        let other = (self.pages[page as usize] + 1) & 1;
        (self.layout.page(page, other), self.encode_page(page))
    }

    /// Encodes the current content of a page.
    fn encode_page(&self, page: u32) -> Buf {
        let first = (page * self.layout.extents_per_page()) as usize;
        let extents = self.extents[first..].iter().map(|physical| physical.checksums.as_deref());
        checksum_page::encode(&self.layout, page, self.pages[page as usize], extents)
    }

    fn zeros(&self) -> Box<[u32]> {
        vec![self.zero_checksum; self.layout.extent_blocks()].into_boxed_slice()
    }

    /// A zeroed or sparse extent was allocated.
    pub(super) fn allocate(&mut self, owner: ReplicaIndex, physical: PhysicalExtent) {
        self.assign(owner, physical, Some(self.zeros()));
    }

    /// Initializes a redirect extent with the checksums of its base. They are written back together
    /// with the write that created it. They later verify whatever a merge copies into its holes, in
    /// any era, so corruption in the base stays detectable.
    pub(super) fn copy(&mut self, owner: ReplicaIndex, from: PhysicalExtent, to: PhysicalExtent) {
        self.assign(owner, to, self.extents[from.0 as usize].checksums.clone());
    }

    /// Always adds the extent to the new owner's write-back list, even if it is still in a previous
    /// owner's list.
    fn assign(
        &mut self,
        owner: ReplicaIndex,
        physical: PhysicalExtent,
        checksums: Option<Box<[u32]>>,
    ) {
        let entry = &mut self.extents[physical.0 as usize];
        entry.checksums = checksums;
        entry.modified = true;
        entry.writing = 0;
        self.modified.entry(owner).or_default().push(physical);
    }

    /// An extent was freed.
    pub(super) fn free(&mut self, physical: PhysicalExtent) {
        self.extents[physical.0 as usize].checksums = None;
    }

    /// The current logical time. A read records it, to detect concurrent writes.
    pub(super) fn clock(&self) -> u64 {
        self.clock
    }

    /// A write to `len` bytes at pool offset `offset` begins: its blocks are unknown until it ends.
    pub(super) fn write_begins(&mut self, offset: u64, len: u64) {
        self.clock += 1;
        let clock = self.clock;
        let mut at = offset;
        while at < offset + len {
            let (physical, within) = self.layout.physical_at(at);
            let end = (at - within + self.layout.extent_size).min(offset + len);
            let entry = &mut self.extents[physical.0 as usize];
            entry.last_write = clock;
            entry.writing += 1;
            if let Some(checksums) = entry.checksums.as_mut() {
                let first = (within / BLOCK) as usize;
                checksums[first..first + ((end - at) / BLOCK) as usize].fill(UNKNOWN);
            }
            at = end;
        }
    }

    /// A write of blocks with these `crcs` at pool offset `offset` succeeded.
    pub(super) fn write_ended(&mut self, owner: ReplicaIndex, offset: u64, crcs: &BlockCrcs) {
        let Some(modified) = self.modified.get_mut(&owner) else { return };
        self.clock += 1;
        let clock = self.clock;
        self.recent.push_back((clock, offset, crcs.bytes()));
        if self.recent.len() > RECENT
            && let Some((ended, ..)) = self.recent.pop_front()
        {
            self.forgotten = ended;
        }
        let (PhysicalExtent(first), _) = self.layout.physical_at(offset);
        let (PhysicalExtent(last), _) = self.layout.physical_at(offset + crcs.bytes() - 1);
        for entry in &mut self.extents[first as usize..=last as usize] {
            entry.writing = entry.writing.saturating_sub(1);
        }
        for (at, crc) in crcs.at(offset) {
            let (physical, within) = self.layout.physical_at(at);
            let entry = &mut self.extents[physical.0 as usize];
            entry.last_write = clock;
            let Some(checksums) = entry.checksums.as_mut() else { continue };
            checksums[(within / BLOCK) as usize] = known(crc);
            if !std::mem::replace(&mut entry.modified, true) {
                modified.push(physical);
            }
        }
    }

    /// Adopts the `crcs` of a successful read for blocks whose checksum was unknown. The read was
    /// submitted at clock `began` for pool offset `offset`.
    pub(super) fn learn(&mut self, owner: ReplicaIndex, offset: u64, crcs: &BlockCrcs, began: u64) {
        let Some(modified) = self.modified.get_mut(&owner) else { return };
        for (at, crc) in crcs.at(offset) {
            let (physical, within) = self.layout.physical_at(at);
            let entry = &mut self.extents[physical.0 as usize];
            let still = entry.writing == 0 && entry.last_write <= began;
            let Some(checksums) = entry.checksums.as_mut().filter(|_| still) else { continue };
            let checksum = &mut checksums[(within / BLOCK) as usize];
            if *checksum == UNKNOWN {
                *checksum = known(crc);
                if !std::mem::replace(&mut entry.modified, true) {
                    modified.push(physical);
                }
            }
        }
    }

    /// Whether the checksum of the block at pool offset `offset` is known.
    pub(super) fn knows(&self, offset: u64) -> bool {
        let (physical, within) = self.layout.physical_at(offset);
        let checksums = self.extents[physical.0 as usize].checksums.as_ref();
        checksums.is_some_and(|checksums| checksums[(within / BLOCK) as usize] != UNKNOWN)
    }

    /// The number of allocated blocks whose checksum is unknown.
    pub(super) fn unknown(&self) -> u64 {
        let all = self.extents.iter().filter_map(|entry| entry.checksums.as_deref()).flatten();
        all.filter(|checksum| **checksum == UNKNOWN).count() as u64
    }

    /// Whether a write to the block at pool offset `offset` may have completed since `began`.
    /// Writes in flight need no check, because they make the checksum unknown.
    fn written_since(&self, began: u64, offset: u64) -> bool {
        let mut since = self.recent.iter().rev().take_while(|(ended, ..)| *ended > began);
        began < self.forgotten || since.any(|(_, at, len)| (*at..*at + *len).contains(&offset))
    }

    /// Whether a read has a block that cannot be verified, because it was written during the read
    /// or `is_written` right now. Such a block may be either old data or corrupt. `data` was read
    /// from pool offset `offset`, starting at clock `began`.
    pub(super) fn is_inconclusive(
        &self,
        offset: u64,
        data: &[u8],
        began: u64,
        is_written: impl Fn(u64) -> bool,
    ) -> bool {
        let blocks = data.chunks_exact(BLOCK as usize).zip((offset..).step_by(BLOCK as usize));
        blocks.into_iter().any(|(block, at)| {
            let (physical, within) = self.layout.physical_at(at);
            let entry = &self.extents[physical.0 as usize];
            if entry.writing == 0 && entry.last_write <= began {
                return false;
            }
            match entry.checksums.as_ref().map(|checksums| checksums[(within / BLOCK) as usize]) {
                None => false,
                Some(UNKNOWN) => is_written(at),
                Some(checksum) => self.written_since(began, at) && checksum != known(crc32c(block)),
            }
        })
    }

    /// Verifies `data`, with checksums `crcs`, which was read from pool offset `offset` starting at
    /// clock `began`. Returns whether all checksums were known. `Err` is the offset within `data`
    /// of a corrupt block.
    pub(crate) fn verify(
        &self,
        secret: MarkerSecret,
        offset: u64,
        data: &[u8],
        crcs: &BlockCrcs,
        began: u64,
    ) -> Result<bool, usize> {
        let mut all_known = true;
        for (block, (at, crc)) in data.chunks_exact(BLOCK as usize).zip(crcs.at(offset)) {
            let (physical, within) = self.layout.physical_at(at);
            let entry = &self.extents[physical.0 as usize];
            let Some(checksums) = entry.checksums.as_ref() else { continue };
            let checksum = checksums[(within / BLOCK) as usize];
            all_known &= checksum != UNKNOWN;
            let verifiable = checksum != UNKNOWN
                && !planted(Bug::SkipChecksums)
                && !(entry.last_write > began && self.written_since(began, at));
            let wrong = if verifiable { checksum != crc } else { is_lost(block, secret, at) };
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
    use crate::format::layout::{LogicalExtent, MIN_POOL};
    use crate::format::record::Change;

    const OWNER: ReplicaIndex = ReplicaIndex(0);

    #[derive(Debug, PartialEq)]
    enum Known {
        Right,
        Nothing,
        Refused,
    }

    fn passes(checksums: &ChecksumTable, offset: u64, data: &[u8], began: u64) -> bool {
        checksums.verify(MarkerSecret::default(), offset, data, &BlockCrcs::of(data), began).is_ok()
    }

    /// Loads these A and B copies of a page, and reports what is known about extent 1, which holds
    /// zeros and was written back.
    fn known(copies: [&[u8]; 2]) -> Known {
        let layout = Layout::new(MIN_POOL, 64 << 10).unwrap();
        let mut state = PoolState::new(layout);
        let (volume, replica, incarnation) = Default::default();
        for change in [
            Change::Create { volume, replica, incarnation, size: 1 << 20 },
            Change::Map { logical: LogicalExtent(0), physical: PhysicalExtent(1) },
        ] {
            state.apply(OWNER, &change, &mut Vec::new()).unwrap();
        }
        let checksums = ChecksumTable::load(&state, Generation(1), |_, len| {
            let mut table = BufMut::zeroed(len as usize);
            table.as_mut_slice()[..2 * BLOCK as usize].copy_from_slice(&copies.concat());
            table
        });
        let at = layout.extent_offset(PhysicalExtent(1));
        let takes = |byte| passes(&checksums, at, &[byte; BLOCK as usize], u64::MAX);
        match (takes(0), takes(1)) {
            (true, false) => Known::Right,
            (true, true) => Known::Nothing,
            (false, _) => Known::Refused,
        }
    }

    #[test]
    fn extent_missing_from_its_page_is_not_served() {
        let mut checksums = ChecksumTable::new(Layout::new(MIN_POOL, 64 << 10).unwrap());
        checksums.allocate(OWNER, PhysicalExtent(0));
        let without = checksums.write_first_copy(0).1;
        checksums.allocate(OWNER, PhysicalExtent(1));
        let with = checksums.write_first_copy(0).1;
        let (without, with) = (without.as_slice(), with.as_slice());
        let blank = [0; BLOCK as usize];
        let mut damaged = with.to_vec();
        damaged[2000] ^= 1;
        for (copies, expected) in [
            ([with, without], Known::Right),
            ([without, with], Known::Right),
            ([blank.as_slice(), with], Known::Right),
            ([blank.as_slice(), without], Known::Refused),
            ([blank.as_slice(), blank.as_slice()], Known::Refused),
            ([damaged.as_slice(), without], Known::Nothing),
            ([damaged.as_slice(), damaged.as_slice()], Known::Nothing),
        ] {
            assert_eq!(known(copies), expected);
        }
    }

    /// Writes to other blocks of the extent during the read must not disable verification. Found by
    /// the simulator.
    #[test]
    fn block_is_verified_unless_it_was_written_during_the_read() {
        let layout = Layout::new(MIN_POOL, 64 << 10).unwrap();
        let mut checksums = ChecksumTable::new(layout);
        checksums.allocate(OWNER, PhysicalExtent(1));
        let at = |block: u64| layout.extent_offset(PhysicalExtent(1)) + block * BLOCK;
        let (old, new) = ([0; BLOCK as usize], [7; BLOCK as usize]);
        let write = |checksums: &mut ChecksumTable, block| {
            checksums.write_begins(at(block), BLOCK);
            checksums.write_ended(OWNER, at(block), &BlockCrcs::of(&new));
        };
        let takes = |checksums: &ChecksumTable, block, data: &[u8], began| {
            passes(checksums, at(block), data, began)
        };
        let began = checksums.clock();
        write(&mut checksums, 3);
        assert!(!takes(&checksums, 2, &new, began), "its neighbour was written, it was not");
        assert!(takes(&checksums, 2, &old, began));
        assert!(
            takes(&checksums, 3, &old, began) && takes(&checksums, 3, &new, began),
            "before or after"
        );
        assert!(!takes(&checksums, 3, &old, checksums.clock()), "read after it was written");
        checksums.write_begins(at(2), BLOCK);
        assert!(takes(&checksums, 2, &new, began), "being written");
        for _ in 0..RECENT {
            write(&mut checksums, 5);
        }
        assert!(takes(&checksums, 4, &new, began), "too long ago to know");
        assert!(!takes(&checksums, 4, &new, checksums.clock() - 100));
    }
}
