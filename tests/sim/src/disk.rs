//! The fake disk of `kit`, with the faults of the simulator: errors, bad sectors, flipped bits and
//! full storage.
//!
//! A write takes effect when it completes. After a power loss, each 512-byte sector of an unsynced
//! or in-flight write may or may not be present. A sync makes durable the writes that completed
//! before it started.

use crate::rng::Rng;
pub use kit::disk::BlockData;
use kit::disk::{Disk, Lie, fill};
use std::collections::{BTreeMap, BTreeSet};
use types::{BLOCK, Buf, BufMut};

pub(crate) const EIO: i32 = 5;
pub const ENOSPC: i32 = 28;
const EOPNOTSUPP: i32 = 95;
/// Bytes at the start of a metadata page in which the page and its mirror may differ.
const HEADER: usize = 32;

/// A submitted operation.
#[derive(Clone, Debug)]
#[allow(missing_docs)]
pub enum DiskOp {
    Read {
        offset: u64,
        len: u32,
    },
    /// With `durable`, the data are durable when the write completes.
    Write {
        offset: u64,
        data: Buf,
        durable: bool,
    },
    /// Write zeros.
    Zero {
        offset: u64,
        len: u64,
    },
    /// Sync of all that completed before `mark`.
    Sync {
        mark: u64,
    },
}

/// The disk of one pool. All maps are indexed by 4 KiB block.
#[derive(Clone, Debug, Default)]
pub struct SimDisk {
    blocks: Disk,
    /// Blocks that cannot be read until they are written.
    unreadable: BTreeSet<u32>,
    /// How many of the next writes fail.
    pub write_errors: u32,
    /// How many of the next syncs fail.
    pub sync_errors: u32,
    /// The disk has no WRITE ZEROES.
    cannot_zero: bool,
    /// Every operation fails.
    pub offline: bool,
    /// The storage below is full. With `true`, it is copy-on-write, so that overwrites fail too.
    pub full: Option<bool>,
    /// An operation has failed for another reason than a bad sector since the pool was opened.
    pub broken: bool,
    /// In-flight operations, by number.
    in_flight: BTreeMap<u64, DiskOp>,
    submitted: u64,
}

fn index(offset: u64) -> usize {
    (offset / BLOCK) as usize
}

impl SimDisk {
    /// A blank disk of `size` bytes.
    #[must_use]
    pub fn new(size: u64) -> Self {
        Self { blocks: Disk::new(size), ..Self::default() }
    }

    /// The same disk, with or without WRITE ZEROES.
    #[must_use]
    pub fn with_write_zeroes(self, supported: bool) -> Self {
        Self { cannot_zero: !supported, ..self }
    }

    /// Makes the disk `more` bytes larger.
    pub fn enlarge(&mut self, more: u64) {
        self.blocks.media.resize(self.blocks.media.len() + index(more), None);
    }

    /// Starts an operation, and returns its number.
    pub fn submit(&mut self, op: DiskOp) -> u64 {
        self.submitted += 1;
        self.in_flight.insert(self.submitted, op);
        self.submitted
    }

    /// Whether a write that starts before the byte offset `end` is in flight.
    #[must_use]
    pub fn is_writing_below(&self, end: u64) -> bool {
        self.in_flight
            .values()
            .any(|op| matches!(op, DiskOp::Write { offset, .. } if *offset < end))
    }

    /// An image of the disk's current contents, without its errors.
    #[must_use]
    pub fn image(&self) -> Self {
        Self { blocks: Disk::of(self.blocks.view(), Lie::Honest), ..Self::default() }
    }

    /// What a read of the block at `offset` would find; `None` is zeros.
    #[must_use]
    pub fn block(&self, offset: u64) -> Option<&Buf> {
        self.blocks.block(index(offset) as u32)
    }

    fn read(&self, offset: u64, len: usize) -> Result<Buf, i32> {
        let first = index(offset) as u32;
        let blocks = (len as u64 / BLOCK) as u32;
        if self.offline || self.unreadable.range(first..first + blocks).next().is_some() {
            return Err(EIO);
        }
        if blocks == 1
            && let Some(buf) = self.blocks.block(first)
        {
            return Ok(buf.clone());
        }
        let mut out = BufMut::with_len(len);
        fill(&mut out, offset, |block| self.blocks.block(block));
        Ok(out.freeze())
    }

    fn write(&mut self, offset: u64, len: u64, data: Option<&Buf>, durable: bool) {
        for block in 0..(len / BLOCK) as u32 {
            let at = block as usize * BLOCK as usize;
            let contents = data.map(|data| data.slice(at..at + BLOCK as usize));
            let block = index(offset) as u32 + block;
            if !self.unreadable.is_empty() {
                self.unreadable.remove(&block);
            }
            self.blocks.write_block(block, contents, durable);
        }
    }

    /// What a sync that begins now will cover.
    #[must_use]
    pub fn mark(&self) -> u64 {
        self.blocks.mark()
    }

    /// How many bytes of a write there is space for. Zeroed blocks are not allocated.
    fn fits(&self, offset: u64, data: &Buf) -> u64 {
        let Some(copy_on_write) = self.full else { return data.len() as u64 };
        let blocks = (offset..offset + data.len() as u64).step_by(BLOCK as usize);
        blocks.take_while(|at| !copy_on_write && self.block(*at).is_some()).count() as u64 * BLOCK
    }

    /// Completes the operation `id`.
    pub fn complete(&mut self, id: u64) -> Option<store::IoResult> {
        use store::IoResult;
        let done = |result| Some(IoResult::Done(result));
        self.broken |= self.offline;
        match self.in_flight.remove(&id)? {
            DiskOp::Read { offset, len } => Some(IoResult::Read(self.read(offset, len as usize))),
            _ if self.offline => done(Err(EIO)),
            DiskOp::Zero { .. } if self.cannot_zero => done(Err(EOPNOTSUPP)),
            DiskOp::Zero { .. } if self.full == Some(true) => done(Err(ENOSPC)),
            DiskOp::Write { offset, data, .. } if self.fits(offset, &data) < data.len() as u64 => {
                self.broken = true;
                self.write(offset, self.fits(offset, &data), Some(&data), false);
                done(Err(ENOSPC))
            }
            DiskOp::Write { .. } | DiskOp::Zero { .. } if self.write_errors > 0 => {
                self.write_errors -= 1;
                self.broken = true;
                done(Err(EIO))
            }
            DiskOp::Write { offset, data, durable } => {
                self.write(offset, data.len() as u64, Some(&data), durable);
                done(Ok(()))
            }
            DiskOp::Zero { offset, len } => {
                self.write(offset, len, None, false);
                done(Ok(()))
            }
            DiskOp::Sync { .. } if self.sync_errors > 0 => {
                self.sync_errors -= 1;
                self.broken = true;
                // As in Linux, a failed sync drops the dirty pages and marks them clean (R13).
                self.blocks.pending.clear();
                done(Err(EIO))
            }
            DiskOp::Sync { mark } => {
                self.blocks.synced(mark);
                done(Ok(()))
            }
        }
    }

    /// Handles the death of the process while the kernel survives: each in-flight operation either
    /// completes or is cancelled.
    ///
    /// An abandoned sync never fails, because no process would learn what it has lost
    /// (docs/reference/limits-faults.md). The next sync fails instead.
    pub fn abandoned(&mut self, rng: &mut Rng) {
        let ids: Vec<u64> = self.in_flight.keys().copied().collect();
        for id in ids {
            let sync = |op: &DiskOp| matches!(op, DiskOp::Sync { .. });
            let unheard = self.sync_errors > 0 && self.in_flight.get(&id).is_some_and(sync);
            if rng.chance(70) && !unheard {
                self.complete(id);
            }
        }
        self.in_flight.clear();
    }

    /// Handles a power loss. `data` is the byte offset at which the metadata end.
    pub fn power_loss(&mut self, rng: &mut Rng, data: u64) {
        self.broken = false;
        for op in std::mem::take(&mut self.in_flight).into_values() {
            match op {
                DiskOp::Write { offset, data, .. } if rng.chance(70) => {
                    self.write(offset, data.len() as u64, Some(&data), false);
                }
                DiskOp::Zero { offset, len } if rng.chance(70) => {
                    self.write(offset, len, None, false);
                }
                _ => {}
            }
        }
        self.blocks.power_loss(rng, data);
    }

    /// A latent error: the block at `offset` cannot be read until it is written.
    pub fn make_unreadable(&mut self, offset: u64) {
        self.unreadable.insert(index(offset) as u32);
    }

    /// Whether a read of the block at `offset` would fail although the disk works.
    #[must_use]
    pub fn is_unreadable(&self, offset: u64) -> bool {
        self.unreadable.contains(&(index(offset) as u32))
    }

    /// Makes redundant metadata below `end` unreadable: a superblock, and one page of some pairs of
    /// equal checksum pages. They are recognised by their magic. Returns false if there are none.
    pub fn damage_metadata_mirror(&mut self, end: u64, rng: &mut Rng) -> bool {
        let is_superblock = |block: &u32| {
            self.blocks.block(*block).is_some_and(|buf| buf.as_slice().starts_with(b"HOLDFAST"))
        };
        let superblocks: Vec<u32> = (0..index(end) as u32).filter(is_superblock).collect();
        if superblocks.iter().all(|block| !self.unreadable.contains(block)) && rng.one_in(2) {
            self.unreadable.extend(rng.pick(&superblocks));
        }
        let body = |block: u32| self.blocks.block(block).map(|buf| &buf.as_slice()[HEADER..]);
        let pairs: Vec<u32> = (0..index(end) as u32 / 2)
            .map(|pair| 2 * pair)
            .filter(|first| {
                let marked = |buf: &Buf| buf.as_slice().starts_with(b"HFC2");
                let readable = self.unreadable.range(*first..first + 2).next().is_none();
                self.blocks.block(*first).is_some_and(marked)
                    && body(*first) == body(first + 1)
                    && readable
            })
            .collect();
        for _ in 0..rng.between(1, 4) {
            if let Some(first) = rng.pick(&pairs) {
                let one = first + rng.below(2) as u32;
                if !self.unreadable.contains(&(one ^ 1)) {
                    self.unreadable.insert(one);
                }
            }
        }
        !pairs.is_empty() || !superblocks.is_empty()
    }

    /// Silent corruption: flips one bit of the block at `offset` on the medium. Returns false, and
    /// does nothing, if the block is cached.
    pub fn rot(&mut self, offset: u64, bit: u64) -> bool {
        let block = index(offset) as u32;
        if self.blocks.pending.contains_key(&block) {
            return false;
        }
        let mut copy = match &self.blocks.media[block as usize] {
            Some(buf) => BufMut::copy_of(buf.as_slice()),
            None => BufMut::zeroed(BLOCK as usize),
        };
        let at = (bit / 8 % BLOCK) as usize;
        copy.as_mut_slice()[at] ^= 1 << (bit % 8);
        self.blocks.media[block as usize] = Some(copy.freeze());
        true
    }

    /// Replaces `bad` with `good` in every block whose pool offset matches `which`, including
    /// blocks to which the store has copied it.
    pub fn replace(&mut self, bad: &Buf, good: &BlockData, which: impl Fn(&Self, u64) -> bool) {
        for number in 0..self.blocks.media.len() {
            if self.blocks.media[number].as_ref() == Some(bad) && which(self, number as u64 * BLOCK)
            {
                self.blocks.media[number].clone_from(good);
            }
        }
    }

    /// Whether `store`, which is on this disk, knows the checksum of the block at `offset`.
    pub fn is_verified(&self, store: &store::Store, offset: u64) -> bool {
        store.verifies(offset, |at| self.read(at, BLOCK as usize).ok())
    }

    /// Ends the errors that pass. A bad sector stays until it is written.
    pub fn heal(&mut self) {
        self.write_errors = 0;
        self.sync_errors = 0;
    }
}

impl store::PoolDisk for SimDisk {
    fn size(&self) -> u64 {
        self.blocks.size()
    }

    fn read_at(&mut self, offset: u64, buf: &mut BufMut) -> Result<(), i32> {
        let data = self.read(offset, buf.len())?;
        buf.as_mut_slice().copy_from_slice(data.as_slice());
        Ok(())
    }

    fn write_at(&mut self, offset: u64, data: &Buf) -> Result<(), i32> {
        if self.fits(offset, data) < data.len() as u64 {
            return Err(ENOSPC);
        }
        self.write(offset, data.len() as u64, Some(data), false);
        Ok(())
    }

    fn sync(&mut self) -> Result<(), i32> {
        self.blocks.synced(self.blocks.mark());
        Ok(())
    }
}
