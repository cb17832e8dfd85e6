//! Creates a pool file whose space no other program can take.
//!
//! The file gets its name only when it is complete. Until then it has none (`O_TMPFILE`), so the
//! kernel frees it after an error, a kill or a power loss.

use anyhow::{Context as _, Result, ensure};
use hostio::reserve::Reserve;
use hostio::space::{Filesystem, allocate, disable_copy_on_write, unallocated};
use rustix::fs::{AtFlags, CWD, Mode, OFlags, linkat, open};
use rustix::io::Errno;
use std::fs::{self, File};
use std::os::fd::AsRawFd as _;
use std::path::Path;
use types::ErrorCode;

/// The configured size of a pool file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileSize {
    pub bytes: u64,
    /// Whether the file takes its space from the filesystem only as it is written.
    pub sparse: bool,
}

impl FileSize {
    /// Creates the file `path`, durably, or changes nothing.
    ///
    /// # Errors
    /// The file does not fit, its filesystem cannot allocate space in advance, or an I/O error.
    pub fn create(self, path: &Path) -> Result<()> {
        let directory = path.parent().unwrap_or(Path::new("/"));
        let flags = OFlags::WRONLY | OFlags::CLOEXEC;
        let mode = Mode::RUSR | Mode::WUSR;
        let temporary = path.with_added_extension("new");
        let create = || -> Result<()> {
            let file = File::from(match open(directory, flags | OFlags::TMPFILE, mode) {
                // On such a filesystem, the next attempt replaces what a kill has left.
                Err(Errno::OPNOTSUPP) => {
                    let _ = fs::remove_file(&temporary);
                    open(&temporary, flags | OFlags::CREATE | OFlags::EXCL, mode)?
                }
                opened => opened?,
            });
            disable_copy_on_write(&file)?;
            file.set_len(self.bytes)?;
            if !self.sparse {
                allocate_holes(&file, directory, self.bytes)?;
            }
            file.sync_all()?;
            let unnamed = format!("/proc/self/fd/{}", file.as_raw_fd());
            linkat(CWD, unnamed, CWD, path, AtFlags::SYMLINK_FOLLOW)?;
            file.sync_all()?;
            Ok(File::open(directory)?.sync_all()?)
        };
        let created = create();
        let _ = fs::remove_file(&temporary);
        created.map_err(|error| {
            anyhow::anyhow!("cannot create the pool file {}: {error:#}", path.display())
        })
    }

    /// Extends a file that is too small, and allocates the holes of one that was created sparse or
    /// restored from a backup. A failure is only logged, because the file holds data that must be served.
    pub fn apply_to_existing(self, path: &Path) {
        let apply = || -> Result<()> {
            let file = File::options().write(true).open(path)?;
            let found = file.metadata()?.len();
            if !self.sparse {
                allocate_holes(&file, path, found.max(self.bytes))?;
                disable_copy_on_write(&file)?;
            } else if found < self.bytes {
                file.set_len(self.bytes)?;
            }
            ensure!(
                found <= self.bytes,
                "a pool cannot shrink; add a smaller one and drain this one"
            );
            Ok(())
        };
        if let Err(error) = apply() {
            tracing::warn!("the pool file {} is not as configured: {error:#}", path.display());
        }
    }
}

/// Allocates `bytes`, which may extend the file. `within` is any path in the file's filesystem.
fn allocate_holes(file: &File, within: &Path, bytes: u64) -> Result<()> {
    let found = file.metadata()?;
    let needed = unallocated(&found) + bytes.saturating_sub(found.len());
    if needed == 0 {
        return Ok(());
    }
    let filesystem = Filesystem::of(within)?;
    let kept = filesystem.margin() + Reserve::SIZE;
    let fits = filesystem.available.saturating_sub(kept);
    let refusal = |reason: &str| {
        ErrorCode::PoolFileNotAllocated.tag(format!(
            "it needs {} MiB, and its filesystem has {} MiB free of {} MiB; {reason}",
            needed >> 20,
            filesystem.available >> 20,
            filesystem.total >> 20,
        ))
    };
    ensure!(
        needed <= fits,
        refusal(&format!(
            "{} MiB must stay free, so at most {}Mi fit. Lower `size`, free up space, or use a \
             `device`",
            kept >> 20,
            fits >> 20
        ))
    );
    let failed = refusal(
        "the space could not be allocated in advance. Use a `device`, or set `sparse: true` and \
         watch the free space",
    );
    allocate(file, bytes).with_context(|| failed.clone())?;
    file.set_len(bytes)?;
    // Some filesystems report success without allocating anything.
    ensure!(unallocated(&file.metadata()?) == 0, failed);
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::process::Command;

    /// Set to a directory when the test runs itself in a mount namespace.
    const MOUNTED: &str = "HOLDFAST_TEST_BTRFS";

    #[test]
    fn a_file_is_allocated_or_refused_without_a_trace() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("pool");
        let bytes = 64 << 20;
        let holes = || unallocated(&path.metadata().unwrap());
        let total = Filesystem::of(directory.path()).unwrap().total;
        let error = FileSize { bytes: total, sparse: false }.create(&path).unwrap_err().to_string();
        assert!(error.contains(&format!("needs {} MiB", total >> 20)), "{error}");
        assert_eq!(ErrorCode::find(&error), Some(ErrorCode::PoolFileNotAllocated));
        assert_eq!(directory.path().read_dir().unwrap().count(), 0);

        let [allocated, sparse] = [false, true].map(|sparse| FileSize { bytes, sparse });
        allocated.create(&path).unwrap();
        assert!(sparse.create(&path).is_err(), "an existing file is never replaced");
        assert_eq!((path.metadata().unwrap().len(), holes()), (bytes, 0));
        fs::remove_file(&path).unwrap();

        sparse.create(&path).unwrap();
        sparse.apply_to_existing(&path);
        assert_eq!(holes(), bytes);
        allocated.apply_to_existing(&path);
        assert_eq!(holes(), 0);
    }

    #[test]
    fn on_btrfs_the_file_is_not_copied_on_write() {
        let Some(directory) = std::env::var_os(MOUNTED) else {
            let directory = tempfile::tempdir().unwrap();
            let script = "truncate -s 400M image && mkfs.btrfs -q image && mkdir m && \
                          mount -o loop image m && chattr +c m && echo mounted && \
                          \"$0\" on_btrfs_the_file";
            let mut again = Command::new("unshare");
            again.args(["--mount", "sh", "-c", script]).arg(std::env::current_exe().unwrap());
            again.current_dir(&directory).env(MOUNTED, directory.path().join("m"));
            let printed = String::from_utf8(again.output().unwrap().stdout).unwrap();
            if !printed.contains("mounted") {
                return println!("SKIPPED: a pool file on btrfs: needs root and btrfs");
            }
            assert!(printed.contains("1 passed"), "{printed}");
            return;
        };
        let path = Path::new(&directory).join("pool");
        FileSize { bytes: 64 << 20, sparse: false }.create(&path).unwrap();
        let flags = rustix::fs::ioctl_getflags(File::open(&path).unwrap()).unwrap();
        assert!(flags.contains(rustix::fs::IFlags::NOCOW), "{flags:?}");

        let late = path.with_file_name("late");
        fs::write(&late, [1; 8192]).unwrap();
        assert!(disable_copy_on_write(&File::open(late).unwrap()).is_err());
    }
}
