//! A disk image: one possible content after a power cut, stored as a few changed blocks on top of
//! the media. It also records the operations that recovery performs on it.

use std::collections::{BTreeMap, BTreeSet};

use types::{BLOCK, Buf, BufMut};

use kit::disk::{BlockData, Pending, Version, blocks, fill};

const EIO: i32 = 5;

/// A synchronous operation of a recovery.
#[derive(Clone, Debug)]
pub enum Step {
    /// A write of these blocks, starting at this block number.
    Write(u32, Vec<BlockData>),
    Sync,
}

/// A copy-on-write disk image, cheap to create and to modify.
#[derive(Clone)]
pub struct Image<'a> {
    media: &'a [BlockData],
    over: BTreeMap<u32, BlockData>,
    /// The blocks that fail every read which includes them, until they are written.
    unreadable: BTreeSet<u32>,
    /// The operations performed through [`store::PoolDisk`].
    pub steps: Vec<Step>,
}

impl<'a> Image<'a> {
    /// `media`, with the blocks in `over` replaced.
    #[must_use]
    pub const fn new(media: &'a [BlockData], over: BTreeMap<u32, BlockData>) -> Self {
        Self { media, over, unreadable: BTreeSet::new(), steps: Vec::new() }
    }

    #[must_use]
    pub fn get(&self, block: u32) -> Option<&Buf> {
        self.over.get(&block).unwrap_or(&self.media[block as usize]).as_ref()
    }

    pub fn put(&mut self, block: u32, content: BlockData) {
        self.unreadable.remove(&block);
        self.over.insert(block, content);
    }

    pub fn make_unreadable(&mut self, block: u32) {
        self.unreadable.insert(block);
    }

    /// # Errors
    /// EIO, if any of the blocks is unreadable.
    pub fn read(&mut self, offset: u64, len: u64) -> Result<Buf, i32> {
        let mut buf = BufMut::with_len(len as usize);
        store::PoolDisk::read_at(self, offset, &mut buf)?;
        Ok(buf.freeze())
    }

    /// Writes `data`, or zeros.
    pub fn write(&mut self, offset: u64, len: u64, data: Option<&Buf>) {
        let first = (offset / BLOCK) as u32;
        for index in 0..(len / BLOCK) as u32 {
            let at = index as usize * BLOCK as usize;
            self.put(first + index, data.map(|data| data.slice(at..at + BLOCK as usize)));
        }
    }

    /// All blocks.
    #[must_use]
    pub fn flatten(&self) -> Vec<BlockData> {
        (0..self.media.len() as u32).map(|block| self.get(block).cloned()).collect()
    }

    /// Applies the first `count` of `steps` to this image. Returns the writes that no sync covers.
    #[must_use]
    pub fn replay(&mut self, steps: &[Step], count: usize) -> Pending {
        let mut pending = Pending::new();
        for (step, at) in steps[..count].iter().zip(1..) {
            match step {
                Step::Write(first, contents) => {
                    for (content, block) in contents.iter().zip(*first..) {
                        let version =
                            Version { write: at, done: Some(at), content: content.clone() };
                        pending.entry(block).or_default().push(version);
                    }
                }
                Step::Sync => {
                    for (block, versions) in std::mem::take(&mut pending) {
                        if let Some(last) = versions.into_iter().next_back() {
                            self.put(block, last.content);
                        }
                    }
                }
            }
        }
        pending
    }
}

impl store::PoolDisk for Image<'_> {
    fn size(&self) -> u64 {
        self.media.len() as u64 * BLOCK
    }

    fn read_at(&mut self, offset: u64, buf: &mut BufMut) -> Result<(), i32> {
        if self.unreadable.range(blocks(offset, buf.len() as u64)).next().is_some() {
            return Err(EIO);
        }
        fill(buf, offset, |block| self.get(block));
        Ok(())
    }

    fn write_at(&mut self, offset: u64, data: &Buf) -> Result<(), i32> {
        let block = BLOCK as usize;
        let contents = (0..data.len() / block)
            .map(|index| Some(data.slice(index * block..(index + 1) * block)))
            .collect();
        self.steps.push(Step::Write((offset / BLOCK) as u32, contents));
        self.write(offset, data.len() as u64, Some(data));
        Ok(())
    }

    fn sync(&mut self) -> Result<(), i32> {
        self.steps.push(Step::Sync);
        Ok(())
    }
}
