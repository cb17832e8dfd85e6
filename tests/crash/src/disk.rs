//! A disk with a volatile cache. It tracks both what a running store reads and what could survive a
//! power cut.

use std::collections::{BTreeMap, BTreeSet};

use types::{BLOCK, Buf, BufMut};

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
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lie {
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

#[derive(Clone)]
pub struct Disk {
    /// The durable content.
    pub media: Vec<BlockData>,
    /// What reads see.
    view: Vec<BlockData>,
    /// What may or may not be on the media.
    pub pending: Pending,
    submitted: BTreeMap<u64, InFlightWrite>,
    /// The zeroing writes, by number.
    zeroing: BTreeSet<u64>,
    writes: u64,
    clock: u64,
    lie: Lie,
    data: u32,
}

const SIZE: usize = BLOCK as usize;

/// Block `index` of `data`.
fn content(data: Option<&Buf>, index: u32) -> BlockData {
    let at = index as usize * SIZE;
    let content = data?.slice(at..at + SIZE);
    (!types::is_zeros(content.as_slice())).then_some(content)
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
    pub fn new(size: u64, lie: Lie) -> Self {
        Self::of(vec![None; (size / BLOCK) as usize], lie)
    }

    /// A disk with this durable content.
    #[must_use]
    pub fn of(media: Vec<BlockData>, lie: Lie) -> Self {
        let view = media.clone();
        Self {
            media,
            view,
            pending: Pending::new(),
            submitted: BTreeMap::new(),
            zeroing: BTreeSet::new(),
            writes: 0,
            clock: 0,
            lie,
            data: u32::MAX,
        }
    }

    /// Enlarges the device to `size` bytes. Some of the new blocks hold other data.
    pub fn extend(&mut self, size: u64) {
        let other = Buf::copy_of(&[0xee; SIZE]);
        let added = (self.size() / BLOCK..size / BLOCK)
            .map(|at| at.is_multiple_of(7).then(|| other.clone()));
        self.media.extend(added.clone());
        self.view.extend(added);
    }

    /// Records where the data area starts, for [`Lie::DataSyncs`] and for sampling cuts.
    pub fn data_begins(&mut self, offset: u64) {
        self.data = self.data.min((offset / BLOCK) as u32);
    }

    /// The first block of the data, as far as it is known.
    #[must_use]
    pub const fn data(&self) -> u32 {
        self.data
    }

    /// The size in bytes.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.media.len() as u64 * BLOCK
    }

    /// What reads see.
    #[must_use]
    pub fn view(&self) -> &[BlockData] {
        &self.view
    }

    /// The bytes that reads see.
    #[must_use]
    pub fn read(&self, offset: u64, len: u64) -> Buf {
        let mut buf = BufMut::with_len(len as usize);
        fill(&mut buf, offset, |block| self.view[block as usize].as_ref());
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
            let nothing = content.is_none() && self.media[block as usize].is_none();
            if nothing && !self.pending.contains_key(&block) {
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
        let durable = durable && self.lie != Lie::DurableWrites;
        self.clock += 1;
        for block in first..first + count {
            let Some(versions) = self.pending.get_mut(&block) else { continue };
            let Some(at) = versions.iter().position(|version| version.write == write) else {
                continue;
            };
            let mut version = versions.remove(at);
            self.view[block as usize].clone_from(&version.content);
            if durable {
                self.media[block as usize] = version.content;
                versions.retain(|version| version.done.is_none());
                if versions.is_empty() {
                    self.pending.remove(&block);
                }
            } else {
                // Keep completed versions in completion order.
                version.done = Some(self.clock);
                let done = versions.iter().take_while(|version| version.done.is_some()).count();
                versions.insert(done, version);
            }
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
        let media = &mut self.media;
        let lie = self.lie;
        let data = self.data;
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
}
