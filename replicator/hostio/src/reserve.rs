//! Space that is set aside in a filesystem for the time when other programs have filled it.
//!
//! The reserve consists of *spares*: empty files with space allocated beyond their end. A spare is
//! either renamed and written, which no other program can interfere with, or deleted to free its
//! space. There are many, because the program that filled the filesystem takes whatever is freed and
//! not used at once. The files are the only state, so a restarted process uses them as they are.

use crate::space::{Filesystem, allocate, disable_copy_on_write, is_out_of_space};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

/// The reserve of one directory. Every call may block on the disk.
#[derive(Clone, Debug)]
pub struct Reserve(PathBuf);

impl Reserve {
    /// The size of one spare, in bytes.
    pub const SPARE: u64 = 4 << 20;
    /// The size of a complete reserve, in bytes.
    pub const SIZE: u64 = 16 * Self::SPARE;

    /// The reserve below `directory`. It is empty until [`Self::fill`] has been called.
    #[must_use]
    pub fn of(directory: &Path) -> Self {
        Self(directory.join("reserve"))
    }

    /// The spares that are present, or those that are missing. One without space (after a kill, or
    /// in a restored backup) is missing.
    fn spares(&self, present: bool) -> impl Iterator<Item = PathBuf> {
        let allocated = |file: fs::Metadata| file.blocks() * 512 >= Self::SPARE;
        (0..Self::SIZE / Self::SPARE)
            .map(|number| self.0.join(number.to_string()))
            .filter(move |path| path.metadata().is_ok_and(allocated) == present)
    }

    /// The bytes that are left.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.spares(true).count() as u64 * Self::SPARE
    }

    /// Creates the missing spares, as far as that does not fill the filesystem.
    ///
    /// # Errors
    /// As for `open(2)` and `fallocate(2)`.
    pub fn fill(&self) -> io::Result<()> {
        if !self.0.exists() {
            fs::create_dir(&self.0)?;
        }
        for spare in self.spares(false) {
            if Filesystem::of(&self.0)?.available < 2 * Self::SPARE {
                break;
            }
            create(&spare)?;
        }
        Ok(())
    }

    /// Takes up to `bytes`, which the caller has just freed, before another program does.
    pub fn reclaim(&self, bytes: u64) {
        let missing = self.spares(false).take((bytes / Self::SPARE) as usize);
        for spare in missing {
            if create(&spare).is_err() {
                break;
            }
        }
    }

    /// Turns a spare into the empty file `path`, and returns whether there was one.
    #[must_use]
    pub fn take(&self, path: &Path) -> bool {
        self.spares(true).any(|spare| fs::rename(spare, path).is_ok())
    }

    /// Frees a spare if `error` reports a lack of space, and returns whether it did.
    #[must_use]
    pub fn relieves(&self, error: &io::Error) -> bool {
        is_out_of_space(error) && self.spares(true).any(|spare| fs::remove_file(spare).is_ok())
    }

    /// Runs `operation`, and again after freeing a spare for as long as it lacks space.
    ///
    /// # Errors
    /// The last error of `operation`.
    pub fn retry<T>(&self, mut operation: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        loop {
            match operation() {
                Err(error) if self.relieves(&error) => {}
                result => return result,
            }
        }
    }
}

/// Never truncates or writes the file, which another thread may have taken meanwhile.
fn create(spare: &Path) -> io::Result<()> {
    let file = File::options().write(true).create(true).truncate(false).mode(0o600).open(spare)?;
    disable_copy_on_write(&file)?;
    allocate(&file, Reserve::SPARE)
}
