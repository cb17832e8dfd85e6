//! A disk of any size whose volumes hold only zeros.
//!
//! The metadata go to a sparse file, which a daemon can open. The exception is the checksum table,
//! which has gigabytes of nearly identical pages. It is kept deduplicated in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::rc::Rc;

use nix::libc::EIO;
use types::{BLOCK, Buf, BufMut};

const PAGE_MAGIC: &[u8] = b"HFC2";
/// The bytes at the start of a checksum page that differ from page to page.
const PAGE_HEADER: usize = 40;

/// The operations on a disk so far.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    pub reads: u64,
    pub bytes_read: u64,
    /// Without the data of volumes.
    pub bytes_written: u64,
}

pub struct Disk {
    file: File,
    size: u64,
    pages: BTreeMap<u64, ([u8; PAGE_HEADER], Rc<[u8]>)>,
    bodies: BTreeSet<Rc<[u8]>>,
    counts: Counts,
}

impl Disk {
    /// A blank disk of `size` bytes on the empty `file`.
    ///
    /// # Errors
    /// The filesystem does not allow that size.
    pub fn new(file: File, size: u64) -> std::io::Result<Self> {
        file.set_len(size)?;
        Ok(Self {
            file,
            size,
            pages: BTreeMap::new(),
            bodies: BTreeSet::new(),
            counts: Counts::default(),
        })
    }

    /// Enlarges the disk to `size` bytes.
    ///
    /// # Errors
    /// As [`Self::new`].
    pub fn extend(&mut self, size: u64) -> std::io::Result<()> {
        self.size = size;
        self.file.set_len(size)
    }

    /// The counts since the last call.
    pub fn take_counts(&mut self) -> Counts {
        std::mem::take(&mut self.counts)
    }
}

impl store::PoolDisk for Disk {
    fn size(&self) -> u64 {
        self.size
    }

    fn read_at(&mut self, offset: u64, buf: &mut BufMut) -> Result<(), i32> {
        self.counts.reads += 1;
        self.counts.bytes_read += buf.len() as u64;
        let pages = self.pages.range(offset..offset + buf.len() as u64);
        // Reading a hole of the file would fill the page cache with zeros.
        let data = nix::unistd::lseek(&self.file, offset as i64, nix::unistd::Whence::SeekData);
        if data.is_ok_and(|at| (at as u64) < offset + buf.len() as u64) {
            self.file.read_exact_at(buf.as_mut_slice(), offset).map_err(|_| EIO)?;
        } else {
            buf.as_mut_slice().fill(0);
        }
        for (at, (header, body)) in pages {
            let block = &mut buf.as_mut_slice()[(at - offset) as usize..][..BLOCK as usize];
            block[..PAGE_HEADER].copy_from_slice(header);
            block[PAGE_HEADER..].copy_from_slice(body);
        }
        Ok(())
    }

    fn write_at(&mut self, offset: u64, data: &Buf) -> Result<(), i32> {
        self.counts.bytes_written += data.len() as u64;
        match data.as_slice().split_first_chunk::<PAGE_HEADER>() {
            Some((header, body)) if header.starts_with(PAGE_MAGIC) => {
                let body = self.bodies.get(body).cloned().unwrap_or_else(|| body.into());
                self.bodies.insert(Rc::clone(&body));
                self.pages.insert(offset, (*header, body));
                Ok(())
            }
            _ => self.file.write_all_at(data.as_slice(), offset).map_err(|_| EIO),
        }
    }

    fn sync(&mut self) -> Result<(), i32> {
        Ok(())
    }
}
