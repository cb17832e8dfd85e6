//! Writes a raw image to a sparse file or to standard output.
//!
//! A file is called `NAME.partial` until it is complete and durable. An error removes it, and the
//! next attempt replaces one that a kill has left.

use anyhow::{Context as _, Result, ensure};
use std::fs::{self, File};
use std::io::{self, IsTerminal as _, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

pub struct ImageWriter {
    file: File,
    /// The final name; `None` for standard output, and once the file has it.
    path: Option<PathBuf>,
    size: u64,
    /// The bytes written to standard output so far.
    reached: u64,
}

impl ImageWriter {
    /// Checks the destination without changing it. `None` is standard output.
    pub fn check(path: Option<&Path>, replace: bool) -> Result<()> {
        let Some(path) = path else {
            ensure!(!io::stdout().is_terminal(), "standard output is a terminal; redirect it");
            return Ok(());
        };
        let name = path.display();
        ensure!(directory(path).is_dir(), "the directory of {name} does not exist");
        if let Ok(found) = path.symlink_metadata() {
            ensure!(
                found.is_file(),
                "{name} is not a regular file; for a device, redirect `--output -`"
            );
            ensure!(replace, "{name} exists; choose another name, or replace it with --force");
        }
        Ok(())
    }

    /// Begins an image of `size` bytes, which only the user can read.
    pub fn create(path: Option<&Path>, size: u64) -> Result<Self> {
        let file = match path.map(partial) {
            // Bypasses the line buffering of `Stdout`.
            None => io::stdout().as_fd().try_clone_to_owned()?.into(),
            Some(partial) => {
                let name = partial.display();
                if let Ok(earlier) = File::open(&partial) {
                    let running = matches!(earlier.try_lock(), Err(fs::TryLockError::WouldBlock));
                    ensure!(!running, "another export is writing {name}");
                    fs::remove_file(&partial).with_context(|| format!("removing {name}"))?;
                }
                let file = File::options().write(true).create_new(true).mode(0o600).open(&partial);
                let file = file.with_context(|| format!("creating {name}"))?;
                // Some network filesystems have no locks.
                let _ = file.try_lock();
                file
            }
        };
        Ok(Self { file, path: path.map(Path::to_owned), size, reached: 0 })
    }

    /// Writes `data`, which must lie behind all earlier data. The gap reads as zeros.
    pub fn write(&mut self, offset: u64, data: &[u8]) -> io::Result<()> {
        static ZEROS: [u8; 64 << 10] = [0; _];
        if self.path.is_some() {
            return self.file.write_all_at(data, offset);
        }
        for at in (self.reached..offset).step_by(ZEROS.len()) {
            self.file.write_all(&ZEROS[..(offset - at).min(ZEROS.len() as u64) as usize])?;
        }
        self.reached = offset + data.len() as u64;
        self.file.write_all(data)
    }

    pub fn finish(mut self) -> io::Result<()> {
        let Some(path) = self.path.clone() else { return self.write(self.size, &[]) };
        self.file.set_len(self.size)?;
        self.file.sync_all()?;
        fs::rename(partial(&path), &path)?;
        self.path = None;
        File::open(directory(&path))?.sync_all()
    }
}

impl Drop for ImageWriter {
    fn drop(&mut self) {
        if let Some(path) = &self.path {
            let _ = fs::remove_file(partial(path));
        }
    }
}

fn partial(path: &Path) -> PathBuf {
    path.with_added_extension("partial")
}

fn directory(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}
