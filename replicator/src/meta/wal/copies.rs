//! The two files of the log, which have the same bytes.
//!
//! A write is acknowledged only when both files have it, so either one is enough after a bad sector
//! in the other. That includes the sector that a power cut tears during an append, which also holds
//! the end of the previous frame.

use super::directory::{Directory, LogFile};
use super::error::WalError;
use std::io;

pub(super) const LOG: &str = "raft.wal";
/// The second file. Release 0.4.0 knows only [`LOG`], and at every start writes it under this name
/// and renames it. A rollback therefore cannot leave an outdated mirror behind.
pub(super) const MIRROR: &str = "raft.wal.new";

/// A file, and its name while it is being written.
struct Names {
    current: &'static str,
    temporary: &'static str,
}

/// The mirror comes first, so that a new log never exists without it.
const NAMES: [Names; 2] = [
    Names { current: MIRROR, temporary: "raft.wal.new.tmp" },
    Names { current: LOG, temporary: "raft.wal.tmp" },
];

/// Describes the failure of `action`, a verb, on the file `name`.
pub(super) fn failed<D: Directory>(
    dir: &D,
    action: &'static str,
    name: &str,
) -> impl FnOnce(io::Error) -> WalError {
    move |source| WalError::Io { action, path: dir.path().join(name), source }
}

/// Both files, open for appending.
#[derive(Debug)]
pub(super) struct Copies<F> {
    pub(super) files: [F; 2],
    /// Their contents, from which a damaged file is replaced.
    pub(super) image: Vec<u8>,
}

impl<F: LogFile> Copies<F> {
    /// Writes `image` durably to two temporary files. The log itself is not changed.
    pub(super) fn prepare(
        dir: &impl Directory<File = F>,
        image: Vec<u8>,
    ) -> Result<Self, WalError> {
        let [mirror, log] = &NAMES;
        let mut files =
            [create(dir, mirror.temporary, &image)?, create(dir, log.temporary, &image)?];
        F::sync_both(&mut files, F::sync_all).map_err(failed(dir, "sync", log.temporary))?;
        Ok(Self { files, image })
    }

    /// Makes prepared files the log. After a crash, each file is either the old or the new one.
    pub(super) fn install(self, dir: &impl Directory) -> Result<Self, WalError> {
        for Names { current, temporary } in NAMES {
            dir.rename(temporary, current).map_err(failed(dir, "rename to", current))?;
        }
        dir.sync().map_err(failed(dir, "sync", ""))?;
        Ok(self)
    }

    /// Appends `frame` durably. After an error, only the image is known to have it.
    pub(super) fn append(&mut self, dir: &impl Directory, frame: &[u8]) -> Result<(), WalError> {
        self.image.extend_from_slice(frame);
        for (file, names) in self.files.iter_mut().zip(NAMES) {
            file.write_all(frame).map_err(failed(dir, "write", names.current))?;
        }
        F::sync_both(&mut self.files, F::sync_data).map_err(failed(dir, "sync", LOG))
    }
}

/// Creates the file `name` with `bytes`, without a sync.
pub(super) fn create<D: Directory>(dir: &D, name: &str, bytes: &[u8]) -> Result<D::File, WalError> {
    let mut file = dir.create(name).map_err(failed(dir, "create", name))?;
    file.write_all(bytes).map_err(failed(dir, "write", name))?;
    Ok(file)
}
