//! The fake disk of all tests: a medium with a volatile cache. It tracks both what a running store
//! reads and what could survive a power cut.
//!
//! A write becomes visible when it completes. A sync makes durable the writes that completed before
//! it began. Offsets and lengths are in bytes, and multiples of 4 KiB. A bad sector fails every read that
//! includes it, until it is written. A harness injects all other errors before it calls the disk.

use std::collections::{BTreeMap, BTreeSet};

use types::{BLOCK, Buf, BufMut};

use crate::Rng;

/// The 4096 bytes of a block; `None` is zeros.
pub type BlockData = Option<Buf>;

/// The content of one block from a write that is not durable yet.
#[derive(Clone, Debug)]
pub struct Version {
    /// The number of the write.
    pub write: u64,
    /// Its position in the order of completions; `None` while it is in flight.
    pub done: Option<u64>,
    pub content: BlockData,
}

/// By block, the writes that a power cut could still lose, oldest first.
pub type Pending = BTreeMap<u32, Vec<Version>>;

/// Ways for the disk to break a guarantee that the store relies on. They prove that the harness can
/// detect data loss.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Lie {
    #[default]
    Honest,
    /// A sync makes nothing durable.
    Syncs,
    /// A durable write is a plain one.
    DurableWrites,
    /// A sync does not cover writes to the data area.
    DataSyncs,
    /// A sync does not cover zeroing.
    Zeroing,
}

/// The blocks of an in-flight write.
#[derive(Clone, Copy, Debug)]
struct InFlightWrite {
    first: u32,
    count: u32,
}

#[derive(Clone, Debug, Default)]
pub struct Disk {
    /// The durable content.
    pub media: Vec<BlockData>,
    /// What may or may not be on the media.
    pub pending: Pending,
    /// The blocks with a bad sector; see [`Self::is_readable`].
    pub unreadable: BTreeSet<u32>,
    submitted: BTreeMap<u64, InFlightWrite>,
    /// The zeroing writes, by number.
    zeroing: BTreeSet<u64>,
    writes: u64,
    clock: u64,
    lie: Lie,
    /// The first block of the data area, if it is known.
    data: Option<u32>,
}

const SIZE: usize = BLOCK as usize;
/// The bytes that a power cut keeps or loses together.
pub const SECTOR: usize = 512;

/// Block `index` of `data`.
fn content(data: Option<&Buf>, index: u32) -> BlockData {
    let at = index as usize * SIZE;
    let content = data?.slice(at..at + SIZE);
    (!types::is_zeros(content.as_slice())).then_some(content)
}

/// The numbers of the blocks of a range.
#[must_use]
pub fn blocks(offset: u64, len: u64) -> std::ops::Range<u32> {
    (offset / BLOCK) as u32..((offset + len) / BLOCK) as u32
}

/// Fills `buf` from blocks of `get`, beginning at `offset`.
pub fn fill<'a>(buf: &mut BufMut, offset: u64, get: impl Fn(u32) -> Option<&'a Buf>) {
    let first = (offset / BLOCK) as u32;
    for (out, block) in buf.as_mut_slice().chunks_mut(SIZE).zip(first..) {
        match get(block) {
            Some(bytes) => out.copy_from_slice(&bytes.as_slice()[..out.len()]),
            None => out.fill(0),
        }
    }
}

impl Disk {
    /// A blank disk of `size` bytes.
    #[must_use]
    pub fn new(size: u64) -> Self {
        Self::of(vec![None; (size / BLOCK) as usize], Lie::Honest)
    }

    /// A disk with this durable content.
    #[must_use]
    pub fn of(media: Vec<BlockData>, lie: Lie) -> Self {
        Self { media, lie, ..Self::default() }
    }

    /// Enlarges the device to `size` bytes. Some of the new blocks hold other data.
    pub fn extend(&mut self, size: u64) {
        let other = Buf::copy_of(&[0xee; SIZE]);
        let added = (self.size() / BLOCK..size / BLOCK)
            .map(|at| at.is_multiple_of(7).then(|| other.clone()));
        self.media.extend(added);
    }

    /// Records where the data area starts, for [`Lie::DataSyncs`] and for sampling cuts.
    pub fn data_begins(&mut self, offset: u64) {
        self.data = Some(self.data().min((offset / BLOCK) as u32));
    }

    /// The first block of the data, as far as it is known.
    #[must_use]
    pub fn data(&self) -> u32 {
        self.data.unwrap_or(u32::MAX)
    }

    /// The size in bytes.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.media.len() as u64 * BLOCK
    }

    /// What a read of this block finds; `None` is zeros.
    #[must_use]
    pub fn block(&self, block: u32) -> Option<&Buf> {
        let versions = self.pending.get(&block).map_or(&[][..], Vec::as_slice);
        match versions.iter().rfind(|version| version.done.is_some()) {
            Some(newest) => newest.content.as_ref(),
            None => self.media[block as usize].as_ref(),
        }
    }

    /// What reads find in each block.
    #[must_use]
    pub fn view(&self) -> Vec<BlockData> {
        (0..self.media.len() as u32).map(|block| self.block(block).cloned()).collect()
    }

    /// Changes what reads find in a block, without a write. The change is as durable as the
    /// content that it replaces.
    pub fn corrupt(&mut self, block: u32, content: BlockData) {
        let versions = self.pending.get_mut(&block).map_or(&mut [][..], Vec::as_mut_slice);
        match versions.iter_mut().rfind(|version| version.done.is_some()) {
            Some(newest) => newest.content = content,
            None => self.media[block as usize] = content,
        }
    }

    /// Whether a read of this range succeeds. One bad sector fails all of it.
    #[must_use]
    pub fn is_readable(&self, offset: u64, len: u64) -> bool {
        self.unreadable.range(blocks(offset, len)).next().is_none()
    }

    /// The bytes that reads see.
    #[must_use]
    pub fn read(&self, offset: u64, len: u64) -> Buf {
        let mut buf = BufMut::with_len(len as usize);
        fill(&mut buf, offset, |block| self.block(block));
        buf.freeze()
    }

    /// A write of `data`, or zeroing, begins.
    pub fn submit(&mut self, offset: u64, len: u64, data: Option<&Buf>) -> u64 {
        self.writes += 1;
        let first = (offset / BLOCK) as u32;
        let count = (len / BLOCK) as u32;
        self.submitted.insert(self.writes, InFlightWrite { first, count });
        for index in 0..count {
            let block = first + index;
            let content = content(data, index);
            if content.is_none() && self.is_blank(block) {
                continue;
            }
            let version = Version { write: self.writes, done: None, content };
            self.pending.entry(block).or_default().push(version);
        }
        if data.is_none() {
            self.zeroing.insert(self.writes);
        }
        self.writes
    }

    /// Writes that have not completed.
    #[must_use]
    pub fn in_flight(&self) -> Vec<u64> {
        self.submitted.keys().copied().collect()
    }

    /// A write completes.
    pub fn complete(&mut self, write: u64, durable: bool) {
        let Some(InFlightWrite { first, count }) = self.submitted.remove(&write) else { return };
        self.clock += 1;
        for block in first..first + count {
            let Some(versions) = self.pending.get_mut(&block) else { continue };
            let Some(at) = versions.iter().position(|version| version.write == write) else {
                continue;
            };
            let version = versions.remove(at);
            self.make_visible(block, version, durable);
        }
    }

    /// A write of `data`, or zeroing, begins and completes.
    pub fn write(&mut self, offset: u64, len: u64, data: Option<&Buf>, durable: bool) {
        let write = self.submit(offset, len, data);
        self.complete(write, durable);
    }

    /// A write of one block begins and completes. Unlike [`Self::write`], it keeps a buffer of zeros
    /// apart from `None`, as thin storage does.
    pub fn write_block(&mut self, block: u32, content: BlockData, durable: bool) {
        self.writes += 1;
        self.clock += 1;
        if content.is_some() || !self.is_blank(block) {
            self.make_visible(block, Version { write: self.writes, done: None, content }, durable);
        }
    }

    /// Whether the block has zeros whatever a power cut keeps. Zeroing it changes nothing.
    fn is_blank(&self, block: u32) -> bool {
        self.media[block as usize].is_none()
            && !self.pending.contains_key(&block)
            && !self.unreadable.contains(&block)
    }

    fn make_visible(&mut self, block: u32, mut version: Version, durable: bool) {
        self.unreadable.remove(&block);
        let versions = self.pending.entry(block).or_default();
        if durable && self.lie != Lie::DurableWrites {
            self.media[block as usize] = version.content;
            versions.retain(|version| version.done.is_none());
            if versions.is_empty() {
                self.pending.remove(&block);
            }
        } else {
            // Completed versions come first, in the order of their completion.
            version.done = Some(self.clock);
            let completed = versions.partition_point(|version| version.done.is_some());
            versions.insert(completed, version);
        }
    }

    /// What a sync that begins now will cover.
    #[must_use]
    pub const fn mark(&self) -> u64 {
        self.clock
    }

    /// A sync that began at `mark` completes.
    pub fn synced(&mut self, mark: u64) {
        if self.lie == Lie::Syncs {
            return;
        }
        let data = self.data();
        let media = &mut self.media;
        let lie = self.lie;
        let zeroing = &self.zeroing;
        self.pending.retain(|block, versions| {
            let covered = versions
                .iter()
                .rposition(|version| version.done.is_some_and(|done| done <= mark))
                .map_or(0, |last| last + 1);
            if lie == Lie::DataSyncs && *block >= data {
                return true;
            }
            let Some(last) = covered.checked_sub(1).and_then(|last| versions.get(last)) else {
                return true;
            };
            if lie == Lie::Zeroing && zeroing.contains(&last.write) {
                return true;
            }
            media[*block as usize].clone_from(&last.content);
            versions.drain(..covered);
            !versions.is_empty()
        });
    }

    /// Completes all submitted writes, as happens when the process dies (R12).
    pub fn complete_all(&mut self) {
        for write in self.in_flight() {
            self.complete(write, false);
        }
    }

    /// Cuts the power. Each sector keeps its durable content or that of any later write. Often all
    /// blocks below the offset `data` (metadata), or all above it, are kept or lost together, which
    /// exposes missing barriers between the two.
    pub fn power_loss(&mut self, rng: &mut Rng, data: u64) {
        self.submitted.clear();
        let of_metadata = Fate::pick(rng);
        let of_data = Fate::pick(rng);
        for (block, versions) in std::mem::take(&mut self.pending) {
            let all = versions.len() as u64;
            let fate = if u64::from(block) * BLOCK < data { of_metadata } else { of_data };
            let whole = match fate {
                Fate::Lost => 0,
                Fate::Kept => all,
                Fate::Any => rng.below(all + 1),
            };
            if matches!(fate, Fate::Any) && rng.one_in(4) {
                self.tear(block, &versions, rng);
            } else if let Some(pick) = whole.checked_sub(1) {
                self.media[block as usize] = versions[pick as usize].content.clone();
            }
        }
    }

    /// Like [`Self::power_loss`], but a sector of `torn` is left unreadable, as when the power fails
    /// while the head is writing it. That block must have a pending write.
    pub fn power_loss_during(&mut self, torn: u32, rng: &mut Rng, data: u64) {
        assert!(self.pending.contains_key(&torn), "block {torn} is not being written");
        self.power_loss(rng, data);
        self.unreadable.insert(torn);
    }

    fn tear(&mut self, block: u32, versions: &[Version], rng: &mut Rng) {
        let mut torn = BufMut::zeroed(BLOCK as usize);
        for (sector, out) in torn.as_mut_slice().chunks_exact_mut(SECTOR).enumerate() {
            let from = match rng.below(versions.len() as u64 + 1).checked_sub(1) {
                Some(pick) => versions[pick as usize].content.as_ref(),
                None => self.media[block as usize].as_ref(),
            };
            if let Some(from) = from {
                out.copy_from_slice(&from.as_slice()[sector * SECTOR..(sector + 1) * SECTOR]);
            }
        }
        self.media[block as usize] = Some(torn.freeze());
    }
}

/// What a power cut does to the pending writes of one area of the disk.
#[derive(Clone, Copy)]
enum Fate {
    Lost,
    Kept,
    Any,
}

impl Fate {
    fn pick(rng: &mut Rng) -> Self {
        match rng.below(4) {
            0 => Self::Lost,
            1 => Self::Kept,
            _ => Self::Any,
        }
    }
}
