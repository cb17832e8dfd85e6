//! Writes packs of given blobs, which `rustic_core` does only for the files that it reads itself.
//!
//! ```text
//! pack     blob… | encrypted header | length of that (u32)
//! header   for each blob: type (u8) | length (u32) | uncompressed length (u32, if compressed) | id
//! ```

use crate::backend::{Backend, Listing};
use crate::cipher::Cipher;
use crate::error::Result;
use crate::layout::hash;
use core::mem;
use core::num::NonZeroU32;
use rustic_core::repofile::BlobType;
use rustic_core::{FileType, Id, WriteBackend as _};

/// A pack is written when it has this many bytes.
const PACK_BYTES: usize = 8 << 20;

/// Packs blobs of one type. They are not indexed yet.
pub struct Packer<'a> {
    backend: &'a Backend,
    cipher: &'a Cipher,
    kind: BlobType,
    blobs: Vec<u8>,
    header: Vec<u8>,
    written: Listing,
}

impl<'a> Packer<'a> {
    pub fn new(backend: &'a Backend, cipher: &'a Cipher, kind: BlobType) -> Self {
        Self {
            backend,
            cipher,
            kind,
            blobs: Vec::new(),
            header: Vec::new(),
            written: Listing::new(),
        }
    }

    /// Returns the id of the blob.
    pub fn add(&mut self, plain: &[u8]) -> Result<Id> {
        let id = hash(plain);
        self.add_encrypted(&id, &self.cipher.encrypt(plain), None)?;
        Ok(id)
    }

    /// Adds a blob as it was in another pack.
    pub fn add_encrypted(
        &mut self,
        id: &Id,
        stored: &[u8],
        uncompressed_length: Option<NonZeroU32>,
    ) -> Result<()> {
        self.header.push(match (self.kind, uncompressed_length) {
            (BlobType::Data, None) => 0,
            (BlobType::Tree, None) => 1,
            (BlobType::Data, Some(_)) => 2,
            (BlobType::Tree, Some(_)) => 3,
        });
        self.header.extend((stored.len() as u32).to_le_bytes());
        if let Some(length) = uncompressed_length {
            self.header.extend(length.get().to_le_bytes());
        }
        // `Id` reveals its bytes only as digits.
        let digits = id.to_hex();
        for start in (0..digits.len()).step_by(2) {
            self.header.push(
                u8::from_str_radix(&digits[start..start + 2], 16).expect("they are hexadecimal"),
            );
        }
        self.blobs.extend(stored);
        if self.blobs.len() >= PACK_BYTES {
            self.write()?;
        }
        Ok(())
    }

    fn write(&mut self) -> Result<()> {
        let header = self.cipher.encrypt(&mem::take(&mut self.header));
        let mut pack = mem::take(&mut self.blobs);
        pack.extend(&header);
        pack.extend((header.len() as u32).to_le_bytes());
        let id = hash(&pack);
        self.written.insert(id, pack.len() as u32);
        let content = bytes::Bytes::from(pack).into();
        self.backend.explain(self.backend.write_bytes(FileType::Pack, &id, false, content))
    }

    /// Returns the packs that were written.
    pub fn finish(mut self) -> Result<Listing> {
        if !self.blobs.is_empty() {
            self.write()?;
        }
        Ok(self.written)
    }
}
