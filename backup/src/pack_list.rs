//! An index file, read only for its packs and their sizes.
//!
//! Each backup compares those with the target before it loads the index. `rustic_core`'s own type would
//! decode every blob for that, a million for each TiB.

use rustic_core::repofile::{IndexId, RepoFile};
use rustic_core::{FileType, Id};
use serde::{Deserialize, Serialize};

/// The nonce, the tag and the length of a pack's header ([`crate::packer`]).
const HEADER_BYTES: u32 = 16 + 16 + 4;
/// The type, the length and the id of a blob in that header.
const ENTRY_BYTES: u32 = 1 + 4 + 32;
const COMPRESSED_ENTRY_BYTES: u32 = ENTRY_BYTES + 4;

/// It must never be saved, although [`RepoFile`] demands that it can be.
#[derive(Serialize, Deserialize)]
pub struct PackList {
    pub packs: Vec<Pack>,
    #[serde(default)]
    pub packs_to_delete: Vec<Pack>,
}

impl RepoFile for PackList {
    const TYPE: FileType = FileType::Index;
    type Id = IndexId;
}

#[derive(Serialize, Deserialize)]
pub struct Pack {
    pub id: Id,
    blobs: Vec<Blob>,
    size: Option<u32>,
}

#[derive(Serialize, Deserialize)]
struct Blob {
    length: u32,
    uncompressed_length: Option<u32>,
}

impl Pack {
    /// The size that its object must have.
    pub fn bytes(&self) -> u32 {
        let mut bytes = HEADER_BYTES;
        for blob in &self.blobs {
            let is_compressed = blob.uncompressed_length.is_some();
            bytes += blob.length + if is_compressed { COMPRESSED_ENTRY_BYTES } else { ENTRY_BYTES };
        }
        self.size.unwrap_or(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustic_core::repofile::IndexPack;
    use serde_json::json;

    #[test]
    fn sizes_are_those_that_rustic_core_computes() -> serde_json::Result<()> {
        let id = Id::default();
        let plain = json!({ "id": id, "type": "data", "offset": 0, "length": 100 });
        let mut compressed = plain.clone();
        compressed["uncompressed_length"] = json!(700);
        for pack in [
            json!({ "id": id, "blobs": [plain] }),
            json!({ "id": id, "blobs": [plain, compressed, compressed] }),
            json!({ "id": id, "blobs": [], "size": 500 }),
        ] {
            let expected = IndexPack::deserialize(&pack)?.pack_size();
            assert_eq!(Pack::deserialize(&pack)?.bytes(), expected, "{pack}");
        }
        Ok(())
    }
}
