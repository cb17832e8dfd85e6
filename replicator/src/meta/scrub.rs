//! Compares the log's files on the disk with what was written to them. Nothing else reads them before
//! the next start, by which time both could have rotted.

use super::wal::{Wal, WalError};
use hostio::media::{is_damage, read_uncached};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

/// The log, which the metadata thread shares with its scrub.
pub(super) struct SharedWal(Arc<Mutex<Wal>>);

impl SharedWal {
    pub(super) fn new(wal: Wal) -> Self {
        Self(Arc::new(Mutex::new(wal)))
    }

    /// A panic during a write leaves the log failed, so poisoning adds nothing.
    pub(super) fn lock(&self) -> MutexGuard<'_, Wal> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn scrub(&self) -> LogScrub {
        LogScrub(Arc::downgrade(&self.0))
    }
}

/// Scrubs the log for as long as the metadata thread runs.
#[derive(Clone, Debug)]
pub struct LogScrub(Weak<Mutex<Wal>>);

impl LogScrub {
    fn wal(&self) -> Option<SharedWal> {
        self.0.upgrade().map(SharedWal)
    }

    /// Verifies each file, and replaces those that are damaged. Returns all files that were repaired
    /// since the last call, also by the start or by a write. Blocks.
    ///
    /// # Errors
    /// A damaged file could not be replaced. The next call tries again.
    pub fn run(&self) -> Result<Vec<PathBuf>, WalError> {
        let Some(expected) = self.wal().map(|wal| wal.lock().expected_files()) else {
            return Ok(Vec::new());
        };
        // The log is not locked meanwhile, because a bad sector can take 30 s to fail.
        let mut damaged = Vec::new();
        for file in expected {
            let is_intact = match read_uncached(&file.path) {
                Ok(found) => found.starts_with(&file.bytes),
                Err(error) => !is_damage(&error) && error.kind() != std::io::ErrorKind::NotFound,
            };
            if !is_intact {
                damaged.push(file);
            }
        }
        let Some(wal) = self.wal() else { return Ok(Vec::new()) };
        let mut wal = wal.lock();
        for file in damaged {
            wal.repair(file)?;
        }
        Ok(wal.take_repaired())
    }
}
