//! A simulated disk with a volatile cache. A crash loses or tears writes that were not synced.

use std::collections::BTreeMap;

pub use kit::Rng;
use types::{Buf, BufMut};

use crate::trace::Trace;

const BLOCK: usize = 4096;
const SECTOR: usize = 512;

/// One cached write of one block, with its clock value. `None` is zeros.
type Version = (u64, Option<Buf>);

/// `media` survives a crash; `view` is what reads see.
pub struct SimDisk {
    media: Vec<u8>,
    view: Vec<u8>,
    /// By block: the writes that have completed but are not synced, oldest first.
    cache: BTreeMap<u64, Vec<Version>>,
    clock: u64,
    /// Fail synchronous writes and syncs from now on.
    pub errno: Option<i32>,
    /// Pool offsets of blocks that synchronous reads fail on, until they are written.
    pub unreadable: Vec<u64>,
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
        let zeros = vec![0; size as usize];
        Self {
            media: zeros.clone(),
            view: zeros,
            cache: BTreeMap::new(),
            clock: 0,
            errno: None,
            unreadable: Vec::new(),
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
        self.media.resize(size as usize, 0xee);
        self.view.resize(size as usize, 0xee);
    }

    /// The current content, for tests that corrupt it.
    pub fn bytes(&mut self, offset: u64, len: usize) -> &mut [u8] {
        &mut self.view[offset as usize..offset as usize + len]
    }

    /// The pool offsets of the blocks that begin with `magic`.
    pub fn find(&self, magic: &[u8]) -> Vec<u64> {
        (0..self.view.len() as u64)
            .step_by(4096)
            .filter(|at| self.view[*at as usize..].starts_with(magic))
            .collect()
    }

    /// Makes synchronous reads and writes fail on exactly these blocks.
    pub fn set_bad_blocks(&mut self, offsets: &[u64]) {
        (self.unreadable, self.unwritable) = (offsets.to_vec(), offsets.to_vec());
    }

    /// Makes the current content durable.
    pub fn persist(&mut self) {
        self.media.copy_from_slice(&self.view);
        self.cache.clear();
    }

    pub fn read(&self, offset: u64, len: u32) -> Buf {
        Buf::copy_of(&self.view[offset as usize..offset as usize + len as usize])
    }

    /// A write (or zeroing of `len` bytes, without data) completes.
    pub fn write(&mut self, offset: u64, len: u64, data: Option<&Buf>, durable: bool) {
        self.clock += 1;
        for block in 0..len / BLOCK as u64 {
            let at = (block as usize) * BLOCK;
            let data = data.map(|data| data.slice(at..at + BLOCK));
            let start = offset as usize + at;
            put(&mut self.view[start..start + BLOCK], data.as_ref(), 0..BLOCK);
            let index = offset / BLOCK as u64 + block;
            if durable {
                put(&mut self.media[start..start + BLOCK], data.as_ref(), 0..BLOCK);
                self.cache.remove(&index);
            } else {
                self.cache.entry(index).or_default().push((self.clock, data));
            }
        }
    }

    /// What a sync that begins now will cover.
    pub fn mark(&self) -> u64 {
        self.clock
    }

    /// A sync that began at `mark` completes.
    pub fn synced(&mut self, mark: u64) {
        let media = &mut self.media;
        self.cache.retain(|block, versions| {
            let covered = versions.iter().take_while(|(at, _)| *at <= mark).count();
            if let Some((_, data)) = covered.checked_sub(1).and_then(|last| versions.get(last)) {
                let start = *block as usize * BLOCK;
                put(&mut media[start..start + BLOCK], data.as_ref(), 0..BLOCK);
            }
            versions.drain(..covered);
            !versions.is_empty()
        });
    }

    /// Simulates a power failure with `in_flight` writes outstanding. Each sector keeps either its
    /// last synced version or any later one. Often all metadata (below byte offset `data`) shares
    /// one outcome and all data another, because that exposes ordering bugs.
    pub fn crash(&mut self, rng: &mut Rng, in_flight: &[(u64, u64, Option<Buf>)], data: u64) {
        for (offset, len, data) in in_flight {
            self.write(*offset, *len, data.as_ref(), false);
        }
        let outcome = [Outcome::pick(rng), Outcome::pick(rng)];
        for (block, versions) in std::mem::take(&mut self.cache) {
            let start = block as usize * BLOCK;
            let outcome = outcome[usize::from(start as u64 >= data)];
            let torn = rng.one_in(4);
            let all = versions.len() as u64;
            let whole = rng.below(all + 1);
            for sector in 0..BLOCK / SECTOR {
                let pick = match outcome {
                    Outcome::Lost => 0,
                    Outcome::Kept => all,
                    Outcome::Any if torn => rng.below(all + 1),
                    Outcome::Any => whole,
                };
                if let Some((_, data)) =
                    pick.checked_sub(1).and_then(|pick| versions.get(pick as usize))
                {
                    let range = sector * SECTOR..(sector + 1) * SECTOR;
                    put(&mut self.media[start..start + BLOCK], data.as_ref(), range);
                }
            }
        }
        self.view.copy_from_slice(&self.media);
    }
}

#[derive(Clone, Copy)]
enum Outcome {
    Lost,
    Kept,
    Any,
}

impl Outcome {
    fn pick(rng: &mut Rng) -> Self {
        match rng.below(4) {
            0 => Self::Lost,
            1 => Self::Kept,
            _ => Self::Any,
        }
    }
}

fn put(block: &mut [u8], data: Option<&Buf>, range: std::ops::Range<usize>) {
    match data {
        Some(data) => block[range.clone()].copy_from_slice(&data.as_slice()[range]),
        None => block[range].fill(0),
    }
}

impl store::PoolDisk for SimDisk {
    fn size(&self) -> u64 {
        self.view.len() as u64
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
        if self.unreadable.iter().any(|at| range.contains(at)) {
            return Err(5);
        }
        buf.as_mut_slice().copy_from_slice(&self.view[offset as usize..offset as usize + len]);
        Ok(())
    }

    fn write_at(&mut self, offset: u64, data: &Buf) -> Result<(), i32> {
        self.trace.note(("write", offset), data.as_slice());
        self.errno.map_or(Ok(()), Err)?;
        let range = offset..offset + data.len() as u64;
        if self.unwritable.iter().any(|at| range.contains(at)) {
            return Err(5);
        }
        self.unreadable.retain(|at| !range.contains(at));
        self.write(offset, data.len() as u64, Some(data), false);
        Ok(())
    }

    fn sync(&mut self) -> Result<(), i32> {
        self.trace.note("sync", &[]);
        self.errno.map_or(Ok(()), Err)?;
        self.synced(self.mark());
        Ok(())
    }
}
