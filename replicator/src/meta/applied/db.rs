//! The sled database of the applied state, used only on the worker thread of [`super`].
//!
//! Every record has a CRC32C over its key and value, and the header has the count and a digest of
//! all records, so that records lost by sled are detected. A database with any defect is set aside.

use super::batch::{Batch, HEADER_KEY, Header};
use crate::meta::wal::{APPLIED, Identity};
use metadata::State;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};
use thiserror::Error;
use types::{crc32c, crc32c_append};

/// A bad database is moved here, replacing an earlier one.
pub(super) const SET_ASIDE: &str = "applied.set-aside";
const CACHE_BYTES: u64 = 16 << 20;

#[derive(Debug, Error)]
pub(super) enum AppliedError {
    #[error("sled: {0}")]
    Sled(#[from] sled::Error),
    #[error("sled panicked while opening")]
    Panicked,
    #[error("{0}")]
    Codec(#[from] metadata::CodecError),
    #[error("a record's checksum is wrong")]
    Checksum,
    #[error("records are missing or unexpected")]
    Digest,
    #[error("it belongs to another node or cluster")]
    Foreign,
    #[error("its directory: {0}")]
    Directory(#[from] io::Error),
}

/// A sled operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::meta) enum Call {
    Open,
    Load,
    Write,
    Flush,
    Close,
}

/// Called before each sled operation, so that a test can make it hang.
pub(in crate::meta) type Gate = Arc<dyn Fn(Call) + Send + Sync>;

/// An open database.
pub(super) struct Db {
    sled: sled::Db,
    gate: Gate,
    identity: Identity,
    /// Checksum of each record, for the digest.
    checksums: BTreeMap<Vec<u8>, u64>,
    digest: u64,
}

fn checksum(key: &[u8], value: &[u8]) -> u32 {
    crc32c_append(crc32c(key), value)
}

/// One record's contribution to the digest.
fn sum(key: &[u8], value: &[u8]) -> u64 {
    let low = u64::from(checksum(key, value));
    let high = u64::from(crc32c_append(crc32c(value), key));
    high << 32 | low
}

fn with_checksum(key: &[u8], value: &[u8]) -> Vec<u8> {
    [&checksum(key, value).to_le_bytes(), value].concat()
}

fn verified<'a>(key: &[u8], stored: &'a [u8]) -> Result<&'a [u8], AppliedError> {
    let (crc, value) = stored.split_first_chunk().ok_or(AppliedError::Checksum)?;
    if u32::from_le_bytes(*crc) != checksum(key, value) {
        return Err(AppliedError::Checksum);
    }
    Ok(value)
}

pub(super) fn open_sled(path: &Path) -> Result<sled::Db, AppliedError> {
    let config = sled::Config::new().path(path).cache_capacity(CACHE_BYTES).flush_every_ms(None);
    // sled 0.34 panics on some kinds of damage; treat that like any other defect.
    catch_unwind(AssertUnwindSafe(|| config.open()))
        .map_err(|_| AppliedError::Panicked)?
        .map_err(Into::into)
}

/// The directory of database `number`. Each has its own, because an abandoned worker may still
/// write to its database.
pub(super) fn path(dir: &Path, number: u64) -> PathBuf {
    dir.join(APPLIED).join(number.to_string())
}

/// The newest number in `dir`.
pub(super) fn newest(dir: &Path) -> io::Result<Option<u64>> {
    let mut newest = None;
    for entry in fs::read_dir(dir.join(APPLIED))? {
        newest = newest.max(entry?.file_name().to_str().and_then(|name| name.parse().ok()));
    }
    Ok(newest)
}

/// Removes all databases older than `number`.
fn clear(dir: &Path, number: u64) -> io::Result<()> {
    for entry in fs::read_dir(dir.join(APPLIED))? {
        let entry = entry?;
        let other = entry.file_name().to_str().and_then(|name| name.parse::<u64>().ok());
        if other.is_some_and(|other| other >= number) {
            continue;
        }
        if entry.file_type()?.is_dir() {
            fs::remove_dir_all(entry.path())?;
        } else {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

fn set_aside(dir: &Path, number: u64) -> io::Result<()> {
    let aside = dir.join(SET_ASIDE);
    match fs::remove_dir_all(&aside) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    fs::rename(path(dir, number), &aside)
}

impl Db {
    /// Opens the newest database under `dir`. A bad one is set aside and replaced by an empty one.
    pub(super) fn open(
        dir: &Path,
        identity: Identity,
        gate: &Gate,
    ) -> Result<(Self, Option<State>), AppliedError> {
        fs::create_dir_all(dir.join(APPLIED))?;
        if let Some(number) = newest(dir)? {
            match Self::found(dir, number, identity, gate) {
                Ok(found) => {
                    if let Err(error) = clear(dir, number) {
                        tracing::warn!(%error, "cannot remove old caches of the applied state");
                    }
                    return Ok(found);
                }
                Err(error) => {
                    tracing::warn!(%error, "the cached applied state is invalid; rebuilding it from the log");
                }
            }
            set_aside(dir, number)?;
        }
        Ok((Self::fresh(dir, identity, gate)?, None))
    }

    /// Creates an empty database with an unused number.
    pub(super) fn fresh(dir: &Path, identity: Identity, gate: &Gate) -> Result<Self, AppliedError> {
        fs::create_dir_all(dir.join(APPLIED))?;
        loop {
            let number = newest(dir)?.map_or(1, |newest| newest + 1);
            match fs::create_dir(path(dir, number)) {
                // An abandoned worker woke up and created it.
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                Err(error) => return Err(error.into()),
                Ok(()) => return Self::at(dir, number, identity, gate),
            }
        }
    }

    fn at(dir: &Path, number: u64, identity: Identity, gate: &Gate) -> Result<Self, AppliedError> {
        gate(Call::Open);
        let sled = open_sled(&path(dir, number))?;
        Ok(Self { sled, gate: Gate::clone(gate), identity, checksums: BTreeMap::new(), digest: 0 })
    }

    fn found(
        dir: &Path,
        number: u64,
        identity: Identity,
        gate: &Gate,
    ) -> Result<(Self, Option<State>), AppliedError> {
        let mut db = Self::at(dir, number, identity, gate)?;
        gate(Call::Load);
        let state = catch_unwind(AssertUnwindSafe(|| db.load()));
        Ok((db, state.map_err(|_| AppliedError::Panicked)??))
    }

    /// Reads everything; `None` if there is nothing.
    fn load(&mut self) -> Result<Option<State>, AppliedError> {
        let mut state = State::default();
        let mut header: Option<Header> = None;
        for record in self.sled.iter() {
            let (key, stored) = record?;
            let value = verified(&key, &stored)?;
            if key == HEADER_KEY {
                header = Some(metadata::decode(value)?);
                continue;
            }
            let sum = sum(&key, value);
            self.digest = self.digest.wrapping_add(sum);
            self.checksums.insert(key.to_vec(), sum);
            match key.first() {
                Some(b'n') => {
                    let node: metadata::Node = metadata::decode(value)?;
                    state.nodes.insert(node.node, node);
                }
                Some(b'v') => {
                    let volume: metadata::Volume = metadata::decode(value)?;
                    state.volumes.insert(volume.volume, volume);
                }
                Some(b's') => {
                    let snapshot: metadata::Snapshot = metadata::decode(value)?;
                    state.snapshots.insert(snapshot.snapshot, snapshot);
                }
                Some(b'k') => {
                    state.keys.insert(metadata::decode(value)?, metadata::WrappedKey::default());
                }
                Some(b'e') => {
                    let event: metadata::Event = metadata::decode(value)?;
                    state.events.insert(event.sequence, event);
                }
                _ => return Err(AppliedError::Digest),
            }
        }
        let Some(header) = header else {
            return if self.checksums.is_empty() { Ok(None) } else { Err(AppliedError::Digest) };
        };
        if header.identity != self.identity {
            return Err(AppliedError::Foreign);
        }
        if header.records != self.checksums.len() as u64 || header.digest != self.digest {
            return Err(AppliedError::Digest);
        }
        state.version = header.version;
        state.applied = header.applied;
        state.applied_term = header.applied_term;
        state.lineage = header.lineage;
        state.timeline = header.timeline;
        state.failure_timeout = header.failure_timeout;
        state.membership = header.membership;
        state.removed_nodes = header.removed_nodes;
        state.last_event = header.last_event;
        Ok(Some(state))
    }

    /// Applies `batch` atomically.
    pub(super) fn write(&mut self, batch: Batch) -> Result<(), AppliedError> {
        let Batch { all, records, mut header } = batch;
        let mut changes = sled::Batch::default();
        if all {
            for key in core::mem::take(&mut self.checksums).into_keys() {
                changes.remove(key);
            }
            self.digest = 0;
        }
        for (key, value) in records {
            let before = match value {
                Some(value) => {
                    let sum = sum(&key, &value);
                    changes.insert(key.as_slice(), with_checksum(&key, &value));
                    self.digest = self.digest.wrapping_add(sum);
                    self.checksums.insert(key, sum)
                }
                None => {
                    changes.remove(key.as_slice());
                    self.checksums.remove(&key)
                }
            };
            self.digest = self.digest.wrapping_sub(before.unwrap_or(0));
        }
        header.identity = self.identity;
        header.records = self.checksums.len() as u64;
        header.digest = self.digest;
        changes.insert(HEADER_KEY, with_checksum(HEADER_KEY, &metadata::encode(&header)?));
        (self.gate)(Call::Write);
        self.sled.apply_batch(changes)?;
        Ok(())
    }

    /// Makes what was written durable.
    pub(super) fn flush(&self) -> Result<(), AppliedError> {
        (self.gate)(Call::Flush);
        self.sled.flush()?;
        Ok(())
    }

    /// Closes the database, which flushes it.
    pub(super) fn close(self) {
        (self.gate)(Call::Close);
    }
}
