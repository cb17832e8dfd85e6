//! A MiB of flushed data whose blocks can be found on a node's disk, and verified through the volume.

use anyhow::{Context as _, Result, ensure};
use nix::libc::{EIO, O_DIRECT};
use std::fs::OpenOptions;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;
use types::{BLOCK, BufMut};

const BLOCKS: u64 = 256;

/// The content of the first MiB of a file or a device. All its blocks differ.
#[derive(Clone, Copy, Debug)]
pub struct Witness {
    /// Block [`Self::MARKED`] begins with this number, in little-endian order.
    pub stamp: u64,
}

impl Witness {
    /// A block with neighbours on both sides.
    pub const MARKED: u64 = 100;

    fn fill(self, index: u64, block: &mut [u8]) {
        let word = self.stamp ^ index ^ Self::MARKED;
        block.as_chunks_mut::<8>().0.fill(word.to_le_bytes());
    }

    /// Writes and flushes all blocks, in place if `path` exists.
    ///
    /// # Errors
    /// If that fails.
    pub fn write(self, path: &Path) -> Result<()> {
        let mut data = vec![0; (BLOCKS * BLOCK) as usize];
        for (index, block) in (0..).zip(data.chunks_mut(BLOCK as usize)) {
            self.fill(index, block);
        }
        let file = OpenOptions::new().write(true).create(true).truncate(false).open(path)?;
        file.write_all_at(&data, 0)?;
        file.sync_all().with_context(|| format!("flushing {}", path.display()))
    }

    /// Reads each block past the page cache, and returns the indices of those that fail with EIO.
    ///
    /// # Errors
    /// If a block has the wrong content, or fails in another way.
    pub fn unreadable_blocks(self, path: &Path) -> Result<Vec<u64>> {
        let file = OpenOptions::new().read(true).custom_flags(O_DIRECT).open(path)?;
        let mut found = BufMut::zeroed(BLOCK as usize);
        let mut expected = [0; BLOCK as usize];
        let mut unreadable = Vec::new();
        for index in 0..BLOCKS {
            match file.read_exact_at(found.as_mut_slice(), index * BLOCK) {
                Err(error) if error.raw_os_error() == Some(EIO) => unreadable.push(index),
                read => {
                    read?;
                    self.fill(index, &mut expected);
                    ensure!(
                        found.as_mut_slice() == expected,
                        "block {index} of {} has the wrong content",
                        path.display()
                    );
                }
            }
        }
        Ok(unreadable)
    }
}
