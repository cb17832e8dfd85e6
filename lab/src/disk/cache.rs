//! A disk with a volatile write cache. In a power cut, each block written since the last flush is
//! kept, lost, or torn at sector boundaries. Blocks of the medium may be unreadable.

use super::bad_sector::BadSector;
use nix::fcntl::{FallocateFlags, fallocate};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use types::{BLOCK, BlockOp, BlockResult, BufMut, IoError};

/// The disk's atomic write unit in bytes. The store's own unit is [`BLOCK`].
const SECTOR: usize = 512;
const BLOCK_LEN: usize = BLOCK as usize;

/// How the disk behaves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
pub enum Mode {
    /// Requests succeed.
    #[default]
    Healthy,
    /// Every request of the pool fails with EIO.
    Errors,
    /// Requests do not complete until the mode changes.
    Hangs,
}

/// What a power cut did to the unflushed data, in blocks of 4096 bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loss {
    /// Blocks that reached the medium anyway.
    pub kept: usize,
    /// Blocks with a mix of new and old sectors.
    pub torn: usize,
    /// Blocks that kept their old contents.
    pub lost: usize,
    /// The byte offset of the torn block that has become unreadable.
    pub unreadable: Option<u64>,
}

/// The backing file (the medium), and the cached blocks that have not reached it yet.
#[derive(Debug)]
pub struct Cache {
    medium: File,
    volatile: BTreeMap<u64, Box<[u8]>>,
    limit: usize,
    /// By block.
    bad_sectors: BTreeMap<u64, BadSector>,
}

impl Cache {
    /// Creates a cache of `limit` blocks for `medium`. When it overflows, all of it is written
    /// back.
    #[must_use]
    pub fn new(medium: File, limit: usize) -> Self {
        Self { medium, volatile: BTreeMap::new(), limit, bad_sectors: BTreeMap::new() }
    }

    /// Makes the block of the medium that contains byte `offset` unreadable.
    pub fn add_bad_sector(&mut self, offset: u64, sector: BadSector) {
        self.bad_sectors.insert(offset / BLOCK, sector);
    }

    /// The byte offsets of the unreadable blocks.
    pub fn bad_sectors(&self) -> Vec<u64> {
        self.bad_sectors.keys().map(|block| block * BLOCK).collect()
    }

    /// The first bad sector that `op` has to read from the medium.
    pub fn bad_sector_in(&self, op: &BlockOp) -> Option<BadSector> {
        let BlockOp::Read { offset, len } = *op else { return None };
        let blocks = offset / BLOCK..(offset + u64::from(len)).div_ceil(BLOCK);
        let mut within = self.bad_sectors.range(blocks);
        within.find(|(block, _)| !self.volatile.contains_key(block)).map(|(_, sector)| *sector)
    }

    /// These blocks of the medium have been written.
    fn cure(&mut self, blocks: Range<u64>) {
        self.bad_sectors.retain(|block, sector| !(sector.curable && blocks.contains(block)));
    }

    /// Executes one request, whose range must lie within the medium.
    ///
    /// # Errors
    /// [`IoError::Io`] for a bad sector, or if the medium's file cannot be used.
    pub fn execute(&mut self, op: BlockOp) -> BlockResult {
        if self.bad_sector_in(&op).is_some() {
            return Err(IoError::Io);
        }
        let done = match op {
            BlockOp::Read { offset, len } => return self.read(offset, len).map(Some).map_err(io),
            BlockOp::Write { offset, data, fua } => {
                self.write(offset, data.as_slice()).and_then(|()| self.flush_if(fua))
            }
            BlockOp::Flush => self.flush(),
            BlockOp::Allocation { .. } => return Err(IoError::Invalid),
            BlockOp::Discard { offset, len } => self.zero(offset, len),
            BlockOp::WriteZeroes { offset, len, fua } => {
                self.zero(offset, len).and_then(|()| self.flush_if(fua))
            }
        };
        done.map(|()| None).map_err(io)
    }

    fn read(&self, offset: u64, len: u32) -> std::io::Result<types::Buf> {
        let mut buffer = BufMut::with_len(len as usize);
        self.medium.read_exact_at(buffer.as_mut_slice(), offset)?;
        let blocks = offset / BLOCK..(offset + u64::from(len)).div_ceil(BLOCK);
        for (block, content) in self.volatile.range(blocks) {
            // Requests need not be aligned to blocks.
            let start = (block * BLOCK).max(offset);
            let end = ((block + 1) * BLOCK).min(offset + u64::from(len));
            let from = (start - offset) as usize;
            let to = (end - offset) as usize;
            let inner = (start - block * BLOCK) as usize;
            buffer.as_mut_slice()[from..to].copy_from_slice(&content[inner..inner + to - from]);
        }
        Ok(buffer.freeze())
    }

    fn write(&mut self, offset: u64, data: &[u8]) -> std::io::Result<()> {
        let mut at = 0;
        while at < data.len() {
            let position = offset + at as u64;
            let block = position / BLOCK;
            let inner = (position % BLOCK) as usize;
            let len = (BLOCK_LEN - inner).min(data.len() - at);
            if !self.volatile.contains_key(&block) {
                let mut content = vec![0; BLOCK_LEN].into_boxed_slice();
                if len < BLOCK_LEN {
                    self.medium.read_exact_at(&mut content, block * BLOCK)?;
                }
                self.volatile.insert(block, content);
            }
            if let Some(content) = self.volatile.get_mut(&block) {
                content[inner..inner + len].copy_from_slice(&data[at..at + len]);
            }
            at += len;
        }
        if self.volatile.len() > self.limit { self.flush() } else { Ok(()) }
    }

    /// Zeroes a range directly on the medium. A disk is free to persist data before a flush.
    fn zero(&mut self, offset: u64, len: u64) -> std::io::Result<()> {
        let first = offset.div_ceil(BLOCK);
        let inside = first..first.max((offset + len) / BLOCK);
        self.cure(inside.clone());
        let covered: Vec<u64> = self.volatile.range(inside).map(|(block, _)| *block).collect();
        for block in covered {
            self.volatile.remove(&block);
        }
        for edge in [offset / BLOCK, (offset + len) / BLOCK] {
            let Some(content) = self.volatile.get_mut(&edge) else { continue };
            let start = (edge * BLOCK).max(offset);
            let end = ((edge + 1) * BLOCK).min(offset + len);
            if start < end {
                content[(start - edge * BLOCK) as usize..(end - edge * BLOCK) as usize].fill(0);
            }
        }
        let flags = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
        Ok(fallocate(&self.medium, flags, i64(offset)?, i64(len)?)?)
    }

    fn flush_if(&mut self, now: bool) -> std::io::Result<()> {
        if now { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> std::io::Result<()> {
        for (block, content) in core::mem::take(&mut self.volatile) {
            self.medium.write_all_at(&content, block * BLOCK)?;
            self.cure(block..block + 1);
        }
        Ok(())
    }

    /// Simulates a power cut. `seed` decides what happens to each unflushed block. With `torn_sector`,
    /// one of the torn blocks becomes unreadable: the head was writing it when the power failed.
    ///
    /// # Errors
    /// If the medium's file cannot be written.
    pub fn lose_power(
        &mut self,
        seed: u64,
        torn_sector: Option<BadSector>,
    ) -> std::io::Result<Loss> {
        let mut rng = kit::Rng::from_seed(seed);
        let mut loss = Loss::default();
        let mut torn = Vec::new();
        for (block, content) in core::mem::take(&mut self.volatile) {
            // Which of the block's eight sectors are new.
            let sectors = match rng.below(3) {
                0 => 0,
                1 => 0xff,
                _ => rng.bits() as u8,
            };
            match sectors {
                0 => loss.lost += 1,
                0xff => {
                    loss.kept += 1;
                    self.cure(block..block + 1);
                }
                _ => torn.push(block * BLOCK),
            }
            for (index, sector) in content.chunks_exact(SECTOR).enumerate() {
                if sectors & (1 << index) != 0 {
                    self.medium.write_all_at(sector, block * BLOCK + (index * SECTOR) as u64)?;
                }
            }
        }
        loss.torn = torn.len();
        if let Some(sector) = torn_sector
            && let Some(offset) = rng.pick(&torn)
        {
            self.add_bad_sector(offset, sector);
            loss.unreadable = Some(offset);
        }
        Ok(loss)
    }
}

fn i64(number: u64) -> std::io::Result<i64> {
    i64::try_from(number).map_err(|_| std::io::ErrorKind::InvalidInput.into())
}

fn io(error: std::io::Error) -> IoError {
    tracing::error!(%error, "I/O on the emulated disk's backing file failed");
    IoError::Io
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const BLOCKS: u64 = 64;

    fn disk(limit: usize) -> Cache {
        let medium = tempfile::tempfile().unwrap();
        medium.set_len(BLOCKS * BLOCK).unwrap();
        Cache::new(medium, limit)
    }

    fn write(disk: &mut Cache, block: u64, byte: u8) {
        let data = BufMut::copy_of(&[byte; BLOCK_LEN]).freeze();
        disk.execute(BlockOp::Write { offset: block * BLOCK, data, fua: false }).unwrap();
    }

    fn read(disk: &mut Cache, block: u64) -> Vec<u8> {
        let op = BlockOp::Read { offset: block * BLOCK, len: BLOCK as u32 };
        disk.execute(op).unwrap().unwrap().as_slice().to_vec()
    }

    #[test]
    fn power_cut_keeps_flushed_blocks_and_loses_tears_or_keeps_the_rest() {
        let mut disk = disk(1000);
        for block in 0..BLOCKS {
            write(&mut disk, block, 1);
        }
        disk.execute(BlockOp::Flush).unwrap();
        for block in 0..BLOCKS / 2 {
            write(&mut disk, block, 2);
            assert_eq!(read(&mut disk, block), [2; BLOCK_LEN]);
        }
        let loss = disk.lose_power(7, None).unwrap();
        assert_eq!(loss.kept + loss.torn + loss.lost, 32);
        let mut seen = Loss::default();
        for block in 0..BLOCKS {
            let content = read(&mut disk, block);
            let new = content.chunks(SECTOR).filter(|s| s == &[2; SECTOR]).count();
            let old = content.chunks(SECTOR).filter(|s| s == &[1; SECTOR]).count();
            assert_eq!(new + old, 8);
            match new {
                0 => seen.lost += 1,
                8 => seen.kept += 1,
                _ => seen.torn += 1,
            }
        }
        let untouched = 32;
        assert_eq!(seen, Loss { lost: loss.lost + untouched, ..loss });
        assert!(loss.kept > 0 && loss.torn > 0 && loss.lost > 0);
    }

    fn is_readable(disk: &mut Cache, blocks: Range<u64>) -> bool {
        let len = ((blocks.end - blocks.start) * BLOCK) as u32;
        disk.execute(BlockOp::Read { offset: blocks.start * BLOCK, len }).is_ok()
    }

    #[test]
    fn bad_sector_fails_whole_requests_until_a_write_reaches_the_medium() {
        for curable in [true, false] {
            let mut disk = disk(1000);
            disk.add_bad_sector(
                5 * BLOCK + 512,
                BadSector { curable, ..BadSector::failing_after(7) },
            );
            assert!(!is_readable(&mut disk, 0..8));
            assert!(is_readable(&mut disk, 0..5) && is_readable(&mut disk, 6..8));
            write(&mut disk, 5, 1);
            assert!(is_readable(&mut disk, 0..8), "the cache has the block");
            assert_eq!(disk.bad_sectors(), [5 * BLOCK]);
            disk.execute(BlockOp::Flush).unwrap();
            assert_eq!(is_readable(&mut disk, 0..8), curable);
        }
    }

    #[test]
    fn one_torn_block_becomes_unreadable() {
        let mut disk = disk(1000);
        for block in 0..BLOCKS {
            write(&mut disk, block, 1);
        }
        let loss = disk.lose_power(7, Some(BadSector::failing_after(2))).unwrap();
        let unreadable = (0..BLOCKS).filter(|block| !is_readable(&mut disk, *block..block + 1));
        let offsets: Vec<u64> = unreadable.map(|block| block * BLOCK).collect();
        assert_eq!(offsets, [loss.unreadable.unwrap()]);
    }

    #[test]
    fn discard_zeroes_cached_data_and_full_cache_is_written_back() {
        let mut disk = disk(4);
        write(&mut disk, 1, 1);
        write(&mut disk, 2, 1);
        let half = BLOCK / 2;
        disk.execute(BlockOp::Discard { offset: BLOCK + half, len: BLOCK }).unwrap();
        let first = read(&mut disk, 1);
        let second = read(&mut disk, 2);
        assert_eq!((first[0], first[2048], second[0], second[2048]), (1, 0, 0, 1));
        for block in 10..15 {
            write(&mut disk, block, 9);
        }
        assert!(disk.volatile.len() <= 4, "a full cache is written");
        disk.execute(BlockOp::Flush).unwrap();
        assert!(disk.volatile.is_empty());
        assert_eq!(disk.lose_power(1, None).unwrap(), Loss::default());
        assert_eq!(read(&mut disk, 14), [9; BLOCK_LEN]);
    }
}
