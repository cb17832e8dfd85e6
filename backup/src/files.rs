//! Reads the contents of backups.

use crate::backend::{Backend, Listing};
use crate::backup::Backup;
use crate::cipher::Cipher;
use crate::damage::{self, Packs};
use crate::error::{Error, Result};
use crate::layout::{DATA, MANIFEST, hash, object_path};
use crate::segment_file::{self, SegmentFiles};
use bytes::Bytes;
use manifest::Manifest;
use rustic_core::repofile::{BlobType, IndexBlob, Node, Tree};
use rustic_core::{DataId, FileType, Id, IndexedFullStatus, TreeId};
use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

/// A blob in a damaged pack. It may well be intact itself.
pub(crate) struct Stranded {
    pub pack: Id,
    pub blob: IndexBlob,
}

/// An intact blob.
pub(crate) struct Recovered {
    /// As it is in its pack.
    pub stored: Bytes,
    pub plain: Bytes,
}

/// The contents of backups. Everything that it returns has the hash under which it was stored.
pub(crate) struct Files {
    /// Its index lacks the damaged packs, so that no new backup relies on them.
    pub rustic: rustic_core::Repository<IndexedFullStatus>,
    pub backend: Backend,
    pub cipher: Cipher,
    /// The index files that were loaded.
    pub indexes: Listing,
    /// By the id of the blob.
    pub stranded: BTreeMap<Id, Vec<Stranded>>,
    /// The further packs that reads have found damaged.
    pub found_damaged: Mutex<Packs>,
}

impl Files {
    /// The pack that has a blob, unless that is known to be damaged.
    pub fn pack_of(&self, kind: BlobType, id: &Id) -> Option<Id> {
        let entry = match kind {
            BlobType::Tree => self.rustic.get_index_entry(&TreeId::from(*id)),
            BlobType::Data => self.rustic.get_index_entry(&DataId::from(*id)),
        };
        entry.ok().map(|entry| *entry.pack)
    }

    pub fn take_found_damaged(&self) -> Packs {
        core::mem::take(&mut self.found_damaged.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn blob(&self, kind: BlobType, id: &Id) -> Result<Bytes> {
        if let Some(pack) = self.pack_of(kind, id) {
            // It counts as damaged only after a second wrong answer.
            for _ in 0..2 {
                match self.rustic.cat_blob(kind, &id.to_hex()) {
                    Ok(bytes) if hash(&bytes) == *id => return Ok(bytes),
                    // The failure may be that of a concurrent read, so only an outage is passed on.
                    _ => match self.backend.take_failure() {
                        Err(error) if !error.is_damage() => return Err(error),
                        _ => {}
                    },
                }
            }
            self.found_damaged.lock().unwrap_or_else(PoisonError::into_inner).insert(pack);
            if let Err(error) = self.record_damage(&pack) {
                tracing::info!(%error, "the damage could not be recorded");
            }
        }
        for copy in self.stranded.get(id).into_iter().flatten() {
            if let Some(recovered) = self.recover(copy)? {
                return Ok(recovered.plain);
            }
        }
        Err(Error::Damaged(format!("blob {id}")))
    }

    /// A pack that is gone may have been pruned beside a reader without a lock. If not, an inventory finds it.
    fn record_damage(&self, pack: &Id) -> Result<()> {
        let target = &self.backend.target;
        match target.size(&object_path(FileType::Pack, pack))? {
            Some(_) => damage::record(target, pack),
            None => Ok(()),
        }
    }

    /// `None` if the blob itself is damaged.
    pub fn recover(&self, Stranded { pack, blob }: &Stranded) -> Result<Option<Recovered>> {
        let target = &self.backend.target;
        let start = u64::from(blob.location.offset);
        let range = start..start + u64::from(blob.location.length);
        let path = object_path(FileType::Pack, pack);
        let Some(stored) = target.if_readable(|| target.get_range(&path, range.clone()))? else {
            target.check_mounted()?;
            return Ok(None);
        };
        let mut plain = self.cipher.decrypt(&stored);
        if blob.location.uncompressed_length.is_some() {
            plain = plain.and_then(|compressed| zstd::decode_all(&compressed[..]).ok());
        }
        let intact = plain.filter(|plain| hash(plain) == *blob.id);
        Ok(intact.map(|plain| Recovered { stored, plain: plain.into() }))
    }

    pub fn nodes(&self, tree: TreeId) -> Result<Vec<Node>> {
        let parsed = serde_json::from_slice::<Tree>(&self.blob(BlobType::Tree, &tree)?);
        parsed.map(|parsed| parsed.nodes).map_err(|_| Error::Damaged(format!("tree {tree}")))
    }

    pub fn read(&self, file: &Node) -> Result<Bytes> {
        let blobs = file.content.iter().flatten().map(|id| self.blob(BlobType::Data, id));
        Ok(match &blobs.collect::<Result<Vec<_>>>()?[..] {
            [only] => only.clone(),
            several => several.concat().into(),
        })
    }

    pub fn manifest(&self, root: TreeId) -> Result<Manifest> {
        let file = self.nodes(root)?.into_iter().find(|node| node.name == MANIFEST);
        let bytes = file.map(|file| self.read(&file)).transpose()?.unwrap_or_default();
        serde_json::from_slice(&bytes).map_err(|_| Error::Damaged(MANIFEST.into()))
    }

    /// The folders of a backup's segments, by number.
    pub fn folders(&self, backup: &Backup) -> Result<BTreeMap<u32, Node>> {
        self.children(self.nodes(backup.tree)?.iter().find(|node| node.name == DATA))
    }

    /// Like [`Self::children`], but faster, for a folder of segments.
    pub fn segment_files(&self, folder: Option<&Node>) -> Result<SegmentFiles> {
        let Some(tree) = folder.and_then(|folder| folder.subtree) else {
            return Ok(SegmentFiles::new());
        };
        let parsed = segment_file::parse(&self.blob(BlobType::Tree, &tree)?);
        parsed.ok_or_else(|| Error::Damaged(format!("tree {tree}")))
    }

    /// The contents of a folder, by number.
    pub fn children(&self, folder: Option<&Node>) -> Result<BTreeMap<u32, Node>> {
        let tree = folder.and_then(|folder| folder.subtree);
        let nodes = tree.map(|tree| self.nodes(tree)).transpose()?;
        let numbered = |node: Node| {
            Ok((node.name.parse().map_err(|_| Error::Damaged(node.name.clone()))?, node))
        };
        nodes.into_iter().flatten().map(numbered).collect()
    }
}
