//! The fake disk of `kit`, with errors of synchronous I/O and ways to inspect and corrupt its bytes.

use std::ops::{Deref, DerefMut};

use kit::disk::{Disk, fill};
use types::{BLOCK, Buf, BufMut};

use crate::trace::Trace;

pub struct SimDisk {
    pub blocks: Disk,
    /// Pool offsets of blocks on which synchronous writes fail.
    pub unwritable: Vec<u64>,
    /// A pool offset and a count. Starting with the first read of that block, that many synchronous
    /// reads fail.
    pub outage: Option<(u64, u32)>,
    /// The number of reads that will still fail.
    failing: u32,
    /// The value of [`store::OpenOptions::preallocated`] for this disk.
    pub preallocated: bool,
    /// The value of [`store::OpenOptions::checksum_cache`].
    pub checksum_cache: u64,
    /// The trace of all stores that have used this disk.
    pub trace: Trace,
}

impl SimDisk {
    pub fn new(size: u64) -> Self {
        Self {
            blocks: Disk::new(size),
            unwritable: Vec::new(),
            outage: None,
            failing: 0,
            preallocated: false,
            checksum_cache: store::DEFAULT_CHECKSUM_CACHE,
            trace: Trace::from_env(),
        }
    }

    pub fn with_cache(self, checksum_cache: u64) -> Self {
        Self { checksum_cache, ..self }
    }

    /// Enlarges the device with space that holds other data.
    pub fn extend(&mut self, size: u64) {
        let other = Buf::copy_of(&[0xee; BLOCK as usize]);
        self.blocks.media.resize((size / BLOCK) as usize, Some(other));
    }

    /// Enlarges the device with space that reads as zeros.
    pub fn extend_with_zeros(&mut self, size: u64) {
        self.blocks.media.resize((size / BLOCK) as usize, None);
    }

    /// The unreadable sectors become readable by themselves, as weak ones sometimes do.
    pub fn recover_sectors(&mut self) {
        self.blocks.unreadable.clear();
    }

    /// The current content of a range, which need not be aligned.
    pub fn bytes(&self, offset: u64, len: usize) -> Vec<u8> {
        let skipped = offset % BLOCK;
        let whole =
            self.blocks.read(offset - skipped, (skipped + len as u64).next_multiple_of(BLOCK));
        whole.as_slice()[skipped as usize..][..len].to_vec()
    }

    /// The current content of a range, to be changed behind the store's back.
    pub fn edit(&mut self, offset: u64, len: usize) -> Edit<'_> {
        Edit { bytes: self.bytes(offset, len), offset, disk: &mut self.blocks }
    }

    /// The pool offsets of the blocks that begin with `magic`.
    pub fn find(&self, magic: &[u8]) -> Vec<u64> {
        let has_magic = |offset: &u64| {
            let block = self.blocks.block((offset / BLOCK) as u32);
            block.is_some_and(|block| block.as_slice().starts_with(magic))
        };
        (0..self.blocks.size()).step_by(BLOCK as usize).filter(has_magic).collect()
    }

    /// Makes reads of the block at `offset` fail until it is written.
    pub fn make_unreadable(&mut self, offset: u64) {
        self.blocks.unreadable.insert((offset / BLOCK) as u32);
    }

    /// A power cut that loses everything in the disk's cache.
    pub fn lose_cache(&mut self) {
        self.blocks.pending.clear();
    }

    /// See [`Self::outage`].
    pub fn plan_outage(&mut self, offset: u64, reads: u32) {
        self.outage = Some((offset, reads));
    }

    /// A disk with the same content and the same bad sectors.
    pub fn copy(&self) -> Self {
        Self { blocks: self.blocks.clone(), ..Self::new(0) }
    }

    /// Makes reads and synchronous writes fail on exactly these blocks.
    pub fn set_bad_blocks(&mut self, offsets: &[u64]) {
        self.blocks.unreadable.clear();
        for offset in offsets {
            self.make_unreadable(*offset);
        }
        self.unwritable = offsets.to_vec();
    }

    /// Makes the current content durable.
    pub fn persist(&mut self) {
        self.blocks.synced(self.blocks.mark());
    }
}

/// A copy of some bytes of a disk, which replaces them when it is dropped.
pub struct Edit<'a> {
    disk: &'a mut Disk,
    offset: u64,
    bytes: Vec<u8>,
}

impl Deref for Edit<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes
    }
}

impl DerefMut for Edit<'_> {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.bytes
    }
}

impl Drop for Edit<'_> {
    fn drop(&mut self) {
        let skipped = (self.offset % BLOCK) as usize;
        let len = self.bytes.len();
        let mut whole = BufMut::with_len((skipped + len).next_multiple_of(BLOCK as usize));
        fill(&mut whole, self.offset - skipped as u64, |block| self.disk.block(block));
        whole.as_mut_slice()[skipped..][..len].copy_from_slice(&self.bytes);
        let first = (self.offset / BLOCK) as u32;
        for (block, content) in (first..).zip(whole.as_slice().chunks(BLOCK as usize)) {
            self.disk.corrupt(block, Some(Buf::copy_of(content)));
        }
    }
}

impl store::PoolDisk for SimDisk {
    fn size(&self) -> u64 {
        self.blocks.size()
    }

    fn read_at(&mut self, offset: u64, buf: &mut BufMut) -> Result<(), i32> {
        let len = buf.len();
        self.trace.note(("read", offset, len), &[]);
        let range = offset..offset + len as u64;
        if let Some((_, reads)) = self.outage.take_if(|(at, _)| range.contains(at)) {
            self.failing = reads;
        }
        if self.failing > 0 {
            self.failing -= 1;
            return Err(5);
        }
        if !self.blocks.is_readable(offset, len as u64) {
            return Err(5);
        }
        fill(buf, offset, |block| self.blocks.block(block));
        Ok(())
    }

    fn write_at(&mut self, offset: u64, data: &Buf) -> Result<(), i32> {
        self.trace.note(("write", offset), data.as_slice());
        let range = offset..offset + data.len() as u64;
        if self.unwritable.iter().any(|at| range.contains(at)) {
            return Err(5);
        }
        self.blocks.write(offset, data.len() as u64, Some(data), false);
        Ok(())
    }

    fn sync(&mut self) -> Result<(), i32> {
        self.trace.note("sync", &[]);
        self.persist();
        Ok(())
    }
}
