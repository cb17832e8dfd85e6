//! Reads the blocks of a backup in any order, and fetches only their segments.
//!
//! It takes no lock, so that it needs no right to write, and stops no pruning however long it stays open.
//! If pruning has moved the data, the index is loaded again.

use super::recent::Recent;
use crate::backend::{Backend, Listing};
use crate::backup::Backup;
use crate::error::{Error, Result};
use crate::files::Files;
use crate::layout::SEGMENTS;
use crate::repository::Repository;
use bytes::Bytes;
use encryption::{DataKey, Passphrase, SectorCipher};
use manifest::Manifest;
use rustic_core::FileType;
use rustic_core::repofile::Node;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use types::REGION;

/// The unit in which data are lost, and in which writes are kept.
pub const BLOCK_BYTES: usize = 4096;
/// A cached segment takes 1 MiB.
const CACHED_SEGMENTS: usize = 64;
/// A cached folder takes about 0.5 MiB.
const CACHED_FOLDERS: usize = 32;

pub type Block = [u8; BLOCK_BYTES];

pub struct Image {
    repository: Repository,
    backup: Backup,
    lost_offsets: BTreeSet<u64>,
    cipher: Option<SectorCipher>,
    index: Index,
    folders: Recent<Arc<BTreeMap<u32, Node>>>,
    /// Decrypted.
    segments: Recent<Bytes>,
}

struct Index {
    /// The index files that it was loaded from.
    listing: Listing,
    files: Files,
}

impl Index {
    fn load(repository: &Repository) -> Result<Self> {
        let backend = Backend::new(&repository.target, None);
        let listing = backend.listing(FileType::Index)?;
        let files = repository.files(&backend.showing(FileType::Index, listing.clone()))?;
        Ok(Self { listing, files })
    }

    fn is_current(&self, repository: &Repository) -> Result<bool> {
        Ok(Backend::new(&repository.target, None).listing(FileType::Index)? == self.listing)
    }
}

impl Image {
    pub fn open(
        repository: Repository,
        backup: Backup,
        passphrase: Option<Vec<u8>>,
    ) -> Result<Self> {
        backup.check_format()?;
        Ok(Self {
            lost_offsets: backup.manifest.lost_offsets.iter().copied().collect(),
            cipher: cipher(&backup.manifest, passphrase)?,
            index: Index::load(&repository)?,
            folders: Recent::new(CACHED_FOLDERS),
            segments: Recent::new(CACHED_SEGMENTS),
            repository,
            backup,
        })
    }

    pub fn size_bytes(&self) -> u64 {
        self.backup.manifest.size_bytes
    }

    /// `offset` is in bytes, a multiple of [`BLOCK_BYTES`], and less than the size.
    pub fn read(&mut self, offset: u64) -> Result<Block> {
        if self.lost_offsets.contains(&offset) {
            return Err(Error::LostBlock { offset });
        }
        let mut block = [0; BLOCK_BYTES];
        if let Some(segment) = self.segment((offset / REGION) as u32)? {
            let start = (offset % REGION) as usize;
            block.copy_from_slice(&segment[start..start + BLOCK_BYTES]);
        }
        Ok(block)
    }

    /// `None` for a segment of zeros.
    fn segment(&mut self, number: u32) -> Result<Option<Bytes>> {
        if let Some(data) = self.segments.get(number) {
            return Ok(Some(data));
        }
        match self.fetch(number) {
            Ok(data) => Ok(data),
            Err(error) if error.is_damage() && self.index.is_current(&self.repository)? => {
                Err(error)
            }
            // Also after an outage, which a `Backend` never forgets.
            Err(_) => {
                self.index = Index::load(&self.repository)?;
                self.fetch(number)
            }
        }
    }

    fn fetch(&mut self, number: u32) -> Result<Option<Bytes>> {
        let folder = self.folder(number / SEGMENTS)?;
        let Some(file) = folder.get(&number) else { return Ok(None) };
        let mut data = self.index.files.read(file)?;
        if data.len() as u64 != REGION {
            return Err(Error::Damaged(format!("segment {number}")));
        }
        if let Some(cipher) = &self.cipher {
            let plaintext = cipher.decrypt(u64::from(number) * REGION, &data);
            data = Bytes::copy_from_slice(plaintext.as_slice());
        }
        self.segments.insert(number, data.clone());
        Ok(Some(data))
    }

    fn folder(&mut self, number: u32) -> Result<Arc<BTreeMap<u32, Node>>> {
        if let Some(folder) = self.folders.get(number) {
            return Ok(folder);
        }
        let all = self.index.files.folders(&self.backup)?;
        let folder = Arc::new(self.index.files.children(all.get(&number))?);
        self.folders.insert(number, Arc::clone(&folder));
        Ok(folder)
    }
}

fn cipher(manifest: &Manifest, passphrase: Option<Vec<u8>>) -> Result<Option<SectorCipher>> {
    match (&manifest.wrapped_key, passphrase) {
        (None, None) => Ok(None),
        (None, Some(_)) => Err(Error::invalid("passphrase", "the volume is not encrypted")),
        // The volume was never attached, so it has only zeros.
        (Some(wrapped), _) if wrapped.is_empty() => Ok(None),
        (Some(_), None) => Err(Error::invalid(
            "passphrase",
            "the volume is encrypted; pass --passphrase-file with the passphrase that it had at the time of the backup",
        )),
        (Some(wrapped), Some(passphrase)) => {
            let key = Passphrase::new(passphrase)
                .and_then(|passphrase| DataKey::from_wrapped(wrapped, &passphrase))
                .map_err(|error| Error::invalid("passphrase", error))?;
            Ok(Some(SectorCipher::new(&key)))
        }
    }
}
