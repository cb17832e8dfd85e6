//! The durable Raft log: an append-only file of checksummed frames, and its mirror.
//!
//! A batch is one frame, and one fdatasync of both files at once. Truncation and snapshots write
//! complete new files, sync them and rename them over the old ones, so each file is always a complete
//! log. A torn last frame was never acknowledged and is discarded. A file with any other damage is
//! replaced from the other one.
//!
//! The log accesses its files only through [`Directory`], so that a test can cut the power at any
//! point.

mod copies;
mod directory;
mod error;
mod frame;

pub use directory::{Directory, LogFile, RealDirectory};
pub use error::WalError;

use super::error::{MetaError, io_error};
use copies::{Copies, LOG, MIRROR, failed};
use frame::Kind;
use hostio::media::is_damage;
use metadata::{
    CodecError, HardState, LogBatch, LogContents, LogEntry, LogSnapshot, LogStore, StoreError,
    Versions,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io;
use std::path::{Path, PathBuf};
use types::{ClusterId, NodeId};

const IDENTITY: &str = "identity";
const IDENTITY_NEW: &str = "identity.new";
/// The directory of the sled cache. It is named here because its presence alone shows that the data
/// directory has been used.
pub(super) const APPLIED: &str = "applied";

/// The owner of a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    pub cluster: ClusterId,
    pub node: NodeId,
}

/// First frame of a log file.
#[derive(Serialize, Deserialize)]
struct Start {
    identity: Identity,
    hard_state: HardState,
    snapshot: LogSnapshot,
    entries: Vec<LogEntry>,
}

/// The log of one node, held exclusively while it exists.
#[derive(Debug)]
pub struct Wal<D: Directory = RealDirectory> {
    dir: D,
    identity: Identity,
    copies: Copies<D::File>,
    /// Number of frames in each file.
    frames: u64,
    /// How often the files have been replaced.
    rewrites: u64,
    /// The damaged files that were replaced, until they are reported.
    repaired: Vec<PathBuf>,
    /// Set after a failed write. The files' contents are then unknown, so nothing more is written
    /// (R13).
    failed: bool,
}

/// What a file must begin with, unless the log has been rewritten since.
#[derive(Debug)]
pub(super) struct ExpectedFile {
    pub(super) path: PathBuf,
    pub(super) bytes: Vec<u8>,
    rewrites: u64,
}

/// One intact file of the log.
struct Found {
    contents: LogContents,
    /// Its frames, without a torn end.
    bytes: Vec<u8>,
    is_torn: bool,
}

impl Found {
    /// Whether this file may have acknowledged frames that `other` lacks. Damage to a last frame can
    /// look like a torn write, and a crash can leave only one of the files rewritten.
    fn is_better_than(&self, other: &Self) -> bool {
        self.bytes.starts_with(&other.bytes)
            || (other.is_torn && !other.bytes.starts_with(&self.bytes))
    }
}

fn read_file(dir: &impl Directory, name: &str) -> Result<Option<Vec<u8>>, MetaError> {
    let path = dir.path().join(name);
    match dir.read(name) {
        Err(error) if is_damage(&error) => {
            Err(MetaError::Corrupt { path, offset: 0, detail: format!("unreadable: {error}") })
        }
        result => result.map_err(io_error("read", &path)),
    }
}

fn start_error(error: WalError, dir: &Path) -> MetaError {
    match error {
        WalError::Io { action, path, source } => MetaError::Io { action, path, source },
        other => MetaError::Io {
            action: "write",
            path: dir.to_path_buf(),
            source: io::Error::other(other),
        },
    }
}

fn payload<T: DeserializeOwned>(path: &Path, bytes: &[u8]) -> Result<T, MetaError> {
    metadata::decode(bytes).map_err(|error| match error {
        source @ CodecError::Version { .. } => MetaError::Version { path: path.into(), source },
        error => MetaError::Corrupt {
            path: path.to_path_buf(),
            offset: 0,
            detail: format!("a frame with a good checksum cannot be read: {error}"),
        },
    })
}

fn scan<'a>(path: &Path, bytes: &'a [u8]) -> Result<frame::Scan<'a>, MetaError> {
    frame::scan(bytes).map_err(|damage| MetaError::Corrupt {
        path: path.to_path_buf(),
        offset: damage.offset as u64,
        detail: damage.detail.into(),
    })
}

fn encoded<T: Serialize>(kind: Kind, sequence: u64, value: &T) -> Result<Vec<u8>, WalError> {
    let bytes = metadata::encode(value).map_err(|e| WalError::Encode(e.to_string()))?;
    frame::encode(kind, sequence, &bytes)
        .ok_or_else(|| WalError::Encode(format!("{} bytes exceed the limit", bytes.len())))
}

impl Wal {
    /// Opens the log in `dir`, or bootstraps it with `bootstrap` if the directory was never used. A log
    /// whose cluster version is not among `versions` is refused before anything is written (R33).
    pub(super) fn open(
        path: &Path,
        identity: Identity,
        versions: Versions,
        bootstrap: impl FnOnce() -> Result<LogContents, MetaError>,
    ) -> Result<(Self, LogContents), MetaError> {
        let check = |contents: &LogContents| {
            let checked = versions.check_encoded(&contents.snapshot.state);
            checked.map_err(|error| MetaError::Driver { dir: path.into(), source: error.into() })
        };
        Self::open_checked(RealDirectory::lock(path)?, identity, check, bootstrap)
    }

    /// Replaces a log that is lost or damaged with [`LogContents::lost`].
    pub(super) fn discard(
        path: &Path,
        identity: Identity,
    ) -> Result<(Self, LogContents), MetaError> {
        let dir = RealDirectory::lock(path)?;
        Self::write_log(&dir, identity, &LogContents::lost())
            .and_then(|_| Self::write_identity(&dir, identity))
            .map_err(|error| start_error(error, path))?;
        Self::open_in(dir, identity, || Ok(LogContents::lost()))
    }

    /// All files with their contents, for a scrub.
    pub(super) fn expected_files(&self) -> Vec<ExpectedFile> {
        let identity = encoded(Kind::Identity, 0, &self.identity).unwrap_or_default();
        let image = &self.copies.image;
        let files = [(LOG, image), (MIRROR, image), (IDENTITY, &identity)];
        Vec::from(files.map(|(name, bytes)| ExpectedFile {
            path: self.dir.path().join(name),
            bytes: bytes.clone(),
            rewrites: self.rewrites,
        }))
    }

    /// Replaces a file that is not as expected. The log stays usable if the new files cannot be
    /// written, because nothing has been renamed by then.
    pub(super) fn repair(&mut self, file: ExpectedFile) -> Result<(), WalError> {
        if file.path.ends_with(IDENTITY) {
            Self::write_identity(&self.dir, self.identity)?;
        } else if file.rewrites == self.rewrites && !self.failed {
            let prepared = Copies::prepare(&self.dir, self.copies.image.clone())?;
            self.attempt(|wal| wal.install(prepared))?;
        } else {
            return Ok(());
        }
        self.repaired.push(file.path);
        Ok(())
    }

    /// The damaged files that were replaced since the last call.
    pub(super) fn take_repaired(&mut self) -> Vec<PathBuf> {
        core::mem::take(&mut self.repaired)
    }
}

impl<D: Directory> Wal<D> {
    /// Opens the log in a directory that the caller owns exclusively, or bootstraps it with
    /// `bootstrap` if the directory was never used.
    ///
    /// # Errors
    /// The log is lost, damaged or another node's, or cannot be read or written.
    pub fn open_in(
        dir: D,
        identity: Identity,
        bootstrap: impl FnOnce() -> Result<LogContents, MetaError>,
    ) -> Result<(Self, LogContents), MetaError> {
        Self::open_checked(dir, identity, |_| Ok(()), bootstrap)
    }

    /// Like [`Self::open_in`]. If `check` refuses the contents, nothing has been written.
    fn open_checked(
        dir: D,
        identity: Identity,
        check: impl FnOnce(&LogContents) -> Result<(), MetaError>,
        bootstrap: impl FnOnce() -> Result<LogContents, MetaError>,
    ) -> Result<(Self, LogContents), MetaError> {
        let mut repaired = Vec::new();
        let identity_file = Self::read_identity(&dir, identity);
        let is_intact = matches!(identity_file, Ok(true));
        let known = match identity_file {
            // The log names its owner, too.
            Err(MetaError::Corrupt { path, .. }) => {
                repaired.push(path);
                true
            }
            other => other?,
        };
        let contents = match Self::read_log(&dir, identity, &mut repaired)? {
            Some(contents) => contents,
            None if known || dir.exists(APPLIED) => {
                let detail = format!("{LOG} is absent");
                return Err(MetaError::LogLost { dir: dir.path().to_path_buf(), detail });
            }
            None => bootstrap()?,
        };
        check(&contents)?;
        // Rewrite the log even if it exists. Data that an earlier process failed to sync may be
        // only in the page cache, and a second sync of that file would wrongly report it as durable
        // (R13).
        let copies =
            Self::write_log(&dir, identity, &contents).map_err(|e| start_error(e, dir.path()))?;
        if !is_intact {
            Self::write_identity(&dir, identity).map_err(|e| start_error(e, dir.path()))?;
        }
        let wal = Self { dir, identity, copies, frames: 1, rewrites: 0, repaired, failed: false };
        Ok((wal, contents))
    }

    /// Reads the better of the two files, and adds the other to `damaged` if it is. They may differ
    /// without damage, but only by a write that was never acknowledged.
    fn read_log(
        dir: &D,
        identity: Identity,
        damaged: &mut Vec<PathBuf>,
    ) -> Result<Option<LogContents>, MetaError> {
        let log = Self::read_copy(dir, LOG, identity);
        let mirror = Self::read_copy(dir, MIRROR, identity);
        let found = match (log, mirror) {
            (Ok(Some(log)), Ok(Some(mirror))) if mirror.is_better_than(&log) => mirror,
            (Ok(Some(log)), Ok(_)) => log,
            (Ok(Some(log)), Err(error)) => {
                tracing::warn!(%error, "replacing the mirror of the Raft log");
                damaged.push(dir.path().join(MIRROR));
                log
            }
            (Ok(None), Ok(Some(mirror))) => mirror,
            (Ok(None), Ok(None) | Err(MetaError::Corrupt { .. })) => return Ok(None),
            (Err(error @ MetaError::Corrupt { .. }), Ok(Some(mirror))) => {
                tracing::warn!(%error, "replacing the Raft log from its mirror");
                damaged.push(dir.path().join(LOG));
                mirror
            }
            (Err(error), _) | (Ok(None), Err(error)) => return Err(error),
        };
        Ok(Some(found.contents))
    }

    /// Parses one file of the log; `None` if it does not exist.
    fn read_copy(dir: &D, name: &str, ours: Identity) -> Result<Option<Found>, MetaError> {
        let Some(mut bytes) = read_file(dir, name)? else { return Ok(None) };
        let path = dir.path().join(name);
        let found = scan(&path, &bytes)?;
        let (contents, identity) = Self::replay(&path, &found.frames)?;
        Self::check_identity(dir.path(), ours, identity)?;
        let good = found.good;
        let is_torn = good < bytes.len();
        if is_torn {
            tracing::info!(
                path = %path.display(), from = good, to = bytes.len(),
                "the last write of the log was torn and is discarded; it was never acknowledged"
            );
        }
        bytes.truncate(good);
        Ok(Some(Found { contents, bytes, is_torn }))
    }

    fn check_identity(dir: &Path, ours: Identity, found: Identity) -> Result<(), MetaError> {
        if ours == found {
            return Ok(());
        }
        Err(MetaError::Foreign {
            dir: dir.to_path_buf(),
            node: ours.node,
            cluster: ours.cluster,
            found_node: found.node,
            found_cluster: found.cluster,
        })
    }

    /// Checks the identity file, and returns whether it exists.
    fn read_identity(dir: &D, ours: Identity) -> Result<bool, MetaError> {
        let path = dir.path().join(IDENTITY);
        let Some(bytes) = read_file(dir, IDENTITY)? else { return Ok(false) };
        let found = scan(&path, &bytes)?;
        match found.frames.as_slice() {
            [only] if only.kind == Kind::Identity && found.good == bytes.len() => {
                Self::check_identity(dir.path(), ours, payload(&path, only.payload)?)?;
                Ok(true)
            }
            _ => Err(MetaError::Corrupt { path, offset: 0, detail: "not an identity".into() }),
        }
    }

    fn write_identity(dir: &D, identity: Identity) -> Result<(), WalError> {
        let bytes = encoded(Kind::Identity, 0, &identity)?;
        let mut file = copies::create(dir, IDENTITY_NEW, &bytes)?;
        file.sync_all().map_err(failed(dir, "sync", IDENTITY_NEW))?;
        dir.rename(IDENTITY_NEW, IDENTITY).map_err(failed(dir, "rename to", IDENTITY))?;
        dir.sync().map_err(failed(dir, "sync", ""))
    }

    fn write_log(
        dir: &D,
        identity: Identity,
        contents: &LogContents,
    ) -> Result<Copies<D::File>, WalError> {
        let start = Start {
            identity,
            hard_state: contents.hard_state,
            snapshot: contents.snapshot.clone(),
            entries: contents.entries.clone(),
        };
        Copies::prepare(dir, encoded(Kind::Start, 0, &start)?)?.install(dir)
    }

    fn replay(
        path: &Path,
        frames: &[frame::Frame<'_>],
    ) -> Result<(LogContents, Identity), MetaError> {
        let corrupt = |detail: &str| MetaError::Corrupt {
            path: path.to_path_buf(),
            offset: 0,
            detail: detail.into(),
        };
        let Some((first, batches)) = frames.split_first() else {
            return Err(corrupt("the file is empty"));
        };
        if first.kind != Kind::Start {
            return Err(corrupt("the first frame is not the start of a log"));
        }
        let Start { identity, hard_state, snapshot, entries } = payload(path, first.payload)?;
        let mut contents = LogContents { hard_state, snapshot, entries };
        for frame in batches {
            if frame.kind != Kind::Batch {
                return Err(corrupt("a frame within the log is not a batch"));
            }
            let batch: LogBatch = payload(path, frame.payload)?;
            if let Some(hard_state) = batch.hard_state {
                contents.hard_state = hard_state;
            }
            if let Some(first) = batch.entries.first() {
                let keep = contents.entries.partition_point(|entry| entry.index < first.index);
                contents.entries.truncate(keep);
                contents.entries.extend(batch.entries);
            }
        }
        Ok((contents, identity))
    }

    fn append(&mut self, batch: &LogBatch) -> Result<(), WalError> {
        let bytes = encoded(Kind::Batch, self.frames, batch)?;
        match self.copies.append(&self.dir, &bytes) {
            // An append reads the file's last block if that is not cached. The failed files are
            // abandoned, so no sync is retried (R13).
            Err(WalError::Io { path, source, .. }) if is_damage(&source) => {
                tracing::warn!(path = %path.display(), %source, "moving the Raft log to new files");
                self.install(Copies::prepare(&self.dir, self.copies.image.clone())?)?;
                self.repaired.push(path);
            }
            result => result?,
        }
        self.frames += 1;
        Ok(())
    }

    fn install(&mut self, prepared: Copies<D::File>) -> Result<(), WalError> {
        self.copies = prepared.install(&self.dir)?;
        self.rewrites += 1;
        Ok(())
    }

    fn attempt(
        &mut self,
        action: impl FnOnce(&mut Self) -> Result<(), WalError>,
    ) -> Result<(), WalError> {
        if self.failed {
            return Err(WalError::Failed);
        }
        self.failed = true;
        action(self)?;
        self.failed = false;
        Ok(())
    }
}

impl<D: Directory> LogStore for Wal<D> {
    fn persist(&mut self, batch: &LogBatch) -> Result<(), StoreError> {
        Ok(self.attempt(|wal| wal.append(batch))?)
    }

    fn rewrite(&mut self, contents: &LogContents) -> Result<(), StoreError> {
        self.attempt(|wal| {
            wal.copies = Self::write_log(&wal.dir, wal.identity, contents)?;
            wal.rewrites += 1;
            wal.frames = 1;
            Ok(())
        })?;
        Ok(())
    }
}

#[cfg(test)]
mod tests;
