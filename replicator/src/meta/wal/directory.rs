//! The minimal filesystem interface that the log needs.
//!
//! The assumed effects of a power loss: unsynced bytes may or may not be on disk, in units of 512
//! bytes, and read as zeros if the length was updated but they were not. A new length, a created
//! file and a rename may or may not be on disk until the file or the directory is synced.
//! `tests/crash` simulates all of these.

use crate::meta::MetaError;
use crate::meta::error::io_error;
use hostio::reserve::Reserve;
use hostio::space::{Filesystem, allocate, disable_copy_on_write};
use std::fmt;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::thread;

const LOCK: &str = "lock";

/// A file that is open for writing.
pub trait LogFile: fmt::Debug + Send + Sized {
    /// Appends all of `bytes`.
    ///
    /// # Errors
    /// As for `write(2)`.
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()>;
    /// Makes content and length durable.
    ///
    /// # Errors
    /// As for `fdatasync(2)`.
    fn sync_data(&mut self) -> io::Result<()>;
    /// Makes everything about the file durable, but not its name.
    ///
    /// # Errors
    /// As for `fsync(2)`.
    fn sync_all(&mut self) -> io::Result<()>;
    /// Calls `sync` on both files, in any order or at the same time.
    ///
    /// # Errors
    /// An error of either call.
    fn sync_both(files: &mut [Self; 2], sync: fn(&mut Self) -> io::Result<()>) -> io::Result<()> {
        files.iter_mut().try_for_each(sync)
    }
}

/// A directory that belongs to this process alone.
pub trait Directory: fmt::Debug + Send {
    type File: LogFile;
    /// The directory's path, for messages.
    fn path(&self) -> &Path;
    /// Whether there is a file or directory of this name.
    fn exists(&self, name: &str) -> bool;
    /// The whole content of a file; `None` if there is none.
    ///
    /// # Errors
    /// As for `open(2)` and `read(2)`.
    fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>>;
    /// Creates an empty file, replacing any existing one.
    ///
    /// # Errors
    /// As for `open(2)`.
    fn create(&self, name: &str) -> io::Result<Self::File>;
    /// Renames a file, replacing any existing `to`.
    ///
    /// # Errors
    /// As for `rename(2)`.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    /// Makes names durable.
    ///
    /// # Errors
    /// As for `fsync(2)`.
    fn sync(&self) -> io::Result<()>;
}

/// A directory of the real filesystem. When that is full, the files take their space from the
/// directory's [`Reserve`].
#[derive(Debug)]
pub struct RealDirectory {
    path: PathBuf,
    /// Keeps other processes out. The kernel releases the lock when the process exits.
    _lock: File,
}

impl RealDirectory {
    /// Locks a directory for this process, creating it if needed.
    ///
    /// # Errors
    /// Another process has locked it, or it cannot be created or opened.
    pub fn lock(dir: &Path) -> Result<Self, MetaError> {
        fs::create_dir_all(dir).map_err(io_error("create", dir))?;
        if let Some(parent) = dir.parent().filter(|parent| !parent.as_os_str().is_empty()) {
            let synced = File::open(parent).and_then(|parent| parent.sync_all());
            synced.map_err(io_error("sync", parent))?;
        }
        let path = dir.join(LOCK);
        let file = options()
            .create(true)
            .truncate(false)
            .write(true)
            .open(&path)
            .map_err(io_error("open", &path))?;
        match file.try_lock() {
            Ok(()) => Ok(Self { path: dir.to_path_buf(), _lock: file }),
            Err(TryLockError::WouldBlock) => Err(MetaError::InUse { dir: dir.to_path_buf() }),
            Err(TryLockError::Error(source)) => Err(io_error("lock", &path)(source)),
        }
    }
}

fn options() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.mode(0o600);
    options
}

impl Directory for RealDirectory {
    type File = RealFile;

    fn path(&self) -> &Path {
        &self.path
    }

    fn exists(&self, name: &str) -> bool {
        self.path.join(name).exists()
    }

    fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        let mut bytes = Vec::new();
        match File::open(self.path.join(name)) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(e) => Err(e),
            Ok(mut file) => file.read_to_end(&mut bytes).map(|_| Some(bytes)),
        }
    }

    fn create(&self, name: &str) -> io::Result<RealFile> {
        let path = self.path.join(name);
        let reserve = Reserve::of(&self.path);
        let full = Filesystem::of(&self.path)?.available < Reserve::SPARE;
        // A spare is empty, and truncating it would free its space.
        let spare = full && reserve.take(&path);
        let file =
            reserve.retry(|| options().create(true).truncate(!spare).write(true).open(&path))?;
        // Without the attribute the log works, too, until the filesystem is full.
        let _ = disable_copy_on_write(&file);
        let space = Space { reserve, bytes: if spare { Reserve::SPARE } else { 0 } };
        Ok(RealFile { file, len: 0, space })
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        Reserve::of(&self.path).retry(|| fs::rename(self.path.join(from), self.path.join(to)))
    }

    fn sync(&self) -> io::Result<()> {
        File::open(&self.path)?.sync_all()?;
        // At a restart, the renames have freed the previous process's log and its mirror.
        Reserve::of(&self.path).reclaim(2 * Reserve::SPARE);
        Ok(())
    }
}

/// A file whose space is allocated before it is written. An allocation or a buffered write that lacks
/// space can be retried with space from the reserve, which a failed sync cannot (R13).
#[derive(Debug)]
pub struct RealFile {
    pub(super) file: File,
    len: u64,
    /// Dropped after `file`, whose closing frees the space of a log that has been replaced.
    space: Space,
}

/// The allocated bytes of a file. They go to the reserve when the file is gone.
#[derive(Debug)]
struct Space {
    reserve: Reserve,
    bytes: u64,
}

impl Drop for Space {
    fn drop(&mut self) {
        self.reserve.reclaim(self.bytes);
    }
}

impl LogFile for RealFile {
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        let end = self.len + bytes.len() as u64;
        if end > self.space.bytes {
            // Only a file that is appended to needs space ahead.
            let wanted = if self.len == 0 { end } else { end.next_multiple_of(Reserve::SPARE) };
            // The write may still fit, and otherwise reports the error.
            if self.space.reserve.retry(|| allocate(&self.file, wanted)).is_ok() {
                self.space.bytes = wanted;
            }
        }
        // A full btrfs sometimes refuses a write even to allocated space.
        let offset = core::mem::replace(&mut self.len, end);
        self.space.reserve.retry(|| self.file.write_all_at(bytes, offset))
    }

    fn sync_data(&mut self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn sync_all(&mut self) -> io::Result<()> {
        self.file.sync_all()
    }

    /// Concurrent syncs can share a commit of the filesystem's journal and a flush of the disk.
    fn sync_both(files: &mut [Self; 2], sync: fn(&mut Self) -> io::Result<()>) -> io::Result<()> {
        let [first, second] = files;
        let concurrent = thread::scope(|scope| {
            let helper = thread::Builder::new().name("log mirror".into());
            let helper = helper.spawn_scoped(scope, || sync(first)).ok()?;
            let own = sync(second);
            Some(own.and(helper.join().unwrap_or_else(|panic| resume_unwind(panic))))
        });
        // The process may be at its limit of threads.
        concurrent.unwrap_or_else(|| files.iter_mut().try_for_each(sync))
    }
}
