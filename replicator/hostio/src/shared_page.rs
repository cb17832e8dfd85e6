//! Memory that outlives this process for as long as another one keeps its descriptor.

use nix::fcntl::{FcntlArg, SealFlag, fcntl};
use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::sys::mman::{MapFlags, ProtFlags, mmap, munmap};
use std::fs::File;
use std::io;
use std::num::NonZeroUsize;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::ptr::NonNull;
use std::sync::atomic::AtomicU64;

/// The number of words in a [`SharedPage`].
pub const WORDS: usize = 512;
const BYTES: NonZeroUsize = NonZeroUsize::new(WORDS * size_of::<u64>()).unwrap();

/// A mapped memfd of 4 KiB.
#[derive(Debug)]
pub struct SharedPage {
    file: File,
    words: NonNull<[AtomicU64; WORDS]>,
}

// SAFETY: the mapping belongs to this value alone, and to no thread.
unsafe impl Send for SharedPage {}
// SAFETY: the mapping is only accessed through atomics.
unsafe impl Sync for SharedPage {}

impl SharedPage {
    /// Creates a page of zeros. `name` appears in /proc.
    ///
    /// # Errors
    /// If the process is out of memory or descriptors.
    pub fn create(name: &str) -> io::Result<Self> {
        let flags = MFdFlags::MFD_CLOEXEC | MFdFlags::MFD_ALLOW_SEALING;
        let file = File::from(memfd_create(name, flags)?);
        file.set_len(BYTES.get() as u64)?;
        Self::open(file.into())
    }

    /// Maps the descriptor of a page.
    ///
    /// # Errors
    /// If it is not from [`Self::create`].
    pub fn open(fd: OwnedFd) -> io::Result<Self> {
        let file = File::from(fd);
        // An access beyond the end of the file would raise SIGBUS.
        fcntl(&file, FcntlArg::F_ADD_SEALS(SealFlag::F_SEAL_SHRINK))?;
        if file.metadata()?.len() != BYTES.get() as u64 {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let access = ProtFlags::PROT_READ | ProtFlags::PROT_WRITE;
        let flags = MapFlags::MAP_SHARED | MapFlags::MAP_POPULATE;
        // SAFETY: the kernel picks an unused address for the new mapping, so no memory in use changes.
        let words = unsafe { mmap(None, BYTES, access, flags, &file, 0) }?;
        Ok(Self { file, words: words.cast() })
    }

    /// The contents.
    #[must_use]
    pub fn words(&self) -> &[AtomicU64; WORDS] {
        // SAFETY: the mapping is aligned, has this size and lives as long as `self`. Atomics are valid with
        // any bits, and may be changed by another process.
        unsafe { self.words.as_ref() }
    }
}

impl AsFd for SharedPage {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

impl Drop for SharedPage {
    fn drop(&mut self) {
        // SAFETY: this is the mapping of `open`, and no reference into it outlives `self`.
        let _ = unsafe { munmap(self.words.cast(), BYTES.get()) };
    }
}
