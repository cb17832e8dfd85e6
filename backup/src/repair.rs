//! Saves the intact chunks of damaged packs, and takes these packs out of the repository.

use crate::backend::{Backend, Listing};
use crate::damage::{self, Packs};
use crate::error::{Error, Result};
use crate::files::Files;
use crate::layout::object_path;
use crate::packer::Packer;
use crate::repository::Repository;
use rustic_core::FileType;
use rustic_core::repofile::BlobType;

impl Repository {
    /// Like [`Self::files_without`], after copying the intact blobs of the `damaged` packs into new ones.
    /// It only adds to the target.
    pub(crate) fn salvaged_files(&self, backend: &Backend, damaged: &Packs) -> Result<Files> {
        let files = self.files_without(backend, damaged)?;
        let mut packs = Listing::new();
        for kind in [BlobType::Data, BlobType::Tree] {
            let mut packer = Packer::new(backend, &files.cipher, kind);
            for (id, copies) in &files.stranded {
                if files.pack_of(kind, id).is_some() {
                    continue;
                }
                for copy in copies.iter().filter(|copy| copy.blob.tpe == kind) {
                    if let Some(intact) = files.recover(copy)? {
                        packer.add_encrypted(
                            id,
                            &intact.stored,
                            copy.blob.location.uncompressed_length,
                        )?;
                        break;
                    }
                }
            }
            packs.extend(packer.finish()?);
        }
        if packs.is_empty() {
            return Ok(files);
        }
        drop(files);
        self.add_to_index(backend, packs)?;
        self.files_without(backend, damaged)
    }

    /// Salvages the packs that are known to be damaged, and moves them and the damaged index files to the
    /// quarantine. All other intact packs are indexed afterwards. It needs the exclusive lock.
    pub(crate) fn discard_damaged(&self, backend: &Backend) -> Result<()> {
        let inventory = self.adopt_packs(backend)?;
        let mut suspects = damage::known(&self.target)?;
        suspects.extend(inventory.broken());
        let mut damaged = Packs::new();
        for pack in suspects {
            // Any credentials that can add to the target can write a note.
            if backend.is_intact(FileType::Pack, &pack)? {
                damage::forget(&self.target, &pack)?;
            } else if inventory.indexed.contains_key(&pack) || inventory.present.contains_key(&pack)
            {
                damaged.insert(pack);
            }
        }
        if damaged.is_empty() && inventory.damaged_indexes.is_empty() {
            return Ok(());
        }

        drop(self.salvaged_files(backend, &damaged)?);
        let mut inventory = self.inventory(backend)?;
        for pack in &damaged {
            self.target.quarantine(&object_path(FileType::Pack, pack))?;
            inventory.indexed.remove(pack);
        }
        for index in &inventory.damaged_indexes {
            self.target.quarantine(&object_path(FileType::Index, index))?;
        }
        self.reindex(backend, inventory.indexed)?;
        // That has also dropped the packs that an interrupted prune had marked.
        self.adopt_packs(backend).map(drop)
    }

    /// `rustic_core` cannot prune while a backup lacks data, and would not say which one does.
    pub(crate) fn refuse_damaged_backups(&self, backend: &Backend) -> Result<()> {
        if damage::known(&self.target)?.is_empty() {
            return Ok(());
        }
        let (mut backups, _) = self.backups(backend)?;
        self.files(backend)?.mark_damaged(&mut backups)?;
        let damaged = backups.iter().filter(|backup| backup.damaged);
        let ids = Vec::from_iter(damaged.map(|backup| backup.id()));
        if ids.is_empty() {
            return Ok(());
        }
        let reason = format!(
            "no space can be freed while {} lack data; back up their volumes again, and delete those that stay damaged",
            ids.join(", ")
        );
        Err(Error::invalid("backups", reason))
    }
}
